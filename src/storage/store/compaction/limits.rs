//! Computes each partition's purge limit: the timestamp below which a compaction may purge tombstones. It is based on
//! the compaction's actual inputs (tests `b010_*`).
//!
//! ```text
//! limit = min of   the horizon of the vnode (`horizon.rs`), unless the table purges by deletion time
//!                  the lowest timestamp, by its statistics, of every other SSTable that may hold the partition
//!                  the partition's lowest timestamp in every memtable, including the active one
//! no limit if      there is no horizon, or records logged before the purge began are not yet inserted, or
//!                  an SSTable of the table is quarantined, since it may return with any data
//! ```
//!
//! Any later write has an HLC timestamp after `purged_through`, and hence write timestamps above the first line. One
//! check, at any time after the logged records have been inserted, is therefore enough. A backdated write is
//! the exception. It arrives only after the purge gate has changed, and that discards the compaction.
//!
//! Overwritten data is gone from the memtable but still in the commit log. If a power loss destroyed the newer write,
//! replay would bring back the older one after its tombstone had been purged. The log is therefore synced after the
//! check and before the manifest edit that purges anything.

use std::cell::RefCell;
use std::sync::Arc;

use trefoil_model::{
    Direction, PartitionKey, Result, ScanRange, Slice, Stamp, Timestamp, Token, TokenRange, Vnode, VnodeBits, invariant,
};

use super::horizon::Horizon;
use super::lineage::Lineage;
use super::purge_rules::PurgeRules;
use crate::commitlog::Position;
use crate::compaction::{Tombstone, least_timestamp};
use crate::sstable::PartitionProbes;
use crate::store::tables::table::Table;
use crate::store::tables::view::{LiveFile, View};

pub(super) struct Limits<'a> {
    rules: &'a PurgeRules<'a>,
    vnode_bits: VnodeBits,
    table: &'a Table,
    /// The files that the compaction reads.
    inputs: &'a [Arc<LiveFile>],
    lineage: Lineage,
    pub(super) horizon: Horizon,
    /// The table's purge gate when these limits were created.
    pub(super) gate: Stamp,
    /// The end of the commit log when these limits were created. It is read after `purged_through`.
    appended: Position,
    /// Whether a limit was given for any partition.
    pub(super) is_relied_on: bool,
    /// The lowest timestamp in the inputs.
    oldest: Option<Timestamp>,
    probes: RefCell<PartitionProbes>,
}

impl<'a> Limits<'a> {
    pub(super) fn new(rules: &'a PurgeRules<'a>, table: &'a Table, inputs: &'a [Arc<LiveFile>]) -> Limits<'a> {
        let horizon = Horizon::of(rules, table);
        // While the log is locked, no append is half done.
        let log = rules.log.lock();
        let appended = rules.memory.mutation_ids.lock().appended();
        drop(log);

