//! A declared size, with a platform that starts and stops machines.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use trefoil_meta::metadata::{Applied, DeclaredSize, Entry, Plan, PlanOutcome, SizeChange, TopologyChange, Verdict};
use trefoil_meta::ring::copysets::copysets;
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::NodeId;
use uuid::Uuid;

use super::{VNODES, World, adding, ids, zone};
use crate::topology::sizing::{Census, Delay, Obstacle, Situation, SizeStep, Sizer};
use crate::topology::{Observations, Wait, Waiting};

const SETTLE_S: u32 = 5;

struct Site {
    world: World,
    sizer: Sizer,
}

fn size(per_zone: u32, spares: u32) -> DeclaredSize {
    DeclaredSize { per_zone, spares, remove: ids([]), hosts: [].into(), settle_s: SETTLE_S, keep_parked_s: 100_000 }
}

impl Site {
    fn new(founders: &[&str], spares: &[&str]) -> Site {
        let mut site = Site { world: World::new(founders, &[]), sizer: Sizer::default() };
        for path in spares {
            site.join(path);
        }
        site
    }

    fn join(&mut self, path: &str) -> NodeId {
        let number = self.world.state.ring().nodes().count() + 1;
        self.world.state.add_node(zone(path), format!("host-{number}.example:1"), "spare:2".into())
    }

    fn change(&mut self, change: SizeChange) -> Verdict {
        self.world.apply(&Entry::Sizing(Box::new(change)))
    }

    fn declare(&mut self, size: DeclaredSize) -> Verdict {
        self.change(SizeChange::Declare { regions: [("eu".to_owned(), Some(size))].into() })
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        self.world.state.ring().members().map(|node| node.id).filter(|id| !self.world.absent.contains(id)).collect()
    }

    fn census(&self) -> Census<'_> {
        Census::take(&self.world.state, &self.alive())
    }

    fn parked(&self) -> BTreeSet<NodeId> {
        self.world.state.sizing().parked().clone()
    }

    /// One second of the leader's work.
    fn step_with(&mut self, edit: impl Fn(&mut Observations)) -> SizeStep {
        for entry in self.world.chores() {
            self.world.apply(&entry).unwrap();
        }

        let mut entries = self.world.decide(&edit).entries;
        let mut observations = self.world.observations();
        edit(&mut observations);
        let World { state, limits, now_ms, .. } = &self.world;
        let situation = Situation { state, alive: &self.alive(), observations: &observations, limits, now_ms: *now_ms };
        let step = self.sizer.step(situation);

        let head = Plan { id: Uuid::from_u128((*now_ms).into()), ..Plan::default() };
        entries.retain(|entry| step.allows(entry));
        entries.extend(step.entry.clone());
        entries.extend(step.goal.clone().and_then(|goal| self.sizer.start(situation, goal, head)));
        for entry in entries {
            self.world.apply(&entry).unwrap();
        }
        step
    }

    fn step(&mut self) -> SizeStep {
        self.step_with(|_| {})
    }

    fn run_until(&mut self, is_reached: impl Fn(&Site) -> bool) {
        let is_done = (0..300).any(|_| is_reached(self) || (self.step(), false).1);
        assert!(is_done, "stuck: {:?} {:?}", self.step(), self.census());
    }

    fn reach(&mut self) {
        self.run_until(|site| site.census().is_met());
    }

    /// Stops the removable machines, and starts those that are wanted: parked ones if it `reuses` them.
    fn run_platform(&mut self, reuses: bool) {
        let census = self.census();
        let zones: Vec<_> = census.zones.iter().map(|it| (it.zone.clone(), it.machines_wanted())).collect();
        for (zone, wanted) in zones {
            let members = self.world.state.ring().members().filter(|node| node.zone == zone).map(|node| node.id);
            let (running, stopped): (Vec<NodeId>, Vec<NodeId>) = members.partition(|id| self.alive().contains(id));
            let removable = running.iter().rfind(|id| self.parked().contains(id)).copied();
            let parked = stopped.into_iter().find(|id| reuses && self.parked().contains(id));
            match (removable, parked) {
                (Some(node), _) if running.len() > wanted => drop(self.world.absent.insert(node)),
                _ if running.len() >= wanted => {}
                (_, Some(node)) => drop(self.world.absent.remove(&node)),
                (_, None) => drop(self.join(&zone.name)),
            }
        }
    }
}

