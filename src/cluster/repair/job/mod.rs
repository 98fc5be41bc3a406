//! Runs the repair jobs of the metadata log to their end.
//!
//! ```text
//!   metadata log ──start, pause──► driver (the lowest live node) ──end, summary──► metadata log
//!                                    │ audit: a batch of vnodes          │ reconcile: one question
//!                                    ▼                                   ▼
//!                          worker: compares, heals,            every replica: are my writes
//!                          saves its ledger                    on all the others?
//! ```
//!
//! The [`Driver`] stores nothing. A node that takes over collects the workers' ledgers and continues from them.
//! The nightly audits cover only the vnodes that fit into their window (`rotation.rs`).
//!
//! **Invariants:**
//!
//! - A node is a replica of at most one running batch.
//! - A vnode counts as checked only under its current placement version, with all replicas in the job's regions.
//! - Every running job ends: a replica that is down, failing or behind is given up after the job's patience.

use std::collections::{BTreeMap, BTreeSet};

use audit::Audit;
use reconcile::Reconcile;
use tally::Tally;
use trefoil_meta::metadata::{ClusterState, Entry, RepairChange, RepairJob, RepairMode, RepairState, RepairSummary};
use trefoil_model::{Instant, NodeId, Stamp};

pub use ledger::{Ledger, Ledgers};
pub use messages::{Answer, Batch, Call, Gap, Progress, Request};
pub use reconcile::Confirmation;
pub use trefoil_model::codec::vnode_set::VnodeSet;

mod audit;
mod checked;
mod extent;
mod ledger;
mod messages;
mod plan;
mod queue;
mod reconcile;
mod rotation;
mod tally;

const SECOND_US: u64 = 1_000_000;

/// The timeout of a call that runs no batch, in microseconds.
const CALL_US_MAX: u64 = 30 * SECOND_US;

/// The time between two proposals of the same entry, in microseconds.
const PROPOSE_EVERY_US: u64 = 10 * SECOND_US;

/// A negative verdict that the metadata log has not recorded after this many microseconds is shown to callers anyway.
const UNRECORDED_AFTER_US: u64 = 15 * SECOND_US;

/// The uptime before a node first records new tables and arms the schedule, and the time between two such entries.
/// Short-lived clusters thus never start a job by themselves.
const OBSERVE_EVERY_US: u64 = 3_600 * SECOND_US;

const DOWN: &str = "is down or unreachable";

fn patience_us(job: &RepairJob) -> u64 {
    u64::from(job.spec.give_up_after_s) * SECOND_US
}

/// The node that drives all jobs, in the view of a node that sees `alive`: the live data node with the lowest ID.
pub fn driver_of(state: &ClusterState, alive: &BTreeSet<NodeId>) -> Option<NodeId> {
    state.ring().data_nodes().map(|node| node.id).find(|id| alive.contains(id))
}

/// A node's knowledge at one moment.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The node.
    pub own: NodeId,
    /// The node's metadata.
    pub state: &'a ClusterState,
    /// The nodes that the node sees alive, itself included.
    pub alive: &'a BTreeSet<NodeId>,
    /// The node's monotonic time.
    pub now: Instant,
    /// The node's wall-clock time.
    pub time: Stamp,
}

/// An action that the driver's host must carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Call a node, possibly this one, and pass the result to [`Driver::on_answer`]. The call replaces an earlier one
    /// to that node for the same job, and must be dropped once [`Driver::is_awaited`] is false.
    Call(NodeId, Call),
    /// Propose an entry. The driver repeats it until the metadata shows its effect.
    Propose(Entry),
}

#[derive(Debug)]
enum Mode {
    Audit(Audit),
    Reconcile(Reconcile),
}

/// The verdict of a job, until the metadata log has it.
#[derive(Debug)]
struct Conclusion {
    alive: BTreeSet<NodeId>,
    placement_sum: u64,
    end: (Stamp, RepairState),
    entry: Entry,
    reached_at: Instant,
    propose_at: Instant,
}

