//! Reclaims the space of expired data and tombstones in SSTables that no merge would touch, as the least urgent kind of
//! compaction.
//!
//! ```text
//! a large memtable that the horizon has reached ─► flushed
//! a file whose stage has risen (`ripeness.rs`) ─► inspected: read and purged, without output
//!     ├─ many tombstones shadow rows in other files ─► merged with those files
//!     ├─ much of it would be removed ─► rewritten alone
//!     └─ otherwise left until its stage rises again
//! ```
//!
//! **Invariant:** a file is rewritten only for a measured gain, so none is rewritten again and again, even while
//! purging is suspended. What was inspected is kept in memory only: a restart repeats inspections, but no rewrite.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::sink::Sink;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Bound, Deletion, PartitionHeader, Result, Stamp, TableId};
use uuid::Uuid;

use super::Compactor;
use super::compacting::{Busy, Job, Running};
use super::horizon::Horizon;
use super::merge::{Merger, Supervisor, merge_of};
use super::purge_check::{Blocker, Kept, Precision, PurgeCheck};
use super::purge_rules::PurgeRules;
use super::ripeness::{MANY_TOMBSTONES, Ripeness, is_large_share, is_many, step_s};
use crate::compaction::{self, INPUTS_MAX, Pace, Purging, Savings, Steps};
use crate::store::tables::table::Table;
use crate::store::tables::view::{LiveFile, View};
use crate::store::{Content, Store};

/// After finding nothing to do, the files are not visited for this many seconds.
const PAUSE_S: u64 = 10;

/// A smaller memtable has too few tombstones to slow a read, and is not flushed for them.
const MEMTABLE_MIN_BYTES: u64 = 128 << 10;

/// The minimum pause between two such flushes of a table, in seconds. During catch-up, every memtable has old records.
const FLUSH_PAUSE_S: u64 = 60;

/// A table with this many files is visited at most once a second, one with twice as many half as often, and so on.
const FILES_PER_S: usize = 100;

#[derive(Default)]
pub(in crate::store) struct Reclaimer {
    /// The second at which there was last nothing to do.
    idle_at_s: Mutex<Option<i64>>,
    tables: Mutex<BTreeMap<TableId, Notes>>,
}

/// The reclaimer's state for one table.
#[derive(Default)]
struct Notes {
    inspections: BTreeMap<Uuid, Inspection>,
    /// While the table has this view, its files need no visit before `quiet_until_s`.
    view: Weak<View>,
    quiet_until_s: i64,
    /// The second at which a flush of its memtable for the sake of tombstones was last attempted.
    flushed_at_s: Option<i64>,
}

impl Notes {
    /// Whether `FLUSH_PAUSE_S` has passed since the last flush. If so, records that the next flush begins at `now_s`.
    fn may_flush(&mut self, now_s: i64) -> bool {
        let is_due = self.flushed_at_s.is_none_or(|at_s| at_s.abs_diff(now_s) >= FLUSH_PAUSE_S);
        if is_due {
            self.flushed_at_s = Some(now_s);
        }
        is_due
    }
}

/// The result of a file's latest inspection.
#[derive(Debug, Clone, Copy)]
struct Inspection {
    ripeness: Ripeness,
    gate: Stamp,
    /// When to inspect the file again regardless of its stage, because the inspection failed or many tombstones had to
    /// be kept.
    retry_at_s: Option<i64>,
    /// The pause before that retry, in seconds. It doubles with each retry.
    pause_s: i64,
    /// Whether many of its tombstones stay because their timestamps are far in the future.
    is_far_ahead: bool,
}

impl Inspection {
    /// Whether more of the file may be reclaimable than at this inspection.
    fn is_outdated(&self, ripeness: Ripeness, gate: Stamp, now_s: i64) -> bool {
        ripeness.expired > self.ripeness.expired
            || ripeness.purgeable > self.ripeness.purgeable
            || (ripeness.purgeable > 0 && gate != self.gate)
            || self.retry_at_s.is_some_and(|at_s| now_s >= at_s)
    }
}

impl Store {
    /// The tables in which many tombstones are overdue because their timestamps are far in the future.
    pub fn tables_with_future_tombstones(&self) -> BTreeSet<TableId> {
        let tables = self.reclaimer.tables.lock();
        tables
            .iter()
            .filter(|(_, notes)| notes.inspections.values().any(|it| it.is_far_ahead))
            .map(|(id, _)| *id)
            .collect()
    }
}

