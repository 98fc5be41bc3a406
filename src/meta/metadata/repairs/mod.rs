//! Repair jobs in the cluster state: which jobs exist, how they ended, the schedule, and when each table was last
//! proven equal. The progress of a running job is not here; see `trefoil_cluster::repair::job`.
//!
//! ```text
//!   Start ─► active ◄─ Pause ─► paused          End, from either: cancelled, proven, differing or not proven
//! ```
//!
//! **Invariants:**
//!
//! - A proposer may retry any change after an unknown outcome. A repeated `Healing` or `Lost` is one more reset.
//! - A result counts only under the placement versions that it was reached under.
//! - Each vnode of a table was proven in all its regions by an audit that started at or after its `verified_at`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, Stamp, TableId, Vnode, wire_struct};

use super::apply::no_keyspace;
use super::change_streams::ChangeStreams;
use super::schema::Schema;
use super::topology::Topology;
use super::{Applied, ClusterState, Epoch, Level, Reason, Refusal, Verdict};
use crate::ring::Ring;

use conflicts::{Conflict, Conflicts};
use ending::Ending;

pub use coverage::AuditCoverage;
pub(super) use encoding::{KINDS, put_change, read_change};
pub use job::{
    RepairCounts, RepairFinding, RepairJob, RepairMode, RepairScope, RepairSpec, RepairState, RepairSummary,
};
pub use results::{RepairExtent, RepairTotals};
pub use schedule::{RepairSchedule, Verification};

pub(super) mod conflicts;
mod coverage;
pub(super) mod cycle;
mod encoding;
mod ending;
pub(super) mod incremental;
mod job;
pub(super) mod results;
mod schedule;

/// The maximum number of jobs that are active or paused at once.
pub const OPEN_REPAIRS_MAX: usize = 16;

/// How many ended jobs are kept.
pub const REPAIR_HISTORY_MAX: usize = 64;

/// The longest idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 128;

/// The body of an entry about repair jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairChange {
    /// Starts a job, unless one with this key is known.
    Start {
        /// The idempotency key.
        key: String,
        /// The parameters.
        spec: RepairSpec,
        /// Who starts it.
        starter: RepairStarter,
        /// The proposer's time.
        at: Stamp,
    },
    /// Pauses or resumes an open job.
    Pause {
        /// The job.
        job: u64,
        /// False to resume.
        paused: bool,
    },
    /// Ends an open job. For an audit that was cancelled already, it records only the extent.
    End {
        /// The job.
        job: u64,
        /// Its final state.
        state: RepairState,
        /// The proposer's time.
        at: Stamp,
        /// [`ClusterState::placement_sum`] when the result was reached. Only a cancellation ignores it.
        placement_sum: u64,
        /// The job's tables that were not proven equal.
        unproven: BTreeSet<TableId>,
        /// The results, without the vnodes that are left for later nights.
        summary: RepairSummary,
        /// The results by table and vnode, if it is a nightly full audit, which may have covered only some vnodes.
        coverage: Option<AuditCoverage>,
        /// The extent of the data that it has read, if it is an audit.
        extent: Option<Box<RepairExtent>>,
    },
    /// Replaces the schedule.
    Schedule {
        /// The new one.
        schedule: RepairSchedule,
        /// The new [`ClusterState::audit_window_s`]; `None` keeps the present one.
        window_s: Option<u32>,
        /// The proposer's time.
        at: Stamp,
    },
    /// Records that all present tables exist, which starts their alarm clocks, and arms the schedule.
    Observe {
        /// The proposer's time.
        at: Stamp,
    },
    /// Updates the known conflicts between replicas after an audit.
    Conflicts {
        /// The newly found conflicts.
        found: Vec<Conflict>,
        /// The table and the cell of each conflict that has been resolved.
        resolved: Vec<(TableId, u64)>,
    },
    /// A replica begins or ends writing healed rows to tables with change streams. The end resets the vnodes.
    Healing {
        /// The replica.
        node: NodeId,
        /// The tables and vnodes that it writes to.
        vnodes: BTreeSet<(TableId, Vnode)>,
        /// `None` to begin. Otherwise the writes that began by this epoch have ended.
        ended: Option<Epoch>,
    },
    /// Resets vnodes in all change streams, after a loss that no proven audit follows.
    Lost {
        /// The vnodes that may have lost rows.
        vnodes: BTreeSet<Vnode>,
    },
    /// Sets [`Repairs::allows_nightly_incremental`]. A night that has begun keeps its jobs.
    NightlyIncremental {
        /// False to switch the nightly incremental audit off.
        enabled: bool,
    },
}

