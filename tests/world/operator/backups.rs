//! Backups, checkpoints, prune and drills.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;

use super::catalog::Backup;
use super::terminal::{self, items, text};
use super::{Operator, refusals};
use crate::faults::ODD_REPLICA_KEYSPACE;
use crate::simulator;
use crate::swarm::Switch;

/// Keeps as little as the command allows.
const PRUNE: &str = "backup prune --run --keep-count 1 --grace-h 25";
const THIN: &str = "backup prune --run --keep-days 30 --keep-log-days 1 --grace-h 25";
const PRUNE_INTERVAL: Duration = Duration::from_secs(26 * 3_600);

pub async fn create(operator: &Operator<'_>) -> Backup {
    operator.cluster.before_command.notify_waiters();
    let reply = terminal::insist(operator, "backup create --wait").await;
    assert_eq!(reply.result()["phase"], "complete");

    note(operator, &reply.result()["backup"], &reply.result()["cut_us"])
}

/// Makes a backup a target of later restores and rewinds.
fn note(operator: &Operator, id: &Json, cut_us: &Json) -> Backup {
    let backup = Backup { id: text(id), cut_us: cut_us.as_i64().unwrap() };
    operator.catalog.notes.borrow_mut().backups.push(backup.clone());
    backup
}

pub async fn create_and_verify(operator: &Operator<'_>) {
    let _during = operator.during(Switch::FullBackup);
    let backup = create(operator).await;
    if operator.one_in(2) {
        verify(operator, &backup).await;
    }
}

/// Returns whether the backup was found intact.
pub async fn verify(operator: &Operator<'_>, backup: &Backup) -> bool {
    let reply = terminal::run(operator, &format!("backup verify {}", backup.id)).await;
    if reply.error.is_some() && !operator.ever_had(&[Switch::DamagedObject]) {
        assert!(!reply.fails_with("problem"), "restored: a complete backup has problems: {:?}", reply.lines);
        refusals::judge(operator, &reply);
    }
    reply.error.is_none()
}

/// The nodes take checkpoints by themselves.
pub async fn note_checkpoints(operator: &Operator<'_>) {
    let list = terminal::insist(operator, "backup list --checkpoints").await;
    if let Some(checkpoint) = list.lines.iter().rfind(|line| line["tag"] == "checkpoint") {
        let _during = operator.during(Switch::Checkpoints);
        verify(operator, &note(operator, &checkpoint["id"], &checkpoint["cut_us"])).await;
    }
}

/// Everything in a running cluster is within the grace period, so this must remove nothing.
pub async fn prune(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Prune);
    let reply = terminal::insist(operator, PRUNE).await;
    assert_eq!(reply.result()["removed"][0], 0, "retained: prune removed young objects");
}

/// Prunes the lost clusters for two days: one run marks objects, and the next removes them. Only while no node runs can
/// so much time pass, and only in the simulator.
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
    if !simulator::is_active() || !operator.may(Switch::Prune) {
        return None;
    }
    // The last uploads of the nodes may still be on their way.
    sleep(refusals::RECOVERY).await;

    let bucket = &operator.cluster.bucket;
    let prefix = format!("copy-{}", bucket.prefix);
    let target = format!("--to backups --to-prefix {prefix} --to-endpoint {} --to-path-style", bucket.endpoint());
    let command = format!("backup mirror {} --cluster {cluster_id} {target}", bucket.options());
    let first = terminal::run(operator, &command).await;
    if operator.ever_had(&[Switch::DamagedObject]) {
        return None;
    }
    assert_eq!(first.error, None, "retained: a mirror failed without a reason");

    let again = terminal::run(operator, &command).await;
    assert_eq!(again.result()["copied"][0], 0, "retained: a mirror was incomplete: {:?}", again.error);
    Some(bucket.options_for(&prefix))
}

/// A drill may prove nothing, but finds no difference without a cause.
pub async fn drill(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Drills);
    let reply = terminal::run(operator, "backup drill").await;
    if reply.lines.is_empty() {
        refusals::judge(operator, &reply);
    }

    let has_cause = operator.ever_had(&[Switch::DamagedObject]);
    for table in items(&reply.result()["tables"]).iter().filter(|table| table["keyspace"] != ODD_REPLICA_KEYSPACE) {
        assert!(table["verdict"] != "different" || has_cause, "restored: a drill found a difference: {table}");
    }
}