        let lineage = Lineage::of(inputs);
        let oldest = inputs.iter().filter_map(|file| file.sstable.stats().timestamps).map(|(least, _)| least).min();
        let gate = horizon.gate;
        let probes = RefCell::default();
        let vnode_bits = rules.memory.vnode_bits;
        Limits {
            rules,
            vnode_bits,
            table,
            inputs,
            lineage,
            gate,
            horizon,
            appended,
            is_relied_on: false,
            oldest,
            probes,
        }
    }

    /// The purge limit of a partition, for tombstones that [`Limits::is_settled`] accepts.
    pub(super) fn of(&mut self, key: &PartitionKey) -> Result<Option<Timestamp>> {
        let vnode = self.vnode_bits.vnode(key.token());
        let Some((mut limit, view)) = self.horizon_limit_of_vnode(vnode).zip(self.view()) else { return Ok(None) };

        for memtable in view.memtables() {
            if let Some(mut stream) = memtable.partition(key, &[Slice::all()], Direction::Forward)? {
                limit = least_timestamp(&mut stream)?.map_or(limit, |least| least.min(limit));
            }
        }
        for file in view.files.holding(key.token()).filter(|file| !self.is_input(file)) {
            limit = self.lowered_by(file, key, limit)?;
        }

        self.is_relied_on = true;
        Ok(Some(limit))
    }

    /// `limit`, or the lowest timestamp of `file` if that is lower and the file may hold the partition.
    ///
    /// Asking a paged filter can cost a read, so it is not asked if no input has anything below `limit`: nothing is
    /// purged then anyway. A file whose filter is damaged is quarantined, and counts as holding the partition.
    fn lowered_by(&self, file: &LiveFile, key: &PartitionKey, limit: Timestamp) -> Result<Timestamp> {
        let Some((least, _)) = file.sstable.stats().timestamps else { return Ok(limit) };
        if least >= limit || self.oldest.is_some_and(|oldest| oldest >= limit) {
            return Ok(limit);
        }

        let may_hold = self.probes.borrow_mut().may_hold(&file.sstable, key);
        match may_hold {
            Ok(false) => Ok(limit),
            Err(error) if !self.rules.quarantines.quarantine_for(self.table, &error) => Err(error),
            Ok(true) | Err(_) => Ok(least),
        }
    }

    /// The purge limit for all the data in a file. It considers the horizon and the memtables of `view`, but not other
    /// files.
    pub(super) fn of_file(&self, file: &LiveFile, view: &View) -> Result<Option<Timestamp>> {
        let Some(mut limit) = self.horizon_limit_of_file(file) else { return Ok(None) };
        let Some((first, last)) = &file.sstable.stats().keys else { return Ok(None) };
        let first = first.token();
        let last = last.token();
        let tokens = TokenRange { after: first.0.checked_sub(1).map(Token), up_to: Some(last) };

        for memtable in view.memtables() {
            let range = ScanRange { tokens, ..ScanRange::default() };
            let mut stream = memtable.scan(range, &[Slice::all()], Direction::Forward);
            limit = least_timestamp(&mut stream)?.map_or(limit, |least| least.min(limit));
        }
        Ok(Some(limit))
    }

    /// Whether all timestamps in a file are below the limit that the horizon sets. Other files and memtables are not
    /// considered.
    pub(super) fn is_below_time(&self, file: &LiveFile) -> bool {
        let newest = file.sstable.stats().timestamps.map(|(_, newest)| newest);
        newest.zip(self.horizon_limit_of_file(file)).is_some_and(|(newest, limit)| newest < limit)
    }

    /// See [`Horizon::is_settled`].
    pub(super) fn is_settled(&self, key: &PartitionKey, tombstone: Tombstone<'_>) -> bool {
        self.horizon.is_settled(self.vnode_bits.vnode(key.token()), &self.lineage, tombstone)
    }

    /// Checks a decision to purge a tombstone of the inputs.
    pub(super) fn assert_purgeable(&self, key: &PartitionKey, tombstone: Tombstone<'_>) {
        invariant!(self.is_relied_on, "table {} purges without a sync of the log", self.table.spec().id);

        let vnode = self.vnode_bits.vnode(key.token());
        self.horizon.assert_allows(vnode, tombstone.timestamp, self.lineage.newest_dead_by(tombstone.dead_s));
    }

    /// Checks a decision to drop a file without reading it.
    pub(super) fn assert_droppable(&self, file: &LiveFile, now_s: i64) {
        invariant!(file.may_be_spent(now_s), "SSTable {} is dropped, but has live data", file.meta.id);

        let Some((_, latest)) = file.sstable.stats().timestamps else { return };
        for vnode in file.sstable.held_vnodes().iter() {
            self.horizon.assert_allows(vnode, latest, file.meta.stamps.1);
        }
    }

    /// The live files of `view` that the compaction does not read.
    pub(super) fn outside<'v>(&self, view: &'v View) -> impl Iterator<Item = &'v Arc<LiveFile>> {
        view.files.iter().filter(|file| !self.is_input(file))
    }

    /// A view of all the table's data, apart from later writes. Returns `None` if an earlier record is not yet inserted
    /// or a file is quarantined. The caller must use one view for both memtables and files, because a flush moves data
    /// from the former to the latter.
    pub(super) fn view(&self) -> Option<Arc<View>> {
        self.is_inserted().then(|| self.table.view()).filter(|view| view.quarantined.is_empty())
    }

    /// The horizon of a partition of the inputs.
    pub(super) fn horizon_of(&self, key: &PartitionKey) -> Option<Timestamp> {
        self.horizon.of_settled(self.vnode_bits.vnode(key.token()))
    }

    fn horizon_limit_of_file(&self, file: &LiveFile) -> Option<Timestamp> {
        self.horizon.limit_of_file(file)
    }

    fn horizon_limit_of_vnode(&self, vnode: Vnode) -> Option<Timestamp> {
        self.horizon.of_settled(vnode).map(|horizon| self.horizon.timestamp_limit(horizon))
    }

    /// Whether every record that was logged before these limits were created is in a memtable or a file.
    fn is_inserted(&self) -> bool {
        self.rules.memory.mutation_ids.lock().inserted() >= self.appended
    }

    fn is_input(&self, file: &LiveFile) -> bool {
        self.inputs.iter().any(|input| input.meta.id == file.meta.id)
    }
}
