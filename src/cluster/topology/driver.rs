//! Decides the next topology entries from the cluster state and the nodes' observations.
//!
//! | entry | condition |
//! |---|---|
//! | Learn | no restore runs, all holders are reachable, the vnode has no heir or unverified loss, and its learners have room |
//! | Joint | all holders are filled; a region that is loaded from a backup has passed its audits |
//! | Done | all holders are filled, and reconciled beyond a barrier that was set after all had applied Joint; none awaits a backup |
//! | Pending | a new holder has been unreachable for too long, and an old replica of each keyspace has its copy |
//! | Finish | all vnodes are Done; leaving nodes have delivered their hints and do not vote |
//! | Filled, Retire | an heir is filled; a dead node has no unfilled heir and does not vote |
//!
//! The driver remembers only barriers and timers. A new driver starts them again, which costs time but never safety.
//! Every entry is conditional, so two drivers may run at once, and observations may be of any age.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Entry, Plan, TopologyChange};
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Stamp, Vnode};

use super::last_copies::has_lost;
use super::seeding::{self, Audits};
use super::{Limits, Observations, VnodeProgress, Wait, Waiting, spares};

/// How far a barrier lies beyond the latest clock of the holders, in microseconds. It covers requests that were admitted
/// before Joint and get their timestamp after the observation.
const BARRIER_LEAD_US: i64 = 1_000_000;

/// Every entry makes all nodes store the whole state. Vnodes therefore advance in batches: only if all vnodes in their
/// phase are ready, or at least this many, or if [`GATHER_MS`] have passed.
const BATCH_MIN: usize = 32;
const GATHER_MS: u64 = 5_000;

/// Drives plans and replacements. It runs on the leader of the metadata log.
#[derive(Debug, Default)]
pub struct Driver {
    /// The barrier of each vnode in Joint, keyed by the vnode and its placement version.
    barriers: BTreeMap<(Vnode, u64), Stamp>,
    /// When each unreachable member was first missed.
    absent_since_ms: BTreeMap<NodeId, u64>,
    /// When vnodes were last advanced to each phase.
    advanced_ms: BTreeMap<Phase, u64>,
}

/// The driver's decision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Step {
    /// The entries to propose, in any order. Each may be lost, delayed or repeated.
    pub entries: Vec<Entry>,
    /// The nodes that hold up further progress.
    pub waiting: BTreeSet<Waiting>,
}

/// The input of one step, and its decision so far.
struct Round<'a> {
    state: &'a ClusterState,
    observations: &'a Observations,
    limits: &'a Limits,
    now_ms: u64,
    /// One keyspace for each distinct replication.
    keyspaces: Vec<&'a Keyspace>,
    step: Step,
}

/// The nodes that hold a vnode in some keyspace before or after its move.
#[derive(Default)]
struct Parties {
    all: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
}

impl Driver {
    /// Whether a plan or a replacement is unfinished. Otherwise a step can only replace a silent node.
    pub fn has_work(state: &ClusterState) -> bool {
        let has_down_node = state.ring().nodes().any(|node| node.state == NodeState::Down);
        state.topology().plan().is_some() || state.topology().heirs().next().is_some() || has_down_node
    }

    /// Decides on the `observations` of all members that answered. `now_ms` is a monotonic time.
    pub fn step(&mut self, state: &ClusterState, observations: &Observations, limits: &Limits, now_ms: u64) -> Step {
        let ring = state.ring();
        let absent = ring.members().map(|node| node.id).filter(|id| !observations.contains_key(id));
        self.absent_since_ms =
            absent.map(|id| (id, self.absent_since_ms.get(&id).copied().unwrap_or(now_ms))).collect_map();
        self.barriers.retain(|(vnode, placement), _| ring.placement(*vnode) == *placement);

        let keyspaces = distinct_keyspaces(state);
        let mut round = Round { state, observations, limits, now_ms, keyspaces, step: Step::default() };
        round.fill_heirs();
        round.retire_dead_nodes();

        if let Some(plan) = state.topology().plan() {
            let returned = self.return_stranded(&mut round, plan);
            self.advance(&mut round, Phase::Joint, Phase::Done, &returned);
            match plan.seeded.is_empty() {
                true => self.advance(&mut round, Phase::Learn, Phase::Joint, &returned),
                false => round.admit_seeded(plan),
            }
            if !state.is_plan_paused() {
                round.start_learning(plan);
            }
            round.finish(plan);
        }

        match spares::replacement(state, &round.keyspaces, observations, limits) {
            Ok(change) => round.step.entries.extend(change.map(Entry::Topology)),
            Err(waiting) => round.step.waiting.extend(waiting),
        }
        round.step
    }

