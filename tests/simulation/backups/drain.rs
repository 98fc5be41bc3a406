//! The rounds of the drained watermark. The nodes are asked one after the other, so faults fall between the answers.

use trefoil_backup::archive::{DrainRound, DrainRounds};
use trefoil_cluster::repair::FetchTiming;
use trefoil_meta::metadata::Epoch;
use trefoil_model::{Instant, NodeId, Stamp};

use crate::cluster::Cluster;
use crate::faults::AHEAD_US;
use crate::node::{Node, Process};
use crate::scheduler::{EPOCH_US, Sim};
use crate::shape::place_of;

/// What a running node knows of the watermark.
#[derive(Default)]
pub struct Drain {
    rounds: DrainRounds,
    /// The round that it runs, and the answers so far.
    open: Option<(DrainRound, Vec<Option<Epoch>>)>,
    /// What its next chunk may claim.
    pub(super) through: Stamp,
}

impl Cluster {
    /// Lets a node begin a round, ask the next node, or end the round.
    pub(super) fn step_drain(&mut self, at: usize) {
        let (sim, nodes) = (&mut self.sim, &mut self.nodes);
        if nodes[at].process.is_none() {
            return;
        }
        let Some((round, mut answers)) = nodes[at].archiver().drain.open.take() else {
            return nodes[at].begin_drain_round(sim);
        };
        let Some(peer) = round.nodes.get(answers.len()).copied().map(place_of) else {
            return nodes[at].archiver().drain.rounds.finish(&round, &answers);
        };
        let is_reached = nodes[peer].process.is_some() && (peer == at || sim.network.is_passable(at, peer));
        answers.push(if is_reached { nodes[peer].answer_drain(sim, &round) } else { None });
        nodes[at].archiver().drain.open = Some((round, answers));
    }
}

impl Node {
    fn begin_drain_round(&mut self, sim: &mut Sim) {
        // Only new nodes and lost clock bounds need the candidate to lag. Without the lag, more writes straddle it.
        let lead_us = if sim.shape.is_moving || sim.shape.is_losing { 0 } else { DrainRounds::CANDIDATE_BEHIND_US };
        let (own, state, now) = (self.id(), self.state.clone(), Instant(sim.now_us));
        let time = Stamp(self.wall_us(sim) + lead_us);
        let Process { liveness, archiver: Some(archiver), .. } = self.running() else { unreachable!() };
        let is_alive = |node: NodeId| node == own || liveness.is_alive(node, now);
        let Some(round) = archiver.drain.rounds.begin(&state, own, is_alive, time) else { return };
        sim.backups.drained = sim.backups.drained.max(round.drained);
        archiver.drain.open = Some((round, Vec::new()));
    }

    fn answer_drain(&mut self, sim: &mut Sim, round: &DrainRound) -> Option<Epoch> {
        let (own, state, wall_us) = (self.id(), self.state.clone(), self.wall_us(sim));
        let Process { exchange, stamper, lane, archiver: Some(archiver), .. } = self.running() else { unreachable!() };
        let behind = exchange.behind(FetchTiming::default().patience_us, Instant(sim.now_us));
        let is_caught_up = behind.into_iter().chain(exchange.withdrawn()).all(|slice| state.is_learner(own, slice));
        if is_caught_up {
            archiver.drain.through = archiver.drain.through.max(round.drained);
        }
        let is_past = stamper.next(round.candidate, || wall_us).is_ok_and(|guard| guard.stamp > round.candidate);
        let is_writing = lane.in_flight.has_write_through(round.candidate);
        is_writing.then(|| sim.count("watermarks held back by writes"));
        (is_past && !is_writing).then(|| state.epoch())
    }
}

impl Sim {
    /// A write with this HLC timestamp is acknowledged. A disk that was set back has forgotten its node's answers.
    pub fn check_not_drained(&mut self, stamp: Stamp) {
        let (drained, began_us) = (self.backups.drained, (stamp.0 - EPOCH_US - AHEAD_US).max(0) as u64);
        if stamp <= drained && self.history.losses_since(began_us) == 0 {
            self.fail(format!("a write at {} is acknowledged after all were drained through {}", stamp.0, drained.0));
        }
    }
}
