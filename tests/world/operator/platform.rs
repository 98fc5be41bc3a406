//! A platform that knows nothing of rings. It starts machines until each zone has as many as the cluster wants, and
//! switches off or destroys a machine only if that machine says that it is removable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value as Json;
use trefoil_proto::v1::{Membership, RingMember};

use super::Operator;
use super::terminal::{items, text};
use crate::cluster::{Cluster, Node};
use crate::trace::{elapsed, trace};
use crate::wait::until;

/// The option `--keep-parked`. The platform keeps a disk for as long. No history has a pause of about this length.
pub const KEEP_PARKED: Duration = Duration::from_secs(36 * 3_600);

/// A parked spare that was switched on is not asked for this long, so that the cluster can take it back.
const START_GRACE: Duration = Duration::from_secs(10);

const TOKEN_VALID_S: u32 = 366 * 86_400;
const TOKEN_USES: u32 = 1_000;

/// What the platform knows of one generation. Times are those of the trace.
#[derive(Default)]
pub struct Platform {
    /// All new machines join with it.
    token: RefCell<Option<String>>,
    /// When each machine was switched off or destroyed, unless it was started again.
    removed: RefCell<BTreeMap<u32, Duration>>,
    switched_on: RefCell<BTreeMap<u32, Duration>>,
}

impl Platform {
    /// Call it when the cluster is lost.
    pub fn forget(&self) {
        self.token.take();
        self.removed.take();
        self.switched_on.take();
    }

    /// For how long a machine has been switched off or destroyed. `None` if it runs, or has died.
    pub fn removed_for(&self, id: u32) -> Option<Duration> {
        self.removed.borrow().get(&id).map(|since| elapsed() - *since)
    }

    /// A machine that dies before the cluster has taken it back stays parked, as if it had not been switched on.
    pub fn count_as_removed(&self, id: u32) {
        self.removed.borrow_mut().entry(id).or_insert_with(elapsed);
    }
}

/// Removes all removable machines, and starts one in each zone that lacks any. `target` is that of `ring status`.
pub async fn adjust(operator: &Operator<'_>, target: &Json) {
    let cluster = operator.cluster;
    let nodes = cluster.nodes();
    let removed = join_all(nodes.iter().map(|node| remove_if_removable(operator, node))).await;
    check_removals(cluster, &Vec::from_iter(removed.into_iter().flatten())).await;

    for wanted in items(&target["zones"]) {
        let region = text(&wanted["region"]);
        let zone = text(&wanted["zone"]);
        let running = cluster.nodes().iter().filter(|node| node.is_in(&region, &zone)).count();
        if (running as u64) < wanted["machines_wanted"].as_u64().unwrap() {
            start(operator, &region, &zone).await;
        }
    }
}

/// Returns the node's ID if it was removed.
async fn remove_if_removable(operator: &Operator<'_>, node: &Node) -> Option<u32> {
    let is_starting =
        operator.platform.switched_on.borrow().get(&node.id).is_some_and(|at| elapsed() < *at + START_GRACE);
    if is_starting || node.control.try_lock().is_err() {
        return None;
    }

    // The control keeps faults away from the node, so it is taken only after a first answer.
    let ask = async || operator.cluster.http(node, "/healthz?removable").await.ok();
    ask().await?;
    let _control = node.control.try_lock().ok()?;
    ask().await?;

    let keeps_disk = !operator.one_in(4);
    trace!("platform: {node} is removable, and is {}", if keeps_disk { "switched off" } else { "destroyed" });
    operator.platform.removed.borrow_mut().insert(node.id, elapsed());
    node.switch_off(operator.one_in(2)).await;
    if !keeps_disk {
        node.destroy();
    }
    Some(node.id)
}

/// The cluster must have needed none of these machines.
async fn check_removals(cluster: &Cluster, removed: &[u32]) {
    if removed.is_empty() {
        return;
    }

    for member in until("the members are listed", async || members(cluster).await).await {
        let is_needed = member.membership() != Membership::Spare || member.vnodes > 0 || member.voter;
        assert!(!(is_needed && removed.contains(&member.id)), "broken promise `removable`: {member:?}");
    }
}

/// From the latest metadata. `node list` may lag.
pub async fn members(cluster: &Cluster) -> Result<Vec<RingMember>, String> {
    let admin = cluster.admin_builder().connect().await.map_err(|error| error.to_string())?;
    admin.latest_nodes().await.map_err(|error| error.to_string())
}

/// Usually switches a machine on if the zone has one, and otherwise adds a new one.
async fn start(operator: &Operator<'_>, region: &str, zone: &str) {
    let Operator { cluster, platform, .. } = operator;
    let is_kept = |node: &Arc<Node>| platform.removed_for(node.id).is_some_and(|time| time < KEEP_PARKED);
    let (kept, expired): (Vec<_>, Vec<_>) = cluster.switched_off().into_iter().partition(is_kept);
    expired.iter().for_each(|node| node.destroy());

    let parked = operator.choose(kept.into_iter().filter(|node| node.is_in(region, zone)));
    if let Some(node) = parked.filter(|_| !operator.one_in(5)) {
        trace!("platform: {node} is switched on");
        platform.removed.borrow_mut().remove(&node.id);
        cluster.switch_on(&node).await;
        platform.switched_on.borrow_mut().insert(node.id, elapsed());
        return;
    }

    let known = platform.token.borrow().clone();
    let token = match known {
        Some(token) => token,
        None => cluster.create_token(TOKEN_VALID_S, TOKEN_USES).await,
    };
    platform.token.replace(Some(token.clone()));
    cluster.join_with(&token, region, zone).await;
}