impl Reclaimer {
    /// Flushes one memtable, or inspects one file and rewrites it if that pays. Returns whether there was one.
    pub(super) fn step(&self, compactor: &Compactor<'_>, now_s: i64, pace: &dyn Pace) -> Result<bool> {
        if self.idle_at_s.lock().is_some_and(|at_s| at_s.abs_diff(now_s) < PAUSE_S) {
            return Ok(false);
        }

        let tables = compactor.memory.tables.load_full();
        let busy = compactor.compacting.busy(now_s);
        let rules = &compactor.purge_rules;
        // Paxos proposals of different rows supersede each other, so internal tables purge only by whole partitions.
        for table in tables.values().filter(|table| !table.spec().id.is_internal()) {
            if has_ripe_memtable(rules, table) && self.with_notes(table, |notes| notes.may_flush(now_s)) {
                compactor.flusher.flush_table(table)?;
                return compactor.log_releaser.release_log().map(|()| true);
            }
            if let Some((file, inspection)) = self.next_file(rules, table, &busy, now_s) {
                return self.reclaim(compactor, table, file, inspection, now_s, pace).map(|()| true);
            }
        }

        self.tables.lock().retain(|id, _| tables.contains_key(id));
        *self.idle_at_s.lock() = Some(now_s);
        Ok(false)
    }

    /// Calls `change` with the notes of a table.
    fn with_notes<T>(&self, table: &Table, change: impl FnOnce(&mut Notes) -> T) -> T {
        change(self.tables.lock().entry(table.spec().id).or_default())
    }

    /// Returns a file of the table that is due for inspection, and the `Inspection` to record if inspecting it fails.
    fn next_file(&self, rules: &PurgeRules<'_>, table: &Table, busy: &Busy, now_s: i64) -> Option<(Uuid, Inspection)> {
        let view = table.view();
        let spec = table.spec();
        let is_quiet = |notes: &mut Notes| notes.view.ptr_eq(&Arc::downgrade(&view)) && now_s < notes.quiet_until_s;
        // A restore lists the files that it has loaded.
        if spec.content == Content::Loading || self.with_notes(table, is_quiet) {
            return None;
        }

        let mut horizon = None;
        let mut candidates = BTreeSet::new();
        for file in view.files.iter().filter(|file| file.has_candidates(now_s)) {
            let id = file.meta.id;
            let step_s = step_s(file, &spec.compaction);
            let horizon: &Horizon = horizon.get_or_insert_with(|| Horizon::of(rules, table));
            let ripeness = Ripeness::of(file, step_s, now_s, horizon.of_file(file));
            let gate = horizon.gate;
            candidates.insert(id);
            if ripeness == Ripeness::default() || busy.files.contains(&id) {
                continue;
            }

            let last = self.with_notes(table, |notes| notes.inspections.get(&id).copied());
            if last.is_none_or(|last| last.is_outdated(ripeness, gate, now_s)) {
                let repeated = last.filter(|last| last.ripeness == ripeness);
                let pause_s = repeated.map_or(step_s, |last| last.pause_s.saturating_mul(2));
                let retry_at_s = Some(now_s.saturating_add(pause_s));
                return Some((id, Inspection { ripeness, gate, retry_at_s, pause_s, is_far_ahead: false }));
            }
        }

        let expiries_s = view.files.iter().filter_map(|file| file.sstable.stats().expiries_s);
        let quiet_until_s = match candidates.is_empty() {
            true => expiries_s.map(|(first_s, _)| first_s).min().unwrap_or(i64::MAX),
            false => now_s.saturating_add((view.files.len() / FILES_PER_S) as i64),
        };
        self.with_notes(table, |notes| {
            notes.inspections.retain(|id, _| candidates.contains(id));
            (notes.view, notes.quiet_until_s) = (Arc::downgrade(&view), quiet_until_s);
        });
        None
    }

