//! Converts pages of fragments and pulled mutations into events, and limits the size of the result.

use bytes::Bytes;
use tonic::Status;
use trefoil_cluster::coordinator::{PagingState, ReadAnswer, Resume, Start};
use trefoil_model::codec::mutation::MutationParts;
use trefoil_model::{Bound, Deletion, Direction, Fragment, PageEnd, PagePosition, PartitionKey, RowPosition};

use super::encoder::Encoder;
use crate::coordinate::fragments::FragmentPage;

/// Where a page starts. Cursors store the position of a snapshot as a paging state with the fingerprint 0.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of rereads, or of pieces of mutations, that are done; 0 in a snapshot.
    pub(super) done: usize,
    /// The position reached in the next reread, or in the snapshot.
    pub(super) after: Option<PagePosition>,
}

impl Position {
    pub(super) fn encode(self) -> Bytes {
        let resume = |position| Start::Resume(Resume { position, rows_in_partition: 0 });
        let start = self.after.map_or(Start::Beginning, resume);
        PagingState { target: self.done as u32, start, rows_left: None }.encode(0)
    }

    /// Empty bytes stand for the beginning.
    pub(super) fn decode(bytes: &Bytes) -> Result<Position, Status> {
        if bytes.is_empty() {
            return Ok(Position::default());
        }
        let state = PagingState::decode(bytes, 0).map_err(|_| damaged_position())?;
        Ok(Position { done: state.target as usize, after: state.start.resume().map(|resume| resume.position.clone()) })
    }
}

pub(super) fn damaged_position() -> Status {
    Status::invalid_argument("the cursor is damaged: the position of a snapshot is invalid; start again without it")
}

/// Shortens an answer whose events would exceed about `bytes_max`. They can be far larger than the fragments, because
/// each repeats the partition key. A range deletion may be left open.
pub(super) fn shorten(answer: &mut ReadAnswer, overhead_bytes: usize, bytes_max: usize) {
    let mut partition: Option<&PartitionKey> = None;
    let mut bytes = 0;
    let mut cut = None;

    for (index, pair) in answer.fragments.windows(2).enumerate() {
        let own_bytes = match &pair[0] {
            Fragment::Partition(header) => {
                partition = Some(&header.key);
                if !header.says_something() {
                    continue;
                }
                header.static_row.as_ref().map_or(0, |row| row.bytes().len())
            }
            Fragment::Row(key, row) => key.bytes().len() + row.bytes().len(),
            Fragment::Change(bound, _) => bound.bytes().len(),
        };
        let Some(partition) = partition else { continue };
        bytes += own_bytes + partition.bytes().len() + overhead_bytes;

        // A page may begin by repeating a header and an open range. Ending there would make no progress.
        let row = match (&pair[0], &pair[1]) {
            _ if bytes < bytes_max || index == 0 => continue,
            (_, Fragment::Partition(_)) => RowPosition::End,
            (Fragment::Row(key, _), _) => RowPosition::After(key.clone()),
            (Fragment::Change(bound, _), _) if index > 1 => RowPosition::At(bound.clone()),
            _ => continue,
        };
        cut = Some((index + 1, PagePosition { partition: partition.clone(), row }));
        break;
    }

    if let Some((length, position)) = cut {
        answer.fragments.truncate(length);
        answer.end = PageEnd::At(position);
    }
}

/// The bound up to which a page that ends at `position` covers that partition.
pub(super) fn bound_at(position: &PagePosition) -> Bound {
    match &position.row {
        RowPosition::Header => Bound::bottom(),
        row => row.bound(Direction::Forward).unwrap_or_else(Bound::top),
    }
}

/// Adds the visible rows of a page, and the static rows except that of the partition `continued`.
pub(super) fn add_visible(
    encoder: &mut Encoder<'_>,
    page: &FragmentPage,
    continued: Option<&PartitionKey>,
) -> Result<(), Status> {
    let mut partition = None;
    for fragment in &page.answer.fragments {
        let (key, row) = match fragment {
            Fragment::Partition(header) => {
                partition = Some(&header.key);
                (None, header.static_row.as_ref().filter(|_| partition != continued))
            }
            Fragment::Row(key, row) => (Some(key), Some(row)),
            Fragment::Change(..) => continue,
        };
        let (Some(partition), Some(row)) = (partition, row) else { continue };

        let row = encoder.decode(row)?;
        if row.is_visible_at(page.now_s) {
            encoder.current_row(partition, key, &row, page.now_s)?;
        }
    }
    Ok(())
}

/// Adds the cells and deletions of a page, except the header of the partition `continued`.
pub(super) fn add_stored(
    encoder: &mut Encoder<'_>,
    answer: &ReadAnswer,
    continued: Option<&PartitionKey>,
) -> Result<(), Status> {
    let mut partition = None;
    let mut open: Option<(&Bound, Deletion)> = None;
    for fragment in &answer.fragments {
        match (fragment, partition) {
            (Fragment::Partition(header), _) => {
                partition = Some(&header.key);
                if partition == continued {
                    continue;
                }
                if header.deletion.is_some() {
                    encoder.delete(&header.key, None, header.deletion)?;
                }
                if let Some(row) = &header.static_row {
                    encoder.written_row(&header.key, None, row)?;
                }
            }
            (Fragment::Row(key, row), Some(partition)) => encoder.written_row(partition, Some(key), row)?,
            (Fragment::Change(bound, next), Some(partition)) => {
                if let Some((start, deletion)) = open {
                    encoder.delete_range(partition, start, bound, Some(deletion))?;
                }
                open = next.map(|deletion| (bound, deletion));
            }
            (_, None) => {}
        }
    }

    if let (Some((start, deletion)), PageEnd::At(end)) = (open, &answer.end) {
        encoder.delete_range(&end.partition, start, &bound_at(end), Some(deletion))?;
    }
    Ok(())
}

/// Adds mutations piece by piece, without the first `done` pieces, up to about `bytes_max`. Returns where to continue.
/// The pieces of a mutation are its header, its range deletions and its rows.
pub(super) fn add_mutations(
    encoder: &mut Encoder<'_>,
    mutations: &[MutationParts],
    done: usize,
    bytes_max: usize,
) -> Result<Option<Position>, Status> {
    let mut earlier = 0;
    for MutationParts { key, deletion, static_row, rows, ranges, .. } in mutations {
        let pieces = 1 + ranges.len() + rows.len();
        for piece in done.saturating_sub(earlier)..pieces {
            if encoder.bytes > bytes_max {
                return Ok(Some(Position { done: earlier + piece, after: None }));
            }

            if piece == 0 {
                if deletion.is_some() {
                    encoder.delete(key, None, *deletion)?;
                }
                if let Some(row) = static_row {
                    encoder.written_row(key, None, row)?;
                }
            } else if let Some(range) = ranges.get(piece - 1) {
                encoder.delete_range(key, &range.start, &range.end, Some(range.deletion))?;
            } else if let Some((clustering, row)) = rows.get(piece - 1 - ranges.len()) {
                encoder.written_row(key, Some(clustering), row)?;
            }
        }
        earlier += pieces;
    }
    Ok(None)
}
