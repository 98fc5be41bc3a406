//! Faults that destroy data on one node. Each lasts until the node has rebuilt it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::injector::Injector;
use crate::cluster::{Cluster, Extent, Node, entries};
use crate::swarm::Switch;
use crate::trace::trace;
use crate::wait::{until, within};

/// If the nodes take longer to catch up, no disk is reverted.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);

/// Flips a bit in an SSTable or an index file.
pub async fn damage_file(injector: &mut Injector) -> Option<()> {
    let cluster = injector.cluster.clone();
    let _spare_copy = cluster.try_spare_copy()?;
    let node = injector.free_node()?;

    cluster.admin_builder().connect().await.ok()?.flush(None).await.ok()?;
    let mut paths = entries(&node.data_directory().join("store/data"));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "sst" || extension == "idx"));

    let path = paths.choose(&mut injector.random)?;
    let file = File::options().read(true).write(true).open(path).ok()?;
    let size = file.metadata().unwrap().len();
    let offset = injector.random.random_range(0..=size.checked_sub(1)?);
    let _fault = injector.begin(Extent::node(&node), format!("{} at byte {offset} of {size}", path.display()));

    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << injector.random.random_range(0..8)], offset).unwrap();
    injector.hold().await;

    // Unnoticed damage could add up with the next loss. A node notices a shorter SSTable within seconds.
    if path.extension()? == "sst" {
        until(&format!("{node} has replaced {}", path.display()), async || {
            if node.is_gone() || !path.exists() {
                return Ok(());
            }
            file.set_len(offset).unwrap();
            Err("it is still there")
        })
        .await;
    }
    until_rebuilt(&cluster, &node).await;
    Some(())
}

/// Starts a node from an older copy of its directory, as `docs/recovery.md` describes it.
pub async fn revert_disk(injector: &mut Injector) -> Option<()> {
    let cluster = injector.cluster.clone();
    let node = injector.free_node().filter(|_| cluster.shape.has_spare_copy)?;

    trace!("fault: {node} is restarted to copy its directory");
    let restart = cluster.incidents.begin(Switch::Kill, Extent::node(&node));
    let image = node.take_image();
    node.start();
    drop(restart);

    injector.hold_ms(&[2_000..3_000, 3_000..8_000]).await.then_some(())?;
    tokio::select! {
        biased;
        () = cluster.setup.reach.until_due(&[Switch::RevertedDisk]) => {}
        is_complete = injector.hold_ms(&[0..10_000, 10_000..50_000]) => is_complete.then_some(())?,
    }

    // The exception `hidden-rollback` applies unless the other nodes can be reached.
    let _spare_copy = cluster.try_spare_copy()?;
    let calm = injector.calm_others().await;
    let control = node.control.try_lock().ok().filter(|_| node.is_member())?;
    within(CATCH_UP_MAX, async || cluster.check_caught_up().await).await.ok()?;

    let _fault = injector.begin(Extent::node(&node), &node);
    node.put_back(image);
    fs::write(node.data_directory().join("metadata/recovering"), "").unwrap();
    node.start();
    until_healthy(&cluster, &node, "/healthz").await;
    drop((control, calm));

    until_rebuilt(&cluster, &node).await;
    Some(())
}

async fn until_rebuilt(cluster: &Cluster, node: &Node) {
    until_healthy(cluster, node, "/healthz?caught-up").await;
}

async fn until_healthy(cluster: &Cluster, node: &Node, path: &str) {
    let check = async || if node.is_gone() { Ok(()) } else { cluster.http(node, path).await.map(drop) };
    until(&format!("{node} has recovered from its loss of data"), check).await;
}
