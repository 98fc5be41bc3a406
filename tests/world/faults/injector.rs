//! What all faults share: when they begin, how long they last, and how they are recorded.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Extent, Node, Ongoing};
use crate::reach::During;
use crate::swarm::{Random, Switch};
use crate::trace::trace;

/// The longest rest between two faults of one kind. A seed chooses one, so some histories are much rougher than others.
const REST_MS_MAX: [u64; 3] = [30_000, 60_000, 120_000];

/// The rest before a fault that would complete a wanted pair.
const REST_MS_MIN: [Range<u64>; 2] = [500..2_000, 2_000..12_000];

/// Shorter than failure detection; about as long; longer than the closed timestamp's lag; longer than purging takes.
const DURATIONS_MS: [Range<u64>; 4] = [50..1_000, 1_000..5_000, 5_000..15_000, 15_000..45_000];

/// From the operator's signal to an aimed fault.
const AIM_DELAYS_MS: [Range<u64>; 4] = [0..1, 1..30, 30..500, 500..8_000];
const AIM_WAIT_MAX: Duration = Duration::from_secs(20);

/// The faults that aim at writes, and how long those take on fast and on slow links.
const INTERRUPTIONS: [Switch; 7] = [
    Switch::Kill,
    Switch::PowerLoss,
    Switch::Blackout,
    Switch::Pause,
    Switch::CutNode,
    Switch::CutPair,
    Switch::CutRegion,
];
const WRITE_DURATIONS_MS: [Range<u64>; 3] = [0..2, 0..4, 20..300];

#[derive(Default)]
pub struct Activity {
    turns: u32,
    calms: u32,
    /// The last generation into which a lost cluster was restored.
    pub restored_generation: Option<u32>,
}

/// No fault begins until this is dropped.
#[must_use]
pub struct Calm(watch::Sender<Activity>);

/// The time in which one fault is prepared, in effect and repaired.
pub struct Turn(watch::Sender<Activity>);

/// A fault counts as in effect until this is dropped.
#[must_use]
pub struct InEffect {
    switch: Switch,
    _incident: Ongoing,
    _reach: During,
}

/// Injects the faults of one switch.
pub struct Injector {
    pub cluster: Arc<Cluster>,
    pub switch: Switch,
    pub random: Random,
    activity: watch::Sender<Activity>,
}

impl Injector {
    pub fn new(cluster: Arc<Cluster>, switch: Switch, activity: watch::Sender<Activity>) -> Injector {
        Injector { random: cluster.setup.swarm.random(&format!("fault {switch}")), cluster, switch, activity }
    }

    /// Waits for the moment of the next fault.
    pub async fn rest(&mut self) {
        let reach = self.cluster.setup.reach.clone();
        let switch = self.switch;
        let shortest = self.draw_ms(&REST_MS_MIN);
        let until_due = async {
            sleep(shortest).await;
            reach.until_due(&[switch]).await;
        };
        tokio::select! {
            biased;
            () = until_due => {}
            () = self.rest_at_random() => {}
        }

        if INTERRUPTIONS.contains(&self.switch) {
            self.cluster.before_fault.notify_waiters();
            sleep(self.draw_ms(&WRITE_DURATIONS_MS)).await;
        }
    }

    /// Waits for a random moment, or for the operator's next command after it.
    async fn rest_at_random(&mut self) {
        let setup = &self.cluster.setup;
        let choices = if setup.reach.wants(self.switch) { &REST_MS_MAX[..1] } else { &REST_MS_MAX };
        let rest_ms_max = *choices.choose(&mut setup.swarm.random("rest of faults")).unwrap();
        sleep(Duration::from_millis(self.random.random_range(0..rest_ms_max))).await;

        if self.random.random() && timeout(AIM_WAIT_MAX, self.cluster.before_command.notified()).await.is_ok() {
            sleep(self.draw_ms(&AIM_DELAYS_MS)).await;
        }
    }

    pub async fn turn(&self) -> Turn {
        self.activity.subscribe().wait_for(|activity| activity.calms == 0).await.unwrap();
        self.activity.send_modify(|activity| activity.turns += 1);
        Turn(self.activity.clone())
    }

    /// Ends all other faults. Two callers would wait for each other, so hold [`Cluster::spare_copy`].
    pub async fn calm_others(&self) -> Calm {
        Calm::begin(&self.activity, 1).await
    }

    /// False while a new cluster waits for the schema and the data of a lost one.
    pub fn is_cluster_restored(&self) -> bool {
        self.cluster.generation() == self.activity.borrow().restored_generation.unwrap_or(1)
    }

    pub fn begin(&self, extent: Extent, details: impl Display) -> InEffect {
        trace!("fault: {} begins: {details}", self.switch);
        InEffect {
            switch: self.switch,
            _incident: self.cluster.incidents.begin(self.switch, extent),
            _reach: self.cluster.setup.reach.during(self.switch),
        }
    }

    /// Lets a fault last for a random time.
    pub async fn hold(&mut self) {
        self.hold_ms(&DURATIONS_MS).await;
    }

    /// The same for a time from one of these ranges. Returns false if a calm has ended it early.
    pub async fn hold_ms(&mut self, ranges: &[Range<u64>]) -> bool {
        let mut activity = self.activity.subscribe();
        timeout(self.draw_ms(ranges), activity.wait_for(|activity| activity.calms > 0)).await.is_err()
    }

    pub fn draw_ms(&mut self, ranges: &[Range<u64>]) -> Duration {
        let range = ranges.choose(&mut self.random).unwrap().clone();
        Duration::from_millis(self.random.random_range(range))
    }

    /// The running members whose [`Node::control`] nobody holds.
    pub fn free_nodes(&self) -> Vec<Arc<Node>> {
        let is_free = |node: &Arc<Node>| node.is_running() && node.is_member() && node.control.try_lock().is_ok();
        self.cluster.nodes().into_iter().filter(is_free).collect()
    }

    pub fn free_node(&mut self) -> Option<Arc<Node>> {
        self.free_nodes().choose(&mut self.random).cloned()
    }
}

impl Calm {
    pub(super) fn new(activity: &watch::Sender<Activity>) -> Calm {
        activity.send_modify(|activity| activity.calms += 1);
        Calm(activity.clone())
    }

    pub(super) async fn begin(activity: &watch::Sender<Activity>, own_turns: u32) -> Calm {
        let calm = Calm::new(activity);
        activity.subscribe().wait_for(|activity| activity.turns == own_turns).await.unwrap();
        calm
    }
}

impl Drop for Calm {
    fn drop(&mut self) {
        self.0.send_modify(|activity| activity.calms -= 1);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.send_modify(|activity| activity.turns -= 1);
    }
}

impl Drop for InEffect {
    fn drop(&mut self) {
        trace!("fault: {} ends", self.switch);
    }
}
