//! The thread that writes and delivers hints.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use trefoil_cluster::hints::{Hint, targets};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId};

use super::inbox::Wanted;
use super::target::{SYNC_INTERVAL, Target, TargetStatus};
use super::{Action, Ground, Hints};
use crate::clock;

/// How often the thread checks which nodes are reachable, once it has a hint log for any node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pause before a log that could not be opened is retried.
const REOPEN_PAUSE: Duration = Duration::from_secs(10);

/// Runs the hint thread until the inbox is closed and empty.
pub(super) fn run(hints: &Hints, ground: Ground) {
    let mut thread = HintThread {
        hints,
        ground,
        targets: BTreeMap::new(),
        unopened: BTreeMap::new(),
        is_paused: false,
        next_sync: clock::after(SYNC_INTERVAL),
    };
    thread.open_all();
    thread.run();
}

struct HintThread<'a> {
    hints: &'a Hints,
    ground: Ground,
    targets: BTreeMap<NodeId, Target>,
    /// The nodes whose logs cannot be opened, each with the time of the next attempt and the number of hints dropped
    /// meanwhile.
    unopened: BTreeMap<NodeId, (Instant, u64)>,
    /// Whether delivery is paused for all nodes, including those whose logs are opened later.
    is_paused: bool,
    next_sync: Instant,
}

impl HintThread<'_> {
    /// Opens the hint logs that earlier runs have left.
    fn open_all(&mut self) {
        match targets(&*self.ground.vfs, &self.ground.directory) {
            Ok(nodes) => {
                for node in nodes {
                    self.open(node);
                }
            }
            Err(error) => tracing::error!(%error, "cannot read the hints directory"),
        }
    }

    fn run(&mut self) {
        let mut patience = Duration::ZERO;
        loop {
            let waiting = self.hints.inbox.take(patience);
            for (node, place, outcome) in waiting.outcomes {
                if let Some(target) = self.targets.get_mut(&node) {
                    target.outcome(place, outcome);
                }
            }
            self.keep(waiting.hints);

            let wake = if waiting.is_closed { None } else { self.drive() };
            if waiting.is_closed || self.next_sync <= clock::now() {
                for target in self.targets.values_mut() {
                    target.sync();
                }
                self.next_sync = clock::after(SYNC_INTERVAL);
                self.publish_status();
            }

            for wanted in waiting.wanted {
                self.answer(wanted);
            }
            if waiting.is_closed {
                return;
            }

            let look = if self.targets.is_empty() { SYNC_INTERVAL } else { POLL_INTERVAL };
            patience = wake.map_or(look, |wake| Duration::from_micros(wake.since_us(clock::now())).min(look));
        }
    }

    fn keep(&mut self, hints: Vec<(NodeId, Hint)>) {
        let mut by_target: BTreeMap<NodeId, Vec<Hint>> = BTreeMap::new();
        for (node, hint) in hints {
            by_target.entry(node).or_default().push(hint);
        }

        for (node, hints) in by_target {
            self.open(node);
            if let Some(target) = self.targets.get_mut(&node) {
                target.keep(&hints);
            } else if let Some((_, refused)) = self.unopened.get_mut(&node) {
                *refused += hints.len() as u64;
            }
        }
    }

    /// Opens the log of a node, unless it is open or an attempt has failed recently.
    fn open(&mut self, node: NodeId) {
        let (next, refused) = self.unopened.get(&node).copied().unwrap_or_default();
        if self.targets.contains_key(&node) || clock::now() < next {
            return;
        }

        match Target::open(&self.ground, &self.hints.settings, self.hints.clock.clone(), node, refused) {
            Ok(mut target) => {
                target.pause(self.is_paused);
                self.unopened.remove(&node);
                self.targets.insert(node, target);
            }
            Err(error) => {
                tracing::error!(target_node = node.0, %error, "cannot open the hints for a node");
                self.unopened.insert(node, (clock::after(REOPEN_PAUSE), refused));
            }
        }
    }

    /// Sends each node the hints that can be sent now. Returns the latest time at which to call again.
    fn drive(&mut self) -> Option<Instant> {
        let due: Vec<NodeId> = self.unopened.keys().copied().collect();
        for node in due {
            self.open(node);
        }

        let hint_sender = &*self.ground.hint_sender;
        let bytes_per_s = self.hints.bytes_per_s.load(Ordering::Relaxed);
        self.targets.values_mut().filter_map(|target| target.drive(hint_sender, bytes_per_s)).min()
    }

    fn status(&mut self) -> BTreeMap<NodeId, TargetStatus> {
        let unopened = self.unopened.iter().map(|(node, (_, refused))| {
            (*node, TargetStatus { refused_disk: *refused, is_paused: self.is_paused, ..TargetStatus::default() })
        });
        let opened = self.targets.iter_mut().map(|(node, target)| (*node, target.status()));
        unopened.chain(opened).collect_map()
    }

    fn publish_status(&mut self) {
        let status = self.status();
        *self.hints.reported.lock() = status;
    }

    fn answer(&mut self, Wanted { action, target, answer }: Wanted) {
        let mut dropped = BTreeMap::new();
        for (node, hints) in self.targets.iter_mut().filter(|(node, _)| target.is_none_or(|target| target == **node)) {
            match action {
                Action::Tell => {}
                Action::Pause => hints.pause(true),
                Action::Resume => hints.pause(false),
                Action::Drop => {
                    dropped.insert(*node, hints.clear());
                }
            }
        }

        match (action, target) {
            (Action::Pause, None) => self.is_paused = true,
            (Action::Resume, None) => self.is_paused = false,
            _ => {}
        }

        let mut status = self.status();
        status.extend(dropped);
        status.retain(|node, _| target.is_none_or(|target| target == *node));
        // The caller may be gone.
        let _ = answer.send(status);
        self.publish_status();
    }
}
