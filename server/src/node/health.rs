//! Reports this node's own condition to the probation, and applies the decisions about the metadata leadership.

use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::liveness::probation::{OwnCondition, Succession};

use super::AddressBook;
use crate::clock;
use crate::coordinate::Shared;
use crate::features::clock::timekeeping::ClockBoundFile;
use crate::features::status::admin::availability::cut_off;
use crate::metadata_log::{MetadataLog, RaftLog};

const INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is dropped. The clock bound is rewritten every second, so it shows a hung disk on an idle node too.
pub(super) async fn watch(shared: Arc<Shared>, log: Arc<RaftLog>, bound: Arc<ClockBoundFile>, rpc: Arc<AddressBook>) {
    let health = &shared.peers.health;
    let mut succession = Succession::default();
    let mut ticks = clock::in_step(INTERVAL);
    loop {
        let condition = OwnCondition {
            write_failure: shared.write_failure(),
            disk_wait_us: bound.writing_for_us().max(shared.replica.sync_waited().as_micros() as u64),
            is_cut_off: cut_off(shared.cluster.load().ring(), shared.identity.node, &shared.peers.alive()).is_some(),
        };
        health.probation().observe(condition, clock::now());
        for node in rpc.take_unanswered() {
            health.probe(node);
        }

        let leader = log.leader();
        let candidacy = succession.decide(&health.probation(), leader, clock::now());
        log.set_candidacy(candidacy).await;

        ticks.tick().await;
    }
}
