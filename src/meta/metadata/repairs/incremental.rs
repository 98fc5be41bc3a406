//! Incremental audits: which jobs are incremental, when a night gets one, and when each table last passed
//! one.
//!
//! An incremental audit compares the rows that have reached a replica since their vnode's last proof; the replicas
//! record which those are. It cannot find damage to older data, so it never advances `verified_at`, and never stands
//! in for a full audit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, Stamp, TableId, wire_struct};

use super::ending::latest_proof;
use super::{RepairJob, RepairState, RepairSummary, Repairs};
use crate::metadata::schema::Schema;
use crate::metadata::{ClusterState, Level};

/// The part of the cluster state about incremental audits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Incremental {
    /// The IDs of the incremental audits that are open or in the history.
    jobs: BTreeSet<u64>,
    /// The start of the last incremental audit that proved each table.
    proven: BTreeMap<TableId, Stamp>,
}

wire_struct!(Incremental { jobs, proven });

impl Repairs {
    /// Whether a job is an incremental audit.
    pub fn is_incremental(&self, job: u64) -> bool {
        self.incremental.jobs.contains(&job)
    }

    /// The start of the last incremental audit that proved a table in all its vnodes and regions.
    pub fn changes_verified_at(&self, table: TableId) -> Option<Stamp> {
        self.incremental.proven.get(&table).copied()
    }

    /// Whether a job is an incremental audit that the schedule started.
    pub fn is_nightly_incremental(&self, job: &RepairJob) -> bool {
        job.scheduled && self.is_incremental(job.id)
    }

    /// Whether tonight's audit needs an incremental one before it, because its window will not cover all vnodes.
    pub(in crate::metadata) fn needs_incremental_audit(&self, level: Level) -> bool {
        let is_cycle_long = self.audit_cycle_nights().is_some_and(|nights| nights > 1);
        if level < Level::SIX {
            return level >= Level::FIVE && is_cycle_long;
        }
        self.allows_nightly_incremental() && is_cycle_long && self.is_window_too_short(level)
    }

    pub(super) fn mark_incremental(&mut self, job: u64) {
        Arc::make_mut(&mut self.incremental).jobs.insert(job);
    }

    pub(super) fn record_incremental_proof(&mut self, level: Level, table: TableId, proven_at: Stamp, ended_at: Stamp) {
        let known = self.changes_verified_at(table).filter(|_| level >= Level::SIX);
        Arc::make_mut(&mut self.incremental).proven.insert(table, latest_proof(known, proven_at, ended_at));
    }

    /// Forgets the incremental proofs of level 5, whose audits chose rows by write timestamp and could miss some. Open
    /// incremental audits are cancelled, because their saved progress may hold such results.
    pub(in crate::metadata) fn forget_outdated_incremental_proofs(
        &mut self,
        level: Level,
        schema: &Schema,
        before: &ClusterState,
    ) {
        if before.level >= Level::SIX || level < Level::SIX {
            return;
        }

        Arc::make_mut(&mut self.incremental).proven.clear();
        for job in before.repairs().open_jobs().filter(|job| before.repairs().is_incremental(job.id)) {
            let Some(position) = self.open_position(job.id) else { continue };
            let summary = RepairSummary::default();
            Arc::make_mut(&mut self.ledger).end(position, RepairState::Cancelled, job.started_at, summary);
        }
        self.trim_incremental(schema);
    }

    /// Forgets the jobs and the tables that no longer exist.
    pub(super) fn trim_incremental(&mut self, schema: &Schema) {
        if !self.is_incremental_consistent(schema) {
            let mut kept = (*self.incremental).clone();
            kept.jobs.retain(|job| self.job(*job).is_some());
            kept.proven.retain(|table, _| schema.tables.contains_key(table));
            self.incremental = Arc::new(kept);
        }
    }

    fn is_incremental_consistent(&self, schema: &Schema) -> bool {
        let Incremental { jobs, proven } = &*self.incremental;
        jobs.iter().all(|job| self.job(*job).is_some()) && proven.keys().all(|it| schema.tables.contains_key(it))
    }
}

pub(crate) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.repairs.incremental != Incremental::default() {
        Incremental::put(&state.repairs.incremental, out);
    }
}

pub(crate) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.repairs.incremental = Arc::new(Incremental::read(reader)?);
    if state.level < Level::FIVE || !state.repairs.is_incremental_consistent(&state.schema) {
        return Err(reader.corrupt("the incremental audits are inconsistent").into());
    }
    Ok(())
}
