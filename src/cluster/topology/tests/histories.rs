//! Laws that hold after every entry of a random history of plans, aborts, deaths, losses and schema changes.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};
use trefoil_meta::metadata::{Applied, ClusterState, Entry, TopologyChange};
use trefoil_meta::ring::{Holders, Phase};
use trefoil_model::{CreateKeyspace, DropKeyspace, KeyspaceId, NodeId, Vnode};
use trefoil_storage::received::Slice;

use super::{World, factors, zone};
use crate::topology::{Driver, Goal};

const FOUNDERS: [&str; 5] = ["a", "b", "c", "us/x", "a"];
const SPARES: [&str; 7] = ["a", "b", "c", "d", "us/x", "us/y", "ap/p"];
const NODES: u32 = 12;
const REPLICATIONS: [&[(&str, u32)]; 6] =
    [&[], &[("eu", 1)], &[("eu", 2)], &[("eu", 3)], &[("eu", 2), ("us", 1)], &[("us", 1)]];

#[derive(Debug, Clone)]
enum Event {
    /// Bit `i` of `add` and `remove` stands for node `i + 1`.
    Plan {
        add: u16,
        remove: u16,
        remove_zone: usize,
        retire: bool,
        replication: (u32, usize),
    },
    Steps(u8),
    Chores,
    NewLeader,
    Abort,
    Remove(u32, bool),
    Cut(usize),
    Withdraw(u32, u32),
    Create(usize),
    Drop(usize),
    /// An earlier entry enters the log again.
    Repeat(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let plan = (any::<[u16; 4]>(), 0..24usize, any::<bool>(), (1..8u32, 0..6usize));
    prop_oneof![
        4 => plan.prop_map(|([add, one, two, three], remove_zone, retire, replication)| {
            Event::Plan { add, remove: one & two & three, remove_zone, retire, replication }
        }),
        8 => (1..6u8).prop_map(Event::Steps),
        3 => any::<bool>().prop_map(|is_new| if is_new { Event::NewLeader } else { Event::Chores }),
        1 => any::<bool>().prop_map(|_| Event::Abort),
        2 => (1..=NODES, any::<bool>()).prop_map(|(node, with_spare)| Event::Remove(node, with_spare)),
        1 => (0..6usize).prop_map(Event::Cut),
        1 => (1..=NODES, 0..16u32).prop_map(|(node, vnode)| Event::Withdraw(node, vnode)),
        2 => (0..6usize).prop_map(Event::Create),
        1 => (0..6usize).prop_map(Event::Drop),
        2 => any::<usize>().prop_map(Event::Repeat),
    ]
}

struct History {
    world: World,
    log: Vec<Entry>,
}

impl History {
    fn entries(&self, event: &Event) -> Vec<Entry> {
        let (state, ring) = (&self.world.state, self.world.state.ring());
        let entry = match *event {
            Event::Plan { add, remove, remove_zone, retire, replication: (keyspace, copies) } => {
                let chosen = |bits: u16| move |id: &NodeId| bits >> (id.0 - 1) & 1 == 1;
                let altered =
                    state.schema().keyspace(KeyspaceId(keyspace)).map(|it| (it.id, factors(REPLICATIONS[copies])));
                let goal = Goal {
                    add: ring.spares().map(|node| node.id).filter(chosen(add)).collect(),
                    remove: ring.data_nodes().map(|node| node.id).filter(chosen(remove)).collect(),
                    remove_zones: SPARES.get(remove_zone).copied().map(zone).into_iter().collect(),
                    retire,
                    replication: altered.into_iter().collect(),
                };
                self.world.start_entry(&goal).ok()
            }
            Event::Chores => return self.world.chores(),
            Event::Abort => {
                state.topology().plan().map(|plan| Entry::Topology(TopologyChange::Abort { plan: plan.id }))
            }
            Event::Remove(node, with_spare) => {
                let zone = &ring.node(NodeId(node)).unwrap().zone;
                let spare = ring.spares().find(|spare| with_spare && spare.zone == *zone).map(|spare| spare.id);
                Some(Entry::Topology(TopologyChange::Remove { node: NodeId(node), spare }))
            }
            Event::Cut(at) => {
                let region = ["eu", "us", "ap"].get(at);
                region.map(|name| Entry::Topology(TopologyChange::CutRegion { region: (*name).to_owned() }))
            }
            Event::Withdraw(node, vnode) => {
                let vnodes = BTreeMap::from([(Vnode(vnode), ring.placement(Vnode(vnode)))]);
                Some(Entry::Withdrawn { node: NodeId(node), vnodes })
            }
            Event::Create(at) => {
                let (name, replication) = (format!("k{at}"), factors(REPLICATIONS[at]));
                Some(Entry::from(CreateKeyspace { name, replication, if_not_exists: true }))
            }
            Event::Drop(at) => Some(Entry::DropKeyspace(DropKeyspace { name: format!("k{at}"), if_exists: true })),
            Event::Repeat(at) => self.log.get(at % self.log.len().max(1)).cloned(),
            Event::Steps(_) | Event::NewLeader => None,
        };
        entry.into_iter().collect()
    }

