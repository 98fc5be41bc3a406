//! A bucket per region: the change from a single bucket, and a bucket that is unreachable for days.

use tokio::time::sleep;
use trefoil_backup::objects::layout;

use super::refusals::RECOVERY;
use super::restore::{self, Target};
use super::standstill::Standstill;
use super::{Operator, backups, retention, terminal};
use crate::cluster::{BucketFault, Extent};
use crate::ledger::now_us;
use crate::swarm::Switch;
use crate::trace::trace;
use crate::wait::until;

/// Restarts the nodes of all regions but the first in turn, each with its region's bucket. Everything else goes on.
pub async fn change_over(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    if cluster.buckets.is_per_region() {
        return;
    }

    let _during = operator.during(Switch::BucketChange);
    cluster.buckets.separate();
    let mut nodes = [cluster.nodes(), cluster.switched_off()].concat();
    nodes.retain(|node| node.place.region != cluster.shape.regions[0]);

    for node in nodes {
        let _control = node.control.lock().await;
        let _restart = cluster.incidents.begin(Switch::BucketChange, Extent::node(&node));
        trace!("operator: {node} restarts with the bucket of its region");
        node.kill();
        cluster.move_to_own_bucket(&node);
        node.start();

        let serves = async || if node.is_gone() { Ok(String::new()) } else { cluster.http(&node, "/healthz").await };
        until(&format!("{node} serves"), serves).await;
    }
}

/// One region's bucket is unreachable for two days, while the others are backed up to and pruned. Afterwards every
/// table must be restorable to a time on each of these days.
pub async fn outlast_absence(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    let nodes = cluster.nodes();
    if nodes.iter().all(|node| node.place.region == nodes[0].place.region) {
        return;
    }

    change_over(operator).await;
    let mut standstill = Standstill::begin(operator).await;
    let _during = operator.during(Switch::BucketAbsence);

    // The first backup is there to be pruned.
    backups::create(operator).await;
    backups::create(operator).await;

    let regions = cluster.nodes().into_iter().map(|node| node.place.region.clone());
    let region = operator.choose(regions.filter(|region| has_data_outside(operator, region))).unwrap();
    trace!("operator: the bucket of {region} is unreachable");
    let absent = cluster.buckets.of(&region);
    let incident = cluster.incidents.begin(Switch::BucketAbsence, Extent::Bucket);
    absent.begin(BucketFault::ClosesConnections);
    await_alarm(operator).await;

    let mut times_us = Vec::new();
    for _ in 0..2 {
        times_us.push(now_us());
        retention::pass_day(operator).await;
        back_up_and_prune_without(operator, &region).await;
    }

    absent.end(BucketFault::ClosesConnections);
    drop(incident);
    sleep(RECOVERY).await;

    // Without data in that region, the backups were full ones, and prune has ended those days.
    if !regions_with_data(operator).any(|it| it == region) {
        times_us.clear();
    }
    for at_us in times_us {
        let entry = operator.choose(&standstill.entries).unwrap();
        restore::beside(operator, entry, Target::at(at_us)).await;
    }
    standstill.forget_history(operator);
    backups::create(operator).await;
}

/// Unless the regions have shared a bucket, each bucket has the logs of its own region, and no others.
pub async fn check_residency(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    if !cluster.buckets.is_per_region() || cluster.incidents.any_since(&[Switch::BucketChange], cluster.founded()) {
        return;
    }

    let prefix = format!("{}/", operator.catalog.notes.borrow().cluster_id);
    for bucket in cluster.buckets.in_use() {
        let objects = bucket.objects().await.list_all(&prefix).await.unwrap();
        for (node, _) in objects.iter().filter_map(|object| layout::parse_chunk(&object.key[prefix.len()..])) {
            let node = cluster.node(node.0);
            let home = cluster.buckets.of(&node.place.region);
            assert_eq!(bucket.endpoint(), home.endpoint(), "{node} has archived to the bucket of another region");
        }
    }
}

pub async fn await_alarm(operator: &Operator<'_>) {
    let has_alarm = |reply: &terminal::Reply| reply.result().to_string().contains("bucket_unavailable");
    terminal::watch(operator, "the cluster reports its unavailable bucket", "status", has_alarm).await;
}

/// Without such data, no backup can complete while the bucket of `region` is down.
pub fn has_data_outside(operator: &Operator, region: &str) -> bool {
    regions_with_data(operator).any(|it| it != region)
}

fn regions_with_data(operator: &Operator) -> impl Iterator<Item = &'static str> {
    let cluster = operator.cluster;
    cluster.shape.keyspaces.keys().flat_map(|keyspace| cluster.replication.regions(keyspace))
}

/// A region that has nodes, other than `absent`.
pub fn other_region(operator: &Operator, absent: &str) -> String {
    let regions = operator.cluster.nodes().into_iter().map(|node| node.place.region.clone());
    operator.choose(regions.filter(|region| region != absent)).unwrap()
}

/// Works while the bucket of a region is down. The prune must visit all others, and then fail. Returns how many objects
/// it has removed.
pub async fn back_up_and_prune_without(operator: &Operator<'_>, region: &str) -> u64 {
    let other = other_region(operator, region);
    backups::create_partial(operator, &other).await;

    let absent = operator.cluster.buckets.of(region);
    let buckets = operator.cluster.buckets.in_use();
    let others = buckets.iter().filter(|bucket| bucket.endpoint() != absent.endpoint()).count();

    until("prune visits every available bucket", async || {
        let reply = terminal::run(operator, &format!("{} --local-region {other}", retention::PRUNE)).await;
        assert!(reply.error.is_some(), "retained: prune is silent about an unavailable bucket");

        let pruned = reply.lines.iter().filter(|line| line["removed"].is_array()).count();
        if pruned == others { Ok(retention::removed_by(&reply)) } else { Err(reply.notes) }
    })
    .await
}

/// Tells the cluster that its unavailable bucket is lost for good, by the command that the alarm names.
pub async fn forget_lost(operator: &Operator<'_>) {
    const ADVICE: &str = "backup buckets --forget ";

    let has_advice = |reply: &terminal::Reply| reply.result().to_string().contains(ADVICE);
    let status = terminal::watch(operator, "an alarm names the lost bucket", "status", has_advice).await;
    let status = status.result().to_string();
    let (id, _) = status.split_once(ADVICE).unwrap().1.split_once('`').unwrap();

    terminal::insist(operator, &format!("{ADVICE}{id} --without-backup")).await;
    let is_silent = |reply: &terminal::Reply| !has_advice(reply);
    terminal::watch(operator, "every node has forgotten the bucket", "status", is_silent).await;
}
