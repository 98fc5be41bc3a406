//! Applies the end of a job: which tables it has proven, and as of when.
//!
//! A proof holds as of the job's start. It says nothing about tables, replicas or rows that were added later.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_model::{Stamp, TableId};

use super::cycle::deferred_vnodes;
use super::{
    AuditCoverage, Ledger, REPAIR_HISTORY_MAX, RepairEditor, RepairExtent, RepairMode, RepairState, RepairSummary,
    Verification, regions_of_table,
};
use crate::metadata::{Applied, Level, Verdict};

/// How far the clocks of the nodes that start and end a job may differ, in microseconds.
const CLOCK_SKEW_US_MAX: i64 = 60_000_000;

/// The fields of the entries that end a job.
pub(super) struct Ending<'a> {
    pub(super) job: u64,
    pub(super) state: RepairState,
    pub(super) at: Stamp,
    pub(super) placement_sum: u64,
    pub(super) unproven: &'a BTreeSet<TableId>,
    pub(super) summary: &'a RepairSummary,
}

impl RepairEditor<'_> {
    /// Ends an open job. `coverage` is given for a nightly full audit.
    pub(super) fn end_repair(&mut self, ending: &Ending, coverage: Option<&AuditCoverage>) -> Verdict {
        let is_cancelled = ending.state == RepairState::Cancelled && coverage.is_none();
        let counts = !ending.state.is_open() && (is_cancelled || ending.placement_sum == self.ring.version());
        let Some(position) = self.repairs.open_position(ending.job).filter(|_| counts) else {
            return Ok(Applied::AlreadySo);
        };

        match coverage {
            Some(coverage) => self.record_night(position, ending.unproven, coverage, ending.at)?,
            None if is_cancelled => {}
            None => self.record_proofs(position, ending),
        }

        if self.level >= Level::SIX {
            self.repairs.add_to_totals(position, ending.state, ending.summary);
            if coverage.is_some() {
                self.repairs.record_pace(self.ring, position, ending.summary, ending.at);
            }
        }

        Arc::make_mut(&mut self.repairs.ledger).end(position, ending.state, ending.at, ending.summary.clone());
        self.repairs.trim_incremental(self.schema);
        self.repairs.trim_extents();
        Ok(Applied::Changed)
    }

    /// Ends an open audit and records its extent, or only records the extent of one that was cancelled.
    pub(super) fn end_audit(
        &mut self,
        ending: &Ending,
        coverage: Option<&AuditCoverage>,
        extent: &RepairExtent,
    ) -> Verdict {
        let was_cancelled = self.repairs.job(ending.job).is_some_and(|job| job.state == RepairState::Cancelled);
        if was_cancelled {
            return Ok(self.repairs.record_extent(ending.job, extent));
        }

        let applied = self.end_repair(ending, coverage)?;
        if applied == Applied::Changed {
            self.repairs.record_extent(ending.job, extent);
        }
        Ok(applied)
    }

    /// Advances the records of the tables that a job has proven in all their vnodes and regions.
    fn record_proofs(&mut self, position: usize, ending: &Ending) {
        let job = &self.repairs.ledger.jobs[position];
        let is_partial = self.level >= Level::SIX && deferred_vnodes(self.ring, ending.summary) > 0;
        if is_partial || is_misdated(self.level, job.started_at, ending.at) {
            return;
        }

        let is_covered = |table: &&TableId| {
            self.schema.table(**table).is_some()
                && regions_of_table(self.ring, self.schema, self.topology, **table)
                    .all(|region| job.spec.includes(region))
        };
        let proven: Vec<TableId> = job.tables.difference(ending.unproven).filter(is_covered).copied().collect();

        let mode = job.spec.mode;
        let started_at = job.started_at;
        let is_incremental = self.repairs.is_incremental(job.id);
        for table in proven {
            match is_incremental {
                true => self.repairs.record_incremental_proof(self.level, table, started_at, ending.at),
                false => Arc::make_mut(&mut self.repairs.ledger).record_proof(table, mode, started_at, ending.at),
            }
        }
    }
}

/// Whether the start of a job is dated after something that happened `later`, so that one of the two times comes
/// from a wrong clock. Such a start dates no proof. Levels below 6 accept any start.
pub(super) fn is_misdated(level: Level, started_at: Stamp, later: Stamp) -> bool {
    level >= Level::SIX && started_at.0 > later.0.saturating_add(CLOCK_SKEW_US_MAX)
}

/// The time of a table's last proof, after a job that ended at `ended_at` has proven it as of `proven_at`. A later job
/// may have ended first. A time in the future was recorded by a wrong clock.
pub(super) fn latest_proof(known: Option<Stamp>, proven_at: Stamp, ended_at: Stamp) -> Stamp {
    known.filter(|time| *time <= ended_at).map_or(proven_at, |time| time.max(proven_at))
}

impl Ledger {
    /// Records that a table was proven as of `proven_at`, by a job that ended at `ended_at`.
    pub(super) fn record_proof(&mut self, table: TableId, mode: RepairMode, proven_at: Stamp, ended_at: Stamp) {
        let record = self.tables.entry(table).or_insert(Verification::new(proven_at));
        let time = match mode {
            RepairMode::Audit => &mut record.verified_at,
            RepairMode::Reconcile => &mut record.reconciled_at,
        };
        *time = Some(latest_proof(*time, proven_at, ended_at));
    }

    /// Ends a job, and removes the oldest other one if the history is full.
    pub(super) fn end(&mut self, position: usize, state: RepairState, at: Stamp, mut summary: RepairSummary) {
        summary.differences.truncate(RepairSummary::LISTED_MAX);
        summary.findings.truncate(RepairSummary::LISTED_MAX);

        let ended: Vec<usize> = (0..self.jobs.len()).filter(|at| !self.jobs[*at].state.is_open()).collect();
        let job = &mut self.jobs[position];
        job.state = state;
        job.tables = BTreeSet::new();
        job.end = Some((at, summary));

        if ended.len() >= REPAIR_HISTORY_MAX {
            self.jobs.remove(ended[0]);
        }
    }
}