#[test]
fn a_region_grows_once_every_zone_has_its_machines_and_the_decision_has_settled() {
    let mut site = Site::new(&["a", "b", "c"], &["a", "b"]);
    site.declare(size(2, 0)).unwrap();
    for _ in 0..2 * SETTLE_S {
        assert_eq!(site.step(), SizeStep::default());
    }
    assert_eq!(site.census().obstacles(), [Obstacle::Machines(zone("c"), 1)]);

    let late = site.join("c");
    let lagging = |all: &mut Observations| all.get_mut(&late).unwrap().epoch = Default::default();
    assert_eq!(site.step_with(lagging).delay, Some(Delay::Lag(late)));
    for left in (1..=SETTLE_S).rev() {
        assert_eq!(site.step().delay, Some(Delay::Settling("add nodes 4, 5, 6".into(), left.into())));
        assert!(site.world.state.topology().plan().is_none());
    }

    site.reach();
    assert_eq!([1, 4, 6].map(|node| site.world.owned(node)), [VNODES / 2; 3]);
}

#[test]
fn a_drained_node_is_parked_after_its_hints_and_then_gets_no_data() {
    let mut site = Site::new(&["a", "b", "c", "a", "b", "c"], &[]);
    site.declare(size(1, 0)).unwrap();
    site.run_until(|site| site.world.state.topology().plan().is_some());
    assert_eq!(site.census().zones[0].machines_wanted(), 2);
    site.run_until(|site| site.world.state.topology().plan().is_none());
    assert_eq!(site.census().zones[0].machines_wanted(), 1);

    for _ in 0..2 * SETTLE_S {
        let step = site.step_with(|all| all.get_mut(&NodeId(4)).unwrap().hints = 1);
        assert_eq!(step.delay, Some(Delay::Hints(NodeId(4))));
    }
    assert!(site.parked() == ids([5, 6]) && site.census().zones[0].has_surplus());
    site.reach();
    assert_eq!(site.parked(), ids([4, 5, 6]));

    let replace = TopologyChange::Remove { node: NodeId(1), spare: Some(NodeId(4)) };
    for refusal in [site.world.start_entry(&adding([4])).unwrap_err(), site.world.change(replace).unwrap_err()] {
        assert!(refusal.explanation.contains("it is parked"), "{refusal}");
    }
}

#[test]
fn only_permitted_nodes_keep_data() {
    let mut site = Site::new(&["a", "b", "c"], &["a", "b", "c"]);
    let hosts = ["n0", "n1", "host-6"].map(str::to_owned).into();
    site.declare(DeclaredSize { hosts, ..size(1, 0) }).unwrap();
    site.reach();
    assert_eq!((site.parked(), site.world.owned(6)), (ids([3, 4, 5]), VNODES));

    site.declare(DeclaredSize { remove: ids([1]), ..size(1, 0) }).unwrap();
    site.reach();
    assert_eq!((site.parked(), site.world.owned(4)), (ids([1, 3, 5]), VNODES));
}

#[test]
fn a_change_of_mind_aborts_the_plan_but_never_while_a_vnode_switches() {
    for (from, to) in [(1, 2), (2, 1)] {
        let mut site = Site::new(&["a", "b", "c"], &["a", "b", "c"]);
        site.declare(size(from, 0)).unwrap();
        site.reach();
        site.declare(size(to, 0)).unwrap();
        site.run_until(|site| site.world.count(Phase::Joint) > 0);

        site.declare(size(from, 0)).unwrap();
        let version = site.world.state.sizing().version();
        assert_eq!(site.change(SizeChange::Abort { version }), Ok(Applied::AlreadySo));
        site.run_until(|site| site.world.state.topology().plan().is_none());
        assert_eq!(site.world.state.topology().ended_plan().unwrap().outcome, PlanOutcome::Aborted);

        site.reach();
        assert_eq!(site.world.owned(1), VNODES / from as usize);
    }
}

