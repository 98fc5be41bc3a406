//! Refuses a source whose logs belong to another history than the target's.
//!
//! A clone has its original's IDs, and so has a cluster that starts a new bucket after a loss. Both number their chunks
//! from 1 again. Comparing the chunks that both buckets have is not enough, because a prune of the target may have
//! removed all of those.

use trefoil_backup::objects::LogChunkHead;
use trefoil_model::NodeId;

use super::object::different_object_error;
use crate::concurrent::try_all;
use crate::repository::damage::is_damage;
use crate::repository::{AT_ONCE, Repository, layout};
use crate::{Error, Result};

/// The first conflict of any log of the source with the target's last chunk of that log.
pub(super) async fn any_conflict(source: &Repository, target: &Repository) -> Result<Option<Error>> {
    let conflict_of = |node: NodeId| async move {
        match target.last_chunk(node, 0).await? {
            Some(last) => conflict(source, target, node, last).await,
            None => Ok(None),
        }
    };

    let nodes = source.nodes_with_logs().await?;
    let conflicts = try_all(AT_ONCE, nodes.into_iter().map(conflict_of)).await?;
    Ok(conflicts.into_iter().flatten().next())
}

/// The refusal, if the target's chunk `number` is not part of the source's log.
pub(super) async fn conflict(
    source: &Repository,
    target: &Repository,
    node: NodeId,
    number: u64,
) -> Result<Option<Error>> {
    let Some(copy) = intact_head(target, node, number).await? else { return Ok(None) };
    if let Some(original) = intact_head(source, node, number).await? {
        return Ok((original != copy).then(|| different_object_error(&copy.key())));
    }

    // The source has pruned or lost that chunk, or is a new log that has not reached its number.
    let Some(last) = source.last_chunk(node, 0).await?.filter(|last| *last < number) else { return Ok(None) };
    let Some(original) = intact_head(source, node, last).await? else { return Ok(None) };
    let is_other = match intact_head(target, node, last).await? {
        Some(earlier_copy) => earlier_copy != original,
        None => original.made_at > copy.made_at,
    };
    Ok(is_other.then(|| different_object_error(&original.key())))
}

/// The header of a chunk, unless it is missing or damaged.
pub(super) async fn intact_head(repository: &Repository, node: NodeId, number: u64) -> Result<Option<LogChunkHead>> {
    match repository.head(node, number).await {
        Err(error) if is_damage(&error) || error.is_archived() => Ok(None),
        head => head.map(Some),
    }
}

pub(super) async fn has_chunk(repository: &Repository, node: NodeId, number: u64) -> Result<bool> {
    Ok(repository.store.head(&layout::chunk(node, number)).await?.is_some())
}
