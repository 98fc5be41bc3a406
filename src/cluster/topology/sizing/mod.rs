//! Brings the ring to its declared size. `docs/unattended.md` has the contract with the platform.
//!
//! ```text
//!   machine starts ─► spare ──plan──► node with data ──plan──► spare ──Park──► parked ─► machine stops ─► Retire
//!                       ▲─────────────────────────── Unpark ──────────────────────┘
//! ```
//!
//! Every decision follows from the present state, so a changed size or a new leader needs no special case. The sizer
//! remembers only timers, and a new one starts them again.
//!
//! A parked spare that is recalled gets vnodes from a plan only after it has known that for the settling time. A
//! platform that stops a machine within that time of finding it removable therefore never stops a planned replica.

mod census;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use census::{Census, Obstacle, ZoneCensus};

use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Plan, PlanStart, Refusal, SizeChange, TopologyChange, apply,
};
use trefoil_meta::ring::{Node, Phase};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;

use super::last_copies::LastCopies;
use super::spares::is_silent_for;
use super::{Goal, Limits, Observations, plan};

/// The longest time for which a spare stays surplus before it is parked. Clients leave a drained node meanwhile.
const PARK_AFTER_MS: u64 = 10_000;

/// Decides the entries that resize the ring. It runs on the leader of the metadata log.
#[derive(Debug, Default)]
pub struct Sizer {
    settling: Option<Settling>,
    /// When each surplus spare became that.
    surplus_since_ms: BTreeMap<NodeId, u64>,
    /// Why the last goal could not be started.
    refused: Option<(Goal, Refusal)>,
}

/// A goal that has been the next one without interruption.
#[derive(Debug)]
struct Settling {
    goal: Goal,
    version: u64,
    since_ms: u64,
}

/// The input of one step.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// The cluster state.
    pub state: &'a ClusterState,
    /// The members that send heartbeats or have answered.
    pub alive: &'a BTreeSet<NodeId>,
    /// Their answers.
    pub observations: &'a Observations,
    /// The leader's settings.
    pub limits: &'a Limits,
    /// A monotonic time.
    pub now_ms: u64,
}

/// The sizer's decision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SizeStep {
    /// The entry to propose. It may be lost, delayed or repeated.
    pub entry: Option<Entry>,
    /// A goal that has settled. The caller observes the sizes, and passes them to [`Sizer::start`].
    pub goal: Option<Goal>,
    /// What the sizer waits for, besides the [`Obstacle`]s.
    pub delay: Option<Delay>,
}

/// Why the sizer does not take its next step yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delay {
    /// The plan with this purpose starts in so many seconds.
    Settling(String, u64),
    /// The next plan was refused.
    Refused(Refusal),
    /// A node is rebuilding lost vnodes.
    Rebuild(NodeId),
    /// A live node does not answer, or has not applied the latest metadata.
    Lag(NodeId),
    /// A surplus spare has undelivered hints.
    Hints(NodeId),
    /// The running plan is aborted once no vnode is switching.
    Turning,
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Delay::Settling(purpose, seconds) => write!(f, "the next plan ({purpose}) starts in {seconds} s"),
            Delay::Refused(refusal) => write!(f, "the next plan is refused, and will be retried: {refusal}"),
            Delay::Rebuild(NodeId(id)) => write!(f, "node {id} is rebuilding vnodes; see `trefoil rebuild`"),
            Delay::Lag(NodeId(id)) => write!(f, "node {id} has not confirmed the latest metadata"),
            Delay::Hints(NodeId(id)) => write!(f, "node {id} is parked once it has delivered its hints"),
            Delay::Turning => f.write_str("the target has changed, so the plan is aborted once no vnode is switching"),
        }
    }
}

