//! Node 2 takes a vnode from node 1, with real stores and exchanges.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use trefoil_meta::metadata::{
    BootstrapRecord, Entry, Epoch, Level, Member, Plan, PlanStart, Target, TopologyChange, apply, initial_state,
};
use trefoil_meta::ring::{Phase, Zone};
use trefoil_model::{CreateKeyspace, Identity, MutationId, Vnode, VnodeBits};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::exchange::Arrival;
use trefoil_storage::received::id_allocator::MutationIdAllocator;
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::store::{Adoption, StoreOptions};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::*;
use crate::topology::Observation;

const SLICE: Slice = (KeyspaceId(1), Vnode(0));
const NOW: Instant = Instant(0);

fn next(state: &ClusterState, entry: Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, &entry);
    verdict.unwrap();
    next
}

/// One vnode on node 1, and node 2 as a spare.
fn founded() -> ClusterState {
    let zone = Zone { region: "r".into(), name: "a".into() };
    let members = vec![Member { zone: zone.clone(), peer_address: "a:1".into(), client_address: "a:2".into() }];
    let bootstrap =
        BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(0).unwrap(), members };
    let mut state = initial_state(&bootstrap, Level::RELEASED).unwrap();
    state.add_node(zone, "b:1".into(), "b:2".into());
    let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
    next(&state, Entry::from(keyspace))
}

fn advance(state: &ClusterState, phase: Phase) -> ClusterState {
    let vnodes = [(SLICE.1, state.ring().placement(SLICE.1))].into();
    next(state, Entry::Topology(TopologyChange::Advance { phase, vnodes }))
}

/// The states of a plan that moves the vnode to `node`: in Learn, in Joint, and finished.
fn moved(state: &ClusterState, node: u32) -> [ClusterState; 3] {
    let id = Uuid::from_u128(state.epoch().index.into());
    let owners = state.ring().owners().keys().map(|zone| (zone.clone(), vec![NodeId(node)])).collect();
    let (plan, target) = (Plan { id, ..Plan::default() }, Target { owners, ..Target::default() });
    let start = PlanStart { plan, target, ring_version: state.ring().version() };
    let learn = advance(&next(state, Entry::Topology(TopologyChange::Start(Box::new(start)))), Phase::Learn);
    let joint = advance(&learn, Phase::Joint);
    let finished = next(&advance(&joint, Phase::Done), Entry::Topology(TopologyChange::Finish { plan: id }));
    [learn, joint, finished]
}

struct Node {
    id: NodeId,
    store: Store,
    exchange: Exchange,
}

impl Node {
    fn new(id: u32) -> Node {
        let id = NodeId(id);
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 16 << 10,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity = Identity { cluster: Uuid::nil(), node: id, vnode_bits: VnodeBits::new(0).unwrap() };
        let store = Store::open(Arc::new(MemoryVfs::new()), options, identity, &[]).unwrap();
        Node { id, store, exchange: Exchange::new(id, 1, Stamp(0), 0) }
    }

    /// Returns the placement version with which the vnode is withdrawn afterwards.
    fn follow(&mut self, state: &ClusterState) -> Option<u64> {
        let duties = Duties::of(state, self.id, &self.store.marks());
        duties.take_up(&self.store, || &mut self.exchange, NOW, Stamp(0)).unwrap();
        duties.let_go(&self.store).unwrap();
        self.store.withdrawn().get(&SLICE).copied()
    }

    fn fill(&mut self) {
        let receiver = self.store.stream_receiver();
        let refill = receiver.begin_refill(SLICE.0, &[SLICE.1].into(), &self.store.withdrawn());
        let adoption = Adoption { slice: SLICE, reported: ReportedState::default(), purged: Stamp(0) };
        receiver.finish_refill(refill, &[adoption]).unwrap();
        self.exchange.rebuilt(SLICE, ReportedState::default(), Stamp(0), NOW);
    }

    fn is_filled(&self, state: &ClusterState) -> bool {
        Observation::of(state, self.id, &self.exchange, &Default::default(), NOW).vnodes[&SLICE.1].is_filled
    }

    fn report(&mut self, closed: i64, to: &mut Node) {
        for exchange in [&mut self.exchange, &mut to.exchange] {
            exchange.publish(Stamp(closed));
            exchange.close(Stamp(closed));
        }
        to.exchange.on_report(self.id, self.exchange.report_for(to.id), NOW);
    }
}

