//! The undo of a TRUNCATE or DROP.

use super::catalog::{Locked, Mark};
use super::change::Change;
use super::inquiry::{self, Evidence};
use super::restore::Target;
use super::{Operator, restore};
use crate::ledger::{Effect, Merge, Presence};
use crate::swarm::Switch;
use crate::tables::Timestamps;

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
    let effect = |entry: &Locked| Effect::Undo { table: entry.name(), removal: removal.command, merge };
    let evidence = match entries.iter().find(|entry| entry.exists()).or(counters.first().filter(|_| entries.is_empty()))
    {
        Some(live) => Evidence::Undo(live.name()),
        None => Evidence::Restore(entries[0].name()),
    };

    let mut change = Change::new(command, entries.iter().map(effect).collect(), evidence);
    change.excuses = restore::excuses(operator, &Target::before(&removal), &entries);
    if entries.is_empty() {
        change.excuses.push("counter");
    } else if !counters.is_empty() {
        change.consents.push("--skip-counters");
    }
    if swarm.is_on(Switch::RewindPartitions) {
        change.consents.push("--skip-rewound");
    }
    if swarm.is_on(Switch::Purging) {
        let answers = if operator.one_in(3) { &mut change.consents } else { &mut change.excuses };
        answers.push("--accept-purged-deletes");
    }
    if operator.ever_had(&[
        Switch::Interruptions,
        Switch::Kill,
        Switch::PowerLoss,
        Switch::Blackout,
        Switch::RevertedDisk,
    ]) {
        // The event of an undo is lost with its call or its node.
        change.excuses.push("first, or pass --accept-purged-deletes");
    }
    if operator.catalog.notes.borrow().keyspace_dropped_us > removal.began_us {
        change.excuses.push("DROP KEYSPACE app may have removed");
    }
    if entries.iter().any(|it| it.table.purges_by_deletion_time || it.table.timestamps != Timestamps::Server) {
        change.consents.push("--block-writes");
    }

    if change.carry_out(operator).await.is_some() {
        entries.iter_mut().for_each(|entry| entry.appear());
        return;
    }

    // Older removals can only be undone after this one.
    entries.iter_mut().for_each(|entry| entry.removals.clear());

    // The undo of a keyspace restores the missing tables even if its merge is cancelled.
    for entry in entries.iter_mut().filter(|it| operator.ledger.exists(&it.name()) == Presence::May) {
        inquiry::agree_on_metadata(operator).await;
        if inquiry::tables(operator).await.contains(&entry.name()) {
            entry.appear();
        }
    }
}
