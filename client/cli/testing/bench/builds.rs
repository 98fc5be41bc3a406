//! Finds development builds, whose speed says nothing about a release.

use std::time::Duration;

use tokio::time::timeout;
use trefoil_driver::Client;

use crate::terminal::output::count;

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// A warning if this program or a node is not optimized. If the nodes' status is denied or late, the nodes are ignored,
/// so that the load still runs.
pub async fn build_warning(client: &Client) -> Option<String> {
    let status = timeout(STATUS_TIMEOUT, client.status()).await.ok().and_then(Result::ok).unwrap_or_default();
    let nodes = status.nodes.iter().filter(|node| node.report.as_ref().is_some_and(|report| report.unoptimized));

    let programs = match (cfg!(debug_assertions), nodes.count()) {
        (false, 0) => return None,
        (true, 0) => "this program".to_owned(),
        (false, nodes) => count(nodes, "node"),
        (true, nodes) => format!("this program and {}", count(nodes, "node")),
    };
    Some(format!(
        "the build of {programs} is not optimized; to measure performance, install a package, or run \
         `cargo build --release` and use the programs in target/release"
    ))
}