    /// Returns to Pending the vnodes of learners that have been unreachable for too long. In Joint they count as
    /// replicas that are down, and in Learn they stop tombstone purging.
    fn return_stranded(&self, round: &mut Round, plan: &Plan) -> BTreeSet<Vnode> {
        let is_lost = |node: &NodeId| {
            let since_ms = self.absent_since_ms.get(node);
            since_ms.is_some_and(|since_ms| round.now_ms.saturating_sub(*since_ms) >= round.limits.abort_after_ms)
        };

        // A region that is loaded from a backup would need another one.
        let learning = round.vnodes_in(Phase::Learn).filter(|_| plan.seeded.is_empty());
        let moving = learning.chain(round.vnodes_in(Phase::Joint)).filter(|vnode| round.has_old_copies(*vnode));
        let stranded: BTreeSet<Vnode> =
            moving.filter(|vnode| round.parties(*vnode).learners.iter().any(is_lost)).collect();
        round.propose_phase(Phase::Pending, stranded.iter().copied());
        stranded
    }

    /// Advances the vnodes in `from` that are ready, except those that have just been `returned` to Pending.
    fn advance(&mut self, round: &mut Round, from: Phase, to: Phase, returned: &BTreeSet<Vnode>) {
        let all: Vec<Vnode> = round.vnodes_in(from).collect();
        let mut ready = Vec::new();
        for vnode in &all {
            let Some(holders) = round.filled_holders(*vnode) else { continue };
            if !returned.contains(vnode) && (to == Phase::Joint || self.has_passed_barrier(round, *vnode, &holders)) {
                ready.push(*vnode);
            }
        }

        let last_ms = self.advanced_ms.entry(to).or_insert(round.now_ms);
        let has_gathered = round.now_ms.saturating_sub(*last_ms) >= GATHER_MS;
        if !ready.is_empty() && (ready.len() >= BATCH_MIN.min(all.len()) || has_gathered) {
            *last_ms = round.now_ms;
            round.propose_phase(to, ready);
        }
    }

    /// Whether every mutation from before Joint is on all `holders` or void, and no holder awaits a backup.
    fn has_passed_barrier(&mut self, round: &mut Round, vnode: Vnode, holders: &[(NodeId, VnodeProgress)]) -> bool {
        let clocks = holders.iter().filter_map(|(node, _)| round.observations.get(node)).map(|seen| seen.clock);
        let new = Stamp(clocks.max().unwrap_or_default().0.saturating_add(BARRIER_LEAD_US));
        let barrier = *self.barriers.entry((vnode, round.state.ring().placement(vnode))).or_insert(new);

        let mut has_passed = true;
        for (node, progress) in holders {
            if progress.reconciled < barrier || (progress.awaits_backup && !round.skips_backup()) {
                round.wait(*node, if progress.reconciled < barrier { Wait::Barrier } else { Wait::Backup });
                has_passed = false;
            }
        }
        has_passed
    }
}

impl<'a> Round<'a> {
    fn wait(&mut self, node: NodeId, reason: Wait) {
        self.step.waiting.insert(Waiting { node, reason });
    }

    fn propose(&mut self, change: TopologyChange) {
        self.step.entries.push(Entry::Topology(change));
    }

    fn propose_phase(&mut self, phase: Phase, vnodes: impl IntoIterator<Item = Vnode>) {
        let vnodes: BTreeMap<Vnode, u64> =
            vnodes.into_iter().map(|it| (it, self.state.ring().placement(it))).collect_map();
        if !vnodes.is_empty() {
            self.propose(TopologyChange::Advance { phase, vnodes });
        }
    }

    fn skips_backup(&self) -> bool {
        self.state.topology().plan().is_some_and(|plan| plan.skips_backup)
    }