/// One open job.
#[derive(Debug)]
struct Run {
    mode: Mode,
    conclusion: Option<Conclusion>,
}

/// The state machine that runs all jobs and the schedule. Every node has one; only that of [`driver_of`] acts.
#[derive(Debug)]
pub struct Driver {
    runs: BTreeMap<u64, Run>,
    observe_at: Instant,
    schedule_at: Instant,
}

impl Driver {
    /// The driver of a node that has just started.
    pub fn new(now: Instant) -> Driver {
        Driver { runs: BTreeMap::new(), observe_at: now.plus_us(OBSERVE_EVERY_US), schedule_at: now }
    }

    /// Advances all jobs. Call it after each answer or change of the view, and about once a second.
    pub fn step(&mut self, view: &View) -> Vec<Action> {
        let mut actions = Vec::new();
        if driver_of(view.state, view.alive) != Some(view.own) {
            self.runs.clear();
            return actions;
        }

        actions
            .extend(self.runs.iter().filter_map(|(id, run)| run.extent_if_cancelled(view, *id)).map(Action::Propose));
        self.runs.retain(|id, _| view.state.repairs().open_jobs().any(|job| job.id == *id));
        for job in view.state.repairs().open_jobs() {
            self.runs.entry(job.id).or_insert_with(|| Run::new(job)).step(view, job, &mut actions);
        }

        if self.observe_at <= view.now {
            self.observe_at = view.now.plus_us(OBSERVE_EVERY_US);
            actions.extend(view.state.repair_observation(view.time).map(Action::Propose));
        }
        if let Some(entry) = view.state.scheduled_repair(view.time).filter(|_| self.schedule_at <= view.now) {
            // The entry may be refused for a long time, for example while too many jobs are open.
            self.schedule_at = view.now.plus_us(6 * PROPOSE_EVERY_US);
            actions.push(Action::Propose(entry));
        }
        actions
    }

    /// Whether the driver still needs the answer to its latest call to `node` for this job.
    pub fn is_awaited(&self, job: u64, node: NodeId) -> bool {
        self.runs.get(&job).is_some_and(|run| match &run.mode {
            Mode::Audit(audit) => audit.is_awaited(node),
            Mode::Reconcile(reconcile) => reconcile.is_awaited(node),
        })
    }

    /// Takes the result of a call. An error names the node and the cause.
    pub fn on_answer(&mut self, view: &View, job: u64, node: NodeId, answer: Result<Answer, String>) {
        let Some((run, job)) = self.runs.get_mut(&job).zip(view.state.repairs().job(job)) else { return };
        match &mut run.mode {
            Mode::Audit(audit) => audit.on_answer(view, job, node, answer),
            Mode::Reconcile(reconcile) => reconcile.on_answer(view, node, answer),
        }
    }

    /// The progress of a job, if this node is driving it.
    pub fn progress(&self, view: &View, job: u64) -> Option<Progress> {
        let (run, job) = self.runs.get(&job).zip(view.state.repairs().job(job).filter(|job| job.state.is_open()))?;
        let is_unrecorded = |it: &&Conclusion| {
            it.end.1 != RepairState::Proven && view.now.since_us(it.reached_at) >= UNRECORDED_AFTER_US
        };
        Some(Progress {
            summary: run.tally(view, job).summary,
            workers: run.audit().map(Audit::workers).unwrap_or_default(),
            unrecorded_end: run.conclusion.as_ref().filter(is_unrecorded).map(|conclusion| conclusion.end),
        })
    }
}

impl Run {
    fn new(job: &RepairJob) -> Run {
        let mode = match job.spec.mode {
            RepairMode::Audit => Mode::Audit(Audit::default()),
            RepairMode::Reconcile => Mode::Reconcile(Reconcile::default()),
        };
        Run { mode, conclusion: None }
    }

