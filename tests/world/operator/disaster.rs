//! The loss of the cluster, and the restore into a new one.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;
use trefoil_meta::metadata::Level;

use super::catalog::Locked;
use super::change::Change;
use super::inquiry::{self, Evidence};
use super::refusals::{self, RECOVERY};
use super::restore::{self, Target};
use super::{Operator, Shift, retention, schema, shift};
use crate::cluster::{Extent, Ongoing};
use crate::excuses::Excuse;
use crate::ledger::{Effect, Presence, now_us};
use crate::shape::KEYSPACES;
use crate::swarm::Switch;
use crate::trace::{elapsed, time_of_trace, trace, unix_us};

/// How long a node takes to resume archiving after its start, or to reach its peers again.
const RESUMPTION: Duration = Duration::from_secs(5);

/// The same after a fault of the bucket: one attempt, and the longest pause.
const BUCKET_RESUMPTION: Duration = RECOVERY.saturating_add(Duration::from_secs(10));

/// Works for `length`, loses the cluster in the middle of whatever is running, and restores it.
pub async fn work_until_disaster(operator: &Operator<'_>, length: Duration) {
    let recovery_point = operator.cluster.settings.recovery_point();
    operator.is_doomed.set(true);

    // Until then, there may be nothing to restore.
    let calm = operator.faults.calm().await;
    sleep(recovery_point).await;
    drop(calm);

    let shift = Shift::default();
    let work = async {
        shift.work(operator).await;
        // The end of the archive is most intricate right after a command, and after a load above all.
        shift::change_table(operator, if operator.one_in(3) { shift::ON_TABLES } else { shift::LOADS }).await;
        operator.pause_ms(0..10_000).await;
    };
    let mut first_loss = None;
    let doom = async {
        sleep(length).await;
        if operator.one_in(2) {
            let spare_copy = operator.cluster.spare_copy().await;
            first_loss = Some((spare_copy, destroy_a_node(operator)));
            operator.pause_ms(3_000..15_000).await;
        }
        shift.end();
        operator.pause_ms(if operator.one_in(2) { 0..20_000 } else { 60_000..90_000 }).await;
    };
    let until_due = async {
        sleep(length / 2).await;
        operator.cluster.setup.reach.until_due(&[Switch::ClusterLoss]).await;
    };
    tokio::select! {
        biased;
        () = work => {}
        () = doom => {}
        () = until_due => {}
    }

    let _during = operator.during(Switch::ClusterLoss);
    let mut loss = lose(operator);
    operator.is_doomed.set(false);
    drop(first_loss);
    let calm = operator.faults.calm().await;
    found_anew(operator, &mut loss).await;

    if operator.one_in(2) {
        drop(calm);
        recover(operator, loss).await;
        return;
    }

    // The new cluster is lost too, as soon as its archive must have the restore. A dead node delays its first backup.
    let has_quorums = *operator.cluster.shape.factors.start() >= 3;
    let incident = (has_quorums && !operator.one_in(4)).then(|| destroy_a_node(operator));
    recover(operator, loss).await;
    sleep(recovery_point).await;

    let mut loss = lose(operator);
    drop(incident);
    found_anew(operator, &mut loss).await;
    drop(calm);
    recover(operator, loss).await;
}

async fn found_anew(operator: &Operator<'_>, loss: &mut LostCluster) {
    loss.mirror = retention::mirror(operator, &loss.cluster_id).await.filter(|_| operator.one_in(3));
    retention::prune_for_days(operator).await;
    operator.cluster.found().await;
}

fn destroy_a_node(operator: &Operator) -> Ongoing {
    let node = operator.choose(operator.cluster.nodes().into_iter().filter(|node| node.is_member())).unwrap();
    trace!("operator: {node} dies");
    node.destroy();
    operator.cluster.incidents.begin(Switch::ClusterLoss, Extent::node(&node))
}