    fn vnodes_in(&self, phase: Phase) -> impl Iterator<Item = Vnode> + use<'a> {
        let ring = self.state.ring();
        ring.vnodes().filter(move |vnode| ring.phase(*vnode) == phase)
    }

    fn parties(&self, vnode: Vnode) -> Parties {
        let ring = self.state.ring();
        let mut parties = Parties::default();
        for keyspace in &self.keyspaces {
            let old = ring.old_replicas_of(keyspace, vnode);
            let new = ring.new_replicas_of(keyspace, vnode);
            parties.all.extend(old.nodes.iter().chain(&new.nodes).map(|replica| replica.node));
            parties.learners.extend(new.nodes.iter().map(|replica| replica.node).filter(|node| !old.contains(*node)));
        }
        parties
    }

    /// Whether an old replica of each keyspace has its copy. Otherwise the new ones may have the last ones.
    fn has_old_copies(&self, vnode: Vnode) -> bool {
        let has_copy =
            |node: NodeId| self.observations.contains_key(&node) && !has_lost(self.observations, node, vnode);
        self.keyspaces.iter().all(|keyspace| {
            let ring = self.state.ring();
            let old = ring.old_replicas_of(keyspace, vnode);
            let new = ring.new_replicas_of(keyspace, vnode);
            old == new || old.nodes.iter().any(|replica| has_copy(replica.node))
        })
    }

    /// A node's progress in a vnode, if it is filled under the present placement version. Otherwise notes the wait.
    fn filled(&mut self, node: NodeId, vnode: Vnode, unfilled: Wait) -> Option<VnodeProgress> {
        let reason = match self.observations.get(&node).map(|seen| seen.vnodes.get(&vnode)) {
            None => Wait::Unreachable,
            Some(Some(progress)) if progress.placement == self.state.ring().placement(vnode) => {
                if progress.is_filled {
                    return Some(*progress);
                }
                unfilled
            }
            Some(_) => Wait::Metadata,
        };
        self.wait(node, reason);
        None
    }

    /// The progress of all holders of a moving vnode, if all are filled. Notes a wait for each that is not.
    fn filled_holders(&mut self, vnode: Vnode) -> Option<Vec<(NodeId, VnodeProgress)>> {
        let holders = self.parties(vnode).all.into_iter();
        let each: Vec<_> = holders.map(|node| Some((node, self.filled(node, vnode, Wait::Copy)?))).collect();
        each.into_iter().collect()
    }

    /// Starts the audits of a seeded plan's learners once all are filled, and then advances their vnodes together.
    fn admit_seeded(&mut self, plan: &Plan) {
        let vnodes: Vec<Vnode> = self.vnodes_in(Phase::Learn).collect();
        let mut is_filled = true;
        let mut learner = None;
        for vnode in &vnodes {
            let Parties { all, learners } = self.parties(*vnode);
            learner = learner.or(learners.first().copied());
            for node in all {
                let unfilled = if learners.contains(&node) { Wait::Seed } else { Wait::Copy };
                is_filled &= self.filled(node, *vnode, unfilled).is_some();
            }
        }

        if vnodes.is_empty() || !is_filled {
            return;
        }

        let now = self.observations.values().map(|seen| seen.clock).max().unwrap_or_default();
        let reason = match seeding::audits(self.state, plan, now) {
            Audits::Proven => return self.propose_phase(Phase::Joint, vnodes),
            Audits::Start(entry) => return self.step.entries.push(*entry),
            Audits::Running { is_local: true } => Wait::LocalAudit,
            Audits::Running { is_local: false } => Wait::GlobalAudit,
            Audits::Failed => Wait::Unproven,
        };
        if let Some(node) = learner {
            self.wait(node, reason);
        }
    }

    /// Starts the next batch of every learner that has finished half of its last one.
    fn start_learning(&mut self, plan: &Plan) {
        let most = if plan.seeded.is_empty() { self.limits.learning_max.max(1) } else { usize::MAX };
        let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
        for learner in self.vnodes_in(Phase::Learn).flat_map(|vnode| self.parties(vnode).learners) {
            *loads.entry(learner).or_default() += 1;
        }
        for load in loads.values_mut().filter(|load| **load > most / 2) {
            *load = most;
        }

        let mut batch = Vec::new();
        let mut is_complete = true;
        for vnode in self.vnodes_in(Phase::Pending) {
            let parties = self.parties(vnode);
            let has_room = parties.learners.iter().all(|node| loads.get(node).is_none_or(|load| *load < most));
            if self.may_learn(vnode, &parties) && has_room {
                for node in &parties.learners {
                    *loads.entry(*node).or_default() += 1;
                }
                batch.push(vnode);
            } else {
                is_complete = false;
            }
        }

        if is_complete || plan.seeded.is_empty() {
            self.propose_phase(Phase::Learn, batch);
        }
    }

    fn may_learn(&mut self, vnode: Vnode, parties: &Parties) -> bool {
        let state = self.state;
        let observations = self.observations;
        let is_absent = |node: &&NodeId| !observations.contains_key(*node) || !state.ring().is_member(**node);
        let absent: Vec<NodeId> = parties.all.iter().filter(is_absent).copied().collect();
        for node in absent.iter().filter(|node| state.ring().is_member(**node)) {
            self.wait(*node, Wait::Unreachable);
        }
        if !absent.is_empty() {
            return false;
        }

        let may_move = state.may_move(vnode);
        if !may_move && let Some(node) = parties.all.iter().find(|node| state.ring().owns(**node, vnode)) {
            let is_rebuilding = |node: &&NodeId| observations.get(*node).is_some_and(|seen| seen.withdrawn > 0);
            match parties.all.iter().find(is_rebuilding) {
                Some(rebuilding) => self.wait(*rebuilding, Wait::Rebuild),
                None => self.wait(*node, Wait::Comparison),
            }
        }
        may_move
    }

    fn finish(&mut self, plan: &Plan) {
        let state = self.state;
        if self.vnodes_in(Phase::Done).count() < state.ring().placements().len() {
            return;
        }

        let mut is_drained = true;
        for node in state.ring().nodes().filter(|node| node.state == NodeState::Leaving) {
            let reason = match self.observations.get(&node.id) {
                None => Wait::Unreachable,
                Some(seen) if seen.epoch < state.epoch() => Wait::Metadata,
                Some(seen) if seen.hints > 0 => Wait::Hints,
                Some(_) if state.voter_sets().includes(node.id) => Wait::Vote,
                Some(_) => continue,
            };
            self.wait(node.id, reason);
            is_drained = false;
        }

        if is_drained {
            self.propose(TopologyChange::Finish { plan: plan.id });
        }
    }

    fn fill_heirs(&mut self) {
        let state = self.state;
        let mut by_heir: BTreeMap<NodeId, (usize, BTreeMap<Vnode, u64>)> = BTreeMap::new();
        for (vnode, node, _) in state.topology().heirs().filter(|(_, node, _)| state.ring().is_member(*node)) {
            let (inherited, filled) = by_heir.entry(node).or_default();
            *inherited += 1;
            filled.extend(self.filled(node, vnode, Wait::Rebuild).map(|progress| (vnode, progress.placement)));
        }

        for (node, (inherited, vnodes)) in by_heir {
            if vnodes.len() >= BATCH_MIN.min(inherited) {
                self.propose(TopologyChange::Filled { node, vnodes });
            }
        }
    }

    fn retire_dead_nodes(&mut self) {
        let state = self.state;
        let ring = self.state.ring();
        for node in ring.nodes().filter(|node| node.state == NodeState::Down).map(|node| node.id) {
            if state.is_succeeded(node) && state.voter_sets().includes(node) {
                self.wait(node, Wait::Vote);
            } else if state.is_succeeded(node) {
                self.propose(TopologyChange::Retire { node });
            } else if ring.target_owners().values().any(|owners| owners.contains(&node))
                || ring.vnodes().any(|vnode| ring.owns(node, vnode))
            {
                self.wait(node, Wait::Heir);
            }
        }
    }
}

/// One keyspace for each distinct pair of present and target replication. The others have the same holders.
pub(super) fn distinct_keyspaces(state: &ClusterState) -> Vec<&Keyspace> {
    let by_replication =
        state.schema().keyspaces().map(|it| ((&it.replication, state.ring().target_replication(it)), &**it));
    by_replication.collect_map().into_values().collect()
}
