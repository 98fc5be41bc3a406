//! The queries of a [`ClusterState`] about repair jobs and their schedule.

use trefoil_model::{Stamp, TableId};

use crate::metadata::repairs::cycle::deferred_vnodes;
use crate::metadata::repairs::regions_of_table;
use crate::metadata::{ClusterState, Entry, RepairJob, RepairSummary, Repairs};

impl ClusterState {
    /// The repair jobs, their schedule and their results.
    pub fn repairs(&self) -> &Repairs {
        &self.repairs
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
    pub fn audit_window_us(&self) -> Option<u64> {
        self.repairs.audit_window_us(self.level)
    }

    /// The vnodes, counted once per table, that a nightly audit with this summary has left for later nights.
    pub fn deferred_vnodes(&self, summary: &RepairSummary) -> u64 {
        deferred_vnodes(&self.ring, summary)
    }

    /// Whether a job is a nightly full audit, which advances the cycle.
    pub fn is_part_of_cycle(&self, job: &RepairJob) -> bool {
        self.repairs.is_part_of_cycle(self.level, job)
    }

    /// For each vnode: the night of its last turn, and of the oldest proof that any table has in it.
    pub fn audit_turns(&self) -> Vec<(u32, u32)> {
        self.repairs.audit_turns(&self.ring)
    }

    /// The regions in which a table has replicas; none if it has been dropped.
    pub fn regions_of_table(&self, table: TableId) -> impl Iterator<Item = &str> {
        regions_of_table(&self.ring, &self.schema, &self.topology, table)
    }

    /// The entry that starts the scheduled job, if one is due and the previous one has ended.
    pub fn scheduled_repair(&self, now: Stamp) -> Option<Entry> {
        self.repairs.scheduled_repair(&self.schema, now)
    }

    /// The entry that records the existence of new tables and arms the schedule, if either is needed.
    pub fn repair_observation(&self, now: Stamp) -> Option<Entry> {
        self.repairs.observation(&self.schema, now)
    }
}
