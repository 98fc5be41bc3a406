//! The loss of a region together with its bucket, and then of all other nodes.
//!
//! ```text
//!   destroy a region and its bucket ─► revert ─► back up and prune for two days ─► lose the rest ─► restore
//! ```

use std::time::Duration;

use tokio::time::sleep;

use super::change::Pending;
use super::disaster::{self, LostCluster};
use super::refusals::RECOVERY;
use super::standstill::Standstill;
use super::{Operator, Shift, backups, buckets, outage, retention, revert, schema};
use crate::cluster::{Extent, Ongoing};
use crate::ledger::{Effect, Loss, now_us};
use crate::swarm::Switch;
use crate::trace::trace;

/// Works for `length`, and goes through both losses.
pub async fn work_until_site_loss(operator: &Operator<'_>, length: Duration) {
    let cluster = operator.cluster;
    operator.is_doomed.set(true);
    Shift::work_for(operator, length).await;
    buckets::change_over(operator).await;

    let standstill = Standstill::begin(operator).await;
    let _during = operator.during(Switch::SiteLoss);
    let regions = cluster.shape.regions.iter().copied();
    let region = operator.choose(regions.filter(|region| buckets::has_data_outside(operator, region))).unwrap();
    let keeps_majority = outage::has_minority_of_voters(operator, region).await;
    let outage = destroy(operator, &standstill, region).await;

    // Backups and prunes need no majority of the voters, but a revert does.
    if !keeps_majority {
        backups::create_partial(operator, &buckets::other_region(operator, region)).await;
        let _restart = cluster.incidents.begin(Switch::SiteLoss, Extent::Everything);
        cluster.recover_metadata().await;
    }

    buckets::await_alarm(operator).await;
    revert_without(operator, &standstill, region).await;
    pass_days_without(operator, region).await;

    // The last writes must reach the restore through the log.
    sleep(RECOVERY).await;
    let calm = standstill.release_tables();
    let archived_us = now_us() - cluster.settings.recovery_point().as_micros() as i64;
    let lost = disaster::lose_with_archive_until(operator, archived_us);
    operator.is_doomed.set(false);
    drop(outage);

    cluster.buckets.replace(region);
    cluster.found().await;
    drop(calm);
    restore_without(operator, lost, region).await;
}

async fn destroy(operator: &Operator<'_>, standstill: &Standstill<'_>, region: &'static str) -> [Ongoing; 2] {
    let cluster = operator.cluster;

    // All earlier writes have time to leave the region. The first backup is there to be pruned.
    let loss = Loss::Region { number: cluster.shape.region_number(region), since_us: now_us() };
    backups::create(operator).await;
    sleep(RECOVERY).await;
    backups::create(operator).await;

    let mut losses = Vec::new();
    for entry in &standstill.entries {
        if cluster.replication.regions(entry.table.keyspace()).contains(&region) {
            losses.push(Effect::AcceptLoss { table: entry.name(), loss: loss.clone() });
        }
    }

    let mut victims = cluster.nodes();
    victims.retain(|node| node.place.region == region);
    let outage = [Extent::nodes(&victims), Extent::Bucket].map(|it| cluster.incidents.begin(Switch::SiteLoss, it));
    let losing = Pending::begin(operator, &losses).await;

    trace!("operator: region {region} is lost with its bucket");
    victims.iter().for_each(|node| node.destroy());
    cluster.buckets.destroy(region);
    operator.pause_ms(4_000..15_000).await;
    losing.done(losses);
    outage
}

/// The option with which a recovery of this keyspace does without `lost`; `None` if it has no other region. A keyspace
/// without replicas in `lost` must need none.
fn option_without(operator: &Operator, keyspace: &str, lost: &str) -> Option<String> {
    let mut regions = operator.cluster.replication.regions(keyspace);
    if !regions.contains(&lost) {
        return Some(String::new());
    }

    regions.retain(|region| *region != lost);
    (!regions.is_empty()).then(|| format!("--from-regions {}", regions.join(",")))
}

/// Reverts writes in one table of each surviving keyspace.
async fn revert_without(operator: &Operator<'_>, standstill: &Standstill<'_>, lost: &str) {
    for keyspace in operator.cluster.shape.keyspaces.keys() {
        let mut entries = Vec::from_iter(&standstill.entries);
        entries.retain(|it| it.table.keyspace() == *keyspace && !it.table.is_counter);

        if let Some((entry, option)) = operator.choose(entries).zip(option_without(operator, keyspace, lost)) {
            revert::window_with(operator, entry, &option).await;
        }
    }
}

/// The prune of the first day marks objects, and that of the second removes them.
async fn pass_days_without(operator: &Operator<'_>, lost: &str) {
    let mut removed = 0;
    for _ in 0..2 {
        retention::pass_day(operator).await;
        removed = buckets::back_up_and_prune_without(operator, lost).await;
    }
    assert!(removed > 0, "retained: prune has removed nothing in two days");
}

/// Restores each surviving keyspace, given only one bucket.
async fn restore_without(operator: &Operator<'_>, lost: LostCluster, region: &str) {
    let cluster = operator.cluster;
    operator.ledger.settled();
    cluster.create_application_role().await;

    let survivor = operator.choose(cluster.shape.regions.iter().filter(|it| **it != region)).unwrap();
    let source = format!("--cluster {} {}", lost.cluster_id, cluster.buckets.of(survivor).options());
    let mut entries = operator.catalog.lock_all().await;

    for keyspace in cluster.shape.keyspaces.keys() {
        let Some(option) = option_without(operator, keyspace, region) else { continue };
        let scope = format!("--keyspace {keyspace} {source} {option}");
        let target = lost.recovery_point.target("--latest");
        let result = disaster::restore_all(operator, &mut entries, (&scope, keyspace), target, &[]).await;
        lost.recovery_point.check(operator, result.as_ref());
    }
    schema::note_readiness(operator).await;
}
