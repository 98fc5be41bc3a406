//! Replays the logged batches whose coordinator has failed.

use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::requests::open_batches;
use trefoil_model::Stamp;

use crate::clock;
use crate::coordinate::Lane;
use crate::runtime::erased::spawn_blocking;

/// The shortest pause between two scans.
const PAUSE: Duration = Duration::from_secs(3);

/// The pause is at least this many times as long as the last scan, which also passes over completed batches until they
/// are purged.
const PAUSE_PER_SCAN: u64 = 30;

/// Scans this node's batch entries until the future is dropped. Runs on the runtime of `lane`.
pub(crate) async fn replay(lane: Arc<Lane>) {
    let mut pause = PAUSE;
    loop {
        clock::sleep_about(pause).await;
        let shared = lane.shared().clone();
        let started = clock::now();
        let scan = move || {
            let now = Stamp(clock::stamp_us());
            open_batches(shared.replica.store(), &shared.cluster.load_full(), shared.identity.node, now)
        };

        let open = spawn_blocking(scan).await.unwrap_or_default();
        pause = PAUSE.max(Duration::from_micros(clock::now().since_us(started) * PAUSE_PER_SCAN));
        lane.replay_batches(open);
    }
}