/// The initiator of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairStarter {
    /// The schedule. The job starts only if it is due, and a reconcile job starts together with an audit.
    Schedule,
    /// An operator, or a change of the topology.
    Operator,
    /// An operator who asks for an incremental audit.
    OperatorIncremental,
}

impl RepairChange {
    /// The lowest cluster level at which it is allowed.
    pub(super) fn level(&self) -> Level {
        match self {
            RepairChange::End { extent: Some(_), .. } | RepairChange::NightlyIncremental { .. } => Level::SIX,
            RepairChange::Start { starter: RepairStarter::OperatorIncremental, .. } => Level::FIVE,
            RepairChange::Conflicts { .. } | RepairChange::Healing { .. } | RepairChange::Lost { .. } => Level::FOUR,
            RepairChange::Schedule { window_s: Some(_), .. } | RepairChange::End { coverage: Some(_), .. } => {
                Level::THREE
            }
            _ => Level::TWO,
        }
    }
}

/// The part of the cluster state about repair. Each field is encoded as a section of its own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Repairs {
    ledger: Arc<Ledger>,
    cycle: Arc<cycle::Cycle>,
    incremental: Arc<incremental::Incremental>,
    results: Arc<results::Results>,
    conflicts: Conflicts,
}

/// The jobs, their schedule, and the last proofs of each table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Ledger {
    schedule: RepairSchedule,
    /// No scheduled time at or before this one starts a job. `None` until the schedule is armed.
    served_through: Option<Stamp>,
    last_id: u64,
    /// By ascending ID.
    jobs: Vec<RepairJob>,
    tables: BTreeMap<TableId, Verification>,
}

wire_struct!(Ledger { schedule, served_through, last_id, jobs, tables });

impl RepairSpec {
    /// Whether the replicas in a region take part.
    pub fn includes(&self, region: &str) -> bool {
        self.regions.is_empty() || self.regions.contains(region)
    }
}

/// Applies the entries about repair. Some of them reset change streams.
pub(super) struct RepairEditor<'a> {
    repairs: &'a mut Repairs,
    change_streams: &'a mut Arc<ChangeStreams>,
    level: Level,
    epoch: Epoch,
    ring: &'a Ring,
    schema: &'a Schema,
    topology: &'a Topology,
}

impl Repairs {
    /// The open jobs and the history, oldest first.
    pub fn jobs(&self) -> &[RepairJob] {
        &self.ledger.jobs
    }

    /// The cells whose values differ between replicas that have received the same writes.
    pub fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// The job with this ID.
    pub fn job(&self, id: u64) -> Option<&RepairJob> {
        self.ledger.jobs.iter().find(|job| job.id == id)
    }

    /// The jobs that are active or paused, oldest first.
    pub fn open_jobs(&self) -> impl Iterator<Item = &RepairJob> {
        self.ledger.jobs.iter().filter(|job| job.state.is_open())
    }

    /// Whether a job may run at present. Of each mode only the oldest active job runs, so that the loads of jobs never
    /// add up.
    pub fn is_running(&self, job: &RepairJob) -> bool {
        let mut active = self.open_jobs().filter(|other| other.state == RepairState::Active);
        active.find(|other| other.spec.mode == job.spec.mode).is_some_and(|first| first.id == job.id)
    }

    fn open_position(&self, id: u64) -> Option<usize> {
        self.ledger.jobs.iter().position(|job| job.id == id && job.state.is_open())
    }

    pub(super) fn forget_dropped_verifications(&mut self, schema: &Schema) {
        let tables = &schema.tables;
        self.conflicts.update(&[], |conflict| tables.contains_key(&conflict.table));
        if self.ledger.tables.keys().any(|table| !tables.contains_key(table)) {
            Arc::make_mut(&mut self.ledger).tables.retain(|table, _| tables.contains_key(table));
        }
        self.trim_incremental(schema);
    }
}

