//! Warns of the losses in a cluster's history that affect a point in time, and finds the last complete time before
//! each.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::restore::Wanted;
use trefoil_meta::metadata::{ClusterState, Loss, LossCause};
use trefoil_model::{CLOCKS_APART_US, Stamp, Table, TableId};

use super::{Moment, Repository, When};
use crate::Result;

/// Losses up to this many microseconds before a point in time are reported.
const NAMED_US: i64 = 30 * 24 * 3_600 * 1_000_000;

/// The time limit on searching the archive for the last complete times before all the losses.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of candidate times that are tried for one loss. Each reads the headers of the logs after one
/// backup.
const TIMES_MAX: usize = 6;

impl Moment {
    /// A warning for each recent loss that affects the `tables` of `wanted` at this point in time.
    pub async fn losses(&self, repository: &Repository, wanted: &Wanted, tables: &[TableId]) -> Vec<String> {
        // The logs still hold the writes that a rebuild has lost, but no restore reads the logs of a removed region.
        let is_shown = |loss: &&Loss| {
            (loss.at <= self.manifest.cut || matches!(loss.cause, LossCause::Region { .. }))
                && self.at.0.saturating_sub(loss.at.0) < NAMED_US
        };

        let mut warnings = Vec::new();
        let give_up = Instant::now() + SEARCH_TIMEOUT;
        for loss in self.state.history().losses().iter().rev().filter(is_shown) {
            let tables = tables.iter().filter_map(|id| self.state.schema().table(*id)).map(|table| &**table);
            let mut tables: Vec<&Table> = tables.filter(|table| loss.keyspaces.contains_key(&table.keyspace)).collect();
            let mut whole_at = None;
            if !tables.is_empty()
                && let Ok(Ok(Some((at, state)))) = timeout_at(give_up, repository.before_loss(wanted, loss)).await
            {
                // The others were created, truncated, rewound or restored since.
                tables.retain(|table| state.schema().table(table.id).is_some());
                whole_at = at;
            }
            warnings.extend(warning(loss, &tables, whole_at));
        }
        warnings
    }
}

fn warning(loss: &Loss, tables: &[&Table], whole_at: Option<Stamp>) -> Option<String> {
    let (first, others) = tables.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    let advice = match whole_at {
        Some(at) => format!("the last time that has everything is --at {}", at.exact()),
        None => "only a time before the failure has everything; see `trefoil backup list`".to_owned(),
    };

    let (keyspace, Loss { cause, at, .. }) = (loss.keyspaces.get(&first.keyspace)?, loss);
    Some(format!(
        "table {keyspace}.{}{more} may lack writes and deletions, because {cause} at {at}; {advice}",
        first.name
    ))
}

impl Repository {
    /// The latest time before a loss to which `wanted` can be restored from all its regions, if one is found, and the
    /// metadata at the loss. `None` if backups may show the loss from before it was recorded.
    pub async fn before_loss(&self, wanted: &Wanted, loss: &Loss) -> Result<Option<(Option<Stamp>, ClusterState)>> {
        let at = match loss.cause {
            LossCause::OldDirectory { last_heard: None, .. } => return Ok(None),
            LossCause::OldDirectory { .. } | LossCause::Rebuild => loss.at,
            // By another node's clock, the region's removal may precede the record of its loss.
            LossCause::Region { .. } => Stamp(loss.at.0.saturating_sub(CLOCKS_APART_US)),
        };
        let repository = self.summarizing().with_required_regions(RequiredRegions::default());
        let mut reached = repository.base(wanted, When::At(at), None).await?;
        let state = reached.state.clone();

        for _ in 0..TIMES_MAX {
            if reached.check_complete().is_ok() {
                return Ok(Some((Some(reached.at()), state)));
            }
            let Some(earlier) = reached.before_loss() else { break };
            reached = repository.base(wanted, When::At(earlier), None).await?;
        }
        Ok(Some((None, state)))
    }
}