#[test]
fn a_plan_of_the_operator_is_never_aborted_and_a_late_entry_does_nothing() {
    let mut site = Site::new(&["a", "b", "c"], &["a", "b", "c", "a"]);
    site.world.start(&adding(4..=6));
    site.declare(size(1, 1)).unwrap();
    site.run_until(|site| site.world.state.topology().plan().is_none());
    assert_eq!(site.world.state.topology().ended_plan().unwrap().outcome, PlanOutcome::Finished);

    let version = site.world.state.sizing().version();
    assert_eq!(site.change(SizeChange::Retire { version, node: NodeId(4) }), Ok(Applied::AlreadySo));
    site.declare(size(2, 1)).unwrap();
    assert_eq!(site.change(SizeChange::Park { version: Some(version), nodes: ids([7]) }), Ok(Applied::AlreadySo));
}

#[test]
fn nothing_is_resized_while_a_node_is_unreachable_or_a_disk_would_fill() {
    let mut site = Site::new(&["a", "b", "c", "a", "b", "c"], &[]);
    site.declare(size(1, 0)).unwrap();
    site.world.absent = ids([2]);
    for _ in 0..2 * SETTLE_S {
        assert_eq!(site.step(), SizeStep::default());
    }
    assert_eq!(site.census().obstacles(), [Obstacle::Unreachable(NodeId(2)), Obstacle::Machines(zone("b"), 1)]);

    site.world.absent.clear();
    let slices: Vec<_> = site.world.state.ring().vnodes().map(|it| ((trefoil_model::KeyspaceId(1), it), 10)).collect();
    let nearly_full = |all: &mut Observations| {
        for seen in all.values_mut() {
            (seen.bytes, seen.disk_total, seen.disk_free) = (slices.iter().copied().collect(), 100, 30);
        }
    };
    let last = (0..2 * SETTLE_S).map(|_| site.step_with(nearly_full)).last().unwrap();
    assert!(matches!(last.delay, Some(Delay::Refused(_))) && site.world.state.topology().plan().is_none(), "{last:?}");
    site.reach();
}

#[test]
fn a_parked_spare_replaces_a_node_only_after_it_is_recalled() {
    let mut site = Site::new(&["a", "b", "c"], &["c"]);
    site.change(SizeChange::Park { version: None, nodes: ids([4]) }).unwrap();
    (site.world.absent, site.world.now_ms) = (ids([3]), site.world.limits.replace_after_ms);
    assert!(site.world.step().waiting.contains(&Waiting { node: NodeId(3), reason: Wait::Spare }));

    site.declare(size(1, 0)).unwrap();
    site.reach();
    assert_eq!((site.world.state_of(3), site.world.owned(4)), (NodeState::Gone, VNODES));
}

#[test]
fn a_dead_node_that_must_leave_needs_one_machine() {
    let mut site = Site::new(&["a", "b", "c"], &[]);
    site.declare(DeclaredSize { remove: ids([2]), ..size(1, 0) }).unwrap();
    assert_eq!(site.census().zones[1].machines_wanted(), 2);

    site.world.absent.insert(NodeId(2));
    assert_eq!(site.census().zones[1].machines_wanted(), 1);
    assert_eq!(site.census().obstacles(), [Obstacle::Unreachable(NodeId(2)), Obstacle::Machines(zone("b"), 1)]);
}

#[test]
fn a_parked_spare_is_not_listed_as_removable_once_it_is_needed() {
    let mut site = Site::new(&["a", "b", "c"], &["a"]);
    site.declare(size(1, 0)).unwrap();
    site.reach();
    assert_eq!(site.census().zones[0].removable, [NodeId(4)]);

    site.declare(size(1, 1)).unwrap();
    assert_eq!(site.census().zones[0].removable, []);
}

