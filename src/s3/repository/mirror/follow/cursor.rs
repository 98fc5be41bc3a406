//! Copies one node's log for the tail, chunk by chunk, so that it leaves no hole in the target if it is interrupted.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use trefoil_backup::objects::LogChunkHead;
use trefoil_model::NodeId;
use trefoil_storage::commitlog::Position;

use super::{Failure, Follower};
use crate::repository::damage::is_damage;
use crate::repository::mirror::history::{conflict, has_chunk, intact_head};
use crate::repository::mirror::object::checked;
use crate::repository::{Repository, damaged, decoded, layout};
use crate::{Creation, Result};

/// The maximum number of chunks that one round copies from each log.
const CHUNKS_MAX: usize = 16;

/// The end of a log in the target.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    /// The number of the chunk to copy next.
    next: u64,
    last: Option<LastChunk>,
}

/// The last chunk of a log in the target.
#[derive(Debug, Clone, Copy)]
struct LastChunk {
    number: u64,
    /// Its end in the commit log, unless it is damaged.
    to: Option<Position>,
}

/// The findings of one round of copies.
#[derive(Default)]
pub(super) struct Round {
    pub(super) has_more: bool,
    /// Whether a chunk records a change of the metadata. A load's marker is stored before such a chunk.
    pub(super) has_states: bool,
}

/// Finds where a log continues. One that the target lacks begins at `start`; a full run copies the earlier chunks.
pub(super) async fn locate(
    follower: &Follower<'_>,
    node: NodeId,
    known: Option<Cursor>,
    start: u64,
    kept_from: u64,
) -> Result<Cursor, Failure> {
    let Follower { source, target, .. } = *follower;
    let mut cursor = match known {
        Some(known @ Cursor { last: Some(last), .. }) if has_chunk(target, node, last.number).await? => known,
        _ => match target.last_chunk(node, 0).await? {
            Some(number) => {
                let to = intact_head(target, node, number).await?.map(|head| head.to);
                Cursor { next: number.saturating_add(1), last: Some(LastChunk { number, to }) }
            }
            None => Cursor { next: start, last: None },
        },
    };
    if let Some(last) = cursor.last {
        Failure::end_on(conflict(source, target, node, last.number).await?)?;
    }

    // The source may have pruned or lost the next chunk.
    cursor.next = cursor.next.max(kept_from);
    if let Some(stored) = first_chunk_from(source, node, cursor.next).await?.filter(|stored| *stored > cursor.next) {
        follower.needs_run.fetch_or(cursor.last.is_some(), Ordering::Relaxed);
        cursor.next = stored;
    }
    Ok(cursor)
}

/// The lowest chunk number in a log from `first` on.
async fn first_chunk_from(repository: &Repository, node: NodeId, first: u64) -> Result<Option<u64>> {
    let before = layout::chunk(node, first.saturating_sub(1));
    let page = repository.store.list(&layout::log_of(node), Some(&before)).await?;
    Ok(page.objects.iter().find_map(|listed| layout::parse_chunk(&listed.key)).map(|(_, number)| number))
}

/// Copies the next chunks of a log. It skips a damaged one, which a full run records.
pub(super) async fn copy_log(
    follower: &Follower<'_>,
    node: NodeId,
    cursor: &mut Cursor,
    round: &mut Round,
) -> Result<(), Failure> {
    let Follower { source, target, .. } = *follower;
    for _ in 0..CHUNKS_MAX {
        let key = layout::chunk(node, cursor.next);
        let (head, bytes) = match read_chunk(source, &key).await {
            Ok(chunk) => chunk,
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) if is_damage(&error) || error.is_archived() => {
                follower.needs_run.store(true, Ordering::Relaxed);
                cursor.next = cursor.next.saturating_add(1);
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
        };

        // A chunk that does not continue the last one follows a gap, or belongs to a new log that has got this far.
        if let Some(last) = cursor.last.filter(|last| last.to != Some(head.from)) {
            Failure::end_on(conflict(source, target, node, last.number).await?)?;
        }
        if target.store.create(&key, bytes).await? == Creation::AlreadyThere {
            Failure::end_on(conflict(source, target, node, head.number).await?)?;
        }

        // The first chunk gives its node a part in the empty backup.
        if head.number == 1 {
            follower.revision.fetch_add(1, Ordering::Relaxed);
        }
        round.has_states |= !head.states.is_empty();
        let last = LastChunk { number: head.number, to: Some(head.to) };
        *cursor = Cursor { next: head.number.saturating_add(1), last: Some(last) };
    }

    round.has_more = true;
    Ok(())
}

/// The header and the bytes of an intact chunk.
async fn read_chunk(source: &Repository, key: &str) -> Result<(LogChunkHead, Bytes)> {
    let bytes = checked(source, key).await?;
    let head = decoded(key, LogChunkHead::read(key, &bytes))?;
    let head = head.map_err(|_| damaged(key, "the object is shorter than its header"))?;
    source.check_own_cluster(key, head.cluster)?;
    Ok((head, bytes))
}
