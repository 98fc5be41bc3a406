//! The undo of a TRUNCATE or DROP.

use super::catalog::{Locked, Mark};
use super::change::{Change, prepare_retry};
use super::inquiry::{self, Evidence};
use super::restore::Target;
use super::terminal::{self, items, text};
use super::{Operator, refusals, restore};
use crate::ledger::{Effect, Loss, Merge, Presence};
use crate::swarm::Switch;
use crate::tables::Timestamps;
use crate::wait::until;

const ACCEPT_PURGED: &str = "--accept-purged-deletes";

const MERGES: [(Merge, &str); 3] = [(Merge::None, "none"), (Merge::Conditional, "conditional"), (Merge::All, "all")];

/// `entries` are the tables of the removal, and it is the newest of each.
pub async fn undo(operator: &Operator<'_>, removal: Mark, mut entries: Vec<Locked<'_>>) {
    let _undoing = operator.catalog.undoing.lock().await;
    let swarm = &operator.cluster.setup.swarm;
    entries.iter_mut().for_each(|entry| drop(entry.removals.pop()));

    let mut command = format!("undo {} --yes", removal.id);
    let mut merge = Merge::Plain;
    let other_merge = operator.picks(Switch::UndoMerges, 2).then(|| operator.during(Switch::UndoMerges));
    if other_merge.is_some() {
        let (chosen, word) = operator.choose(MERGES).unwrap();
        command += &format!(" --merge {word}");
        merge = chosen;
    }

    let (counters, mut entries): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|it| it.table.is_counter && it.exists());
    let effect = |entry: &Locked| Effect::Undo { table: entry.name(), removal: removal.command, merge, kept: None };
    let evidence = match entries.iter().find(|entry| entry.exists()).or(counters.first().filter(|_| entries.is_empty()))
    {
        Some(live) => Evidence::Undo(live.name()),
        None => Evidence::Restore(entries[0].name()),
    };

    let mut change = Change::new(command, entries.iter().map(effect).collect(), evidence);
    change.excuses = restore::excuses(operator, &Target::before(&removal), &entries);
    if entries.iter().any(|entry| !entry.removals.is_empty()) {
        // A cancelled undo matters most to that of an older removal.
        change.interruption_odds = Some(1);
    }
    if entries.is_empty() {
        change.excuses.push("counter");
    } else if !counters.is_empty() {
        change.consents.push(("--skip-counters", None));
    }
    if swarm.is_on(Switch::RewindPartitions) || swarm.is_on(Switch::Revert) {
        change.consents.push(("--skip-rewound", None));
    }
    if swarm.is_on(Switch::Purging) || swarm.passes_days() {
        if operator.one_in(3) {
            change.consents.push((ACCEPT_PURGED, Some(Loss::Deletions { since_us: removal.began_us })));
        } else {
            change.excuses.push("may have purged tombstones");
        }
    }
    if operator.catalog.notes.borrow().keyspace_dropped_us > removal.began_us {
        change.excuses.push("may have removed");
    }
    if entries.iter().any(|it| it.table.purges_by_deletion_time || it.table.timestamps != Timestamps::Server) {
        change.consents.push(("--block-writes", None));
    }

    if change.carry_out(operator).await.is_some() {
        entries.iter_mut().for_each(|entry| entry.appear());
        return;
    }

    // Older removals can only be undone after this one.
    if let Some(older) = entries.iter().filter(|it| !it.table.is_counter).find_map(|entry| entry.removals.last()) {
        check_guard(operator, older, &restore::excuses(operator, &Target::before(older), &entries)).await;
    }
    entries.iter_mut().for_each(|entry| entry.removals.clear());

    // The undo of a keyspace restores the missing tables even if its merge is cancelled.
    for entry in entries.iter_mut().filter(|it| operator.ledger.exists(&it.name()) == Presence::May) {
        inquiry::agree_on_metadata(operator).await;
        if inquiry::tables(operator).await.contains(&entry.name()) {
            entry.appear();
        }
    }
}

/// A later removal has not been undone, so it has taken the deletions that would hide some rows of this one.
async fn check_guard(operator: &Operator<'_>, older: &Mark, excuses: &[&str]) {
    inquiry::agree_on_metadata(operator).await;
    let command = format!("undo {} --plan", older.id);
    let plan = until("the undo of an older removal is planned or refused", async || {
        let reply = terminal::run(operator, &command).await;
        let Some(error) = reply.error.clone() else { return Ok(Some(reply)) };
        if refusals::is_excused(operator, &reply, excuses) {
            return Ok(None);
        }
        prepare_retry(operator, refusals::judge(operator, &reply)).await;
        Err(error)
    });
    let Some(plan) = plan.await else { return };

    let warnings = items(&plan.result()["warnings"]);
    let warns = warnings.iter().any(|warning| text(warning).contains("has not been undone"));
    assert!(warns, "deleted: the undo of {} ignores a later removal: {warnings:?}", older.id);
}