impl RepairEditor<'_> {
    pub(super) fn apply(&mut self, change: &RepairChange) -> Verdict {
        match change {
            RepairChange::Start { key, spec, starter, at } => self.start_repair(key, spec, *starter, *at),
            RepairChange::Pause { job, paused } => {
                let state = if *paused { RepairState::Paused } else { RepairState::Active };
                match self.repairs.open_position(*job).filter(|at| self.repairs.ledger.jobs[*at].state != state) {
                    Some(at) => Arc::make_mut(&mut self.repairs.ledger).jobs[at].state = state,
                    None => return Ok(Applied::AlreadySo),
                }
                Ok(Applied::Changed)
            }
            &RepairChange::End {
                job,
                state,
                at,
                placement_sum,
                ref unproven,
                ref summary,
                ref coverage,
                ref extent,
            } => {
                let ending = Ending { job, state, at, placement_sum, unproven, summary };
                match extent {
                    Some(extent) => self.end_audit(&ending, coverage.as_ref(), extent),
                    None => self.end_repair(&ending, coverage.as_ref()),
                }
            }
            RepairChange::Schedule { schedule, window_s, at } => match window_s {
                Some(window_s) => self.repairs.set_audit_window(self.schema, *schedule, *window_s, *at),
                None => self.repairs.set_schedule(self.schema, *schedule, *at),
            },
            RepairChange::Conflicts { found, resolved } => {
                let stays = |it: &Conflict| self.schema.tables.contains_key(&it.table) && !resolved.contains(&it.id());
                Ok(self.repairs.conflicts.update(found, stays))
            }
            RepairChange::Healing { node, vnodes, ended } => {
                Ok(self.change_streams.mark_healing(self.level, self.epoch, *node, vnodes, *ended))
            }
            RepairChange::Lost { vnodes } => Ok(self.change_streams.count_loss(self.ring, vnodes)),
            RepairChange::Observe { at } => self.repairs.observe_tables(self.schema, *at),
            RepairChange::NightlyIncremental { enabled } => Ok(self.repairs.switch_nightly_incremental(*enabled)),
        }
    }

    fn start_repair(&mut self, key: &str, spec: &RepairSpec, starter: RepairStarter, at: Stamp) -> Verdict {
        let scheduled = starter == RepairStarter::Schedule;
        let is_incremental = starter == RepairStarter::OperatorIncremental;
        let refuse = |reason, explanation: String| Err(Refusal::new(reason, "cannot start the repair", explanation));

        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return refuse(Reason::BadOption, format!("the key must have 1 to {KEY_BYTES_MAX} bytes"));
        }
        if is_incremental && spec.mode != RepairMode::Audit {
            return refuse(Reason::BadOption, "only an audit can be incremental".to_owned());
        }

        if scheduled && !self.repairs.is_due(at) {
            return Ok(Applied::AlreadySo);
        }
        match self.repairs.ledger.jobs.iter().find(|job| job.key == key && !scheduled) {
            Some(job) if job.spec == *spec && self.repairs.is_incremental(job.id) == is_incremental => {
                return Ok(Applied::AlreadySo);
            }
            Some(job) => {
                let explanation = format!("job {} has the key {key:?} and other parameters; use another key", job.id);
                return refuse(Reason::Exists, explanation);
            }
            None => {}
        }

        let tables = self.tables_to_repair(spec)?;
        let mut jobs = Vec::new();
        if scheduled && spec.mode == RepairMode::Audit && self.level >= Level::THREE {
            // The audit may not reach every vnode tonight. It stays the newest job, which commands show by default.
            jobs.push((format!("{key} reconcile"), RepairSpec { mode: RepairMode::Reconcile, ..spec.clone() }, false));
            if self.repairs.needs_incremental_audit(self.level)
                && self.repairs.open_jobs().count() + 3 <= OPEN_REPAIRS_MAX
            {
                jobs.push((format!("{key} incremental"), spec.clone(), true));
            }
        }
        jobs.push((key.to_owned(), spec.clone(), is_incremental));

        if self.repairs.open_jobs().count() + jobs.len() > OPEN_REPAIRS_MAX {
            let explanation = format!("{OPEN_REPAIRS_MAX} jobs are open, which is the limit; wait, or cancel one");
            return refuse(Reason::TooMany, explanation);
        }

        let ledger = Arc::make_mut(&mut self.repairs.ledger);
        for table in &tables {
            ledger.tables.entry(*table).or_insert(Verification::new(at));
        }
        if scheduled {
            ledger.served_through = Some(at);
        }

        for (key, spec, is_incremental) in jobs {
            let ledger = Arc::make_mut(&mut self.repairs.ledger);
            ledger.last_id = ledger.last_id.saturating_add(1);
            let id = ledger.last_id;
            let state = RepairState::Active;
            let tables = tables.clone();
            ledger.jobs.push(RepairJob { id, key, spec, scheduled, started_at: at, state, tables, end: None });
            if is_incremental {
                self.repairs.mark_incremental(id);
            }
        }
        Ok(Applied::Changed)
    }

    /// The tables in the scope that have replicas in the chosen regions; at least one.
    fn tables_to_repair(&self, spec: &RepairSpec) -> Result<BTreeSet<TableId>, Refusal> {
        if let Some(region) = spec.regions.iter().find(|region| self.ring.region(region).is_none()) {
            let known = self.ring.region_names().collect::<Vec<_>>().join(", ");
            let explanation = format!("no such region; the cluster has {known}");
            return Err(Refusal::new(Reason::UnknownRegion, format!("region {region:?}"), explanation));
        }

        let mut tables: BTreeSet<TableId> = match &spec.scope {
            RepairScope::All => self.schema.tables.keys().copied().collect(),
            RepairScope::Keyspace { keyspace } => {
                self.schema.names.get(keyspace).ok_or_else(|| no_keyspace(keyspace))?.tables.values().copied().collect()
            }
            RepairScope::Table { keyspace, table } => [self.schema.find_table(keyspace, table)?].into(),
        };

        let place = if tables.is_empty() { "" } else { " with replicas in these regions" };
        tables.retain(|table| {
            regions_of_table(self.ring, self.schema, self.topology, *table).any(|region| spec.includes(region))
        });
        if tables.is_empty() {
            let explanation = format!("there is no table{place} to repair");
            return Err(Refusal::new(Reason::UnknownTable, "cannot start the repair", explanation));
        }
        Ok(tables)
    }
}