#[test]
fn a_learner_withdraws_once_and_freezes_the_watermark_until_it_is_filled() {
    let first = founded();
    let [learn, joint, finished] = moved(&first, 2);
    let (mut old, mut new) = (Node::new(1), Node::new(2));
    assert_eq!((new.follow(&first), new.exchange.is_intact(SLICE)), (None, false));
    assert_eq!((old.follow(&learn), new.follow(&learn), new.is_filled(&learn)), (None, Some(1), false));
    new.report(100, &mut old);
    assert_eq!(old.exchange.reconciled(SLICE), Stamp(0));
    new.fill();
    assert_eq!((new.follow(&learn), new.is_filled(&learn)), (None, true));
    new.report(200, &mut old);
    assert_eq!(old.exchange.reconciled(SLICE), Stamp(200));
    assert_eq!((old.follow(&joint), new.follow(&joint)), (None, None));
    assert_eq!((old.follow(&finished), new.follow(&finished)), (None, None));
    assert!(old.store.marks().is_foreign(SLICE) && !old.exchange.is_intact(SLICE) && new.exchange.is_intact(SLICE));
    // Metadata that is older than the store drops nothing.
    new.follow(&first);
    assert!(!new.store.marks().is_foreign(SLICE));
}

#[test]
fn a_node_that_skips_states_copies_a_returning_vnode_again() {
    let [learn, joint, finished] = moved(&founded(), 2);
    let (mut old, mut new) = (Node::new(1), Node::new(2));
    old.follow(&joint);
    let [back, ..] = moved(&finished, 1);
    assert_eq!(old.follow(&back), Some(back.ring().placement(SLICE.1) - 1));
    new.follow(&learn);
    new.fill();
    let again = advance(&advance(&learn, Phase::Pending), Phase::Learn);
    assert_eq!(new.follow(&again), Some(again.ring().placement(SLICE.1) - 1));
}

#[test]
fn a_disk_from_before_or_during_the_copy_counts_as_lost() {
    let first = founded();
    let [learn, joint, _] = moved(&first, 2);
    let mut spare = Node::new(2);
    spare.follow(&first);
    assert_eq!(spare.follow(&joint), Some(joint.ring().placement(SLICE.1)));
    assert!(!spare.store.is_acquiring(SLICE));

    let (mut old, mut new) = (Node::new(1), Node::new(2));
    old.follow(&learn);
    new.follow(&learn);
    let image = new.store.withdrawn();
    let lost = |old: &mut Node| {
        let replied = [(old.id, old.exchange.answer_handshake(NodeId(2), Stamp(0), None))];
        lost_while_withdrawn(&learn, &image, &replied, Stamp(1_000))
    };
    new.report(100, &mut old);
    assert_eq!(lost(&mut old), BTreeMap::new());
    new.fill();
    new.report(100, &mut old);
    assert_eq!(lost(&mut old), [(SLICE, learn.ring().placement(SLICE.1))].into());
}

#[test]
fn a_report_that_is_ahead_of_the_state_is_kept_and_a_former_holder_is_ignored() {
    let first = founded();
    let [learn, joint, finished] = moved(&first, 2);
    let (mut old, mut new) = (Node::new(1), Node::new(2));
    old.follow(&learn);
    old.report(100, &mut new);
    new.follow(&first);
    new.follow(&learn);
    new.fill();
    assert_eq!(new.exchange.reconciled(SLICE), Stamp(100));

    old.follow(&joint);
    new.follow(&finished);
    let mut set = ReceivedSet::default();
    set.add(MutationId { origin: old.id, incarnation: 1, sequence: 1 });
    old.exchange.own_changed(SLICE, &set, NOW);
    old.report(200, &mut new);
    assert_eq!(new.exchange.missing_mutations(SLICE), []);
}

#[test]
fn the_ids_of_a_retired_node_leave_the_set_once_its_retirement_is_reconciled() {
    let mut own = Node::new(1);
    own.follow(&founded());
    let mut set = ReceivedSet::default();
    set.add(MutationId { origin: NodeId(9), incarnation: 5, sequence: 1 });
    own.exchange.own_changed(SLICE, &set, NOW);
    own.exchange.retire(NodeId(9), Stamp(100));
    for (closed, floor) in [(99, 0), (100, u64::MAX)] {
        own.exchange.publish(Stamp(closed));
        own.exchange.close(Stamp(closed));
        assert_eq!(own.exchange.raised()[0].1.watermarks.of(NodeId(9)), floor);
    }
}

