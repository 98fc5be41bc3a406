//! A node or a region that stays down while the operator restores, and a region that is lost for good.

use std::sync::Arc;

use tokio::time::sleep;

use super::change::Pending;
use super::disaster::RecoveryPoint;
use super::refusals::RECOVERY;
use super::restore::{self, Target};
use super::standstill::Standstill;
use super::{Operator, backups, buckets, disaster, inquiry, ring, schema, terminal};
use crate::clients;
use crate::cluster::{Extent, Node};
use crate::excuses::Excuse;
use crate::ledger::{Effect, Loss, now_us};
use crate::swarm::Switch;
use crate::trace::trace;
use crate::wait::until;

/// A restore must finish without a whole region, and without up to half of the replicas in a region.
pub async fn restore_during(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    let standstill = Standstill::begin(operator).await;
    let _during = operator.during(Switch::Outage);
    let entry = operator.choose(&standstill.entries).unwrap();
    let factors = cluster.replication.latest(entry.table.keyspace());

    let mut victims = Vec::new();
    if factors.len() > 1 && !operator.one_in(4) {
        victims = dispensable_region(operator).await;
    }
    if victims.is_empty() {
        let is_spared = |node: &Arc<Node>| factors.get(&*node.place.region).is_some_and(|factor| *factor > 1);
        victims.extend(operator.choose(cluster.nodes().into_iter().filter(is_spared)));
    }

    backups::create(operator).await;
    let target = Target::at(now_us());
    sleep(cluster.settings.recovery_point()).await;

    trace!("operator: {} nodes are down", victims.len());
    let outage = cluster.incidents.begin(Switch::Outage, Extent::nodes(&victims));
    victims.iter().for_each(|node| node.kill());
    operator.pause_ms(4_000..15_000).await;

    let (copy, mut change) = restore::plan_copy(operator, entry, &target);
    change.interruption_odds = None;
    let is_restored = change.carry_out(operator).await.is_some();

    victims.iter().for_each(|node| node.start());
    drop(outage);
    until("every node has caught up", async || cluster.check_caught_up().await).await;
    if is_restored {
        clients::check_once(cluster, operator.ledger, &copy).await;
        schema::drop_copy(operator, &copy).await;
    }
}

/// The nodes of the last region, if the others have a majority of the voters.
async fn dispensable_region(operator: &Operator<'_>) -> Vec<Arc<Node>> {
    let region = operator.cluster.shape.last_region();
    let is_minority = has_minority_of_voters(operator, region).await;
    operator.cluster.nodes().into_iter().filter(|node| is_minority && node.place.region == region).collect()
}

pub async fn has_minority_of_voters(operator: &Operator<'_>, region: &str) -> bool {
    let mut voters = terminal::insist(operator, "node list").await.lines;
    voters.retain(|node| node["voter"] == true);
    2 * voters.iter().filter(|node| node["region"] == region).count() < voters.len()
}

/// Follows "Recover from a lost region" in docs/regions.md.
pub async fn lose_region(operator: &Operator<'_>) {
    let cluster = operator.cluster;
    let region = cluster.shape.last_region();
    let exists = cluster.nodes().iter().any(|node| node.place.region == region);
    if operator.is_doomed.get() || !exists {
        return;
    }

    let mut standstill = Standstill::begin(operator).await;
    let victims = dispensable_region(operator).await;
    if victims.is_empty() {
        return;
    }

    let _during = operator.during(Switch::RegionLoss);

    // All earlier writes have time to leave the region.
    let loss = Loss::Region { number: cluster.shape.region_number(region), since_us: now_us() };
    sleep(RECOVERY).await;

    let regions_of = |keyspace: &str| cluster.replication.regions(keyspace);
    let stranded: Vec<&str> = cluster.shape.keyspaces.keys().copied().filter(|it| regions_of(it) == [region]).collect();
    let mut drops = Vec::new();
    let mut losses = Vec::new();
    for entry in &standstill.entries {
        if stranded.contains(&entry.table.keyspace()) {
            drops.push(Effect::Drop { table: entry.name() });
        } else if regions_of(entry.table.keyspace()).contains(&region) {
            losses.push(Effect::AcceptLoss { table: entry.name(), loss: loss.clone() });
        }
    }

    let outage = cluster.incidents.begin(Switch::RegionLoss, Extent::nodes(&victims));
    if operator.one_in(2) {
        cut_off(operator, &victims).await;
    }
    let losing = Pending::begin(operator, &losses).await;
    let archived_us = now_us() - cluster.settings.recovery_point().as_micros() as i64;
    let recovery_point = RecoveryPoint::new(operator, archived_us);
    trace!("operator: region {region} is lost");
    victims.iter().for_each(|node| node.destroy());
    let loses_bucket = cluster.buckets.is_per_region() && operator.one_in(2);
    let bucket_outage = loses_bucket.then(|| {
        trace!("operator: its bucket is lost too");
        cluster.buckets.destroy(region);
        cluster.incidents.begin(Switch::RegionLoss, Extent::Bucket)
    });
    operator.pause_ms(4_000..15_000).await;

    let dropping = Pending::begin(operator, &drops).await;
    let removal = cluster.incidents.begin(Switch::Moves, Extent::Nothing);
    let command = format!("region remove {region} --accept-loss --no-salvage --drop-keyspaces --yes");
    terminal::insist(operator, &command).await;
    inquiry::agree_on_metadata(operator).await;
    dropping.done(drops);
    ring::await_rest(operator).await;
    losing.done(losses);
    Excuse::LostCopies.apply();

    if loses_bucket {
        buckets::forget_lost(operator).await;
    }
    drop(bucket_outage);

    let heir = cluster.shape.regions[0];
    cluster.replication.remove_region(region, heir);
    drop((outage, removal));

    for keyspace in stranded {
        let entries = standstill.entries.iter_mut().filter(|entry| entry.table.keyspace() == keyspace);
        entries.for_each(|entry| entry.exists_since_us = None);
        if cluster.setup.swarm.is_on(Switch::Backups) && !loses_bucket {
            let scope = format!("--keyspace {keyspace} --region {region}={heir}");
            let target = recovery_point.target("--latest");
            let result =
                disaster::restore_all(operator, &mut standstill.entries, (&scope, keyspace), target, &[]).await;
            recovery_point.check(operator, result.as_ref());
        }
    }
    standstill.forget_history(operator);
}

/// The region goes on serving, and its writes reach only the bucket.
async fn cut_off(operator: &Operator<'_>, inside: &[Arc<Node>]) {
    let cluster = operator.cluster;
    for outside in cluster.nodes().iter().filter(|node| node.place.region != inside[0].place.region) {
        for node in inside {
            cluster.links.direction(node, outside).cut();
            cluster.links.direction(outside, node).cut();
        }
    }
    operator.pause_ms(1_000..20_000).await;
}
