//! Failure detection. A peer is alive if heartbeats pass in both directions on at least one connection.
//!
//! ```text
//! each link    heartbeats both ways, twice a second ──► Accrual: is the peer silent?   ┐
//!              the peer reports how long it has received none ──► is the peer deaf?    ├─► alive: one link is healthy
//!              refused, reset or closed ──► down at once                               ┘
//! each peer    its clock, half a round trip ago ──► Offsets ──► OwnClock::judge
//! ```
//!
//! A slow peer is not dead: it still receives requests, but is tried last (`coordinator/plan.rs`), as is one on
//! `probation`. Liveness only routes requests. Membership is recorded in the metadata log, where a spare may replace a
//! node after a long silence.

mod accrual;
pub mod backlog;
mod clocks;
mod links;
pub mod probation;
mod steps;
#[cfg(test)]
mod tests;
mod trusted;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Instant, NodeId};

pub use accrual::{Accrual, HEARTBEAT_US, LOOK_MAX_US, SILENCE_MAX_US};
pub use clocks::{OFF_US, Offsets, OwnClock, RIGHT_US};
pub use links::{Tie, ties};
pub use steps::{PeerClock, STEP_FOLLOWED_MAX_US, STEP_HELD_US, StepGuard, StepVerdict};
pub use trusted::{GAIN_TRUSTED_MAX_US, PROBATION_US, TrustedTime, majority_ahead_us};

/// A peer is deaf on a link if it reports twice in a row that it has received nothing for longer than this, in
/// microseconds.
pub const DEAF_US: u64 = 1_500_000;

/// Identifies one connection to a peer. There may be several, one per runtime of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(u64);

/// The liveness state of all peers.
#[derive(Debug, Default)]
pub struct Liveness {
    peers: BTreeMap<NodeId, Peer>,
    links: u64,
    own_clock: OwnClock,
}

#[derive(Debug, Default)]
struct Peer {
    links: BTreeMap<LinkId, Link>,
    offsets: Offsets,
    round_trip_us: Option<u64>,
    /// Why the last connection ended, or could not be made.
    reason: Option<String>,
    /// Whether another node reports that it receives this peer's heartbeats.
    is_vouched: bool,
    was_alive: bool,
    /// When the peer last changed between alive and not alive, or else when a refresh first saw it.
    since: Option<Instant>,
}

#[derive(Debug)]
struct Link {
    accrual: Accrual,
    /// The number of consecutive heartbeats in which the peer reported that it receives nothing.
    deaf: u32,
}

/// A heartbeat received from a peer over one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Heartbeat {
    /// How long the peer has received nothing from this node on the link, in microseconds, if it reports that.
    pub unheard_us: Option<u64>,
    /// The time from this node's last heartbeat to this one, minus the time that the peer held it, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How far the peer's clock was ahead when this heartbeat arrived, in microseconds.
    pub ahead_us: i64,
}

/// The liveness of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The peer is alive and is sent requests.
    Alive,
    /// There are connections to the peer, but none is healthy.
    Silent,
    /// There is no connection.
    Unlinked,
}

/// A peer as this node sees it.
#[derive(Debug, Clone, PartialEq)]
pub struct View {
    /// The peer.
    pub node: NodeId,
    /// The peer's liveness.
    pub state: State,
    /// The reason why it is not considered alive.
    pub reason: Option<String>,
    /// How long it has been alive, or not alive, in microseconds.
    pub for_us: u64,
    /// The suspicion level of its best connection, as a power of ten.
    pub phi: f64,
    /// The last round trip, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How far its clock is ahead of this node's, in microseconds.
    pub ahead_us: Option<i64>,
}

impl State {
    /// The name of the state.
    pub fn name(self) -> &'static str {
        match self {
            State::Alive => "alive",
            State::Silent => "silent",
            State::Unlinked => "unlinked",
        }
    }
}

impl Liveness {
    /// Registers a new link, after its handshake with the peer has completed.
    pub fn connected(&mut self, node: NodeId, now: Instant) -> LinkId {
        self.links += 1;
        let id = LinkId(self.links);
        let link = Link { accrual: Accrual::new(now), deaf: 0 };
        self.peers.entry(node).or_default().links.insert(id, link);
        id
    }