#[test]
fn a_former_holder_ends_its_incarnation_and_the_new_holder_drops_it() {
    let [learn, _, finished] = moved(&founded(), 2);
    let (mut old, mut new) = (Node::new(1), Node::new(2));
    let mut id_allocator = MutationIdAllocator::new(old.id, Stamp(1)).unwrap();
    let mut set = ReceivedSet::default();
    set.add(id_allocator.name(SLICE.0, SLICE.1));
    old.follow(&learn);
    new.follow(&learn);
    new.fill();
    new.exchange.own_changed(SLICE, &set, NOW);
    let mut renew = |old: &Node, now| id_allocator.renew(Stamp(now), |slice| old.store.marks().is_foreign(slice));
    assert_eq!(renew(&old, 50), None);
    old.follow(&finished);
    new.follow(&finished);
    assert_eq!((renew(&old, 100), renew(&old, 101)), (Some(100), None));
    old.exchange.renew(100);
    for (closed, floor) in [(99, 0), (100, 100)] {
        old.report(closed, &mut new);
        assert_eq!(new.exchange.raised()[0].1.watermarks.of(old.id), floor);
    }
    // If the vnode returns, its IDs are above that watermark.
    assert_eq!(id_allocator.name(SLICE.0, SLICE.1), MutationId { origin: old.id, incarnation: 100, sequence: 1 });
}

/// Both nodes in Joint, closed through 100. The new one has reported a mutation that the old one lacks.
fn joint_with_a_missing_mutation() -> (ClusterState, Node, MutationId) {
    let [learn, joint, _] = moved(&founded(), 2);
    let (mut old, mut new) = (Node::new(1), Node::new(2));
    new.follow(&learn);
    new.fill();
    old.follow(&joint);
    new.follow(&joint);
    let name = MutationId { origin: new.id, incarnation: 1, sequence: 1 };
    let mut set = ReceivedSet::default();
    set.add(name);
    new.exchange.own_changed(SLICE, &set, NOW);
    new.report(100, &mut old);
    old.store.close_through(Stamp(100));
    (joint, old, name)
}

#[test]
fn the_watermark_waits_for_an_old_mutation_that_is_being_logged_when_its_reporter_leaves() {
    let (joint, mut old, name) = joint_with_a_missing_mutation();
    old.store.begin_append(Stamp(50));
    assert_eq!(old.exchange.arrival(SLICE, name, Stamp(50)), Arrival::Apply);
    old.follow(&advance(&joint, Phase::Pending));
    // The first of these was read from the store before the mutation came.
    for logged_through in [100, 49, 49] {
        old.exchange.close(Stamp(logged_through));
        assert_eq!(old.exchange.reconciled(SLICE), Stamp(0));
    }
    old.exchange.close(Stamp(100));
    assert_eq!(old.exchange.reconciled(SLICE), Stamp(100));
}

#[test]
fn reports_count_under_a_new_placement_version_once_old_mutations_are_logged() {
    let (joint, mut old, _) = joint_with_a_missing_mutation();
    let (pending, before) = (advance(&joint, Phase::Pending), joint.ring().placement(SLICE.1));
    let compared = Entry::Compared { keyspace: SLICE.0, vnodes: [(SLICE.1, before + 1)].into() };
    old.store.begin_append(Stamp(50));
    old.follow(&advance(&next(&pending, compared), Phase::Learn));
    let reported = |old: &mut Node| old.exchange.report_for(NodeId(2)).slices[0].1.placement;
    assert_eq!(reported(&mut old), before);
    (0..2).for_each(|_| old.exchange.close(Stamp(100)));
    assert_eq!(reported(&mut old), before + 2);
}

#[test]
fn purging_waits_for_a_comparison_after_a_move_has_returned_from_joint() {
    let (joint, mut old, _) = joint_with_a_missing_mutation();
    let pending = advance(&joint, Phase::Pending);
    old.follow(&pending);
    old.exchange.saved(&old.exchange.raised(), NOW);
    assert_eq!(old.exchange.reconciled(SLICE), Stamp(100));
    assert!(old.exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), NOW).is_empty());
    let vnodes = [(SLICE.1, pending.ring().placement(SLICE.1))].into();
    old.follow(&next(&pending, Entry::Compared { keyspace: SLICE.0, vnodes }));
    assert_eq!(old.exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), NOW), [(SLICE, Stamp(100))]);
}
