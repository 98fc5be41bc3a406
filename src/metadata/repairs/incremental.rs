//! Incremental audits, from level 5: which jobs are such, and from which write timestamp on they compare each table.
//!
//! An incremental audit compares the data that was written since a table's last proof. It cannot find damage to older
//! data, so it never advances `verified_at`, and never stands in for a full audit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::RepairJob;
use crate::Result;
use crate::codec::varint::Reader;
use crate::codec::wire::{Wire, wire_struct};
use crate::metadata::{ClusterState, Level};
use crate::model::{PurgeBy, Stamp, Table, TableId, Timestamp, Timestamps, Type};

/// A write may still have been on its way when a proof began this many microseconds after it.
const IN_FLIGHT_US: i64 = 60_000_000;

/// The part of the cluster state about incremental audits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Incremental {
    /// The IDs of those that are open or in the history.
    jobs: BTreeSet<u64>,
    /// The start of the last one that proved each table.
    proven: BTreeMap<TableId, Stamp>,
}

wire_struct!(Incremental { jobs, proven });

impl ClusterState {
    /// Whether a job is an incremental audit.
    pub fn is_incremental(&self, job: u64) -> bool {
        self.incremental.jobs.contains(&job)
    }

    /// The start of the last incremental audit that proved a table in all its regions.
    pub fn changes_verified_at(&self, table: TableId) -> Option<Stamp> {
        self.incremental.proven.get(&table).copied()
    }

    /// The lowest write timestamp that a job compares in each of `tables`. It compares all data of those not listed.
    #[doc(hidden)]
    pub fn audit_floors(&self, job: &RepairJob, tables: &[TableId]) -> BTreeMap<TableId, Timestamp> {
        let tables = tables.iter().filter(|_| self.is_incremental(job.id)).filter_map(|id| self.table(*id));
        tables.filter_map(|table| Some((table.id, self.audit_floor(job, table)?))).collect()
    }

    fn audit_floor(&self, job: &RepairJob, table: &Table) -> Option<Timestamp> {
        // A time in the future was recorded by a wrong clock.
        let proofs = [self.changes_verified_at(table.id), self.verification(table.id)?.verified_at];
        let last_proof = proofs.into_iter().flatten().filter(|at| *at <= job.started_at).max();
        let since =
            last_proof.or_else(|| self.audit_cycle.last_night_of(table.id).filter(|at| *at <= job.started_at))?;

        // The shards of a counter are spread over files of any age, and backdated writes have any timestamp. Those close
        // the purge gate, unless the table purges by deletion time.
        let options = &table.options;
        let has_counters = table.columns.iter().any(|column| column.ty == Type::Counter);
        let hides_backdating = options.timestamps == Timestamps::Any && options.purge_by == PurgeBy::DeletionTime;
        if has_counters || hides_backdating || self.purge_gate(table.id) >= since {
            return None;
        }

        let margin_us = i64::from(options.lateness_s) * 1_000_000 + IN_FLIGHT_US;
        Some(Timestamp(since.0.saturating_sub(margin_us)))
    }

    /// Whether tonight's audit needs an incremental one before it, because its window will not cover all vnodes.
    pub(super) fn needs_incremental_audit(&self) -> bool {
        self.level >= Level::FIVE && self.audit_cycle_nights().is_some_and(|nights| nights > 1)
    }

    /// From when the window of a nightly audit counts. The incremental audit before it leaves at least a quarter.
    pub(crate) fn window_start(&self, job: &RepairJob, window_us: u64) -> Stamp {
        let before = self.repair_job(job.id.saturating_sub(1)).filter(|it| it.scheduled && self.is_incremental(it.id));
        let Some((ended_at, _)) = before.and_then(|it| it.end.as_ref()) else { return job.started_at };

        let used_us = i64::try_from(window_us / 4 * 3).unwrap_or(i64::MAX);
        job.started_at.max(Stamp(ended_at.0.saturating_sub(used_us)))
    }

    pub(super) fn mark_incremental(&mut self, job: u64) {
        Arc::make_mut(&mut self.incremental).jobs.insert(job);
    }

    pub(super) fn record_incremental_proof(&mut self, table: TableId, proven_at: Stamp) {
        Arc::make_mut(&mut self.incremental).proven.insert(table, proven_at);
    }

    /// Forgets the jobs and the tables that no longer exist.
    pub(super) fn trim_incremental(&mut self) {
        if !self.is_incremental_consistent() {
            let mut kept = (*self.incremental).clone();
            kept.jobs.retain(|job| self.repair_job(*job).is_some());
            kept.proven.retain(|table, _| self.tables.contains_key(table));
            self.incremental = Arc::new(kept);
        }
    }

    fn is_incremental_consistent(&self) -> bool {
        let Incremental { jobs, proven } = &*self.incremental;
        jobs.iter().all(|job| self.repair_job(*job).is_some()) && proven.keys().all(|it| self.tables.contains_key(it))
    }
}

pub(crate) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.incremental != Incremental::default() {
        Incremental::put(&state.incremental, out);
    }
}

pub(crate) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.incremental = Arc::new(Incremental::read(reader)?);
    if state.level < Level::FIVE || !state.is_incremental_consistent() {
        return Err(reader.corrupt("the incremental audits are inconsistent").into());
    }
    Ok(())
}
