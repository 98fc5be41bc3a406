//! Copies the selected columns of plain rows from a replica's page into the native protocol's form of rows.

use bytes::Bytes;
use trefoil::codec::entry::view::{EntryView, EntryViews};
use trefoil::coordinator::PlainRows;
use trefoil::model::{ClusteringKey, ColumnId, ColumnKind, PartitionKey};

use super::padding::needs_padding;
use super::selection::Selection;
use crate::Result;
use crate::restrictions::Restrictions;

/// The bytes of a value's length in the protocol.
const LENGTH_BYTES: usize = size_of::<i32>();

/// Where each column of a result is stored.
#[derive(Debug)]
pub(super) struct RowEncoder {
    sources: Vec<Source>,
    needs_clustering: bool,
}

#[derive(Debug, Clone, Copy)]
enum Source {
    /// The partition key, which has one column.
    Partition,
    /// This component of a composite one.
    PartitionPart(usize),
    Clustering(usize),
    /// A regular or static column. Plain rows have no static values.
    Cell(ColumnId),
}

impl RowEncoder {
    /// `None` unless the selectors are columns whose values are sent as they are stored.
    pub(super) fn new(selection: &Selection, restrictions: &Restrictions) -> Option<RowEncoder> {
        let source = |index: usize| {
            let column = &restrictions.table().columns[index];
            (!needs_padding(&column.ty)).then(|| match column.kind {
                ColumnKind::PartitionKey if restrictions.partition_len() == 1 => Source::Partition,
                ColumnKind::PartitionKey => Source::PartitionPart(index),
                ColumnKind::Clustering(_) => Source::Clustering(index - restrictions.partition_len()),
                ColumnKind::Static | ColumnKind::Regular => Source::Cell(column.id),
            })
        };
        let sources: Vec<Source> = selection.plain_columns()?.into_iter().map(source).collect::<Option<_>>()?;
        let needs_clustering = sources.iter().any(|source| matches!(source, Source::Clustering(_)));
        Some(RowEncoder { sources, needs_clustering })
    }

    /// All values, row after row, each as `[bytes]`. `None` if their [`super::row::memory`] would reach `memory_max`.
    pub(super) fn encode(
        &self,
        restrictions: &Restrictions,
        rows: &PlainRows,
        memory_max: usize,
    ) -> Result<Option<Vec<u8>>> {
        let (entries, count) = (rows.entries(), rows.count() as usize * self.sources.len());
        let room = memory_max.saturating_sub(count * (size_of::<Option<Bytes>>() - LENGTH_BYTES));
        let mut out = Vec::with_capacity(room.min(rows.bytes() as usize + count * LENGTH_BYTES));
        let mut partition: &[u8] = &[];
        let (mut parts, mut clustering): (Vec<Bytes>, Vec<Bytes>) = (Vec::new(), Vec::new());
        let mut cells = Vec::with_capacity(self.sources.len());
        for entry in EntryViews::new(entries) {
            let (key, row) = match entry? {
                EntryView::Row(key, row) => (key, row),
                EntryView::Partition { key, .. } => {
                    partition = key;
                    parts.clear();
                    continue;
                }
                EntryView::Change(..) => unreachable!("a plain page has no range tombstones"),
            };
            if self.needs_clustering {
                let key = ClusteringKey::from_bytes(entries.slice_ref(key))?;
                key.decode_into(restrictions.clustering_types(), &mut clustering)?;
            }
            PlainRows::values_of(row, &mut cells)?;
            let mut next_cell = 0;
            for source in &self.sources {
                let value = match *source {
                    Source::Partition => Some(partition),
                    Source::PartitionPart(at) => {
                        if parts.is_empty() {
                            let key = PartitionKey::from_bytes(entries.slice_ref(partition));
                            parts = key.decode(restrictions.table().partition_types())?;
                        }
                        parts.get(at).map(|part| &part[..])
                    }
                    Source::Clustering(at) => clustering.get(at).map(|part| &part[..]),
                    Source::Cell(column) => find(&cells, column, &mut next_cell),
                };
                // Selectors can repeat a large column, so each value is checked.
                if out.len() + LENGTH_BYTES + value.map_or(0, <[u8]>::len) >= room {
                    return Ok(None);
                }
                out.extend_from_slice(&value.map_or(-1, |value| value.len() as i32).to_be_bytes());
                out.extend_from_slice(value.unwrap_or_default());
            }
        }
        Ok(Some(out))
    }
}

/// The value of a column. Selectors often follow the order of the cells, so the one at `next` is tried first.
fn find<'a>(cells: &[(ColumnId, &'a [u8])], column: ColumnId, next: &mut usize) -> Option<&'a [u8]> {
    let at = match cells.get(*next) {
        Some((id, _)) if *id == column => *next,
        _ => cells.binary_search_by_key(&column, |(id, _)| *id).ok()?,
    };
    *next = at + 1;
    Some(cells[at].1)
}