pub struct LostCluster {
    pub cluster_id: String,
    pub recovery_point: RecoveryPoint,
    /// Whether every table may have been missing at some time since.
    may_be_empty: bool,
    /// The options that name a mirror, if the restore uses one.
    mirror: Option<String>,
}

/// The time that a restore of the latest state must reach.
#[derive(Clone, Copy)]
pub struct RecoveryPoint {
    archived_us: i64,
    /// Whether a gap in the archive may end it earlier.
    may_have_gap: bool,
}

impl RecoveryPoint {
    /// Call it before the catalog forgets the backups.
    pub fn new(operator: &Operator, archived_us: i64) -> RecoveryPoint {
        // A backup has the data that a node has rebuilt before it.
        let newest = operator.catalog.notes.borrow().backups.iter().map(|backup| backup.cut_us).max();
        let covered = newest.filter(|_| !operator.ever_had(&[Switch::DamagedObject])).map(time_of_trace);
        let since = covered.unwrap_or(operator.cluster.founded());
        RecoveryPoint { archived_us, may_have_gap: refusals::may_have_gaps(operator, since) }
    }

    /// `option` is `--latest` or `--salvage`.
    pub fn target(self, option: &str) -> Target {
        Target::open_since(option, if self.may_have_gap { 0 } else { self.archived_us })
    }

    /// `result` is that of the restore, unless it was refused.
    pub fn check(self, operator: &Operator, result: Option<&Json>) {
        let Some(result) = result else {
            return assert!(
                operator.ever_had(&[Switch::DamagedObject]),
                "restored: the latest time cannot be restored"
            );
        };

        if let Some(at_us) = result["at_us"].as_i64().filter(|at_us| *at_us < self.archived_us) {
            assert!(self.may_have_gap, "recovery-point: restored {at_us}, but expected {}", self.archived_us);
            Excuse::ArchiveGap.apply();
        }
    }
}

/// The start of the last period in which a quorum of every keyspace could archive for as long as the recovery point.
fn last_archived_us(operator: &Operator, ready_us: i64) -> i64 {
    let cluster = operator.cluster;
    let period = cluster.settings.recovery_point();
    let is_blocked = |start: Duration| {
        let health = cluster.incidents.health(start.saturating_sub(RESUMPTION), start + period);
        let mut factors = cluster.shape.keyspaces.keys().flat_map(|it| cluster.replication.possible(it)).flatten();
        factors.any(|(region, factor)| 2 * health.replicas(region, factor) <= factor)
            || health.is_wan_cut
            || cluster.incidents.health(start.saturating_sub(BUCKET_RESUMPTION), start + period).is_bucket_faulty
    };

    let latest = elapsed().saturating_sub(period);
    let mut start = latest;
    while unix_us(start) > ready_us && is_blocked(start) {
        start -= Duration::from_secs(1);
    }

    let had_faults = operator.had_faults_since(latest.saturating_sub(BUCKET_RESUMPTION));
    Excuse::apply_first(&[Excuse::ArchiveBlocked.holds_if(start < latest).near_if(had_faults)]);
    unix_us(start)
}

fn lose(operator: &Operator) -> LostCluster {
    let archived_us = last_archived_us(operator, operator.catalog.notes.borrow().ready_us);
    lose_with_archive_until(operator, archived_us)
}

/// Destroys all nodes. The archive must have the writes up to `archived_us`.
pub fn lose_with_archive_until(operator: &Operator, archived_us: i64) -> LostCluster {
    let recovery_point = RecoveryPoint::new(operator, archived_us);
    let notes = operator.catalog.notes.take();
    let may_be_empty = !operator.ledger.must_restore_a_table(archived_us.max(notes.ready_us), now_us());

    let drops = operator.ledger.tables().into_iter().map(|table| Effect::Drop { table: table.name });
    let command = operator.ledger.begin(drops.collect());
    operator.cluster.lose();
    operator.ledger.done(command);
    operator.level.set(Level::NEWEST);
    operator.platform.forget();
    operator.target_region.set(None);

    for mut entry in operator.catalog.lock_idle() {
        entry.exists_since_us = None;
        entry.removals.clear();
        entry.rewinds.clear();
    }
    operator.catalog.lost_clusters.borrow_mut().push(notes.cluster_id.clone());
    LostCluster { cluster_id: notes.cluster_id, recovery_point, may_be_empty, mirror: None }
}

