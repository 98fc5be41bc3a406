//! Salvage: a restore to the latest consistent time, plus every later write in any node's archived log.
//!
//! ```text
//!   plan   the headers of all later chunks, also after gaps and of nodes without a part ─► Salvage: runs of chunks, schema
//!   task   every node reads the same runs ─► salvage_chunk ─► ExtraLoad
//! ```
//!
//! Three kinds of records are skipped:
//!
//! - Those up to the backup's cut. Their tombstones may have been purged from the SSTables.
//! - Parts of logged batches. They are loaded from their entry instead, so that a batch is whole or absent.
//! - Repair data. It copies other writes, and so perhaps one part of a batch.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use trefoil_cluster::requests::archived_parts;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{CLOCKS_APART_US, KeyspaceId, NodeId, Result, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;
use uuid::Uuid;

use super::batches::Version;
use super::extra_load::ExtraLoad;
use super::later_loads::{LaterLoad, SalvagedLoads};
use super::log_tail::{Undecodable, decoded};
use super::point_in_time::PointInTime;
use crate::objects::formats::origin::{LoadMarker, running_loads};
use crate::objects::{LogChunk, LogChunkHead};

/// Consecutive chunks of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkRun {
    /// The node that wrote the log.
    pub node: NodeId,
    /// The number of the first chunk.
    pub first: u64,
    /// The number of the last chunk.
    pub last: u64,
}

/// The chunks and metadata that the archive holds beyond a consistent point in time.
pub struct Salvage {
    /// The metadata at the consistent time.
    pub consistent_state: ClusterState,
    /// The newest metadata in any chunk.
    pub newest_state: ClusterState,
    /// The loads that began after the consistent time. Their data is in no log.
    pub later_loads: BTreeMap<Uuid, LaterLoad>,
    /// Which of these loads are restored. It is set once the caller has looked for their origins.
    pub loads: SalvagedLoads,
    /// The chunks to read.
    pub runs: Vec<ChunkRun>,
    /// No archived write is later than this.
    pub through: Stamp,
    /// The nodes whose logs have a gap among these chunks.
    pub gaps: BTreeSet<NodeId>,
    /// The mutation IDs in these chunks.
    names: ReceivedSets,
    /// The node and the start position of the chunk that was added last.
    next_from: Option<(NodeId, Position)>,
}

impl Salvage {
    /// An empty salvage that starts at `point`.
    pub fn new(point: PointInTime<'_>) -> Salvage {
        Salvage {
            consistent_state: point.state.clone(),
            newest_state: point.state.clone(),
            later_loads: BTreeMap::new(),
            loads: SalvagedLoads::default(),
            runs: Vec::new(),
            through: point.at,
            gaps: BTreeSet::new(),
            names: ReceivedSets::new(),
            next_from: None,
        }
    }

    /// Whether a chunk, and therefore all earlier ones of its log, were made before a backup's cut.
    pub fn precedes(head: &LogChunkHead, cut: Stamp) -> bool {
        let latest = head.stamps.map_or(head.made_at, |(_, highest)| highest.max(head.made_at)).max(head.reported);
        // A chunk's timestamps may lie below those of an earlier one.
        latest.0.saturating_add(CLOCKS_APART_US) <= cut.0
    }

    /// Adds a chunk. Pass one log after the other, each from its last chunk backwards.
    pub fn add(&mut self, head: LogChunkHead) -> Result<(), Undecodable> {
        let node = head.node;
        let number = head.number;
        match self.runs.last_mut() {
            Some(run) if run.node == node && run.first.checked_sub(1) == Some(number) => run.first = number,
            _ => self.runs.push(ChunkRun { node, first: number, last: number }),
        }

        self.add_end(node, head.to);
        self.next_from = Some((node, head.from));
        self.through = head.stamps.map_or(self.through, |(_, highest)| highest.max(self.through));
        for (slice, set) in head.names.iter() {
            self.names.entry(*slice).or_default().union(set);
        }

        for known in &head.states {
            let state = decoded(&head.key(), ClusterState::decode(known.state.clone()))?;
            for (restore, plan, _) in running_loads(&state) {
                // A slice would keep the whole header in memory.
                let plan = Bytes::copy_from_slice(plan);
                let marker = LoadMarker { cluster: head.cluster, restore, epoch: state.epoch(), plan };
                self.add_load(marker, state.loads().is_undo_cancelled(restore));
            }
            if state.epoch() > self.newest_state.epoch() {
                self.newest_state = state;
            }
        }
        Ok(())
    }

    /// Adds a marker from the bucket, after all chunks. It shows a load even if the chunks that record it are missing.
    pub fn add_marker(&mut self, marker: LoadMarker) {
        let is_cancelled = self.later_loads.get(&marker.restore).is_some_and(|known| known.is_cancelled);
        self.add_load(marker, is_cancelled);
    }

    fn add_load(&mut self, marker: LoadMarker, is_cancelled: bool) {
        let is_newest = self.later_loads.get(&marker.restore).is_none_or(|known| known.epoch < marker.epoch);
        if is_newest && marker.is_after(&self.consistent_state) {
            self.later_loads.insert(marker.restore, LaterLoad { epoch: marker.epoch, plan: marker.plan, is_cancelled });
        }
    }

    /// Records a gap if the chunk that was added last is of `node`, and begins after `end`.
    pub fn add_end(&mut self, node: NodeId, end: Position) {
        if self.next_from.is_some_and(|(of, from)| of == node && from > end) {
            self.gaps.insert(node);
        }
    }

    /// About how many mutations of these keyspaces the chunks have beyond the point. The entry of a logged batch and
    /// the proposal of a conditional write count too.
    pub fn writes(&self, point: PointInTime<'_>, keyspaces: &BTreeSet<KeyspaceId>) -> u64 {
        let mut later = self.names.clone();
        later.retain(|(keyspace, _), _| keyspaces.contains(keyspace));
        for (slice, restored) in point.sources.values().flat_map(|source| &source.names) {
            if let Some(set) = later.get_mut(slice) {
                *set = set.difference(restored);
            }
        }
        later.values().fold(0, |count, set| set.count().saturating_add(count))
    }
}

/// Adds the writes of a chunk that are later than the backup's `cut`.
pub fn salvage_chunk(chunk: &LogChunk, cut: Stamp, load: &mut ExtraLoad<'_>) -> Result<()> {
    salvaged_records(chunk, cut, &mut |record| load.add(&record.mutation()?, record.stamp()))
}

/// Passes the writes that `salvage_chunk` would load to `take`. The parts of a batch have the mutation ID of its entry.
pub fn salvaged_records(chunk: &LogChunk, cut: Stamp, take: &mut dyn FnMut(CheckedRecord) -> Result<()>) -> Result<()> {
    let outcome = chunk.for_each(|logged| salvage_record(logged.record, cut, take));
    outcome.map_err(|error| error.in_file(Path::new(&chunk.head.key()), 0))
}

fn salvage_record(record: CheckedRecord, cut: Stamp, take: &mut dyn FnMut(CheckedRecord) -> Result<()>) -> Result<()> {
    let RecordKind::Named(name) = record.kind() else { return Ok(()) };
    if record.stamp() <= cut || record.is_batch_part() {
        return Ok(());
    }

    // An entry lists only parts that were within their lateness when it was written.
    for value in Version::in_record(&record)?.into_iter().filter_map(|version| version.value) {
        for part in archived_parts(value)? {
            take(CheckedRecord::batch_part(name, record.keyspace(), record.stamp(), part.mutation())?)?;
        }
    }
    take(record)
}
