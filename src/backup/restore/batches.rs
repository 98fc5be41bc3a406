//! Finds the logged batches that were open at a point in time, so that a restore can complete them.
//!
//! ```text
//!   each node's log, backwards from the time ─► up to a checkpoint, or else its part's SSTables ─► live entries ─► parts
//! ```
//!
//! By HLC timestamp, an entry precedes its parts, and its deletion follows their acknowledgements. If a restore has
//! only some parts, the entry is therefore live on a quorum, and so in one of the logs. Each log is searched by itself.
//! One that has missed the deletion yields a batch that is complete already, and loading that again changes nothing.
//!
//! **Invariant:** the result depends only on the objects that the plan has fixed, so all replicas load the same parts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use trefoil_cluster::requests::archived_parts;
use trefoil_meta::metadata::{ClusterState, Level, VALUE_COLUMN};
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::mutation::{decode_mutation, table_of};
use trefoil_model::codec::{CheckedRecord, EncodedRow, Record};
use trefoil_model::{Cell, CellKind, ClusteringKey, Fragment, InternalTable, Result, Stamp, Stream, TableId};

use super::extra_load::ExtraLoad;
use super::replay::{Replay, has_records_through};
use crate::objects::formats::batch_checkpoint::BatchEntry;
use crate::objects::{LogChunk, LogChunkHead};

/// One version of an entry.
pub(super) struct Version {
    clustering: ClusteringKey,
    stamp: Stamp,
    /// `None` in a deletion.
    pub(super) value: Option<Bytes>,
}

impl Version {
    fn of(clustering: ClusteringKey, row: &EncodedRow) -> Result<Option<Version>> {
        let row = row.decode()?;
        let Some(Cell { timestamp, kind }) = row.cell(VALUE_COLUMN) else { return Ok(None) };
        let value = if let CellKind::Live(value) = kind { Some(value.clone()) } else { None };
        Ok(Some(Version { clustering, stamp: Stamp(timestamp.0), value }))
    }

    /// The entry versions that a record writes. Empty unless the record belongs to a table of logged batches.
    pub(super) fn in_record(record: &CheckedRecord) -> Result<Vec<Version>> {
        let mut versions = Vec::new();
        if record.table() == TableId::internal(record.keyspace(), InternalTable::Batches) {
            for (clustering, row) in decode_mutation(Record::decode(record.bytes().clone())?.mutation)?.rows {
                versions.extend(Version::of(clustering, &row)?);
            }
        }
        Ok(versions)
    }
}

/// The search in one node's log.
pub struct BatchSearch {
    at: Stamp,
    /// The timestamp and the value of each entry's last version up to the time.
    entries: BTreeMap<(TableId, ClusteringKey), (Stamp, Option<Bytes>)>,
    reaches_time: bool,
    /// The restore has every tombstone that had not been purged by this time.
    cut: Stamp,
}

impl BatchSearch {
    /// A search for the entries that were live at `at`.
    pub fn new(at: Stamp) -> BatchSearch {
        BatchSearch { at, entries: BTreeMap::new(), reaches_time: false, cut: at }
    }

    /// Sets the cut of the base backup. Later tombstones come from the logs, which lose none.
    #[must_use]
    pub fn after_cut(self, cut: Stamp) -> BatchSearch {
        BatchSearch { cut: cut.min(self.at), ..self }
    }

    /// Takes the header of the next chunk, from the last one backwards. Returns whether the chunk must be added.
    pub fn needs(&mut self, head: &LogChunkHead) -> bool {
        self.reaches_time |= head.reported >= self.at;
        has_records_through(head, self.at) || head.made_at <= self.at
    }

    /// Takes a chunk. Returns whether it ends the search: neither earlier chunks nor the part are needed then.
    pub fn add_chunk(&mut self, chunk: &LogChunk) -> Result<bool> {
        self.read_chunk(chunk).map_err(|error| error.in_file(Path::new(&chunk.head.key()), 0))
    }

