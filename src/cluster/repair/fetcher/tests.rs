//! A region of three fetchers (nodes 4 to 6) catches up with another (nodes 1 to 3). Tasks take no time.

use trefoil_model::{KeyspaceId, Vnode};

use super::*;
use crate::repair::lacking::Importer;

const REGION: [u32; 3] = [4, 5, 6];
const VNODES: u32 = 600;
const MUTATIONS_PER_VNODE: u64 = 10;
const ALL: u64 = VNODES as u64 * MUTATIONS_PER_VNODE;

/// An answer is cut short after this many mutations.
const ANSWER_MUTATIONS_MAX: u64 = 700;

fn slice(vnode: u32) -> Slice {
    (KeyspaceId(1), Vnode(vnode))
}

fn ids(sequences: impl IntoIterator<Item = u64>) -> ReceivedSet {
    let mut ids = ReceivedSet::default();
    for sequence in sequences {
        ids.add(MutationId { origin: NodeId(1), incarnation: 1, sequence });
    }
    ids
}

#[derive(Default)]
struct World {
    fetchers: BTreeMap<u32, Fetcher>,
    held: BTreeMap<(u32, Slice), ReceivedSet>,
    logged: BTreeMap<(u32, Slice), ReceivedSet>,
    down: BTreeSet<u32>,
    /// These nodes are alive and fetch nothing.
    idle: BTreeSet<u32>,
    /// These nodes fail every request.
    failing: BTreeSet<u32>,
    /// Mutations that each node has received over the WAN.
    imported: BTreeMap<u32, u64>,
    /// Added to each node's count of imports.
    other_imports: u64,
    fills: u64,
    seconds: u64,
}

impl World {
    /// The remote logs begin at the sequence `logged_from`.
    fn new(logged_from: u64) -> World {
        let mut world = World::default();
        for (node, slice) in (1..=6).flat_map(|node| (0..VNODES).map(move |vnode| (node, slice(vnode)))) {
            let last = if REGION.contains(&node) { 0 } else { MUTATIONS_PER_VNODE };
            world.held.insert((node, slice), ids(1..=last));
            world.logged.insert((node, slice), ids(logged_from..=last));
        }
        world.fetchers = REGION.map(|node| (node, Fetcher::new(NodeId(node), FetchTiming::default(), 4))).into();
        world
    }

    fn behind(&self, own: u32) -> Vec<Lacking> {
        let lacking = |vnode: u32| {
            let slice = slice(vnode);
            let lacks = |node: u32| self.held[&(node, slice)].difference(&self.held[&(own, slice)]);
            let holder = |node: u32| Holder { node: NodeId(node), is_remote: node <= 3, ids: lacks(node) };
            let alive = (1..=6).filter(|node| !self.down.contains(node));
            let order = REGION.into_iter().cycle().skip(vnode as usize % 3).take_while(|node| *node != own);
            let importer = |node: u32| Importer { node: NodeId(node), is_ready: !self.down.contains(&node) };
            let holders = alive.map(holder).filter(|holder| !holder.ids.is_empty()).collect();
            Lacking { slice, holders, importers: order.map(importer).collect() }
        };
        (0..VNODES).map(lacking).filter(|lacking| !lacking.holders.is_empty()).collect()
    }

    fn receive(&mut self, own: u32, from: NodeId, slice: Slice, ids: &ReceivedSet) {
        self.held.entry((own, slice)).or_default().union(ids);
        *self.imported.entry(own).or_default() += if from.0 <= 3 { ids.count() } else { 0 };
    }

    fn execute(&mut self, own: u32, task: &FetchTask) -> FetchOutcome {
        match task {
            FetchTask::AskProgress(node) if self.failing.contains(&node.0) => FetchOutcome::Failed,
            FetchTask::AskProgress(node) => {
                FetchOutcome::Progress(self.imported.get(&node.0).unwrap_or(&0) + self.other_imports)
            }
            FetchTask::Fetch(node, _) | FetchTask::Fill(node, _) if self.failing.contains(&node.0) => {
                FetchOutcome::Failed
            }
            FetchTask::Fill(node, slice) => {
                self.receive(own, *node, *slice, &self.held[&(node.0, *slice)].clone());
                self.fills += 1;
                FetchOutcome::Filled
            }
            FetchTask::Fetch(node, wanted) => {
                let (mut found, mut count) = (ReceivedSets::new(), 0);
                for (slice, ids) in wanted {
                    let ids = ids.intersection(&self.logged[&(node.0, *slice)]);
                    if count < ANSWER_MUTATIONS_MAX && !ids.is_empty() {
                        count += ids.count();
                        self.receive(own, *node, *slice, &ids);
                        self.logged.entry((own, *slice)).or_default().union(&ids);
                        found.insert(*slice, ids);
                    }
                }
                FetchOutcome::Found(found)
            }
        }
    }