#[test]
fn silent_spares_retire_and_parked_ones_last() {
    let mut site = Site::new(&["a", "b", "c"], &["a", "a", "a"]);
    site.world.state.add_node(zone("a"), "host-6.example:1".into(), "spare:2".into());
    site.change(SizeChange::Park { version: None, nodes: ids([5, 6]) }).unwrap();
    site.world.absent = ids([4, 5, 6]);
    site.declare(size(1, 0)).unwrap();

    let replace_after_ms = site.world.limits.replace_after_ms;
    for (now_ms, gone) in [(0, &[6][..]), (replace_after_ms, &[4, 6]), (100_000_000, &[4, 5, 6])] {
        site.world.now_ms = now_ms;
        for _ in 0..4 * SETTLE_S {
            site.step();
        }
        assert_eq!(Vec::from_iter((1..=7).filter(|node| site.world.state_of(*node) == NodeState::Gone)), gone);
    }
    assert_eq!(site.parked(), ids([7]));
}

#[test]
fn an_impossible_size_is_refused_with_its_cause() {
    let mut site = Site::new(&["a", "b", "c"], &[]);
    for (size, expected) in [
        (size(0, 0), "1 to 16 nodes"),
        (size(17, 0), "1 to 16 nodes"),
        (size(1, u32::MAX), "at most 1000 members"),
        (DeclaredSize { remove: ids([9]), ..size(1, 0) }, "no node 9"),
        (DeclaredSize { hosts: ["staging-0".to_owned()].into(), ..size(1, 0) }, "check the cluster"),
        (DeclaredSize { settle_s: 0, ..size(1, 0) }, "at least a second"),
    ] {
        assert!(site.declare(size).unwrap_err().explanation.contains(expected), "{expected}");
    }
    let elsewhere = SizeChange::Declare { regions: [("us".to_owned(), Some(size(1, 0)))].into() };
    assert!(site.change(elsewhere).unwrap_err().explanation.contains("no region"));
    assert!(site.change(SizeChange::Park { version: None, nodes: ids([1]) }).is_err());
}

#[test]
fn random_sizes_and_deaths_end_at_the_last_size_and_no_stopped_machine_has_data() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut site = Site::new(&["a", "b", "c"], &[]);
        site.world.limits.replace_after_ms = 1;
        let mut died = BTreeSet::new();
        let mut last = size(1, 0);
        site.declare(last.clone()).unwrap();

        for second in 0..600 {
            let state = &site.world.state;
            let is_whole =
                state.topology().heirs().next().is_none() && died.iter().all(|it| !state.ring().is_member(*it));
            let is_whole = is_whole && state.voters().is_disjoint(&died);
            if second < 400 && random.random_ratio(1, 25) {
                last = size(random.random_range(1..=4), random.random_range(0..=1));
                site.declare(last.clone()).unwrap();
            } else if second < 400 && is_whole && random.random_ratio(1, 40) {
                let victim = (&site.alive() - &site.parked()).into_iter().choose(&mut random).unwrap();
                site.world.absent.insert(victim);
                died.insert(victim);
            } else if second < 400 && random.random_ratio(1, 50) {
                site.sizer = Sizer::default();
            }

            site.step();
            site.run_platform(seed % 2 == 0);
            let stopped = &site.world.absent - &died;
            assert!(site.world.state.ring().data_nodes().all(|node| !stopped.contains(&node.id)), "seed {seed}");
        }

        assert!(site.census().is_met(), "seed {seed}: {:?}", site.census());
        assert_eq!(site.alive().len() as u32, 3 * (last.per_zone + last.spares), "seed {seed}");
        assert!(copysets(site.world.state.ring().owners()) <= 3 * last.per_zone as usize, "seed {seed}");
    }
}
