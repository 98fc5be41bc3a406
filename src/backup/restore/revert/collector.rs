//! Collects the records of the touched partitions from the logs of all replicas, and notes which logs have each.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, Reversal};
use trefoil_model::{Error, NodeId, Result, Stamp, VnodeBits, fingerprint};
use trefoil_storage::received::gathered::Gathered;
use trefoil_storage::store::Store;

use super::batches::Batches;
use super::marks::Marks;
use super::spool::Spool;
use super::survey::Touched;
use crate::objects::{LogChunkHead, RequiredRegions};
use crate::restore::partitions::Backdating;

/// The records after a backup's cut.
pub struct Collector {
    reversal: Reversal,
    view: TableView,
    bits: VnodeBits,
    required: RequiredRegions,
    cut: Stamp,
    touched: Touched,
    memory_bytes: usize,
    spool: Spool,
    /// The keyspace's mutation IDs in any log, and in each.
    seen: Gathered,
    seen_by: BTreeMap<NodeId, Gathered>,
    /// The fingerprints of the versions of the metadata that were checked. Every node archives each version.
    checked: BTreeSet<u64>,
    marks: Marks,
    has_lagging_writes: bool,
}

impl Collector {
    /// Creates a collector whose records go to an unnamed file in the directory of `store`.
    pub fn new(
        reversal: Reversal,
        view: &TableView,
        required: RequiredRegions,
        cut: Stamp,
        touched: Touched,
        store: &Store,
    ) -> Result<Collector> {
        Ok(Collector {
            reversal,
            view: view.clone(),
            bits: view.state.ring().vnode_bits(),
            required,
            cut,
            touched,
            memory_bytes: store.sort_bytes(),
            spool: Spool::new(reversal, store.unnamed_file()?, store.sort_bytes()),
            seen: Gathered::default(),
            seen_by: BTreeMap::new(),
            checked: BTreeSet::new(),
            marks: Marks::default(),
            has_lagging_writes: false,
        })
    }

    /// Returns an empty collector for the same partitions, with an earlier `cut`.
    pub fn restart(self, cut: Stamp, store: &Store) -> Result<Collector> {
        Collector::new(self.reversal, &self.view, self.required, cut, self.touched, store)
    }

    /// Fails if a chunk records an undo into the table that a quorum had not loaded in the metadata `base`. Its rows are
    /// in no log.
    pub fn check_states(&mut self, head: &LogChunkHead, base: &ClusterState) -> Result<()> {
        for recorded in head.states.iter().filter(|it| self.checked.insert(fingerprint(&it.state) as u64)) {
            let state = ClusterState::decode(recorded.state.clone())?;
            let table = self.view.table.id;
            let is_new = |undo| {
                base.loads().undos_into(table).all(|known| known != undo) || base.loading_tables().contains(&table)
            };
            if state.epoch() >= base.epoch() && state.loads().undos_into(table).any(is_new) {
                let reason = format!(
                    "an undo was loading old rows into it at {}; choose a window after the undo, or use `trefoil rewind \
                     table`",
                    recorded.applied_at
                );
                return Err(Error::invalid(format!("table {}", self.view.name()), reason));
            }
        }
        Ok(())
    }

    /// Takes a record of any table from the log of `node`.
    pub fn add(&mut self, node: NodeId, record: &CheckedRecord) -> Result<()> {
        let is_wanted = record.keyspace() == self.view.keyspace.id && record.stamp() > self.cut;
        let Some((slice, name)) = record.name(self.bits).filter(|_| is_wanted) else { return Ok(()) };
        self.seen_by.entry(node).or_default().add(slice, name);
        if !self.seen.add(slice, name) || record.table() != self.view.table.id {
            return Ok(());
        }

        self.has_lagging_writes = self.has_lagging_writes || Backdating::lags(record)?;
        if !self.touched.may_include(record)? {
            return Ok(());
        }

        self.marks.add(record);
        self.spool.push(record)
    }

    /// Whether the logs of a quorum of each required region have the record. If not, reads may never see it.
    pub fn is_certain(&self, record: &CheckedRecord) -> bool {
        let Some((slice, name)) = record.name(self.bits) else { return false };
        let holders = self.seen_by.iter().filter(|(_, names)| names.contains(slice, name));
        let zones: BTreeSet<_> =
            holders.filter_map(|(node, _)| Some(&self.view.state.ring().node(*node)?.zone)).collect();

        let mut regions = self.view.keyspace.replication.iter().filter(|(region, _)| self.required.includes(region));
        regions.all(|(region, copies)| {
            *copies == 0 || 2 * zones.iter().filter(|zone| zone.region == *region).count() > *copies as usize
        })
    }

    /// The disk space that the records take.
    pub fn bytes(&self) -> u64 {
        self.spool.bytes()
    }

    /// Whether any write to the table is dated long before its arrival.
    pub fn has_lagging_writes(&self) -> bool {
        self.has_lagging_writes
    }

    /// The times up to the cut that the base backups of some partitions must precede, because of other reverts. They
    /// ascend, so the first serves all partitions.
    pub fn earlier_starts(&self) -> Vec<Stamp> {
        self.marks.starts_from(self.marks.start(self.reversal)).take_while(|start| *start < self.cut).collect()
    }

    /// The records so far, by partition.
    pub fn batches(&mut self) -> Result<Batches> {
        Ok(Batches::new(self.reversal, self.spool.sorted()?, self.memory_bytes))
    }
}
