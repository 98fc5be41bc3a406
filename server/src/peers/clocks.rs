//! The state of the other nodes' clocks that heartbeats report, besides their offsets: held steps and the catch-up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use trefoil_cluster::liveness::{PeerClock, State};
use trefoil_model::catch_up::CatchUp;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use super::Peers;
use crate::clock;

/// Steps of system clocks that nodes hold, in microseconds; 0 for none.
#[derive(Default)]
pub(super) struct Steps {
    of_peers: Mutex<BTreeMap<NodeId, i64>>,
    /// This node's step, if no majority shares it.
    unshared: AtomicI64,
}

impl Peers {
    /// Records the clock information in a heartbeat of `node`.
    pub(super) fn heard_clock(&self, node: NodeId, ping: &v1::Ping) {
        self.steps.of_peers.lock().insert(node, ping.held_step_us);
        self.extend_catch_up(CatchUp { end_us: ping.catch_up_end_us });
    }

    /// Adopts a catch-up if it ends later than the present one. Heartbeats carry it to the other nodes.
    pub(crate) fn extend_catch_up(&self, catch_up: CatchUp) {
        if clock::extend_catch_up(catch_up) {
            tracing::warn!(until = %Stamp(catch_up.end_us), "timestamps run ahead of the clock until it has caught up");
            self.changes.send_modify(|version| *version += 1);
        }
    }

    /// The clocks of the live peers.
    pub(crate) fn clocks(&self) -> Vec<PeerClock> {
        let views = self.views();
        let steps = self.steps.of_peers.lock();
        let alive = views.into_iter().filter(|view| view.state == State::Alive);
        let held_step_us = |node: NodeId| steps.get(&node).copied().unwrap_or(0);
        alive
            .filter_map(|view| Some(PeerClock { ahead_us: view.ahead_us?, held_step_us: held_step_us(view.node) }))
            .collect()
    }

    /// Records that this node's time has moved ahead by `step_us`.
    pub(crate) fn own_clock_stepped(&self, step_us: i64) {
        self.liveness.lock().own_clock_stepped(step_us);
        self.refresh();
    }

    /// Sets the step of this node's system clock that no majority shares; 0 for none.
    pub(crate) fn set_unshared_step(&self, step_us: i64) {
        self.steps.unshared.store(step_us, Ordering::Relaxed);
    }

    /// How far the system clock is ahead of the majority's, in microseconds, if it is off.
    pub(crate) fn system_clock_off(&self) -> Option<i64> {
        let step_us = self.steps.unshared.load(Ordering::Relaxed);
        Some(self.own_clock_off().unwrap_or(0).saturating_add(step_us)).filter(|off_us| *off_us != 0)
    }

    /// The physical part of HLC timestamps, by the clocks of the majority.
    pub(crate) fn stamp_us(&self) -> i64 {
        clock::catch_up().stamp_us(self.wall_us())
    }
}
