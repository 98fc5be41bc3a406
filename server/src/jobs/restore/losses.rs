//! Relates a restore to the losses in the cluster's history: names them, and finds the last time before each.

use std::time::Duration;

use tonic::Code;
use trefoil::metadata::{ClusterState, Loss, LossCause};
use trefoil::model::Stamp;
use trefoil::unstable::restore::{Selection, Wanted};
use trefoil_proto::convert::removal::removed_from_proto;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::When;
use trefoil_s3::repository::{Moment, Repository};

use super::plan::failed;
use crate::clock;

/// A plan names the losses of this many microseconds before its point in time.
const NAMED_US: i64 = 30 * 24 * 3_600 * 1_000_000;

/// How long a plan searches the archive for the times before all its losses.
const SEARCH_PATIENCE: Duration = Duration::from_secs(20);

/// By another node's clock, a region's removal may precede the record of its loss by this many microseconds.
const CLOCKS_APART_US: i64 = 1_000_000;

/// A warning for each recent loss that the selected tables show at the point in time.
pub(super) async fn warnings(
    repository: &Repository,
    moment: &Moment,
    (asked, selection): (&Wanted, &Selection),
) -> Vec<String> {
    // The logs still have what a rebuild has lost, but no restore reads those of a region that was removed.
    let is_shown = |loss: &&Loss| {
        (loss.at <= moment.manifest.cut || matches!(loss.cause, LossCause::Region { .. }))
            && moment.at.0.saturating_sub(loss.at.0) < NAMED_US
    };

    let (mut warnings, give_up) = (Vec::new(), clock::after(SEARCH_PATIENCE));
    for loss in moment.state.history().losses().iter().rev().filter(is_shown) {
        let mut tables: Vec<_> = selection.sources.iter().filter(|it| loss.keyspaces.contains_key(&it.1.id)).collect();
        let mut whole_at = None;
        if let Some(before) = time_before(loss).filter(|_| !tables.is_empty())
            && let patience = Duration::from_micros(give_up.since_us(clock::now()))
            && let Ok(Ok((found, state))) = tokio::time::timeout(patience, repository.before_loss(asked, before)).await
        {
            // The others were created, truncated, rewound or restored since.
            tables.retain(|(table, ..)| state.table(*table).is_some());
            whole_at = found;
        }

        let Some(((_, keyspace, table), others)) = tables.split_first() else { continue };
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let advice = match whole_at {
            Some(at) => format!("the last time that has everything is --at {}", at.exact()),
            None => "only a time before the failure has everything; see `trefoil backup list`".to_owned(),
        };
        warnings.push(format!(
            "table {}.{table}{more} may lack writes and deletions, because {} at {}; {advice}",
            keyspace.name, loss.cause, loss.at
        ));
    }
    warnings
}

/// Points a request for the newest data of a keyspace that was dropped with its region at the last time that the
/// archive has. Returns a warning if it has done so.
pub(super) async fn resolve_lost_keyspace(
    repository: &Repository,
    request: &mut v1::RestoreRequest,
    asked: &Wanted,
    here: &ClusterState,
) -> Result<Option<String>, v1::Error> {
    let (name, table, is_absent) = match asked {
        Wanted::Keyspace(name) => (name, "", here.keyspace_named(name).is_none()),
        Wanted::Table(name, table) => (name, table.as_str(), here.table_named(name, table).is_none()),
        Wanted::All => return Ok(None),
    };
    let removed = match &request.before_removal {
        Some(removed) => removed_from_proto(removed).ok(),
        None if is_absent && !matches!(request.when, Some(When::AtUs(_))) => here.history().latest_removal(name, table),
        None => None,
    };
    let Some(loss) = removed.and_then(|removed| here.history().dropped_with_region(removed)) else { return Ok(None) };
    let is_due = repository.cluster() == here.cluster() && request.backup.is_empty() && !request.salvage;
    let Some(before) = time_before(loss).filter(|_| is_due) else { return Ok(None) };

    let cause = format!("keyspace {name} was dropped when {} at {}", loss.cause, loss.at);
    let Some(at) = repository.before_loss(asked, before).await.map_err(failed)?.0 else {
        let text = format!("{cause}, and no complete time before that was found; choose a --backup or a time");
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
    };
    (request.when, request.before_removal) = (Some(When::AtUs(at.0)), None);
    Ok(Some(format!("{cause}; the archive has its writes up to {at}, and later ones are lost")))
}

/// A time after the last lost write at which no backup shows the loss yet.
fn time_before(loss: &Loss) -> Option<Stamp> {
    match loss.cause {
        LossCause::OldDirectory { last_heard, .. } => last_heard.map(|_| loss.at),
        LossCause::Rebuild => Some(loss.at),
        LossCause::Region { .. } => Some(Stamp(loss.at.0.saturating_sub(CLOCKS_APART_US))),
    }
}
