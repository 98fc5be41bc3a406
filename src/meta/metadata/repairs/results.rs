//! The results of ended jobs that are kept from level 6 on: the extent of each audit, the totals of all jobs, and the
//! pace of the nightly audit. The switch for the nightly incremental audit is stored with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, Stamp, wire_as, wire_struct};

use super::{RepairJob, RepairMode, RepairState, RepairSummary, Repairs};
use crate::metadata::{Applied, ClusterState, Level};
use crate::ring::Ring;

/// The extent of the data that an audit has read. Its size is bounded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RepairExtent {
    /// The bytes that all replicas read.
    pub read_bytes: u64,
    /// The oldest earlier proof that an incremental audit built on. `None` if it built on none.
    pub since: Option<Stamp>,
    /// The number of tables of which an incremental audit compared some vnodes in full.
    pub tables_in_full: u32,
    /// The 16 of those tables with the most such vnodes: `keyspace.table`, and the number of vnodes.
    pub in_full: Vec<(String, u32)>,
}

/// The sums over all jobs that have ended since the cluster reached level 6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairTotals {
    /// The rows that were healed, also by jobs that were cancelled.
    pub healed_rows: u64,
    /// The jobs that ended not proven, or with differences although they were not dry runs.
    pub failed_jobs: u64,
}

/// The part of the cluster state about results.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Results {
    is_nightly_incremental_off: bool,
    /// How long a full audit of all vnodes takes at the pace of the last night, in microseconds.
    full_pass_us: Option<u64>,
    totals: RepairTotals,
    /// By the ID of an audit in the history.
    extents: BTreeMap<u64, RepairExtent>,
}

wire_struct!(RepairExtent { read_bytes, since, tables_in_full, in_full });
wire_as!(Box<RepairExtent>, |extent, out| RepairExtent::put(extent, out), |reader| RepairExtent::read(reader)
    .map(Box::new));
wire_struct!(RepairTotals { healed_rows, failed_jobs });
wire_struct!(Results { is_nightly_incremental_off, full_pass_us, totals, extents });

impl Repairs {
    /// The extent of the data that an audit has read, if it has ended at level 6 or above.
    pub fn extent(&self, job: u64) -> Option<&RepairExtent> {
        self.results.extents.get(&job)
    }

    /// The sums over all ended jobs, including those that have left the history. Zero below level 6.
    pub fn totals(&self) -> RepairTotals {
        self.results.totals
    }

    /// Whether a night may have an incremental audit. It has one only if the full audit does not fit into the window.
    pub fn allows_nightly_incremental(&self) -> bool {
        !self.results.is_nightly_incremental_off
    }

    pub(super) fn switch_nightly_incremental(&mut self, enabled: bool) -> Applied {
        if self.allows_nightly_incremental() == enabled {
            return Applied::AlreadySo;
        }
        Arc::make_mut(&mut self.results).is_nightly_incremental_off = !enabled;
        Applied::Changed
    }

    /// Whether the pace of the last nightly audit is too slow for the present window.
    pub(super) fn is_window_too_short(&self, level: Level) -> bool {
        let window_us = self.audit_window_us(level);
        window_us.zip(self.results.full_pass_us).is_some_and(|(window_us, pass_us)| pass_us > window_us)
    }

    /// Records the pace of a nightly full audit. The time that it waited for the night's incremental audit does not
    /// count; otherwise that audit could keep itself necessary.
    pub(super) fn record_pace(&mut self, ring: &Ring, position: usize, summary: &RepairSummary, ended_at: Stamp) {
        let job = &self.ledger.jobs[position];
        let incremental = self.job(job.id.saturating_sub(1)).filter(|it| self.is_nightly_incremental(it));
        let waited_until = incremental.and_then(|it| it.end.as_ref()).map_or(job.started_at, |(at, _)| *at);
        let began_at = job.started_at.max(waited_until);
        let Ok(ran_us) = u128::try_from(i128::from(ended_at.0) - i128::from(began_at.0)) else { return };

        let units = u128::from(summary.tables) * u128::from(ring.vnode_bits().count());
        if let Some(pass_us) = (ran_us * units).checked_div(u128::from(summary.vnodes_checked)) {
            Arc::make_mut(&mut self.results).full_pass_us = Some(u64::try_from(pass_us).unwrap_or(u64::MAX));
        }
    }

    /// Adds a job that is ending to the totals.
    pub(super) fn add_to_totals(&mut self, position: usize, state: RepairState, summary: &RepairSummary) {
        let is_dry_run = self.ledger.jobs[position].spec.dry_run;
        let has_failed = state == RepairState::NotProven || (state == RepairState::Differing && !is_dry_run);

        let totals = &mut Arc::make_mut(&mut self.results).totals;
        totals.healed_rows = totals.healed_rows.saturating_add(summary.counts.healed);
        totals.failed_jobs = totals.failed_jobs.saturating_add(u64::from(has_failed));
    }

    /// Records the extent of an audit that has ended, unless it has one.
    pub(super) fn record_extent(&mut self, job: u64, extent: &RepairExtent) -> Applied {
        if !self.job(job).is_some_and(is_ended_audit) || self.extent(job).is_some() {
            return Applied::AlreadySo;
        }

        let mut extent = extent.clone();
        extent.in_full.truncate(RepairSummary::LISTED_MAX);
        Arc::make_mut(&mut self.results).extents.insert(job, extent);
        Applied::Changed
    }

    /// Forgets the extents of the jobs that have left the history.
    pub(super) fn trim_extents(&mut self) {
        let jobs = &self.ledger.jobs;
        Arc::make_mut(&mut self.results).extents.retain(|id, _| jobs.iter().any(|job| job.id == *id));
    }
}

fn is_ended_audit(job: &RepairJob) -> bool {
    job.spec.mode == RepairMode::Audit && !job.state.is_open()
}

pub(crate) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.repairs.results != Results::default() {
        Results::put(&state.repairs.results, out);
    }
}

pub(crate) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let results = Results::read(reader)?;
    let is_valid = |(job, extent): (&u64, &RepairExtent)| {
        state.repairs().job(*job).is_some_and(is_ended_audit) && extent.in_full.len() <= RepairSummary::LISTED_MAX
    };
    if state.level < Level::SIX || !results.extents.iter().all(is_valid) {
        return Err(reader.corrupt("the results of repair jobs are inconsistent").into());
    }

    state.repairs.results = Arc::new(results);
    Ok(())
}
