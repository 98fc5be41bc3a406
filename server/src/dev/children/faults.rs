//! Carries out the commands of `trefoil chaos` on the children, their links and buckets, and records them as events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{Cluster, LINK_TIMEOUT};
use crate::api::http;
use crate::clock;
use crate::dev::chaos::{NodeView, Order, State, Verb, View};
use crate::dev::child::{Action, Child, Ended, NOTES_MAX};
use crate::dev::say;
use crate::dev::shape::Place;
use crate::dev::wan::LinkFault;
use crate::serve::Note;

/// A node that does not answer its health check in this time is not ready.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// The faults that commands have caused and not yet healed.
#[derive(Default)]
pub(super) struct Faults {
    nodes: BTreeMap<u32, Fault>,
    /// The number of cuts so far.
    cuts: u64,
    /// The pairs of nodes that are cut from each other, in both orders.
    pairs: BTreeSet<(u32, u32)>,
    /// The latest lines for the event log. A restarted node gets them too, in case all nodes were down.
    notes: VecDeque<String>,
    /// When each node was last restarted.
    restarts: BTreeMap<u32, Instant>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Fault {
    is_killed: bool,
    is_stopped: bool,
    is_paused: bool,
    delay_ms: u16,
    /// The number of the cut that isolated the node, or 0. The nodes of one cut still reach each other.
    cut: u64,
    blocks_inbound: bool,
    blocks_outbound: bool,
    stalls_large: bool,
    mbit_per_s: Option<u16>,
    loss_percent: u8,
    stutters: bool,
    stalls_log: bool,
}

impl Faults {
    fn of(&self, node: u32) -> Fault {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Whether this is the clean end of a node that a command has stopped. After a failure it counts as exited.
    pub(super) fn confirm_stop(&mut self, ended: &Ended) -> bool {
        let Some(fault) = self.nodes.get_mut(&ended.number) else { return false };
        fault.is_stopped &= ended.clean;
        fault.is_stopped
    }

    /// Whether the node has just restarted, and no fault keeps it from its peers. Until it is linked to them, a fault
    /// on another node would cost the quorum.
    fn expects_links(&self, node: u32) -> bool {
        let is_recent = self.restarts.get(&node).is_some_and(|at| at.elapsed() < LINK_TIMEOUT);
        is_recent && self.nodes.is_empty() && self.pairs.is_empty()
    }

    fn link(&self, from: u32, to: u32) -> LinkFault {
        let sender = self.of(from);
        let receiver = self.of(to);
        LinkFault {
            delay: Duration::from_millis(sender.delay_ms.max(receiver.delay_ms).into()),
            is_cut: sender.cut != receiver.cut || self.pairs.contains(&(from, to)),
            blocks_dialled: sender.blocks_outbound || receiver.blocks_inbound,
            stalls_large: sender.stalls_large || receiver.stalls_large,
            mbit_per_s: sender.mbit_per_s.into_iter().chain(receiver.mbit_per_s).min(),
            loss_percent: sender.loss_percent.max(receiver.loss_percent),
        }
    }

    /// Cuts or heals pairs. Returns the nodes whose pairs have changed.
    fn change_pairs(&mut self, verb: Verb, selected: &[u32]) -> Result<Vec<u32>, String> {
        let before = self.pairs.clone();
        match (verb, selected) {
            (Verb::CutPair, &[a, b]) => self.pairs.extend([(a, b), (b, a)]),
            (Verb::CutPair, _) => return Err("cut-pair needs exactly two nodes, like --node 1,2".to_owned()),
            (Verb::Heal, _) => self.pairs.retain(|(a, b)| !selected.contains(a) && !selected.contains(b)),
            _ => {}
        }
        Ok(before.symmetric_difference(&self.pairs).map(|(node, _)| *node).collect())
    }

    /// The faults of a node that have no field of their own in [`NodeView`].
    fn describe(&self, node: u32) -> Vec<String> {
        let fault = self.of(node);
        let own = [
            fault.blocks_inbound.then(|| "inbound blocked".to_owned()),
            fault.blocks_outbound.then(|| "outbound blocked".to_owned()),
            fault.stalls_large.then(|| "large messages stalled".to_owned()),
            fault.mbit_per_s.map(|mbit| format!("throttled to {mbit} Mbit/s")),
            (fault.loss_percent > 0).then(|| format!("{}% loss", fault.loss_percent)),
            fault.stutters.then(|| "stuttering".to_owned()),
            fault.stalls_log.then(|| "log stalled".to_owned()),
        ];
        let pairs = self.pairs.iter().filter(|(from, _)| *from == node).map(|(_, to)| format!("cut from node {to}"));
        own.into_iter().flatten().chain(pairs).collect()
    }
}

impl Cluster {
    /// Carries out a command. If it fails on one node, it still applies to the others.
    pub(super) async fn obey(&mut self, order: &Order) -> Result<View, String> {
        if !order.buckets.is_empty() {
            self.change_buckets(order, &order.buckets).await?;
            return Ok(self.view().await);
        }

        let needs_only_signals =
            matches!(order.verb, Verb::Status | Verb::Kill | Verb::Stop | Verb::Pause | Verb::Stutter | Verb::Heal);
        if !needs_only_signals && !self.has_proxies() {
            return Err("links and logs can be disturbed only if `trefoild dev` is started with --chaos".to_owned());
        }

        let mut selected = order.select(&self.members())?;
        let mut failure = None;
        if order.verb == Verb::Heal && selected.is_empty() {
            failure = self.change_buckets(order, &self.stores.stopped()).await.err();
            selected.extend(self.faults.nodes.keys());
            selected.extend(self.faults.pairs.iter().map(|(node, _)| *node));
            selected.sort_unstable();
            selected.dedup();
        }

        let paired = self.faults.change_pairs(order.verb, &selected)?;
        self.faults.cuts += u64::from(order.verb == Verb::Cut);

        let mut changed = Vec::new();
        for node in selected {
            match self.apply(order.verb, node).await {
                Ok(has_changed) => changed.extend((has_changed || paired.contains(&node)).then_some(node)),
                Err(reason) => failure = failure.or(Some(reason)),
            }
        }

        if !changed.is_empty() {
            self.set_links();
            self.record(order.event(&changed), &order.cause);
        }
        self.await_killed().await;
        match failure {
            Some(reason) => Err(reason),
            None => Ok(self.view().await),
        }
    }

