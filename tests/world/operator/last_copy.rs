//! Accidents of the only replica of a keyspace. Its data is kept if a move has copied it, and otherwise the loss is named.

use std::sync::Arc;

use serde_json::Value as Json;

use super::catalog::Locked;
use super::change::Pending;
use super::restore::{self, Target};
use super::standstill::Standstill;
use super::terminal::{self, items, text};
use super::{Operator, backups, replication, ring};
use crate::cluster::{Bucket, BucketFault, Extent, Node};
use crate::excuses::Excuse;
use crate::ledger::{Effect, Loss, SECOND_US, now_us};
use crate::swarm::Switch;
use crate::trace::trace;
use crate::wait::until;

pub async fn endanger(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    let is_single = |keyspace: &str| cluster.replication.latest(keyspace).values().sum::<usize>() == 1;
    if !cluster.shape.keyspaces.keys().any(|keyspace| is_single(keyspace)) {
        return;
    }

    let standstill = Standstill::begin(operator).await;
    let Some(node) = choose_victim(operator).await else { return };
    let is_on_node = |keyspace| is_single(keyspace) && cluster.replication.regions(keyspace) == [&node.place.region];
    let entries: Vec<&Locked> = standstill.entries.iter().filter(|entry| is_on_node(entry.table.keyspace())).collect();
    let Some(keyspace) = entries.first().map(|entry| entry.table.keyspace()) else { return };

    let _during = operator.during(Switch::LastCopy);
    backups::create(operator).await;
    let is_only_keyspace = entries.iter().all(|entry| entry.table.keyspace() == keyspace);
    if is_only_keyspace && operator.picks(Switch::Replication, 2) {
        return die_while_switching(operator, keyspace, &node).await;
    }

    if operator.one_in(2) {
        start_from_old_directory(operator, &entries, &node).await;
    } else {
        die(operator, &entries, &node).await;
    }
    Excuse::LostCopies.apply();
    check_restores(operator, entries[0]).await;
}

/// A node that has vnodes of every keyspace of its region, and is the only replica of no keyspace with other regions.
async fn choose_victim(operator: &Operator<'_>) -> Option<Arc<Node>> {
    let cluster = operator.cluster;
    let vnodes = 1 << cluster.admin().await.ring().await.unwrap().vnode_bits;
    let serving = ring::nodes_in_state(operator, "serving").await;

    let fits = |node: &&Arc<Node>| {
        let mut all = cluster.shape.keyspaces.keys().map(|keyspace| cluster.replication.latest(keyspace));
        let has_other_copies = all.any(|factors| factors.len() > 1 && factors.get(&*node.place.region) == Some(&1));
        vnodes >= cluster.shape.zones.len() && ring::neighbour(&serving, node).is_none() && !has_other_copies
    };
    operator.choose(serving.iter().filter(fits)).cloned()
}

/// The bucket is down until this is dropped.
struct BucketOutage<'a>(&'a Bucket);

impl Drop for BucketOutage<'_> {
    fn drop(&mut self) {
        self.0.end(BucketFault::ClosesConnections);
    }
}

/// No quorum write may be lost. A move ends with a backup, so without the bucket all vnodes stay in `switching`.
async fn die_while_switching(operator: &Operator<'_>, keyspace: &str, node: &Node) {
    let cluster = operator.cluster;
    let _move = cluster.incidents.begin(Switch::Moves, Extent::Nothing);
    let spare = ring::spare_beside(operator, node).await;

    let incident = cluster.incidents.begin(Switch::BucketOutage, Extent::Bucket);
    let bucket = cluster.buckets.of(&node.place.region);
    bucket.begin(BucketFault::ClosesConnections);
    let outage = (BucketOutage(&bucket), incident);

    let factors = [(cluster.replication.regions(keyspace)[0], operator.draw(2..4) as usize)].into();
    replication::alter(operator, keyspace, factors).await;
    terminal::watch(operator, "all vnodes are switching", "ring status", |reply| {
        let plan = &reply.result()["running"];
        plan["vnodes_pending"] == 0 && plan["vnodes_copying"] == 0
    })
    .await;

    let _death = cluster.incidents.begin(Switch::LastCopy, Extent::node(node));
    trace!("operator: {node} dies");
    node.destroy();
    operator.pause_ms(4_000..30_000).await;
    terminal::insist(operator, &format!("node replace {} --with {} --yes", node.id, spare.id)).await;

    drop(outage);
    ring::await_rest(operator).await;
    replication::confirm(operator, keyspace).await;
}

