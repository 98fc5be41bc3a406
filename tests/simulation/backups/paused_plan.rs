//! A plan that is half way when a restore begins in the target cluster, and the entries that arrive for it meanwhile.

use trefoil_cluster::topology::{Goal, Limits, Observations, plan};
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Plan, TopologyChange, apply};
use trefoil_meta::ring::Phase;
use trefoil_model::Vnode;
use uuid::Uuid;

use crate::metadata::applied;
use crate::scheduler::Sim;
use crate::shape::node_id;

const PLAN: Uuid = Uuid::from_u128(8);
const PHASES: [Phase; 3] = [Phase::Learn, Phase::Joint, Phase::Done];

fn advance(state: &ClusterState, vnode: Vnode, phase: Phase) -> Entry {
    Entry::Topology(TopologyChange::Advance { phase, vnodes: [(vnode, state.ring().placement(vnode))].into() })
}

/// Adds a node that shares or takes over the vnodes of the first one, and moves each vnode a random number of phases.
pub fn start(sim: &mut Sim, state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    let zone = state.ring().node(node_id(0)).unwrap().zone.clone();
    let spare = state.add_node(zone, "spare:1".to_owned(), "spare:2".to_owned());
    let has_room = state.ring().vnode_bits().count() > 2;
    let remove = (!has_room || sim.random.one_in(2)).then_some(node_id(0)).into_iter().collect();
    let goal = Goal { add: [spare].into(), remove, ..Goal::default() };
    let proposal = plan(&state, &goal, &Observations::new(), &Limits::default()).unwrap();
    state = applied(&state, &proposal.start(Plan { id: PLAN, ..Plan::default() })).0;
    for vnode in state.ring().vnodes() {
        for phase in &PHASES[..sim.random.below(4) as usize] {
            state = applied(&state, &advance(&state, vnode, *phase)).0;
        }
        if state.ring().phase(vnode).is_moving() {
            sim.count("moves interrupted by restores");
        }
    }
    state
}

/// Applies an entry of a driver that does not know of the restore, or of an operator. No data is streamed here, so
/// the check of the restored tables fails if a vnode gets another replica.
pub fn disturb(sim: &mut Sim, state: &mut ClusterState) {
    if state.loads().closed().is_empty() && state.loads().catch_ups().next().is_none() {
        return;
    }
    let vnode = Vnode(sim.random.below(state.ring().vnode_bits().count().into()) as u32);
    if sim.random.one_in(6) {
        let ends = [TopologyChange::Abort { plan: PLAN }, TopologyChange::Finish { plan: PLAN }];
        let (next, verdict) = apply(state, state.epoch(), &Entry::Topology(sim.random.pick(&ends).clone()));
        if verdict == Ok(Applied::Changed) {
            sim.count("plans ended during restores");
            *state = next;
        }
    }
    for phase in PHASES {
        *state = applied(state, &advance(state, vnode, phase)).0;
    }
}