    /// One second. Returns whether all working nodes had everything.
    fn round(&mut self) -> bool {
        self.seconds += 1;
        let now = Instant(self.seconds * 1_000_000);
        let working = REGION.into_iter().filter(|node| !self.down.contains(node) && !self.idle.contains(node));
        let plans: Vec<_> = working.map(|own| (own, self.behind(own))).collect();
        let is_done = plans.iter().all(|(_, behind)| behind.is_empty());
        for (own, behind) in plans {
            let Some(mut fetcher) = self.fetchers.remove(&own) else { continue };
            fetcher.plan(behind, now);
            while let Some(task) = fetcher.next_task() {
                let outcome = self.execute(own, &task);
                fetcher.finish(task, outcome, now);
            }
            self.fetchers.insert(own, fetcher);
        }
        is_done
    }

    /// Returns the mutations that each node has imported.
    fn catch_up_within(&mut self, seconds: u64) -> [u64; 3] {
        assert!((0..seconds).any(|_| self.round()), "not caught up after {seconds} s: {:?}", self.imported);
        REGION.map(|node| self.imported.get(&node).copied().unwrap_or(0))
    }
}

#[test]
fn each_node_imports_a_third_from_the_logs() {
    let mut world = World::new(1);
    assert_eq!((world.catch_up_within(7), world.fills), ([ALL / 3; 3], 0));
}

#[test]
fn vnodes_whose_oldest_mutations_are_in_no_log_cross_the_wan_once() {
    for logged_from in [2, MUTATIONS_PER_VNODE + 1] {
        let mut world = World::new(logged_from);
        assert_eq!((world.catch_up_within(11), world.fills), ([ALL / 3; 3], 3 * u64::from(VNODES)));
    }
}

#[test]
fn no_vnode_is_filled_while_one_log_has_its_mutations() {
    for keeper in 1..=3 {
        let mut world = World::new(1);
        world.logged.iter_mut().filter(|((node, _), _)| *node != keeper).for_each(|(_, logged)| *logged = ids([]));
        assert_eq!((world.catch_up_within(10), world.fills), ([ALL / 3; 3], 0));
    }
}

#[test]
fn the_next_replica_replaces_an_importer_that_is_down_idle_or_failing() {
    let mut world = World { down: [4].into(), ..World::new(1) };
    assert_eq!(world.catch_up_within(13), [0, 2 * ALL / 3, ALL / 3]);
    let mut world = World { idle: [4].into(), ..World::new(1) };
    assert_eq!(world.catch_up_within(20), [0, 2 * ALL / 3, ALL / 3]);
    let mut world = World { idle: [4].into(), failing: [4].into(), ..World::new(1) };
    assert_eq!(world.catch_up_within(20), [0, 2 * ALL / 3, ALL / 3]);
}

#[test]
fn an_importer_is_awaited_for_as_long_as_it_makes_progress() {
    let mut world = World { idle: [4].into(), ..World::new(1) };
    for _ in 0..40 {
        world.other_imports += 1;
        assert!(!world.round());
    }
    world.idle.clear();
    assert_eq!(world.catch_up_within(7), [ALL / 3; 3]);
}

#[test]
fn another_region_replaces_a_neighbour_that_keeps_failing() {
    let mut world = World { failing: [4].into(), ..World::new(1) };
    assert_eq!(world.catch_up_within(40), [ALL / 3, 2 * ALL / 3, ALL / 3]);
}

#[test]
fn running_tasks_are_limited_and_not_planned_again() {
    let (mut fetcher, now) = (Fetcher::new(NodeId(4), FetchTiming::default(), 4), Instant(1));
    let holders = vec![Holder { node: NodeId(5), is_remote: false, ids: ids([1]) }];
    let lacking = |vnode: u32| Lacking { slice: slice(vnode), holders: holders.clone(), importers: Vec::new() };
    let start = |fetcher: &mut Fetcher| {
        fetcher.plan((0..5 * FETCH_VNODES_MAX as u32).map(lacking).collect(), now);
        std::iter::from_fn(|| fetcher.next_task()).collect::<Vec<_>>()
    };
    let mut first = start(&mut fetcher);
    assert_eq!((first.len(), start(&mut fetcher)), (FETCHES_MAX, Vec::new()));
    fetcher.finish(first.remove(1), FetchOutcome::Found(ReceivedSets::new()), now);
    let second = start(&mut fetcher);
    let fills = second.iter().filter(|task| matches!(task, FetchTask::Fill(..))).count();
    assert_eq!((second.len(), fills), (5, 4));
    assert!(!second.contains(&first[0]));
}