    fn read_chunk(&mut self, chunk: &LogChunk) -> Result<bool> {
        let at = self.at;
        chunk.for_each(|logged| {
            let versions = if logged.record.stamp() <= at { Version::in_record(&logged.record)? } else { Vec::new() };
            versions.into_iter().try_for_each(|version| self.add(logged.record.table(), version))
        })?;

        let Some(checkpoint) = chunk.checkpoint()?.filter(|checkpoint| checkpoint.valid_from <= at) else {
            return Ok(false);
        };

        for BatchEntry { table, clustering, stamp, value } in checkpoint.entries {
            self.add(table, Version { clustering, stamp, value: Some(value) })?;
        }
        Ok(true)
    }

    /// Takes the merged SSTables of one table of batches, from the node's part. Call it after all chunks.
    pub fn add_files(&mut self, table: TableId, rows: &mut impl Stream<EncodedRow>) -> Result<()> {
        while let Some(fragment) = rows.next()? {
            let Fragment::Row(clustering, row) = fragment else { continue };
            let Some(version) = Version::of(clustering, &row)? else { continue };
            // Nearly all rows are tombstones, which matter only for an entry that the log has.
            if version.value.is_some() || self.entries.contains_key(&(table, version.clustering.clone())) {
                self.add(table, version)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, table: TableId, Version { clustering, stamp, value }: Version) -> Result<()> {
        // Copies, because slices would keep whole blocks in memory.
        let key = (table, ClusteringKey::from_bytes(Bytes::copy_from_slice(clustering.bytes()))?);
        let is_newer = |(known, _): &(Stamp, Option<Bytes>)| stamp > *known || (stamp == *known && value.is_none());
        if stamp <= self.at && self.entries.get(&key).is_none_or(is_newer) {
            self.entries.insert(key, (stamp, value.as_deref().map(Bytes::copy_from_slice)));
        }
        Ok(())
    }
}

/// The parts of the batches that were open at a point in time, as encoded mutations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchParts {
    at: Stamp,
    mutations: BTreeSet<Bytes>,
    /// Parts that were older than their table's lateness. They might undo a purged deletion.
    dropped: BTreeSet<Bytes>,
}

impl BatchParts {
    /// Adds the result of a finished search. `state` is the metadata at its time.
    pub fn add(&mut self, search: BatchSearch, state: &ClusterState) -> Result<()> {
        self.at = self.at.max(search.at);
        // From level 4 on, the cluster too completes a batch after its lateness.
        let purged_at = if state.level() >= Level::FOUR && search.reaches_time { search.cut } else { search.at };

        for ((table, clustering), (_, value)) in search.entries {
            let Some(value) = value else { continue };
            for part in archived_parts(value)? {
                if !part.is_too_late(state, (table, &clustering), purged_at) {
                    self.mutations.insert(part.mutation().clone());
                } else if search.reaches_time {
                    // In a log that ends earlier, an old entry has merely missed its deletion.
                    self.dropped.insert(part.mutation().clone());
                }
            }
        }
        Ok(())
    }

    /// The parts for one table.
    pub fn of_table(&self, table: TableId) -> Vec<Bytes> {
        self.mutations.iter().filter(|mutation| table_of(mutation).is_ok_and(|id| id == table)).cloned().collect()
    }

    /// A warning if parts for this table were dropped.
    pub fn warning(&self, table: TableId, name: &str) -> Option<String> {
        let count = self.dropped.iter().filter(|mutation| table_of(mutation).is_ok_and(|id| id == table)).count();
        (count > 0).then(|| {
            format!(
                "table {name}: logged batches may be incomplete, because {count} of their parts had been pending for \
                 longer than the table's lateness"
            )
        })
    }

    /// Adds the parts to a node's restored tables.
    pub fn load(&self, load: &mut ExtraLoad<'_>) -> Result<()> {
        self.mutations.iter().try_for_each(|mutation| load.add(&MutationView::new(mutation)?, self.at))
    }

    /// Adds the parts to a replay instead, so that an undo can stage them.
    pub fn replay(&self, replay: &mut Replay<'_>) -> Result<()> {
        self.mutations.iter().try_for_each(|mutation| replay.add_part(&MutationView::new(mutation)?, self.at))
    }
}

#[cfg(test)]
mod tests;