/// Without options, a restore reads the bucket of the node that it asks. The lost cluster may not have moved there yet.
fn bucket_options(operator: &Operator) -> String {
    let may_be_unused = operator.ever_had(&[Switch::BucketChange]);
    if may_be_unused { operator.cluster.buckets.first().options() } else { String::new() }
}

async fn recover(operator: &Operator<'_>, loss: LostCluster) {
    operator.ledger.settled();
    let bucket = loss.mirror.clone().unwrap_or_else(|| bucket_options(operator));
    let options = format!("--all --with-roles --with-settings --cluster {} {bucket}", loss.cluster_id);
    let scope = (options.as_str(), "");
    let mut entries = operator.catalog.lock_all().await;

    let mut result = None;
    if !operator.may(Switch::Salvage) || operator.one_in(3) {
        // This is refused if an outage has stranded later writes.
        let target = loss.recovery_point.target("--latest");
        result = restore_all(operator, &mut entries, scope, target, &["nothing to restore"]).await;
    }
    if result.is_none() {
        let _during = operator.during(Switch::Salvage);
        let excuses: &[_] = if loss.may_be_empty { &["no keyspaces"] } else { &[] };
        result = restore_all(operator, &mut entries, scope, loss.recovery_point.target("--salvage"), excuses).await;
    }

    if result.is_some() || !loss.may_be_empty {
        loss.recovery_point.check(operator, result.as_ref());
    }
    if result.is_none() {
        operator.cluster.create_application_role().await;
    }
    schema::note_readiness(operator).await;
}

/// Restores every table of a time, checks which came back, and returns the command's result. The scope has the options,
/// and the name of the keyspace unless they name all.
pub async fn restore_all(
    operator: &Operator<'_>,
    entries: &mut [Locked<'_>],
    (scope, keyspace): (&str, &str),
    target: Target,
    excuses: &[&'static str],
) -> Option<Json> {
    let ledger = operator.ledger;
    let prefix = if keyspace.is_empty() { KEYSPACES[0].to_owned() } else { format!("{keyspace}.") };
    let copies = operator.catalog.copies.borrow().clone();
    let mut names: Vec<String> = entries.iter().map(|entry| entry.name()).chain(copies.clone()).collect();
    names.retain(|name| name.starts_with(&prefix));

    let effect = |name: &String| Effect::Restore { table: name.clone(), source: name.clone(), to: target.point };
    let command = format!("restore run --yes {scope} {}", target.option);
    let mut change = Change::new(command, names.iter().map(effect).collect(), Evidence::Restore(prefix));
    change.excuses = excuses.to_vec();
    change.refine = restore::refine;
    let _instant = (!operator.may(Switch::DamagedObject)).then(|| restore::perhaps_instant(operator, &mut change));
    let result = change.carry_out(operator).await?.result;

    let calm = operator.faults.calm().await;
    inquiry::agree_on_metadata(operator).await;
    let found = inquiry::tables(operator).await;
    drop(calm);

    for name in names {
        let wrong = if found.contains(&name) { Presence::Never } else { Presence::Must };
        assert_ne!(ledger.exists(&name), wrong, "restored: wrong presence of {name} after {result}");
        if !found.contains(&name) {
            ledger.done(ledger.begin(vec![Effect::Drop { table: name }]));
        } else if copies.contains(&name) {
            schema::drop_copy(operator, &name).await;
        }
    }
    entries.iter_mut().filter(|entry| found.contains(&entry.name())).for_each(|entry| entry.appear());
    Some(result)
}