impl ClusterState {
    pub(super) fn edit_repairs(&mut self) -> RepairEditor<'_> {
        RepairEditor {
            repairs: &mut self.repairs,
            change_streams: &mut self.change_streams,
            level: self.level,
            epoch: self.epoch,
            ring: &self.ring,
            schema: &self.schema,
            topology: &self.topology,
        }
    }

    /// The sum of all placement versions. They only rise, so it changes whenever any of them does.
    pub fn placement_sum(&self) -> u64 {
        self.ring.version()
    }
}

/// The regions in which a table has replicas; none if it has been dropped.
pub(super) fn regions_of_table<'a>(
    ring: &'a Ring,
    schema: &'a Schema,
    topology: &Topology,
    table: TableId,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let keyspace = schema.table(table).and_then(|table| schema.keyspace(table.keyspace));
    // A region that is loaded from a backup is repaired before it counts.
    let replication = keyspace.map(|keyspace| match topology.plan().is_some_and(|plan| !plan.seeded.is_empty()) {
        true => ring.target_replication(keyspace),
        false => &keyspace.replication,
    });
    // A keyspace that names no region is in all of them.
    let has_replicas = move |region: &&str| {
        replication.is_some_and(|copies| copies.is_empty() || copies.get(*region).is_some_and(|count| *count > 0))
    };
    ring.region_names().filter(has_replicas)
}

pub(super) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.repairs.ledger != Ledger::default() {
        Ledger::put(&state.repairs.ledger, out);
    }
}

pub(super) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let ledger = Ledger::read(reader)?;
    let is_valid = |job: &RepairJob| job.id <= ledger.last_id && job.state.is_open() == job.end.is_none();
    let are_jobs_valid = ledger.jobs.iter().all(is_valid) && ledger.jobs.is_sorted_by(|a, b| a.id < b.id);
    if !are_jobs_valid || ledger.tables.keys().any(|table| state.schema().table(*table).is_none()) {
        return Err(reader.corrupt("the repair jobs are inconsistent").into());
    }
    state.repairs.ledger = Arc::new(ledger);
    Ok(())
}
