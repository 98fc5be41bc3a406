//! Decides when a node is ready, meaning fully connected to its peers, so that a rolling restart may stop the next one.
//!
//! Once ready, a node stays ready until it is cut off, because the restart of one node must not make the others
//! unready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::Epoch;
use trefoil_model::NodeId;

use crate::clock;
use crate::coordinate::{Lane, Shared};
use crate::features::status::admin::availability::{cut_off, names};
use crate::metadata_log::{MetadataLog, RaftLog};

/// How often readiness is decided.
const INTERVAL: Duration = Duration::from_millis(100);

/// A node that knows of newer metadata and applies none for this long raises an alarm, in microseconds.
const METADATA_LAG_MAX_US: u64 = 10_000_000;

/// Runs until it is dropped.
pub(super) async fn watch(lanes: Vec<Arc<Lane>>, log: Arc<RaftLog>) {
    let shared = lanes[0].shared();
    let mut previous = Epoch::default();
    let mut progressed = clock::now();
    let mut ticks = clock::in_step(INTERVAL);
    loop {
        let served = shared.cluster.load().epoch();
        let behind = behind(shared, served, log.state().epoch());
        if behind.is_none() || served != previous {
            (previous, progressed) = (served, clock::now());
        }
        let lag = behind.clone().filter(|_| clock::now().since_us(progressed) > METADATA_LAG_MAX_US);

        let mut obstacle = cut_off(shared.cluster.load().ring(), shared.identity.node, &shared.peers.alive());
        if obstacle.is_none() && shared.peers.obstacle().is_some() {
            obstacle = unlinked(&lanes).or(behind);
        }

        shared.peers.set_readiness(obstacle, lag);
        ticks.tick().await;
    }
}

/// Names the peers that are not known to be down, and lack a link to or from this node on some lane.
fn unlinked(lanes: &[Arc<Lane>]) -> Option<String> {
    let alive = lanes[0].shared().peers.alive();
    let links = lanes.iter().flat_map(|lane| lane.standing_links());
    let pending = links.filter(|link| !link.was_dialled() || (alive.contains(&link.node) && !link.is_mutual()));
    let nodes: BTreeSet<NodeId> = pending.map(|link| link.node).collect();
    (!nodes.is_empty()).then(|| {
        format!("the links to and from {} are not all open; if this lasts, see `trefoil status`", names(&nodes))
    })
}

/// Returns a message if requests use older metadata than this node's log or a live peer has.
fn behind(shared: &Shared, served: Epoch, logged: Epoch) -> Option<String> {
    let newest = shared.peers.alive().iter().filter_map(|node| shared.peers.epoch_of(*node)).fold(logged, Epoch::max);
    (served < newest).then(|| {
        let step = if served < logged { "applied" } else { "stored" };
        format!(
            "this node serves the schema and ring of epoch {served}, and has not {step} epoch {newest}; if this lasts, \
             check its disk and its log"
        )
    })
}
