//! The loss of the cluster, and the restore into a new one.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;

use super::change::Change;
use super::inquiry::{self, Evidence};
use super::refusals::RECOVERY;
use super::restore::{self, Target};
use super::{Operator, Shift, backups, schema, shift};
use crate::ledger::{Effect, Presence, now_us};
use crate::swarm::Switch;
use crate::tables::KEYSPACE;
use crate::trace::{elapsed, trace};

/// Works for `length`, loses the cluster in the middle of whatever is running, and restores it.
pub async fn work_until_disaster(operator: &Operator<'_>, length: Duration) {
    // Until then, there may be nothing to restore.
    let calm = operator.faults.calm().await;
    sleep(recovery_point(operator)).await;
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
            first_loss = Some((spare_copy, operator.cluster.incidents.begin(Switch::ClusterLoss)));
            destroy_a_node(operator);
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
    drop(first_loss);
    let calm = operator.faults.calm().await;
    found_anew(operator, &mut loss).await;

    if operator.one_in(2) {
        drop(calm);
        recover(operator, loss).await;
        return;
    }

    // The new cluster is lost too, as soon as its archive must have the restore. A dead node delays its first backup.
    let incident = (!operator.one_in(4)).then(|| {
        destroy_a_node(operator);
        operator.cluster.incidents.begin(Switch::ClusterLoss)
    });
    let is_restored = recover(operator, loss).await;
    sleep(recovery_point(operator)).await;

    let mut loss = Loss { never_had_keyspaces: !is_restored, ..lose(operator) };
    drop(incident);
    found_anew(operator, &mut loss).await;
    drop(calm);
    recover(operator, loss).await;
}

async fn found_anew(operator: &Operator<'_>, loss: &mut Loss) {
    loss.mirror = backups::mirror(operator, &loss.cluster_id).await.filter(|_| operator.one_in(3));
    backups::prune_for_days(operator).await;
    operator.cluster.found().await;
}

/// How far the archive may lag, even with a node down.
fn recovery_point(operator: &Operator) -> Duration {
    let settings = &operator.cluster.settings;
    Duration::from_secs(settings.closed_behind_s + 2 * settings.log_every_s + 2)
}

fn destroy_a_node(operator: &Operator) {
    let node = operator.choose(operator.cluster.nodes().into_iter().filter(|node| node.is_member())).unwrap();
    trace!("operator: {node} dies");
    node.destroy();
}

struct Loss {
    cluster_id: String,
    /// The archive must reach this time.
    archived_us: i64,
    /// The options that name a mirror, if the restore uses one.
    mirror: Option<String>,
    /// Such a cluster takes no backup.
    never_had_keyspaces: bool,
}

fn lose(operator: &Operator) -> Loss {
    let notes = operator.catalog.notes.take();
    let is_healthy = !operator.had_faults_since(elapsed().saturating_sub(2 * RECOVERY));
    let archived_us = if is_healthy { now_us() - recovery_point(operator).as_micros() as i64 } else { notes.ready_us };

    let drops = operator.ledger.tables().into_iter().map(|table| Effect::Drop { table: table.name });
    let command = operator.ledger.begin(drops.collect());
    operator.cluster.lose();
    operator.ledger.done(command);
    operator.is_level_old.set(false);

    for mut entry in operator.catalog.lock_idle() {
        entry.exists_since_us = None;
        entry.removals.clear();
        entry.rewinds.clear();
    }
    operator.catalog.lost_clusters.borrow_mut().push(notes.cluster_id.clone());
    Loss { cluster_id: notes.cluster_id, archived_us, mirror: None, never_had_keyspaces: false }
}

/// Returns whether anything was restored.
async fn recover(operator: &Operator<'_>, loss: Loss) -> bool {
    operator.ledger.settled();
    let bucket = loss.mirror.as_deref().unwrap_or_default();
    let scope = format!("--all --with-roles --with-settings --cluster {} {bucket}", loss.cluster_id);

    let mut result = None;
    if !operator.may(Switch::Salvage) || operator.one_in(3) {
        // This is refused if an outage has stranded later writes.
        result = restore_all(operator, &scope, Target::open("--latest"), &["nothing to restore"]).await;
    }
    if result.is_none() {
        let _during = operator.during(Switch::Salvage);
        let excuse = if loss.never_had_keyspaces { "no keyspaces" } else { "had no keyspaces" };
        result = restore_all(operator, &scope, Target::open("--salvage"), &[excuse]).await;
    }

    let is_damaged = operator.ever_had(&[Switch::DamagedObject]);
    assert!(result.is_some() || is_damaged || operator.may(Switch::Drop), "restored: the cluster cannot be restored");
    if let Some(at_us) = result.as_ref().and_then(|result| result["at_us"].as_i64()) {
        let Loss { archived_us, .. } = loss;
        assert!(at_us >= archived_us || is_damaged, "recovery-point: restored {at_us}, but expected {archived_us}");
    }

    if result.is_none() {
        operator.cluster.create_application_role().await;
    }
    schema::note_readiness(operator).await;
    result.is_some()
}

/// Restores every table of a time, checks which came back, and returns the command's result.
pub async fn restore_all(
    operator: &Operator<'_>,
    scope: &str,
    target: Target,
    excuses: &[&'static str],
) -> Option<Json> {
    let ledger = operator.ledger;
    let mut entries = operator.catalog.lock_all().await;
    let copies = operator.catalog.copies.borrow().clone();
    let names: Vec<String> = entries.iter().map(|entry| entry.name()).chain(copies.clone()).collect();

    let effect = |name: &String| Effect::Restore { table: name.clone(), source: name.clone(), to: target.point };
    let command = format!("restore run --yes {scope} {}", target.option);
    let mut change =
        Change::new(command, names.iter().map(effect).collect(), Evidence::Restore(format!("{KEYSPACE}.")));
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
