//! The queries of a [`ClusterState`] about repair jobs and their schedule.

use crate::metadata::repairs::cycle::deferred_vnodes;
use crate::metadata::repairs::regions_of_table;
use crate::metadata::{
    ClusterState, Conflicts, Entry, RepairExtent, RepairJob, RepairSchedule, RepairSummary, RepairTotals, Verification,
};
use crate::model::{Stamp, TableId};

impl ClusterState {
    /// Whether a job is an incremental audit.
    pub fn is_incremental(&self, job: u64) -> bool {
        self.repairs.is_incremental(job)
    }

    /// The start of the last incremental audit that proved a table in all its vnodes and regions.
    pub fn changes_verified_at(&self, table: TableId) -> Option<Stamp> {
        self.repairs.changes_verified_at(table)
    }

    /// Whether a job is an incremental audit that the schedule started.
    pub(crate) fn is_nightly_incremental(&self, job: &RepairJob) -> bool {
        self.repairs.is_nightly_incremental(job)
    }

    /// Whether tonight's audit needs an incremental one before it, because its window will not cover all vnodes.
    pub fn needs_incremental_audit(&self) -> bool {
        self.repairs.needs_incremental_audit(self.level)
    }

    /// For how many seconds after its start the nightly audit begins new vnodes; 0 for no limit. `None` below level 3.
    pub fn audit_window_s(&self) -> Option<u32> {
        self.repairs.audit_window_s(self.level)
    }

    /// The window in microseconds; `None` if there is no limit.
    pub(crate) fn audit_window_us(&self) -> Option<u64> {
        self.repairs.audit_window_us(self.level)
    }

    /// Whether the repair schedule and its window are those of a new cluster.
    pub(crate) fn has_default_repair_schedule(&self) -> bool {
        self.repairs.has_default_schedule()
    }

    /// How many nights the nightly audits take to cover all vnodes. `None` until the first has ended at level 3.
    pub fn audit_cycle_nights(&self) -> Option<u32> {
        self.repairs.audit_cycle_nights()
    }

    /// The vnodes, counted once per table, that a nightly audit with this summary has left for later nights.
    pub fn deferred_vnodes(&self, summary: &RepairSummary) -> u64 {
        deferred_vnodes(&self.ring, summary)
    }

    /// Whether a job is a nightly full audit, which advances the cycle.
    pub(crate) fn is_part_of_cycle(&self, job: &RepairJob) -> bool {
        self.repairs.is_part_of_cycle(self.level, job)
    }

    /// For each vnode: the night of its last turn, and of the oldest proof that any table has in it.
    pub(crate) fn audit_turns(&self) -> Vec<(u32, u32)> {
        self.repairs.audit_turns(&self.ring)
    }

    /// The extent of the data that an audit has read, if it has ended at level 6 or above.
    pub fn repair_extent(&self, job: u64) -> Option<&RepairExtent> {
        self.repairs.extent(job)
    }

    /// The sums over all ended jobs, including those that have left the history. Zero below level 6.
    pub fn repair_totals(&self) -> RepairTotals {
        self.repairs.totals()
    }

    /// Whether a night may have an incremental audit. It has one only if the full audit does not fit into the window.
    pub fn allows_nightly_incremental(&self) -> bool {
        self.repairs.allows_nightly_incremental()
    }

    /// The open jobs and the history, oldest first.
    pub fn repair_jobs(&self) -> &[RepairJob] {
        self.repairs.jobs()
    }

    /// The cells whose values differ between replicas that have received the same writes.
    pub fn conflicts(&self) -> &Conflicts {
        self.repairs.conflicts()
    }

    /// The job with this ID.
    pub fn repair_job(&self, id: u64) -> Option<&RepairJob> {
        self.repairs.job(id)
    }

    /// The jobs that are active or paused, oldest first.
    pub fn open_repairs(&self) -> impl Iterator<Item = &RepairJob> {
        self.repairs.open_jobs()
    }

    /// Whether a job may run at present. Of each mode only the oldest active job runs, so that the loads of jobs never
    /// add up.
    pub fn is_repair_running(&self, job: &RepairJob) -> bool {
        self.repairs.is_running(job)
    }

    /// The regions in which a table has replicas; none if it has been dropped.
    pub(crate) fn regions_of_table(&self, table: TableId) -> impl Iterator<Item = &str> {
        regions_of_table(&self.ring, &self.schema, &self.topology, table)
    }

    /// The schedule.
    pub fn repair_schedule(&self) -> RepairSchedule {
        self.repairs.schedule()
    }

    /// The record of a table, once a job or the scheduler has observed it.
    pub fn verification(&self, table: TableId) -> Option<Verification> {
        self.repairs.verification(table)
    }

    /// Whether a table has gone without an audit for longer than the schedule allows. A nightly audit that covers only
    /// a part of it counts, if it renewed some of the table's oldest proofs and no failure persists.
    pub fn is_verification_overdue(&self, table: TableId, now: Stamp) -> bool {
        self.repairs.is_verification_overdue(table, now)
    }

    /// When the next scheduled job is due; in the past if one is overdue. `None` while the schedule is off or has not
    /// observed any table yet.
    pub fn next_scheduled_repair(&self) -> Option<Stamp> {
        self.repairs.next_scheduled_repair()
    }

    /// The entry that starts the scheduled job, if one is due and the previous one has ended.
    pub fn scheduled_repair(&self, now: Stamp) -> Option<Entry> {
        self.repairs.scheduled_repair(&self.schema, now)
    }

    /// The entry that records the existence of new tables and arms the schedule, if either is needed.
    pub fn repair_observation(&self, now: Stamp) -> Option<Entry> {
        self.repairs.observation(self.level, &self.schema, now)
    }
}