    fn reclaim(
        &self,
        compactor: &Compactor<'_>,
        table: &Arc<Table>,
        file: Uuid,
        mut inspection: Inspection,
        now_s: i64,
        pace: &dyn Pace,
    ) -> Result<()> {
        let Compactor { compacting, merger, purge_rules, .. } = compactor;
        let mut inputs = BTreeSet::from([file]);
        let Some(claim) = compacting.claim(now_s, |busy| merge_of(table, busy, &inputs)) else { return Ok(()) };
        self.with_notes(table, |notes| notes.inspections.insert(file, inspection));

        let running = &claim.running;
        let (savings, kept) =
            supervised(merger, running, now_s, pace, |pace| measure(purge_rules, running, now_s, pace))?;
        inputs.extend(companions(running, &kept));
        drop(claim);

        inspection.is_far_ahead = is_many(kept.far_ahead, savings.entries);
        if inspection.ripeness.purgeable == 0 || !is_many(kept.tombstones, savings.entries) {
            inspection.retry_at_s = None;
        }
        drop(kept);

        let pays_alone = is_large_share(savings.freed_bytes, savings.bytes)
            || (inspection.ripeness.is_final && is_many(savings.shrunk, savings.entries));
        if !pays_alone && inputs.len() == 1 {
            self.with_notes(table, |notes| notes.inspections.insert(file, inspection));
            return Ok(());
        }

        let pays = |(_, _, files): &Job| files.iter().any(|it| it.meta.id == file) && (pays_alone || files.len() > 1);
        let Some(claim) = compacting.claim(now_s, |busy| merge_of(table, busy, &inputs).filter(pays)) else {
            return Ok(());
        };

        let running = &claim.running;
        let outputs =
            supervised(merger, running, now_s, pace, |pace| merger.merge_files(running, now_s, pace, Precision::Rows))?;

        // The other inputs of a merge were not inspected, so its outputs may be due.
        if running.inputs.len() == 1 {
            self.with_notes(table, |notes| {
                notes.inspections.extend(outputs.iter().map(|file| (file.meta.id, inspection)))
            });
        }
        Ok(())
    }
}

/// Whether the active memtable is large, and may have tombstones that could be purged if they were in a file.
fn has_ripe_memtable(rules: &PurgeRules<'_>, table: &Table) -> bool {
    table.view().active.bytes() >= MEMTABLE_MIN_BYTES
        && table.oldest_active().is_some_and(|oldest| Horizon::of(rules, table).has_passed(oldest))
}

/// Runs one pass over claimed files, which can be stopped and fails like any compaction.
fn supervised<T>(
    merger: &Merger<'_>,
    running: &Running,
    now_s: i64,
    pace: &dyn Pace,
    pass: impl FnOnce(&dyn Pace) -> Result<T>,
) -> Result<T> {
    let supervisor = Supervisor::new(merger, running, pace);
    pass(&supervisor).map_err(|error| supervisor.explain(error)).inspect_err(|error| {
        merger.set_aside(running, error, now_s);
        // The damage may be in a file that was only probed.
        merger.quarantines.quarantine_for(&running.table, error);
    })
}

/// Measures what a rewrite of the claimed file alone would remove, and which tombstones it would have to keep.
fn measure(rules: &PurgeRules<'_>, running: &Running, now_s: i64, pace: &dyn Pace) -> Result<(Savings, Kept)> {
    let mut check = PurgeCheck::new(rules, running, now_s, Precision::Rows);
    let mut nowhere = Nowhere;
    let mut purging = Purging::new(&mut nowhere, now_s, running.table.spec().live.clone(), &mut check);
    let files = running.inputs.iter().map(|file| file.sstable.clone()).collect();
    compaction::merge(files, &mut Steps::new(running.read.clone(), pace), &mut purging)?;
    let savings = purging.savings;
    Ok((savings, check.kept))
}

/// The files that are worth merging with the claimed one: it shadows much of them, or they keep the tombstones of a
/// crowded partition. Time windows stay apart.
fn companions(running: &Running, kept: &Kept) -> Vec<Uuid> {
    let spec = running.table.spec();
    let shares_window = |other: &LiveFile| {
        let files = running.inputs.iter().map(|file| &**file).chain([other]);
        let facts: Vec<_> = files.filter_map(|file| file.facts(false)).collect();
        compaction::windows(&facts.iter().collect::<Vec<_>>(), &spec.compaction).len() == 1
    };
    let pays = |blocker: &&Blocker| {
        let stats = blocker.file.sstable.stats();
        blocker.crowd >= MANY_TOMBSTONES || is_large_share(blocker.shadowed, stats.rows.max(stats.partitions))
    };

    let mut chosen: Vec<&Blocker> = kept.blockers.values().filter(pays).filter(|it| shares_window(&it.file)).collect();
    chosen.cold_sort_by_key(|blocker| Reverse((blocker.crowd, blocker.shadowed, blocker.file.meta.stamps)));
    chosen.into_iter().take(INPUTS_MAX - 1).map(|blocker| blocker.file.meta.id).collect()
}

/// Discards the output of an inspection.
struct Nowhere;

impl Sink for Nowhere {
    fn partition(&mut self, _: &PartitionHeader<EncodedRow>) -> Result<()> {
        Ok(())
    }

    fn row(&mut self, _: &[u8], _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn change(&mut self, _: &Bound, _: Option<Deletion>) -> Result<()> {
        Ok(())
    }
}
