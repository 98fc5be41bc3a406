//! Probations and successions among nodes that exchange their reports.

#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;
use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{CreateKeyspace, VnodeBits};

use super::*;

const TICK_US: u64 = 100_000;

/// Nodes in three zones, which exchange their reports at every tick. Node 1 leads the metadata log.
struct Cluster {
    state: ClusterState,
    nodes: Vec<Node>,
    /// The first of each pair has no link to the second.
    cuts: BTreeSet<(u32, u32)>,
    leader: Option<NodeId>,
    now: Instant,
}

struct Node {
    probation: Probation,
    succession: Succession,
    condition: OwnCondition,
    verdict: BTreeMap<NodeId, String>,
    candidacy: Candidacy,
    took_over: Option<Instant>,
}

impl Cluster {
    fn of(count: u32) -> Cluster {
        let member = |at: u32| Member {
            zone: Zone { region: "r".into(), name: format!("z{}", at % 3) },
            peer_address: format!("n{at}:1"),
            client_address: format!("n{at}:2"),
        };
        let (members, vnode_bits) = ((0..count).map(member).collect(), VnodeBits::new(4).unwrap());
        let bootstrap = BootstrapRecord { cluster: uuid::Uuid::nil(), name: "c".into(), vnode_bits, members };
        let state = initial_state(&bootstrap, Level::NEWEST).unwrap();

        let node = |id: u32| {
            let mut probation = Probation::new(NodeId(id));
            probation.follow(&state);
            (1..=count).for_each(|peer| probation.record_handshake(NodeId(peer), 1, Instant(0)));
            let (succession, condition, verdict, took_over) = Default::default();
            Node { probation, succession, condition, verdict, candidacy: Candidacy::Normal, took_over }
        };
        let nodes = (1..=count).map(node).collect();
        let mut cluster = Cluster { state, nodes, cuts: BTreeSet::new(), leader: Some(NodeId(1)), now: Instant(0) };
        cluster.run(7);
        cluster
    }

    fn node(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    fn fail(&mut self, observers: &[u32], node: u32, fault: Fault) {
        let now = self.now;
        observers.iter().for_each(|id| self.node(*id).probation.failed(NodeId(node), 1, fault, now));
    }

    fn alive(&self, observer: u32) -> BTreeSet<NodeId> {
        (1..=self.nodes.len() as u32).filter(|id| !self.cuts.contains(&(observer, *id))).map(NodeId).collect()
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.plus_us(TICK_US);
            (1..=self.nodes.len() as u32).for_each(|id| self.tick(id));
        }
    }

    fn tick(&mut self, id: u32) {
        let (alive, leader, now) = (self.alive(id), self.leader, self.now);
        let node = self.node(id);
        node.probation.observe(OwnCondition { write_failure: node.probation.hung_disk(), ..node.condition }, now);
        node.verdict = node.probation.refresh(&alive, now);
        node.candidacy = node.succession.decide(&node.probation, leader, now);
        if node.candidacy == Candidacy::TakeOver {
            node.took_over.get_or_insert(now);
        }

        for peer in (1..=self.nodes.len() as u32).filter(|peer| *peer != id) {
            let is_alive = alive.contains(&NodeId(peer));
            if is_alive || !self.cuts.contains(&(peer, id)) {
                let report = self.node(id).probation.report_for(NodeId(peer), is_alive);
                self.node(peer).probation.reported(NodeId(id), report);
            }
        }
    }

    /// After so many seconds, whom each node has on probation.
    fn after(&mut self, seconds: u64) -> String {
        self.run(seconds);
        let listed = |node: &Node| node.verdict.keys().map(|id| id.0.to_string()).collect::<String>();
        self.nodes.iter().map(listed).collect::<Vec<_>>().join("|")
    }
}

