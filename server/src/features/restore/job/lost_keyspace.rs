//! Finds the point in time for a keyspace that was dropped with its lost region.

use tonic::Code;
use trefoil_backup::restore::Wanted;
use trefoil_convert::removal::removed_from_proto;
use trefoil_meta::metadata::ClusterState;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::When;
use trefoil_s3::repository::Repository;

use super::plan::failed;

/// If the request asks for the newest data of a keyspace that was dropped with its region, sets its point in time to
/// the last time that the archive has in full, where a salvage then starts. Returns a warning if it has changed the
/// request.
pub(super) async fn resolve(
    repository: &Repository,
    request: &mut v1::RestoreRequest,
    asked: &Wanted,
    here: &ClusterState,
) -> Result<Option<String>, v1::Error> {
    let (name, table, is_absent) = match asked {
        Wanted::Keyspace(name) => (name, "", here.schema().keyspace_named(name).is_none()),
        Wanted::Table(name, table) => (name, table.as_str(), here.schema().table_named(name, table).is_none()),
        Wanted::All => return Ok(None),
    };
    let removed = match &request.before_removal {
        Some(removed) => removed_from_proto(removed).ok(),
        None if is_absent && !matches!(request.when, Some(When::AtUs(_))) => here.history().latest_removal(name, table),
        None => None,
    };
    let Some(loss) = removed.and_then(|removed| here.history().dropped_with_region(removed)) else { return Ok(None) };
    if repository.cluster() != here.cluster() || !request.backup.is_empty() {
        return Ok(None);
    }

    let cause = format!("keyspace {name} was dropped when {} at {}", loss.cause, loss.at);
    let Some((Some(at), _)) = repository.before_loss(asked, loss).await.map_err(failed)? else {
        let text = format!("{cause}, and no complete time before that was found; choose a --backup or a time");
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
    };
    (request.when, request.before_removal) = (Some(When::AtUs(at.0)), None);
    let later = match request.salvage {
        true => "later ones are salvaged as far as they were archived",
        false => "a restore with --salvage adds the later ones that were archived",
    };
    Ok(Some(format!("{cause}; the archive has all its writes up to {}, and {later}", at.exact())))
}
