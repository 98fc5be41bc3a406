//! Opens the buckets that a plan has read, and no others: the list in a bucket could name any location.

use trefoil_s3::repository::{Connect, Repository};
use trefoil_s3::{Class, Error, Location};

/// A location that the plan has not checked.
#[derive(Debug, thiserror::Error)]
#[error("the objects are no longer where the restore's plan found them")]
struct UnplannedLocation;

/// Restricts `connect` to the `allowed` locations.
pub(super) fn only(connect: Connect, allowed: Vec<Location>) -> Connect {
    connect.guarded(move |location| if allowed.contains(location) { Ok(()) } else { Err(UnplannedLocation) })
}

/// Extends a repository to the `allowed` buckets. Fails for now if any of the `planned` ones is unavailable.
pub(super) async fn as_planned(
    repository: Repository,
    connect: Connect,
    planned: &[Location],
    allowed: Vec<Location>,
) -> trefoil_s3::Result<Repository> {
    if allowed.is_empty() {
        return Ok(repository);
    }

    let repository = repository.spanning(&only(connect, allowed)).await?;
    let available = repository.buckets().map(|buckets| buckets.other_locations()).unwrap_or_default();
    match planned.iter().find(|location| !available.contains(location)) {
        None => Ok(repository),
        Some(location) => {
            let reason = "the restore's plan reads this bucket, which is unavailable; if it is lost, cancel the restore, \
                          and repeat it with --from-regions";
            Err(Error::new(Class::Retry, "open", location.to_string(), reason))
        }
    }
}