    /// Stops or heals the buckets of these regions.
    async fn change_buckets(&mut self, order: &Order, regions: &[String]) -> Result<(), String> {
        for region in regions {
            let (has_changed, action) = match order.verb {
                Verb::Stop => (self.stores.stop(region)?, "stopped"),
                Verb::Heal => (self.stores.heal(region).await?, "healed"),
                _ => return Err("a bucket can only be stopped and healed".to_owned()),
            };
            if has_changed {
                self.record(format!("chaos: {action} the bucket of region {region}"), &order.cause);
            }
        }
        Ok(())
    }

    /// Applies a command to one node, and returns whether the node has changed.
    async fn apply(&mut self, verb: Verb, node: u32) -> Result<bool, String> {
        let before = self.faults.of(node);
        let child = self.child(node);
        let after = match (verb, child) {
            (Verb::Status | Verb::CutPair, _) => before,
            (Verb::Kill | Verb::Stop | Verb::Pause, None) if before.is_killed || before.is_stopped => before,
            (Verb::Stop, Some(_)) if before.is_stopped => before,
            (Verb::Pause | Verb::Stutter | Verb::StallLog | Verb::Heal, Some(_)) if before.is_stopped => {
                return Err(format!("node {node} is still stopping; wait, or run `trefoil chaos kill --node {node}`"));
            }
            (Verb::Kill | Verb::Stop | Verb::Pause | Verb::Stutter | Verb::StallLog, None) => {
                return Err(format!("node {node} has exited; `trefoil chaos heal --node {node}` starts it"));
            }
            (Verb::Kill, Some(child)) => {
                child.act(Action::Kill).await;
                Fault { is_killed: true, is_paused: false, stutters: false, stalls_log: false, ..before }
            }
            (Verb::Stop, Some(child)) => {
                child.act(Action::Stop).await;
                Fault { is_stopped: true, is_paused: false, stutters: false, stalls_log: false, ..before }
            }
            (Verb::Pause, Some(child)) => {
                child.act(Action::Pause).await;
                Fault { is_paused: true, stutters: false, ..before }
            }
            (Verb::Stutter, Some(child)) => {
                child.act(Action::Stutter).await;
                Fault { stutters: true, is_paused: false, ..before }
            }
            (Verb::StallLog, Some(child)) => {
                child.act(Action::StallLog).await;
                Fault { stalls_log: true, ..before }
            }
            (Verb::BlockInbound, _) => Fault { blocks_inbound: true, ..before },
            (Verb::BlockOutbound, _) => Fault { blocks_outbound: true, ..before },
            (Verb::StallLarge, _) => Fault { stalls_large: true, ..before },
            (Verb::Throttle(mbit), _) => Fault { mbit_per_s: Some(mbit), ..before },
            (Verb::Loss(loss_percent), _) => Fault { loss_percent, ..before },
            (Verb::Delay(delay_ms), _) => Fault { delay_ms, ..before },
            (Verb::Cut, _) => Fault { cut: self.faults.cuts, ..before },
            (Verb::Heal, Some(child)) => {
                child.act(Action::Heal).await;
                Fault::default()
            }
            (Verb::Heal, None) => {
                self.faults.nodes.remove(&node);
                self.set_links();
                return self.restart(node);
            }
        };

        match after == Fault::default() {
            true => self.faults.nodes.remove(&node),
            false => self.faults.nodes.insert(node, after),
        };
        Ok(after != before)
    }

