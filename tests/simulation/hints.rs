//! What a node keeps for others that missed it, and its delivery: the shell around [`HintLog`] and [`Delivery`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::hints::delivery::{Delivery, Limits, Now, Outcome, Reach, Step};
use trefoil_cluster::hints::{Hint, HintLog, LogOptions, Place, route, targets};
use trefoil_model::{Identity, Instant, NodeId};
use trefoil_storage::received::Slice;
use trefoil_storage::vfs::Vfs;

use super::event::Timer;
use super::node::{Node, Process};
use super::scheduler::Sim;

const DIRECTORY: &str = "/node/hints";

/// How often it is looked who can be reached.
const LOOK_US: u64 = 500_000;

const LIMITS: Limits = Limits {
    window_hints: 16,
    window_bytes: 16 << 10,
    bytes_per_s: 64 << 10,
    kept_us: 120_000_000,
    pause_min_us: 50_000,
    pause_max_us: 5_000_000,
    throttle_max_us: 200_000,
};

/// The hints for one node.
pub struct HintsFor {
    log: HintLog,
    delivery: Delivery,
    reach: Reach,
    /// Those sent of which it is not known what became, and when they are too old.
    undecided: BTreeMap<Place, i64>,
}

impl HintsFor {
    fn open(vfs: Arc<dyn Vfs>, owner: Identity, target: NodeId) -> trefoil_model::Result<HintsFor> {
        let options = LogOptions {
            directory: Path::new(DIRECTORY).join(target.0.to_string()),
            owner,
            target,
            segment_bytes: 8 << 10,
            bytes_max: 64 << 10,
            window_us: 60_000_000,
        };
        let log = HintLog::open(vfs, options)?;
        let delivery = Delivery::new(LIMITS, log.acknowledged());
        Ok(HintsFor { log, delivery, reach: Reach::Away, undecided: BTreeMap::new() })
    }

    pub fn is_drained(&self) -> bool {
        self.log.pending_bytes() == 0
    }

    /// The next hint to send now.
    fn next(&mut self, now: Now) -> Option<(Place, Hint)> {
        loop {
            match self.delivery.step(self.log.end(), self.reach, now) {
                Step::Wait(_) => return None,
                Step::Send(place, hint) => {
                    self.undecided.insert(place, hint.written_at_us + LIMITS.kept_us);
                    return Some((place, hint));
                }
                Step::Load(from, bytes) => {
                    let loaded = self.log.load(from, bytes).ok().filter(|loaded| loaded.next != from)?;
                    self.delivery.loaded(loaded.hints, loaded.next);
                }
            }
        }
    }

    fn finish(&mut self, place: Place, outcome: Outcome, now: Instant) {
        if !matches!(outcome, Outcome::Lost | Outcome::NotNow) {
            self.undecided.remove(&place);
        }
        self.delivery.outcome(place, outcome, now);
    }

    /// Persists the progress. Returns a hint that it skips although the hint is neither delivered nor expired.
    fn save(&mut self, now: Now) -> Option<Place> {
        let through = self.delivery.acknowledged();
        let skipped = self.undecided.range(..=through).find(|(_, until)| **until >= now.wall_us).map(|(at, _)| *at);
        self.undecided.retain(|place, _| *place > through);
        let _ = self.log.acknowledge(through);
        let _ = self.log.sync();
        let _ = self.log.save();
        skipped
    }
}

/// Takes up what earlier runs have left.
pub fn open_all(vfs: &Arc<dyn Vfs>, owner: Identity) -> trefoil_model::Result<BTreeMap<NodeId, HintsFor>> {
    vfs.create_dir(&PathBuf::from(DIRECTORY))?;
    let nodes = targets(&**vfs, Path::new(DIRECTORY))?;
    nodes.into_iter().map(|node| Ok((node, HintsFor::open(vfs.clone(), owner, node)?))).collect()
}

impl Node {
    pub fn store_hint(&mut self, sim: &Sim, target: NodeId, (keyspace, vnode): Slice, record: &Bytes) {
        let (wall_us, owner) = (self.wall_us(sim), self.identity(sim));
        let vfs: Arc<dyn Vfs> = Arc::new(self.disk.clone());
        let kept = match self.running().hints.entry(target) {
            Entry::Occupied(kept) => kept.into_mut(),
            Entry::Vacant(vacant) => match HintsFor::open(vfs, owner, target) {
                Ok(opened) => vacant.insert(opened),
                // A failing disk stores no hints; the replica fetches the mutation instead.
                Err(_) => return,
            },
        };
        kept.log.append(&[Hint { written_at_us: wall_us, keyspace, vnode, record: record.clone() }], wall_us);
    }

    /// Sends the hints that their deliveries release.
    pub fn deliver_hints(&mut self, sim: &mut Sim) {
        let (own, now) = (self.id(), Now { instant: Instant(sim.now_us), wall_us: self.wall_us(sim) });
        let targets: Vec<NodeId> = self.running().hints.keys().copied().collect();
        for node in targets {
            let is_rerouted = node == own || route::is_replaced(self.state.ring(), node);
            let Process { hints, liveness, .. } = self.running();
            let reach = if is_rerouted || liveness.is_alive(node, now.instant) { Reach::Alive } else { Reach::Away };
            let target = hints.get_mut(&node).unwrap();
            if std::mem::replace(&mut target.reach, reach) != reach && reach == Reach::Alive {
                target.delivery.came_back();
            }
            while let Some((place, hint)) = self.running().hints.get_mut(&node).unwrap().next(now) {
                sim.note(|| format!("{own} sends a hint for {node}, {place:?}"));
                let sent = self.coordinate(sim, |coordinator| {
                    coordinator
                        .node
                        .route_hint(node, place, &hint)
                        .and_then(|routed| coordinator.replicator().send_hint(routed))
                });
                if let Err(outcome) = sent {
                    self.running().hints.get_mut(&node).unwrap().finish(place, outcome, now.instant);
                }
            }
            if let Some(place) = self.running().hints.get_mut(&node).unwrap().save(now) {
                sim.fail(format!("{own} treats the undelivered hint for {node} at {place:?} as delivered"));
            }
        }
        self.timer(sim, LOOK_US, Timer::Hints);
    }

    pub fn finish_hint(&mut self, sim: &mut Sim, node: NodeId, place: Place, outcome: Outcome) {
        sim.note(|| format!("{} ends a hint for {node}, {place:?}: {outcome:?}", self.id()));
        if outcome == Outcome::Acknowledged {
            sim.count("hints delivered");
        }
        self.running().hints.get_mut(&node).unwrap().finish(place, outcome, Instant(sim.now_us));
    }
}
