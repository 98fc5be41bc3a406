//! Finds the tables whose writes outrun compaction, so that their new writes can be refused.
//!
//! A table is *behind* while more than [`OVERLAP_MAX`] overlapping SSTables are due for a merge. It is *held* only
//! while that backlog grows: one that appears at once, after a restore or a change of strategy, refuses nothing by
//! itself.
//!
//! **Invariants:**
//!
//! - A table is held only while a compaction of it can run, and none has failed.
//! - Flushes and the commit log, which all tables share, never wait for compaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Error, TableId};

use super::backlog::CompactionMonitor;
use super::survey::Survey;
use crate::compaction::INPUTS_MAX;
use crate::store::Store;
use crate::store::change_logs::source_of;
use crate::store::tables::table::Table;

/// Compaction of a table is behind once more files than this hold one token and are due for a merge.
pub const OVERLAP_MAX: usize = 200;

/// Above this depth, a backlog must not wait for long compactions of other files.
const URGENT_ABOVE: usize = OVERLAP_MAX / 2;

/// The urgent backlogs of a store, as of the last [`Backpressure::update`].
#[derive(Default)]
pub struct Backpressure {
    backlogs: ArcSwap<BTreeMap<TableId, Backlog>>,
    updating: Mutex<()>,
}

#[derive(Clone, Copy)]
struct Backlog {
    /// See [`Survey::backlog_depth`].
    depth: usize,
    /// The table is held above this depth.
    limit: usize,
    /// For a change log, the table that is held with it.
    source: Option<TableId>,
}

impl Backpressure {
    /// Measures all tables, unless another thread is doing so. Call it after flushes and compactions, and periodically.
    pub fn update(&self, store: &Store, now_s: i64) {
        let Some(_one_at_a_time) = self.updating.try_lock() else { return };
        let before = self.backlogs.load_full();
        let monitor = store.compaction_monitor();
        let failing = monitor.compaction_failures(now_s);

        let mut backlogs = BTreeMap::new();
        for (id, table) in store.memory.tables.load_full().iter() {
            let Some(depth) = monitor.urgent_depth(table, now_s) else { continue };
            let source = source_of(&table.spec());

            // Other internal tables are written on behalf of all tables of their keyspace.
            let can_hold = !id.is_internal() || source.is_some();
            let limit = match before.get(id).filter(|_| can_hold && !failing.contains_key(id)) {
                Some(before) => before.limit.min(depth + INPUTS_MAX),
                None => depth,
            };
            backlogs.insert(*id, Backlog { depth, limit: limit.max(OVERLAP_MAX), source });
        }

        self.backlogs.store(Arc::new(backlogs));
    }

    /// Whether new writes to the table must be refused. Never blocks.
    pub fn holds(&self, table: TableId) -> bool {
        let backlogs = self.backlogs.load();
        backlogs.iter().any(|(id, it)| it.depth > it.limit && (*id == table || it.source == Some(table)))
    }

    /// Whether a table is behind, or halfway there.
    pub fn is_urgent(&self) -> bool {
        !self.backlogs.load().is_empty()
    }

    /// The tables that are behind, each with the number of overlapping files that are due.
    pub fn behind(&self) -> BTreeMap<TableId, usize> {
        let backlogs = self.backlogs.load();
        backlogs
            .iter()
            .map(|(id, backlog)| (*id, backlog.depth))
            .filter(|(_, depth)| *depth > OVERLAP_MAX)
            .collect_map()
    }
}

impl CompactionMonitor<'_> {
    /// The tables that still have an input of a recently failed compaction, each with the error.
    pub fn compaction_failures(&self, now_s: i64) -> BTreeMap<TableId, Error> {
        let failures = self.compacting.failures(now_s);
        if failures.is_empty() {
            return BTreeMap::new();
        }

        let of = |table: &Table| table.view().files.iter().find_map(|file| failures.get(&file.meta.id).cloned());
        self.memory.tables.load().iter().filter_map(|(id, table)| Some((*id, of(table)?))).collect_map()
    }

    /// The depth of a table's backlog, if it exceeds [`URGENT_ABOVE`].
    fn urgent_depth(&self, table: &Table, now_s: i64) -> Option<usize> {
        if table.view().files.len() <= URGENT_ABOVE {
            return None;
        }
        let aside = self.compacting.busy(now_s).aside;
        let depth = Survey::new(table, self.memory.vnode_bits, now_s).backlog_depth(&aside);
        (depth > URGENT_ABOVE).then_some(depth)
    }
}