    fn step(&mut self, view: &View, job: &RepairJob, actions: &mut Vec<Action>) {
        self.advance(view, job, actions);

        if let Some(conclusion) = self.conclusion.as_mut().filter(|conclusion| conclusion.propose_at <= view.now) {
            conclusion.propose_at = view.now.plus_us(PROPOSE_EVERY_US);
            actions.push(Action::Propose(conclusion.entry.clone()));
        }
    }

    /// Makes the next calls, or reaches a conclusion.
    fn advance(&mut self, view: &View, job: &RepairJob, actions: &mut Vec<Action>) {
        let is_running = view.state.repairs().is_running(job);
        let placement_sum = view.state.placement_sum();

        // A driver that was cut off must not end a job which the other side has kept running.
        if self.conclusion.as_ref().is_some_and(|conclusion| !view.alive.is_subset(&conclusion.alive)) {
            *self = Run::new(job);
        }
        self.conclusion.take_if(|conclusion| !is_running || conclusion.placement_sum != placement_sum);

        if self.conclusion.is_none() {
            let (requests, is_finished) = match &mut self.mode {
                Mode::Audit(audit) => (audit.step(view, job), audit.is_finished(view, job)),
                Mode::Reconcile(reconcile) => (reconcile.step(view, job), reconcile.is_finished(view, job)),
            };
            for (node, request) in requests {
                let call = Call { epoch: view.state.epoch(), job: job.id, request };
                if let Mode::Reconcile(reconcile) = &mut self.mode {
                    reconcile.count(view, (view.own, node), call.encode().len());
                }
                actions.push(Action::Call(node, call));
            }
            self.conclusion = (is_running && is_finished).then(|| self.conclude(view, job));
        }
    }

    fn conclude(&self, view: &View, job: &RepairJob) -> Conclusion {
        let tally = self.tally(view, job);
        let state = tally.verdict();
        let Tally { summary, mut unproven } = tally;

        let audit = self.audit();
        let coverage = audit.and_then(|audit| audit.coverage(view, job));
        let extent = audit.map(|audit| Box::new(audit.extent(view)));
        if coverage.is_none() {
            unproven.extend(plan::left_out(view.state, job));
        }

        let job = job.id;
        let at = view.time;
        let placement_sum = view.state.placement_sum();
        let change = RepairChange::End { job, state, at, placement_sum, unproven, summary, coverage, extent };
        Conclusion::new(view, state, change)
    }

    /// The entry that records what an audit had read when it was cancelled. It is proposed only once.
    fn extent_if_cancelled(&self, view: &View, job: u64) -> Option<Entry> {
        let is_cancelled = view.state.repairs().job(job)?.state == RepairState::Cancelled;
        let audit = self.audit().filter(|_| is_cancelled)?;

        Some(Entry::Repair(RepairChange::End {
            job,
            state: RepairState::Cancelled,
            at: view.time,
            placement_sum: view.state.placement_sum(),
            unproven: BTreeSet::new(),
            summary: RepairSummary::default(),
            coverage: None,
            extent: Some(Box::new(audit.extent(view))),
        }))
    }

    fn audit(&self) -> Option<&Audit> {
        match &self.mode {
            Mode::Audit(audit) => Some(audit),
            Mode::Reconcile(_) => None,
        }
    }

    fn tally(&self, view: &View, job: &RepairJob) -> Tally {
        let mut tally = match &self.mode {
            Mode::Audit(audit) => audit.tally(view, job),
            Mode::Reconcile(reconcile) => reconcile.tally(view, job),
        };
        tally.add_rewound(view.state, job);
        tally.bounded()
    }
}

impl Conclusion {
    fn new(view: &View, state: RepairState, change: RepairChange) -> Conclusion {
        Conclusion {
            alive: view.alive.clone(),
            placement_sum: view.state.placement_sum(),
            end: (view.time, state),
            entry: Entry::Repair(change),
            reached_at: view.now,
            propose_at: view.now,
        }
    }
}