impl SizeStep {
    /// Whether an entry of the driver may be proposed with this step. A plan that is to be aborted begins no new move.
    pub fn allows(&self, entry: &Entry) -> bool {
        let begins =
            matches!(entry, Entry::Topology(TopologyChange::Advance { phase: Phase::Learn | Phase::Joint, .. }));
        !(begins && self.delay == Some(Delay::Turning))
    }
}

impl Sizer {
    /// Whether a step could do anything. `silent_ms` says how long this node has not heard those that are not `alive`.
    pub fn has_work(
        state: &ClusterState,
        alive: &BTreeSet<NodeId>,
        silent_ms: &BTreeMap<NodeId, u64>,
        limits: &Limits,
    ) -> bool {
        let is_due = |spare: &Node| {
            let patience_ms = patience_ms(state, alive, limits, spare);
            patience_ms.zip(silent_ms.get(&spare.id)).is_some_and(|(patience_ms, ms)| *ms >= patience_ms)
        };
        !state.sizing().regions().is_empty()
            && (!Census::take(state, alive).is_met() || state.ring().spares().any(is_due))
    }

    /// Decides the next step.
    pub fn step(&mut self, situation: Situation) -> SizeStep {
        let Situation { state, alive, observations, limits, .. } = situation;
        let census = Census::take(state, alive);
        let version = state.sizing().version();

        let recalled: BTreeSet<NodeId> = census.zones.iter().flat_map(ZoneCensus::recalled_spares).collect();
        let (parked, parking_delay) = self.spares_to_park(situation, &census);
        let is_turning = state.sizing_plan().is_some() && census.opposes_plan() && may_abort(situation);
        let is_due = |spare: &&Node| {
            let patience_ms = patience_ms(state, alive, limits, spare);
            patience_ms.is_some_and(|patience_ms| is_silent_for(state, observations, spare.id, patience_ms))
        };

        let changes = [
            (!recalled.is_empty()).then_some(SizeChange::Unpark { version: Some(version), nodes: recalled }),
            is_turning.then_some(SizeChange::Abort { version }),
            (!parked.is_empty()).then_some(SizeChange::Park { version: Some(version), nodes: parked }),
            state.ring().spares().find(is_due).map(|spare| SizeChange::Retire { version, node: spare.id }),
        ];
        let mut entries = changes.into_iter().flatten().map(|change| Entry::Sizing(Box::new(change)));
        let entry = entries.find(|entry| apply(state, state.epoch(), entry).1 == Ok(Applied::Changed));

        let (goal, delay) = match self.settled_goal(situation, &census) {
            Ok(goal) => (goal, parking_delay),
            Err(delay) => (None, Some(delay)),
        };
        SizeStep { entry, goal, delay: if is_turning { Some(Delay::Turning) } else { delay } }
    }

    /// The entry that starts the goal of a step, given observations with sizes. `plan` has the ID and the time.
    ///
    /// `None` if the goal is unsafe, or cannot be checked now. It then settles again.
    pub fn start(&mut self, situation: Situation, goal: Goal, plan_head: Plan) -> Option<Entry> {
        let Situation { state, observations, limits, .. } = situation;
        let mut nodes = state.ring().data_nodes().map(|node| node.id).chain(goal.add.iter().copied());
        self.settling = None;
        if !nodes.all(|node| observations.contains_key(&node)) {
            return None;
        }

        match plan(state, &goal, observations, limits) {
            Ok(proposal) => {
                let plan = Plan { by: "the ring's target".to_owned(), purpose: goal.purpose(state), ..plan_head };
                let start = PlanStart { plan, target: proposal.target, ring_version: proposal.ring_version };
                self.refused = None;
                Some(Entry::Sizing(Box::new(SizeChange::Start { version: state.sizing().version(), start })))
            }
            Err(refusal) => {
                self.refused = Some((goal, refusal));
                None
            }
        }
    }

