//! Checks that the other nodes have the same time, before a node starts its clock.
//!
//! A start persists a clock bound and derives closed timestamps from it, which bind all later runs too. After a start
//! with a clock far ahead, the node could assign no mutation IDs and accept no writes for as long as the clock was
//! ahead.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use trefoil_cluster::liveness::OwnClock;
use trefoil_meta::metadata::Level;
use trefoil_meta::ring::Ring;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use crate::clock;
use crate::features::clock::timekeeping::{ClockBoundFile, Timekeeper};
use crate::net::rpc::PeerRpc;

/// How far ahead the clock may be at a start, in microseconds. The closed timestamps that the node then issues still
/// lie in the past.
const AHEAD_MAX_US: i64 = 30_000_000;

/// How long another node may take to report its time.
const ASK_PATIENCE: Duration = Duration::from_secs(1);

/// The pause before the other nodes are asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts the node's time, once its clock is not far ahead.
pub(super) async fn start_clock(
    rpc: &dyn PeerRpc,
    ring: &Ring,
    own: NodeId,
    file: &ClockBoundFile,
) -> trefoil_model::Result<Timekeeper> {
    let clock_bound = file.read()?;
    wait(rpc, ring, own, clock_bound).await;
    Ok(Timekeeper::open(file, clock_bound))
}

/// Waits while this node's clock is far ahead of those of the nodes that answer. `ceiling` is its persisted clock bound.
async fn wait(rpc: &dyn PeerRpc, ring: &Ring, own: NodeId, clock_bound: Stamp) {
    loop {
        let others: Vec<NodeId> = ring.members().map(|node| node.id).filter(|id| *id != own).collect();
        let answers = join_all(others.into_iter().map(|node| ahead_us(rpc, node))).await;
        let offsets: Vec<i64> = answers.into_iter().flatten().collect();
        let Some(off_us) = too_far_ahead(&offsets, clock::wall_us().saturating_sub(clock_bound.0)) else { return };

        tracing::error!(
            ahead_ms = off_us / 1_000,
            nodes_that_answer = offsets.len(),
            "this node's clock is ahead of the others'; it starts once that is corrected (if only one node answers, \
             check that node's clock too, or start a third node)"
        );
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// How far this node's clock is ahead, if that forbids the start. `down_us` is how long the node was down by that clock.
///
/// A single peer is not a majority, but it is trusted anyway, unless its time is before this node's last stop.
fn too_far_ahead(offsets: &[i64], down_us: i64) -> Option<i64> {
    let off_us = match (offsets, OwnClock::Right.judge(offsets)) {
        ([only], _) if down_us.saturating_add(*only) > -AHEAD_MAX_US => only.saturating_neg(),
        (_, OwnClock::Off(off_us)) => off_us,
        (_, OwnClock::Right) => 0,
    };
    (off_us > AHEAD_MAX_US).then_some(off_us)
}

/// The report of a starting node. It has only the clock and the build's level, for other nodes that start at the same time.
pub(super) fn report_while_starting() -> Bytes {
    let report = v1::NodeReport { clock_us: clock::wall_us(), level_max: Level::NEWEST.0, ..v1::NodeReport::default() };
    report.encode_to_vec().into()
}

/// How far the clock of `node` is ahead of this node's, in microseconds, corrected by half of the round trip.
async fn ahead_us(rpc: &dyn PeerRpc, node: NodeId) -> Option<i64> {
    let asked = clock::now();
    let body = rpc.call(node, v1::CallKind::Report, Bytes::new(), ASK_PATIENCE).await.ok()?;
    let their_us = v1::NodeReport::decode(body).ok()?.clock_us;
    let way_us = clock::now().since_us(asked) as i64 / 2;
    Some(their_us.saturating_add(way_us).saturating_sub(clock::wall_us()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: i64 = 3_600_000_000;

    #[test]
    fn a_majority_or_a_plausible_single_peer_forbids_the_start() {
        assert_eq!(too_far_ahead(&[], HOUR_US), None);
        assert_eq!(too_far_ahead(&[-HOUR_US, -HOUR_US], 0), Some(HOUR_US));
        assert_eq!(too_far_ahead(&[-HOUR_US, 0], HOUR_US), None);
        assert_eq!(too_far_ahead(&[-20_000_000, -20_000_000], HOUR_US), None);
        assert_eq!(too_far_ahead(&[-HOUR_US], HOUR_US), Some(HOUR_US));
        assert_eq!(too_far_ahead(&[-HOUR_US], 0), None, "the peer's time is before this node's last stop");
    }
}
