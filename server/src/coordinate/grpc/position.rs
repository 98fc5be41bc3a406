//! The paging state of a page that was shortened after it had been read.

use trefoil_cluster::coordinator::{PagingState, ResultRow, Resume, Start};
use trefoil_cluster::requests::{ReadRequest, ReadTarget};
use trefoil_model::{PagePosition, RowPosition, Slice, Target};

/// Where `read` continues after `rows`, which are the first rows of its page.
pub(super) fn after(read: &ReadRequest, rows: &[ResultRow]) -> PagingState {
    let first = PagingState { target: 0, start: Start::Beginning, rows_left: read.limit };
    let mut state = read.paging.as_deref().cloned().unwrap_or(first);
    for row in rows {
        let end = row.clustering.clone().map_or(RowPosition::End, RowPosition::After);
        let previous = state.start.resume().filter(|previous| previous.position.partition == row.partition);
        // Several targets may name one partition, or even one row.
        let is_repeated = previous.is_some_and(|previous| {
            end.compare(&previous.position.row, read.direction).is_le()
                || read.per_partition_limit.is_some_and(|limit| previous.rows_in_partition >= limit)
        });

        let mut targets = read.targets.iter().zip(0..).skip(state.target as usize + usize::from(is_repeated));
        let target = targets.find(|(target, _)| selects(target, row)).map_or(state.target, |(_, index)| index);
        let shown = previous.filter(|_| target == state.target).map_or(0, |previous| previous.rows_in_partition);

        let position = PagePosition { partition: row.partition.clone(), row: end };
        let start = Start::Resume(Resume { position, rows_in_partition: shown.saturating_add(1) });
        state = PagingState { target, start, rows_left: state.rows_left.map(|left| left.saturating_sub(1)) };
    }
    state
}

fn selects(ReadTarget { target, slices }: &ReadTarget, row: &ResultRow) -> bool {
    let has_row = |slice: &Slice| match &row.clustering {
        Some(key) => slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes(),
        None => *slice == Slice::all(),
    };
    match target {
        Target::Partition(key) => *key == row.partition && slices.iter().any(has_row),
        Target::Scan(range) => range.contains(row.partition.token()),
    }
}