fn losses(entries: &[&Locked], since_us: i64) -> Vec<Effect> {
    entries.iter().map(|entry| Effect::AcceptLoss { table: entry.name(), loss: Loss::Writes { since_us } }).collect()
}

async fn start_from_old_directory(operator: &Operator<'_>, entries: &[&Locked<'_>], node: &Node) {
    let cluster = operator.cluster;
    let _incident = cluster.incidents.begin(Switch::LastCopy, Extent::node(node));
    let effects = losses(entries, now_us() - SECOND_US);
    let image = node.take_image();
    node.start();
    until("every node has caught up", async || cluster.check_caught_up().await).await;
    operator.pause_ms(3_000..20_000).await;

    let pending = Pending::begin(operator, &effects).await;
    trace!("operator: {node} starts from an old directory");
    node.put_back(image);
    node.start();
    until("every node has caught up", async || cluster.check_caught_up().await).await;

    let has_alarm = |node: &Json| items(&node["report"]["alarms"]).iter().any(|alarm| alarm["name"] == "data_lost");
    terminal::watch(operator, "`data_lost` is raised", "status", |it| {
        items(&it.result()["nodes"]).iter().any(has_alarm)
    })
    .await;
    terminal::insist(operator, "rebuild --accept-loss --yes").await;
    pending.done(effects);
}

async fn die(operator: &Operator<'_>, entries: &[&Locked<'_>], node: &Node) {
    let cluster = operator.cluster;
    let _move = cluster.incidents.begin(Switch::Moves, Extent::Nothing);
    let spare = ring::spare_beside(operator, node).await;

    let effects = losses(entries, 0);
    let pending = Pending::begin(operator, &effects).await;
    let _death = cluster.incidents.begin(Switch::LastCopy, Extent::node(node));
    trace!("operator: {node} dies");
    node.destroy();
    operator.pause_ms(4_000..15_000).await;

    terminal::insist(operator, &format!("node replace {} --with {} --yes", node.id, spare.id)).await;
    until("the rebuild has ended", async || {
        terminal::attempt(operator, "rebuild --accept-loss --yes").await?;
        ring::check_rest(operator).await
    })
    .await;
    pending.done(effects);
}

/// A restore of a backup that lacks the data must say so, and the time that it advises must have everything.
async fn check_restores(operator: &Operator<'_>, entry: &Locked<'_>) {
    let backup = backups::create(operator).await;
    let command = format!("restore plan --table {} --as other", entry.name());
    let plan = terminal::run(operator, &format!("{command} --backup {}", backup.id)).await;
    if plan.error.is_some() && operator.ever_had(&[Switch::DamagedObject]) {
        return;
    }

    let mut warnings = items(&plan.result()["warnings"]).iter().map(text);
    let warning = warnings.find(|warning| warning.contains("may lack writes and deletions"));
    let warning =
        warning.unwrap_or_else(|| panic!("restored: a loss is not named: {} {:?}", plan.result(), plan.error));

    if let Some((_, time)) = warning.split_once("--at ") {
        let plan = terminal::insist(operator, &format!("{command} --at {time}")).await;
        restore::beside(operator, entry, Target::at(plan.result()["at_us"].as_i64().unwrap())).await;
    }
}