#[test]
fn a_term_counts_only_working_time_and_grows_with_the_faults() {
    let mut cluster = Cluster::of(3);
    cluster.fail(&[1, 1, 2], 3, Fault::Stalled);
    assert_eq!(cluster.after(1), "||", "one stall, seen by two lanes");

    cluster.fail(&[1, 2], 3, Fault::TimedOut);
    cluster.cuts.extend([(1, 3), (2, 3)]);
    cluster.run(100);
    assert!(cluster.node(1).probation.needs_proof(NodeId(3)));
    cluster.cuts.clear();
    assert_eq!([cluster.after(9), cluster.after(2)], ["3|3|3", "||"]);

    for _ in 0..200 {
        cluster.fail(&[1, 2], 3, Fault::Stalled);
        assert_eq!(cluster.after(1), "3|3|3");
    }
    assert_eq!([cluster.after(58), cluster.after(2), cluster.after(60)], ["3|3|3", "||", "||"]);
    cluster.fail(&[1, 2], 3, Fault::Stalled);
    assert_eq!(cluster.after(1), "||", "the faults are forgotten");
}

#[test]
fn reconnects_are_faults_and_a_restart_is_none() {
    let mut cluster = Cluster::of(3);
    let verdicts = [1, 1, 2].map(|incarnation| {
        let now = cluster.now;
        let probation = &mut cluster.node(1).probation;
        probation.lost(NodeId(3), 1);
        probation.record_handshake(NodeId(3), incarnation, now);
        format!("{} {}", probation.reconnects(NodeId(3)), cluster.after(1))
    });
    assert_eq!(verdicts, ["1 ||", "2 3||", "0 ||"]);

    cluster.fail(&[1], 3, Fault::TimedOut);
    assert_eq!(cluster.after(1), "||", "that link led to the old process");
}

#[test]
fn a_node_that_loses_all_its_links_blames_no_peer() {
    let mut cluster = Cluster::of(3);
    cluster.fail(&[3], 1, Fault::Unproven);
    cluster.fail(&[3], 2, Fault::TimedOut);
    assert_eq!(cluster.after(1), "||");

    cluster.fail(&[3], 2, Fault::TimedOut);
    assert_eq!(cluster.after(1), "||", "the link of another lane");
}

#[test]
fn a_node_combines_its_own_evidence_with_an_accusation() {
    let mut cluster = Cluster::of(3);
    cluster.fail(&[3], 1, Fault::TimedOut);
    assert_eq!(cluster.after(1), "||1");

    cluster.fail(&[1], 2, Fault::Stalled);
    assert_eq!(cluster.after(2), "1|1|1");
    assert!(cluster.node(2).took_over.is_some());
}

#[test]
fn the_term_of_a_recovered_node_does_not_shield_one_that_fails() {
    let mut cluster = Cluster::of(3);
    cluster.fail(&[1, 3], 2, Fault::Unproven);
    cluster.node(1).condition.disk_wait_us = u64::MAX;
    assert_eq!([cluster.after(4), cluster.after(3)], ["2|2|2", "1|1|1"]);
}

#[test]
fn a_replica_that_one_keyspace_needs_is_not_tested() {
    let mut cluster = Cluster::of(3);
    let may_test = [3, 2].map(|copies| {
        let (name, replication) = (format!("k{copies}"), [("r".to_owned(), copies)].into());
        let create = Entry::from(CreateKeyspace { name, replication, if_not_exists: false });
        let epoch = Epoch { generation: 0, index: cluster.state.epoch().index + 1 };
        cluster.state = apply(&cluster.state, epoch, &create).0;
        cluster.nodes[0].probation.follow(&cluster.state);
        cluster.node(1).probation.may_test(NodeId(3))
    });
    assert_eq!(may_test, [true, false]);
}

#[test]
fn a_node_that_a_quorum_needs_is_used_without_proof() {
    let mut cluster = Cluster::of(3);
    cluster.fail(&[1, 2], 3, Fault::Unproven);
    assert_eq!(cluster.after(1), "3|3|3");

    cluster.cuts.extend([(1, 2), (2, 1), (3, 2), (2, 3)]);
    assert_eq!(cluster.after(1), "||");
    assert!(!cluster.node(1).probation.needs_proof(NodeId(3)));
}

