//! Copies the selected columns of plain rows from a replica's page into the native protocol's form of rows.

use bytes::Bytes;
use trefoil_cluster::coordinator::{PlainRows, RowValues};
use trefoil_model::codec::entry::view::{EntryView, EntryViews};
use trefoil_model::{ClusteringKey, ColumnKind, PartitionKey};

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
    /// This component of a composite partition key.
    PartitionPart(usize),
    Clustering(usize),
    /// The column at this index of the table.
    Static(usize),
    Regular(usize),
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
                ColumnKind::Static => Source::Static(index),
                ColumnKind::Regular => Source::Regular(index),
            })
        };

        let sources: Vec<Source> = selection.plain_columns()?.into_iter().map(source).collect::<Option<_>>()?;
        let needs_clustering = sources.iter().any(|source| matches!(source, Source::Clustering(_)));
        Some(RowEncoder { sources, needs_clustering })
    }

    /// Encodes all values, row after row, each as `[bytes]`. Returns `None` if their [`super::row::memory`] would reach
    /// `memory_max`.
    pub(super) fn encode(
        &self,
        restrictions: &Restrictions,
        rows: &PlainRows,
        memory_max: usize,
    ) -> Result<Option<Vec<u8>>> {
        let entries = rows.entries();
        let count = rows.count() as usize * self.sources.len();
        let room = memory_max.saturating_sub(count * (size_of::<Option<Bytes>>() - LENGTH_BYTES));
        let mut out = Vec::with_capacity(room.min(rows.bytes() as usize + count * LENGTH_BYTES));
        let mut partition: &[u8] = &[];
        let (mut parts, mut clustering): (Vec<Bytes>, Vec<Bytes>) = (Vec::new(), Vec::new());
        let mut statics = RowValues::default();
        let mut values = RowValues::with_capacity(self.sources.len());
        let columns = &restrictions.table().columns;

        for entry in EntryViews::new(entries) {
            let key = match entry? {
                EntryView::Row(key, row) if values.load(Some(row), rows.now_s())? => key,
                EntryView::Partition { key, static_row, .. } => {
                    statics.load(static_row, rows.now_s())?;
                    partition = key;
                    parts.clear();
                    continue;
                }
                EntryView::Row(..) | EntryView::Change(..) => continue,
            };
            if self.needs_clustering {
                let key = ClusteringKey::from_bytes(entries.slice_ref(key))?;
                key.decode_into(restrictions.clustering_types(), &mut clustering)?;
            }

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
                    Source::Static(at) => statics.get(&columns[at])?,
                    Source::Regular(at) => values.get(&columns[at])?,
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
