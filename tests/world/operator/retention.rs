//! Prunes and mirrors, of the running cluster and of lost ones.

use std::time::Duration;

use tokio::time::sleep;

use super::restore::{self, Target};
use super::standstill::Standstill;
use super::terminal::Reply;
use super::{Operator, backups, refusals, terminal};
use crate::cluster::Extent;
use crate::simulator;
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};
use crate::wait::until;

/// Keeps as little as the command allows.
pub const PRUNE: &str = "backup prune --run --keep-days 0 --keep-count 1 --accept-shorter-retention --grace-h 25";
const THIN: &str =
    "backup prune --run --keep-days 30 --keep-count 1 --keep-log-days 1 --accept-shorter-retention --grace-h 25";
const PRUNE_INTERVAL: Duration = Duration::from_secs(26 * 3_600);

/// It must remove nothing within the grace period.
pub async fn prune(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Prune);
    let reply = terminal::insist(operator, PRUNE).await;
    assert!(removed_by(&reply) == 0 || elapsed() > PRUNE_INTERVAL, "retained: prune removed young objects");
}

/// The number of objects that a prune has removed from all buckets.
pub fn removed_by(reply: &Reply) -> u64 {
    reply.lines.iter().filter_map(|line| line["removed"][0].as_u64()).sum()
}

/// Lets a day pass beside the running cluster. It needs the simulator.
pub async fn pass_day(operator: &Operator<'_>) {
    // The logs after a backup must be a day old too.
    sleep(refusals::RECOVERY).await;
    trace!("operator: a day passes");
    let _suspension = operator.cluster.incidents.begin(Switch::Days, Extent::Everything);
    simulator::skip(PRUNE_INTERVAL);
    sleep(refusals::RECOVERY).await;

    // No node catches up with a region that is lost, but not removed.
    if !operator.cluster.incidents.any_since(&[Switch::SiteLoss], elapsed()) {
        until("every node has caught up", async || operator.cluster.check_caught_up().await).await;
    }
}

/// Lets two days pass beside the running cluster. After the first a prune marks objects, and after the second one
/// removes them. The commands that follow need what is left.
pub async fn pass_days(operator: &Operator<'_>) {
    let mut standstill = Standstill::begin(operator).await;
    let _during = operator.during(Switch::Days);
    backups::create(operator).await;

    let mut removed = 0;
    for _ in 0..2 {
        pass_day(operator).await;
        backups::create(operator).await;
        removed = removed_by(&terminal::insist(operator, PRUNE).await);
    }
    assert!(removed > 0, "retained: prune has removed nothing in two days");

    standstill.forget_history(operator);
    backups::create(operator).await;
}

/// Updates the mirror of the running cluster, and restores a copy of a table from it.
pub async fn restore_from_mirror(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Mirror);
    let backup = backups::create(operator).await;

    let target = mirror_target(operator, &mirror_prefix(operator));
    let reply = terminal::run(operator, &format!("backup mirror {target}")).await;
    if reply.error.is_some() {
        if !operator.ever_had(&[Switch::DamagedObject]) {
            refusals::judge(operator, &reply);
        }
        return;
    }

    let source = mirror_source(operator).await;
    let mut idle = operator.catalog.lock_idle();
    idle.retain(|entry| entry.exists());
    idle.truncate(1);
    if let Some(entry) = idle.first() {
        let option = format!("--backup {} {source}", backup.id);
        restore::beside(operator, entry, Target { option, ..Target::at(backup.cut_us) }).await;
    }
}

/// All mirrors are on the server of the first bucket.
fn mirror_prefix(operator: &Operator) -> String {
    format!("copy-{}", operator.cluster.buckets.first().prefix)
}

/// The source may be the bucket of a lost cluster or region, to which nothing is archived any more.
fn mirror_target(operator: &Operator, prefix: &str) -> String {
    let endpoint = operator.cluster.buckets.first().endpoint();
    format!("--to backups --to-prefix {prefix} --to-endpoint {endpoint} --to-path-style --max-age-h 0")
}

/// The options that name the running cluster's mirror. With a bucket per region, each has a mirror of its own, which
/// leads to the others.
async fn mirror_source(operator: &Operator<'_>) -> String {
    let server = operator.cluster.buckets.first();
    let prefix = mirror_prefix(operator);
    if !operator.cluster.buckets.is_per_region() {
        return server.options_for(&prefix);
    }

    let list = format!("{}/maintenance/buckets", operator.catalog.notes.borrow().cluster_id);
    let objects = server.objects_under(&prefix).await.list_all("").await.unwrap();
    let mirror = objects.iter().find_map(|object| object.key.strip_suffix(&list)).unwrap_or_default();
    server.options_for(format!("{prefix}/{mirror}").trim_end_matches('/'))
}

/// Prunes the lost clusters for two days: one run marks objects, and the next removes them. It needs the simulator.
pub async fn prune_for_days(operator: &Operator<'_>) {
    if !simulator::is_active() || !operator.may(Switch::Prune) {
        return;
    }

    let _during = operator.during(Switch::Prune);
    let lost = operator.catalog.lost_clusters.borrow().clone();
    let prune = if operator.one_in(2) { THIN } else { PRUNE };
    for _ in 0..2 {
        sleep(PRUNE_INTERVAL).await;
        for cluster_id in &lost {
            // The buckets are pruned at different times.
            for bucket in operator.cluster.buckets.in_use() {
                if !operator.cluster.buckets.is_per_region() || bucket.has_cluster(cluster_id).await {
                    terminal::insist(operator, &format!("{prune} {} --cluster {cluster_id}", bucket.options())).await;
                }
            }
        }
    }
}

/// Mirrors a lost cluster while there are no faults, so only a damaged object explains a failure. If none was ever
/// damaged, returns the options that name the mirror.
pub async fn mirror(operator: &Operator<'_>, cluster_id: &str) -> Option<String> {
    if !simulator::is_active() || !operator.may(Switch::Mirror) {
        return None;
    }
    // The last uploads of the nodes may still be on their way.
    sleep(refusals::RECOVERY).await;

    let buckets = &operator.cluster.buckets;
    let mut sources = Vec::new();
    for (number, bucket) in buckets.in_use().iter().enumerate() {
        if number > 0 && !bucket.has_cluster(cluster_id).await {
            continue;
        }

        // The mirror of a single bucket leads to the originals of the others.
        let mut prefix = mirror_prefix(operator);
        prefix.extend(buckets.is_per_region().then(|| format!("-of-{number}")));
        let target = mirror_target(operator, &prefix);
        mirror_bucket(operator, &format!("backup mirror {} --cluster {cluster_id} {target}", bucket.options())).await?;
        sources.push(buckets.first().options_for(&prefix));
    }
    sources.into_iter().next()
}

async fn mirror_bucket(operator: &Operator<'_>, command: &str) -> Option<()> {
    let first = terminal::run(operator, command).await;
    if operator.ever_had(&[Switch::DamagedObject]) {
        return None;
    }
    assert_eq!(first.error, None, "retained: a mirror failed without a reason");

    let again = terminal::run(operator, command).await;
    assert_eq!(again.result()["copied"][0], 0, "retained: a mirror was incomplete: {:?}", again.error);
    Some(())
}