#[test]
fn a_leader_yields_when_most_voters_cannot_reach_it() {
    let mut cluster = Cluster::of(3);
    cluster.cuts.insert((2, 1));
    assert_eq!(cluster.after(20), "||");
    assert!(cluster.nodes.iter().all(|node| node.took_over.is_none()));

    cluster.cuts.insert((3, 1));
    assert_eq!(cluster.after(4), "1||");
    assert!(cluster.node(1).probation.impairment().unwrap().contains("nodes 2, 3 hear this node, but cannot"));
    assert!(cluster.node(2).took_over.unwrap() < cluster.node(3).took_over.unwrap());

    cluster.leader = None;
    let candidacies = [7, 2].map(|seconds| {
        cluster.run(seconds);
        cluster.node(1).candidacy
    });
    assert_eq!(candidacies, [Candidacy::Abstain, Candidacy::Normal]);
}

#[test]
fn a_hung_disk_starts_a_probation_and_a_slow_one_does_not() {
    let mut cluster = Cluster::of(3);
    cluster.node(1).condition.disk_wait_us = 2_900_000;
    assert_eq!(cluster.after(60), "||");

    cluster.node(1).condition.disk_wait_us = u64::MAX;
    assert_eq!(cluster.after(4), "1|1|1");
    assert!(cluster.node(2).verdict[&NodeId(1)].contains("disk"));
    assert!(cluster.node(2).took_over.is_some());

    cluster.node(1).condition.disk_wait_us = 0;
    assert_eq!([cluster.after(9), cluster.after(2)], ["1|1|1", "||"]);
}

#[test]
fn a_link_stalls_by_late_echoes_and_not_by_a_pause_of_its_observer() {
    let stalls = |look_every_us: u64, ticks_per_heartbeat: u64, unechoed_us: u64| {
        let mut watch = LinkWatch::default();
        let look = |tick: u64| {
            if tick.is_multiple_of(ticks_per_heartbeat) {
                watch.heartbeat(unechoed_us, true);
            }
            watch.look(Instant(tick * look_every_us))
        };
        (0..50).filter_map(look).count()
    };
    assert_eq!([stalls(TICK_US, 5, 600_000), stalls(TICK_US, 5, 1_200_000), stalls(4_000_000, 5, 0)], [0, 3, 0]);
    assert_eq!([7, 10].map(|ticks| stalls(TICK_US, ticks, 0)), [0, 1], "short delays add up");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_probation_leaves_a_majority_and_ends(
        count in 3..8u32,
        steps in prop::collection::vec((0..4, 0..7u32, 0..7u32), 1..40),
    ) {
        let mut cluster = Cluster::of(count);
        for (kind, one, other) in steps {
            let (one, other) = (one % count + 1, other % count + 1);
            match kind {
                0 => cluster.node(one).condition.disk_wait_us ^= u64::MAX,
                1 if one != other && !cluster.cuts.remove(&(one, other)) => _ = cluster.cuts.insert((one, other)),
                _ => cluster.fail(&[one], other, Fault::TimedOut),
            }
            cluster.run(1);

            for (id, node) in (1..).zip(&cluster.nodes) {
                let is_usable = |owner| cluster.alive(id).contains(&owner) && !node.verdict.contains_key(&owner);
                for vnode in 0..16 {
                    let owners: Vec<NodeId> = cluster.state.ring().owners().values().map(|zone| zone[vnode]).collect();
                    let is_affected = owners.iter().any(|owner| owner.0 != id && node.verdict.contains_key(owner));
                    prop_assert!(!is_affected || is_majority(&owners, is_usable));
                }
            }
        }

        cluster.cuts.clear();
        cluster.nodes.iter_mut().for_each(|node| node.condition = OwnCondition::default());
        prop_assert_eq!(cluster.after(61), "|".repeat(count as usize - 1));
    }
}