    /// The next goal, once it has been the same for its settling time.
    fn settled_goal(&mut self, situation: Situation, census: &Census) -> Result<Option<Goal>, Delay> {
        let Situation { state, observations, now_ms, .. } = situation;
        let earlier = self.settling.take();
        let Some((goal, settle_s)) = census.goal() else { return Ok(None) };
        if let Some((node, _)) = observations.iter().find(|(_, seen)| seen.withdrawn > 0) {
            return Err(Delay::Rebuild(*node));
        }

        let version = state.sizing().version();
        let since_ms = match earlier.filter(|earlier| earlier.goal == goal && earlier.version == version) {
            Some(earlier) => earlier.since_ms,
            // A spare that lags may still call itself removable.
            None => match goal.add.iter().find(|node| !is_current(situation, **node)) {
                Some(node) => return Err(Delay::Lag(*node)),
                None => now_ms,
            },
        };
        self.settling = Some(Settling { goal: goal.clone(), version, since_ms });

        match ((since_ms + u64::from(settle_s) * 1_000).saturating_sub(now_ms), &self.refused) {
            (0, _) => Ok(Some(goal)),
            (_, Some((refused, refusal))) if *refused == goal => Err(Delay::Refused(refusal.clone())),
            (left_ms, _) => Err(Delay::Settling(goal.purpose(state), left_ms.div_ceil(1_000))),
        }
    }

    /// The surplus spares that can be parked now, and why another cannot.
    fn spares_to_park(&mut self, situation: Situation, census: &Census) -> (BTreeSet<NodeId>, Option<Delay>) {
        let Situation { state, observations, now_ms, .. } = situation;
        let since_ms = |node: NodeId| (node, self.surplus_since_ms.get(&node).copied().unwrap_or(now_ms));
        self.surplus_since_ms = census.zones.iter().flat_map(ZoneCensus::surplus_spares).map(since_ms).collect_map();

        let mut ready = BTreeSet::new();
        let mut delay = None;
        for zone in &census.zones {
            let after_ms = PARK_AFTER_MS.min(u64::from(zone.size.settle_s) * 1_000);
            for node in zone.surplus_spares().filter(|node| !state.voter_sets().includes(*node)) {
                if !is_current(situation, node) {
                    delay = Some(Delay::Lag(node));
                } else if observations[&node].hints > 0 {
                    delay = Some(Delay::Hints(node));
                } else if now_ms >= self.surplus_since_ms[&node] + after_ms {
                    ready.insert(node);
                }
            }
        }
        (ready, delay)
    }
}

/// Whether `node` has answered, and serves by the present state.
fn is_current(Situation { state, observations, .. }: Situation, node: NodeId) -> bool {
    observations.get(&node).is_some_and(|seen| seen.epoch >= state.epoch())
}

/// Whether aborting the running plan would keep the last copy of every vnode.
fn may_abort(Situation { state, alive, observations, .. }: Situation) -> bool {
    let abort = |plan: &Plan| Entry::Topology(TopologyChange::Abort { plan: plan.id });
    state
        .topology()
        .plan()
        .is_some_and(|plan| LastCopies::discarded_by(state, &abort(plan), alive, observations).is_none())
}

/// How long a spare may be silent before it retires. `None` if it is alive, or never retires.
fn patience_ms(state: &ClusterState, alive: &BTreeSet<NodeId>, limits: &Limits, spare: &Node) -> Option<u64> {
    let ring = state.ring();
    let size = state.sizing().regions().get(&spare.zone.region)?;
    if alive.contains(&spare.id) || !ring.owners().contains_key(&spare.zone) {
        return None;
    }

    let has_its_address =
        |node: &Node| node.id > spare.id && node.peer_address == spare.peer_address && alive.contains(&node.id);
    if ring.members().any(has_its_address) {
        Some(u64::from(size.settle_s.min(size.keep_parked_s)) * 1_000)
    } else if state.sizing().parked().contains(&spare.id) {
        Some(u64::from(size.keep_parked_s) * 1_000)
    } else {
        Some(limits.replace_after_ms).filter(|ms| *ms > 0)
    }
}
