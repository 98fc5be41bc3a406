//! Prunes and mirrors, of the running cluster and of lost ones.

use std::time::Duration;

use tokio::time::sleep;

use super::restore::{self, Target};
use super::standstill::Standstill;
use super::{Operator, backups, refusals, terminal};
use crate::cluster::Extent;
use crate::simulator;
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};
use crate::wait::until;

/// Keeps as little as the command allows.
const PRUNE: &str = "backup prune --run --keep-count 1 --grace-h 25";
const THIN: &str = "backup prune --run --keep-days 30 --keep-log-days 1 --grace-h 25";
const PRUNE_INTERVAL: Duration = Duration::from_secs(26 * 3_600);

/// It must remove nothing within the grace period.
pub async fn prune(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Prune);
    let reply = terminal::insist(operator, PRUNE).await;
    assert!(reply.result()["removed"][0] == 0 || elapsed() > PRUNE_INTERVAL, "retained: prune removed young objects");
}

/// Lets two days pass beside the running cluster. After the first a prune marks objects, and after the second one
/// removes them. The commands that follow need what is left.
pub async fn pass_days(operator: &Operator<'_>) {
    let mut standstill = Standstill::begin(operator).await;
    let _during = operator.during(Switch::Days);
    backups::create(operator).await;

    let mut removed = 0;
    for _ in 0..2 {
        // The logs after a backup must be a day old too.
        sleep(refusals::RECOVERY).await;
        trace!("operator: a day passes");
        let suspension = operator.cluster.incidents.begin(Switch::Days, Extent::Everything);
        simulator::skip(PRUNE_INTERVAL);
        sleep(refusals::RECOVERY).await;
        until("every node has caught up", async || operator.cluster.check_caught_up().await).await;
        drop(suspension);

        backups::create(operator).await;
        removed = terminal::insist(operator, PRUNE).await.result()["removed"][0].as_u64().unwrap();
    }
    assert!(removed > 0, "retained: prune has removed nothing in two days");

    standstill.forget_history(operator);
    backups::create(operator).await;
}

/// Updates the mirror of the running cluster, and restores a copy of a table from it.
pub async fn restore_from_mirror(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Mirror);
    let backup = backups::create(operator).await;

    let (target, source) = mirror_options(operator);
    let reply = terminal::run(operator, &format!("backup mirror {target}")).await;
    if reply.error.is_some() {
        if !operator.ever_had(&[Switch::DamagedObject]) {
            refusals::judge(operator, &reply);
        }
        return;
    }

    let mut idle = operator.catalog.lock_idle();
    idle.retain(|entry| entry.exists());
    idle.truncate(1);
    if let Some(entry) = idle.first() {
        let option = format!("--backup {} {source}", backup.id);
        restore::beside(operator, entry, Target { option, ..Target::at(backup.cut_us) }).await;
    }
}

/// The options that name the mirror as a target, and as a source.
fn mirror_options(operator: &Operator) -> (String, String) {
    let bucket = &operator.cluster.bucket;
    let prefix = format!("copy-{}", bucket.prefix);
    let target = format!("--to backups --to-prefix {prefix} --to-endpoint {} --to-path-style", bucket.endpoint());
    (target, bucket.options_for(&prefix))
}

/// Prunes the lost clusters for two days: one run marks objects, and the next removes them. It needs the simulator.
pub async fn prune_for_days(operator: &Operator<'_>) {
    if !simulator::is_active() || !operator.may(Switch::Prune) {
        return;
    }

    let _during = operator.during(Switch::Prune);
    let bucket = operator.cluster.bucket.options();
    let lost = operator.catalog.lost_clusters.borrow().clone();
    let prune = if operator.one_in(2) { THIN } else { PRUNE };
    for _ in 0..2 {
        sleep(PRUNE_INTERVAL).await;
        for cluster_id in &lost {
            terminal::insist(operator, &format!("{prune} {bucket} --cluster {cluster_id}")).await;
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

    let (target, source) = mirror_options(operator);
    let command = format!("backup mirror {} --cluster {cluster_id} {target}", operator.cluster.bucket.options());
    let first = terminal::run(operator, &command).await;
    if operator.ever_had(&[Switch::DamagedObject]) {
        return None;
    }
    assert_eq!(first.error, None, "retained: a mirror failed without a reason");

    let again = terminal::run(operator, &command).await;
    assert_eq!(again.result()["copied"][0], 0, "retained: a mirror was incomplete: {:?}", again.error);
    Some(source)
}
