//! Advances the drained watermark, so that log chunks reach to a few seconds ago instead of
//! `replication.closed_behind_s`.
//!
//! The core's [`DrainRounds`] decides; this file makes the calls.
//!
//! Once all nodes are drained, every acknowledged write up to the candidate is in the logs of the replicas that counted
//! for it, and no other will be acknowledged. A restore needs no more than that. Closed timestamps stay as they are, so
//! no record is refused and nothing is persisted.
//!
//! A round costs one small call per node. While a node is down there are no rounds, and chunks fall back to the closed
//! timestamp.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_backup::archive::DrainRounds;
use trefoil_meta::metadata::Epoch;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use super::BackupContext;
use crate::clock;
use crate::peers::{epoch_from_proto, epoch_to_proto};

/// Rounds per `backup.log_every_s`.
const ROUNDS_PER_CHUNK: u32 = 3;

/// The shortest pause between two rounds.
const ROUND_MIN: Duration = Duration::from_millis(500);

pub(super) async fn run(context: Arc<BackupContext>) {
    let settings = &context.archive.settings;
    // The interval of the uploads would then outweigh the gain.
    if settings.log_every >= settings.closed_behind {
        return;
    }
    let pause = ROUND_MIN.max(settings.log_every / ROUNDS_PER_CHUNK);
    let mut rounds = DrainRounds::default();
    loop {
        clock::sleep_about(pause).await;

        let state = context.shared.cluster.load_full();
        let alive = Arc::clone(&context.shared.peers.alive());
        let round = rounds.begin(&state, context.own(), |node| alive.contains(&node), Stamp(clock::stamp_us()));
        let Some(round) = round else { continue };

        let question = v1::DrainRound { candidate_us: round.candidate.0, drained_us: round.drained.0 };
        let mut calls = Vec::with_capacity(round.nodes.len());
        for node in &round.nodes {
            calls.push(context.ask_drained(*node, question));
        }

        let answers = join_all(calls).await;
        rounds.finish(&round, &answers);
    }
}

impl BackupContext {
    /// The version of a node's metadata, if it answers that it is drained.
    async fn ask_drained(&self, node: NodeId, round: v1::DrainRound) -> Option<Epoch> {
        let answer: v1::DrainAnswer = if node == self.own() {
            self.answer_drain(round).await
        } else {
            let call = v1::BackupCall { drain: Some(round), ..v1::BackupCall::default() };
            self.call(node, &call).await.ok()?
        };
        answer.epoch.as_ref().filter(|_| answer.is_drained).map(epoch_from_proto)
    }

    /// This node's side of a round.
    pub(crate) async fn answer_drain(&self, round: v1::DrainRound) -> v1::DrainAnswer {
        // After a power loss, this node may lack `periodic` writes that it acknowledged, until it has fetched them.
        if self.shared.replication.catching_up().is_none() {
            self.archive.set_drained(Stamp(round.drained_us));
        }
        let is_drained = match &self.early_close {
            Some(early_close) => early_close.is_drained(Stamp(round.candidate_us)).await,
            None => false,
        };
        let epoch = self.shared.cluster.load().epoch();
        v1::DrainAnswer { is_drained, epoch: Some(epoch_to_proto(epoch)) }
    }
}