    /// Removes a closed link and records the reason. Losing the last link takes effect at once, without a timeout.
    pub fn disconnected(&mut self, node: NodeId, link: LinkId, reason: String) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.links.remove(&link);
            peer.reason = Some(reason);
        }
    }

    /// Records why a connection attempt failed.
    pub fn refused(&mut self, node: NodeId, reason: String) {
        self.peers.entry(node).or_default().reason = Some(reason);
    }

    /// Records that a message from the peer arrived on a link.
    pub fn heard(&mut self, node: NodeId, link: LinkId, now: Instant) {
        if let Some(link) = self.link(node, link) {
            link.accrual.heard(now);
        }
    }

    /// Records a heartbeat from the peer on a link.
    pub fn heartbeat(&mut self, node: NodeId, link: LinkId, heartbeat: Heartbeat, now: Instant) {
        let Some(link) = self.link(node, link) else { return };
        link.accrual.heartbeat(now);
        if let Some(unheard_us) = heartbeat.unheard_us {
            link.deaf = if unheard_us > DEAF_US { link.deaf + 1 } else { 0 };
        }

        let Some(peer) = self.peers.get_mut(&node) else { return };
        if let Some(round_trip_us) = heartbeat.round_trip_us {
            peer.round_trip_us = Some(round_trip_us);
            // The heartbeat was sent at an unknown moment of the round trip, so count only the offset that is certain.
            let least = heartbeat.ahead_us;
            let most = heartbeat.ahead_us.saturating_add_unsigned(round_trip_us);
            peer.offsets.measured(0.clamp(least, most));
        }
    }

    /// Checks a link, and returns the reason if it must be closed. The task that reads the link must call this when no
    /// input is pending, more often than every [`LOOK_MAX_US`].
    pub fn fault(&mut self, node: NodeId, link: LinkId, now: Instant) -> Option<String> {
        let link = self.link(node, link)?;
        link.accrual.looked(now);
        if link.is_deaf() {
            return Some("its heartbeats arrive, but it does not receive this node's".to_owned());
        }
        let silence_ms = link.accrual.silence_us(now) / 1_000;
        link.accrual.is_silent(now).then(|| format!("no heartbeat for {silence_ms} ms"))
    }

    /// Whether the peer is considered alive, and is therefore sent requests.
    pub fn is_alive(&self, node: NodeId, now: Instant) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_alive(now))
    }

    /// Whether heartbeats pass between this node and the peer itself.
    pub fn is_linked(&self, node: NodeId, now: Instant) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_linked(now))
    }

    /// The number of open links.
    pub fn links(&self) -> usize {
        self.peers.values().map(|peer| peer.links.len()).sum()
    }

    /// Sets the peers that count as alive without a link, because other nodes receive their heartbeats.
    pub fn vouch(&mut self, nodes: &BTreeSet<NodeId>) {
        for peer in self.peers.values_mut() {
            peer.is_vouched = false;
        }
        for node in nodes {
            self.peers.entry(*node).or_default().is_vouched = true;
        }
    }

    /// Forgets the peers that are no longer members.
    pub fn forget(&mut self, is_former: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| !is_former(*node));
    }

    /// Re-evaluates which peers are alive and whether this node's clock is wrong, and returns the live peers. Call it a
    /// few times a second, because silence causes no event.
    pub fn refresh(&mut self, now: Instant) -> Vec<NodeId> {
        let mut alive = Vec::new();
        let mut offsets = Vec::new();

        for (node, peer) in &mut self.peers {
            let is_alive = peer.is_alive(now);
            if is_alive != peer.was_alive || peer.since.is_none() {
                (peer.was_alive, peer.since) = (is_alive, Some(now));
            }
            if is_alive {
                alive.push(*node);
                offsets.extend(peer.ahead_us(now));
            }
        }

        self.own_clock = self.own_clock.judge(&offsets);
        alive
    }

    /// Corrects earlier measurements after this node's clock has stepped forward by `step_us`.
    pub fn own_clock_stepped(&mut self, step_us: i64) {
        for peer in self.peers.values_mut() {
            peer.offsets.own_clock_stepped(step_us);
        }
        if let OwnClock::Off(off_us) = &mut self.own_clock {
            *off_us = off_us.saturating_add(step_us);
        }
    }

    /// The verdict on this node's clock at the last check.
    pub fn own_clock(&self) -> OwnClock {
        self.own_clock
    }

    /// The known peers, as this node sees them.
    pub fn views(&self, now: Instant) -> impl Iterator<Item = View> {
        self.peers.iter().map(move |(node, peer)| peer.view(*node, now))
    }

    /// The latest heartbeat round trip to `node`, in microseconds.
    pub fn round_trip_us(&self, node: NodeId) -> Option<u64> {
        self.peers.get(&node)?.round_trip_us
    }

    fn link(&mut self, node: NodeId, link: LinkId) -> Option<&mut Link> {
        self.peers.get_mut(&node)?.links.get_mut(&link)
    }
}

impl Link {
    fn is_deaf(&self) -> bool {
        self.deaf >= 2
    }

    fn is_healthy(&self, now: Instant) -> bool {
        !self.is_deaf() && !self.accrual.is_silent(now)
    }
}

impl Peer {
    fn is_linked(&self, now: Instant) -> bool {
        self.links.values().any(|link| link.is_healthy(now))
    }

    fn is_alive(&self, now: Instant) -> bool {
        self.is_vouched || self.is_linked(now)
    }

    /// The peer's clock offset. It is `None` for a peer that is alive only by report, because its last measurement is
    /// outdated.
    fn ahead_us(&self, now: Instant) -> Option<i64> {
        self.offsets.now().filter(|_| !self.is_vouched || self.is_linked(now))
    }

    fn view(&self, node: NodeId, now: Instant) -> View {
        let state = match (self.is_alive(now), self.links.is_empty()) {
            (true, _) => State::Alive,
            (false, false) => State::Silent,
            (false, true) => State::Unlinked,
        };
        let reason = match state {
            State::Alive => None,
            State::Silent => Some("no heartbeat received".to_owned()),
            State::Unlinked => self.reason.clone().or_else(|| Some("not connected yet".to_owned())),
        };

        let least = |least: f64, link: &Link| least.min(link.accrual.phi(now));
        let phi = if self.links.is_empty() { 0.0 } else { self.links.values().fold(f64::INFINITY, least) };
        View {
            node,
            state,
            reason,
            for_us: self.since.map_or(0, |since| now.since_us(since)),
            phi,
            round_trip_us: self.round_trip_us,
            ahead_us: self.ahead_us(now),
        }
    }
}
