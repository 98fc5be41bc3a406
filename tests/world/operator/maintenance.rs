//! Flushes, compactions, repair jobs and the rise of the cluster level.

use trefoil_meta::metadata::Level;

use super::refusals::{self, RECOVERY};
use super::terminal::{self, items};
use super::{Operator, streams};
use crate::clients;
use crate::cluster::Extent;
use crate::swarm::Switch;

pub async fn compact(operator: &Operator<'_>) {
    let Some(table) = operator.choose(operator.ledger.tables()) else { return };
    let _during = operator.during(Switch::Compaction);

    for verb in ["flush", "compaction run"].into_iter().take(operator.draw(1..3) as usize) {
        operator.cluster.before_command.notify_waiters();
        let reply = terminal::run(operator, &format!("{verb} {}", table.name)).await;

        // Another strand may be removing or restoring the table.
        let is_idle = operator.catalog.lock_idle().iter().any(|entry| entry.name() == table.name && entry.exists());
        if reply.error.is_some() && is_idle {
            refusals::judge(operator, &reply);
        }
    }
    clients::check_paging(operator.cluster, operator.ledger, &table).await;
}

/// A job may prove nothing, but it ends, claims nothing false, and finds no conflict without a cause.
pub async fn repair(operator: &Operator<'_>) {
    let _during = operator.during(Switch::Repair);
    let options = operator.choose(["", "", "--dry-run", "--mode reconcile"]).unwrap();
    let is_incremental = options.is_empty() && operator.choose([true, false]).unwrap();
    let options = if is_incremental { "--incremental" } else { options };
    let command = format!("repair start --wait --give-up-after {}s {options}", RECOVERY.as_secs());

    let job = async {
        operator.cluster.before_command.notify_waiters();
        terminal::run(operator, &command).await
    };
    let reply = operator.proofs.around(job).await;
    if reply.lines.is_empty() && !reply.fails_with("there is no table to repair") {
        refusals::judge(operator, &reply);
    }

    let conflicts = items(&reply.result()["conflicts"]);
    assert!(
        conflicts.is_empty() || operator.ever_had(&[Switch::OddReplica]),
        "an audit found conflicts: {conflicts:?}"
    );
}

pub async fn raise_level(operator: &Operator<'_>) {
    // Most histories should spend some time at the old level.
    if operator.level.get() == Level::NEWEST || !operator.picks(Switch::LevelRise, 2) {
        return;
    }

    let _during = operator.during(Switch::LevelRise);
    let _rising = operator.cluster.incidents.begin(Switch::LevelRise, Extent::Nothing);
    operator.cluster.before_command.notify_waiters();
    terminal::insist(operator, "upgrade finish").await;
    operator.level.set(Level::NEWEST);
    streams::change_one(operator).await;
}