    /// Starts a node again. Returns `false` for a node that was removed from the cluster.
    fn restart(&mut self, node: u32) -> Result<bool, String> {
        let Some(place) = self.members().into_iter().find(|place| place.number == node).cloned() else {
            return Ok(false);
        };
        if place.ports_are_free().is_err() {
            return Err(format!("cannot restart node {node}: its ports are in use; stop the program that has them"));
        }

        self.spawn(place, None).map_err(|error| error.to_string())?;
        self.faults.restarts.insert(node, Instant::now());
        if let Some(child) = self.child(node) {
            for line in &self.faults.notes {
                child.note(line);
            }
        }
        Ok(true)
    }

    /// Ends all faults of links, so that the nodes can stop in order.
    pub(super) fn mend_links(&mut self) {
        self.faults.nodes.clear();
        self.faults.pairs.clear();
        self.set_links();
    }

    fn set_links(&self) {
        let Some(links) = &self.links else { return };
        links.wan.disturb(|from, to| self.faults.link(from, to));
    }

    fn record(&mut self, text: String, cause: &str) {
        say(&text);
        let note = Note { at_us: clock::wall_us(), text, cause: cause.to_owned() };
        let line = serde_json::to_string(&note).expect("a note has no maps") + "\n";
        for child in &self.children {
            child.note(&line);
        }

        if self.faults.notes.len() + 1 == NOTES_MAX {
            self.faults.notes.pop_front();
        }
        self.faults.notes.push_back(line);
    }

    /// Waits until the killed nodes have ended, and so have released their ports and files.
    async fn await_killed(&mut self) {
        while self.running.iter().any(|node| self.faults.of(*node).is_killed) {
            match self.ends.join_next().await {
                Some(Ok(ended)) if self.faults.of(ended.number).is_killed => drop(self.note_end(&ended)),
                Some(Ok(ended)) => self.report(&ended),
                Some(Err(_)) | None => return,
            }
        }
    }

    async fn view(&self) -> View {
        let nodes = join_all(self.members().into_iter().map(|place| self.node_view(place))).await;
        View { has_proxies: self.has_proxies(), nodes, buckets: self.stores.views() }
    }

    async fn node_view(&self, place: &Place) -> NodeView {
        let fault = self.faults.of(place.number);
        let pid = self.child(place.number).map(|child| child.pid);
        let (state, reason) = match pid {
            None if fault.is_killed => (State::Killed, None),
            None if fault.is_stopped => (State::Stopped, None),
            None => (State::Exited, Some(format!("see {}", place.log().display()))),
            Some(_) if fault.is_stopped => (State::Stopping, None),
            Some(_) if fault.is_paused || fault.stutters => (State::Paused, None),
            Some(_) => match timeout(HEALTH_TIMEOUT, http::ask_health(&self.transport(), place.http_address())).await {
                Ok(Ok((200, text))) if self.faults.expects_links(place.number) && http::is_waiting(&text) => {
                    (State::Unready, Some("it is connecting to the other nodes".to_owned()))
                }
                Ok(Ok((200, _))) => (State::Up, None),
                Ok(Ok((_, reason))) => (State::Unready, Some(reason)),
                Ok(Err(error)) => (State::Unready, Some(error.to_string())),
                Err(_) => (State::Unready, Some("no answer from the HTTP port".to_owned())),
            },
        };

        let node = place.number;
        let region = place.region.clone();
        let zone = place.zone.clone();
        let endpoint = place.client_address();
        let delay_ms = fault.delay_ms;
        let cut = fault.cut != 0;
        NodeView { node, region, zone, endpoint, pid, state, reason, delay_ms, cut, faults: self.faults.describe(node) }
    }

    fn members(&self) -> Vec<&Place> {
        self.places.iter().filter(|place| !place.is_removed()).collect()
    }

    fn child(&self, node: u32) -> Option<&Child> {
        self.children.iter().find(|child| child.place.number == node)
    }

    pub(super) fn has_proxies(&self) -> bool {
        self.links.as_ref().is_some_and(|links| links.is_complete)
    }
}