    fn happen(&mut self, event: &Event) {
        match event {
            Event::NewLeader => self.world.driver = Driver::default(),
            Event::Steps(count) => {
                for _ in 0..*count {
                    for entry in self.world.decide(|_| {}).entries {
                        assert!(self.append(entry.clone()), "the driver's entry has no effect: {entry:?}");
                    }
                }
            }
            _ => {
                for entry in self.entries(event) {
                    self.append(entry);
                }
            }
        }
    }

    /// Applies an entry, checks all laws, and returns whether it changed the state.
    fn append(&mut self, entry: Entry) -> bool {
        let before = self.world.state.clone();
        let is_changed = self.world.apply(&entry) == Ok(Applied::Changed);
        let after = &self.world.state;
        if is_changed {
            assert_eq!(Entry::decode(entry.encode().into()).unwrap(), entry);
            // Decoding runs `check`.
            assert_eq!(&ClusterState::decode(after.encode().into()).unwrap(), after);
            for keyspace in
                after.schema().keyspaces().filter(|keyspace| before.schema().keyspace(keyspace.id).is_some())
            {
                after.ring().vnodes().for_each(|vnode| check_slice(&before, after, (keyspace.id, vnode), &entry));
            }
            self.log.push(entry);
        } else {
            assert!(
                before.ring() == after.ring()
                    && before.topology().plan() == after.topology().plan()
                    && before.topology().heirs().eq(after.topology().heirs())
            );
        }
        is_changed
    }
}

fn holders(state: &ClusterState, (keyspace, vnode): Slice) -> Holders {
    state.ring().holders_of(state.schema().keyspace(keyspace).unwrap(), vnode)
}

/// The sets in each of which a request must meet its level.
fn counted(holders: &Holders) -> BTreeSet<BTreeSet<NodeId>> {
    let masks = if holders.phase == Phase::Joint { vec![holders.old, holders.new] } else { vec![holders.old] };
    masks.into_iter().map(|mask| holders.among(mask).map(|replica| replica.node).collect()).collect()
}

/// Whether no quorum of `one` is disjoint from a quorum of `other`, by trying every split of the nodes.
fn quorums_intersect(one: &BTreeSet<BTreeSet<NodeId>>, other: &BTreeSet<BTreeSet<NodeId>>) -> bool {
    let is_quorum = |sets: &BTreeSet<BTreeSet<NodeId>>, bits: u32| {
        sets.iter().all(|set| 2 * set.iter().filter(|node| bits >> (node.0 - 1) & 1 == 1).count() > set.len())
    };
    // Two majorities of the same set always share a node.
    !one.is_disjoint(other) || (0..1 << NODES).all(|bits: u32| !(is_quorum(one, bits) && is_quorum(other, !bits)))
}

fn check_slice(before: &ClusterState, after: &ClusterState, slice: Slice, entry: &Entry) {
    let (old, new) = (holders(before, slice), holders(after, slice));
    let nodes = |holders: &Holders| holders.replicas.nodes.iter().map(|it| it.node).collect::<BTreeSet<_>>();
    let (old_sets, new_sets) = (counted(&old), counted(&new));
    let context = || format!("{slice:?} went from {old:?} to {new:?} by {entry:?}");
    let is_raised = new.replicas.placement > old.replicas.placement;
    assert!(is_raised || (nodes(&old) == nodes(&new) && old_sets == new_sets), "no fence: {}", context());
    assert!(new.replicas.nodes.is_sorted_by_key(|replica| replica.region));
    for mask in [new.old, new.new] {
        let zones: BTreeSet<_> = new.among(mask).map(|replica| replica.zone).collect();
        assert!(mask != 0 && zones.len() == mask.count_ones() as usize, "not one per zone: {}", context());
    }
    for node in nodes(&new) {
        assert!(after.ring().owns(node, slice.1) && after.ring().is_member(node), "{node}: {}", context());
        let since = after.unfilled_since(node, slice);
        assert!(old.contains(node) || since == Some(new.replicas.placement), "{node} has no data: {}", context());
        let is_promoted = before.is_learner(node, slice) && since.is_none();
        assert!(!is_promoted || new.phase == Phase::Joint, "{node} skips Joint: {}", context());
    }
    if matches!(entry, Entry::Topology(TopologyChange::Remove { .. } | TopologyChange::CutRegion { .. })) {
        return;
    }
    assert!(quorums_intersect(&old_sets, &new_sets), "quorums may be disjoint: {}", context());
    let is_abort = matches!(entry, Entry::Topology(TopologyChange::Abort { .. }));
    let is_return = old.phase == Phase::Joint && (new.phase == Phase::Pending || (is_abort && is_raised));
    assert!(!is_return || !after.ids_imply_data(slice), "no comparison: {}", context());
    let is_loss = is_return || matches!(entry, Entry::Withdrawn { .. });
    assert!(
        is_loss || after.ids_imply_data(slice) || !before.ids_imply_data(slice),
        "needless comparison: {}",
        context()
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_entry_keeps_the_laws_and_every_history_settles(events in vec(event(), 1..50)) {
        let mut history = History { world: World::new(&FOUNDERS, &SPARES), log: Vec::new() };
        events.iter().for_each(|event| history.happen(event));
        for _ in 0..200 {
            if !Driver::has_work(&history.world.state) {
                break;
            }
            history.happen(&Event::Chores);
            history.happen(&Event::Steps(2));
        }
        assert!(!Driver::has_work(&history.world.state), "stuck: {:?}", history.world.step());
    }
}
