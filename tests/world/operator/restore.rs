//! The choice of a point in time, and restores of single tables.

use serde_json::Value as Json;

use super::catalog::{Entry, Locked, Mark};
use super::change::Change;
use super::inquiry::Evidence;
use super::{Operator, schema};
use crate::ledger::{Effect, Point, now_us};
use crate::reach::During;
use crate::swarm::Switch;

/// More than the clocks differ.
pub const MARGIN_US: i64 = 500_000;

/// No history lasts as long.
const DAY_US: i64 = 86_400_000_000;

/// A point in time, as the command line and the ledger name it.
pub struct Target {
    pub option: String,
    pub point: Point,
    pub earliest_us: i64,
}

impl Target {
    pub fn at(at_us: i64) -> Target {
        Target { option: format!("--at {at_us}"), point: Point::At(at_us), earliest_us: at_us }
    }

    pub fn before(mark: &Mark) -> Target {
        let option = format!("--before-event {}", mark.id);
        Target { option, point: Point::Before(mark.command), earliest_us: mark.began_us }
    }

    /// `--latest` or `--salvage`, whose time only the result [tells](refine).
    pub fn open(option: &str) -> Target {
        Target::open_since(option, 0)
    }

    /// The same, if the archive must reach `archived_us`. That bound also holds for a command that is interrupted.
    pub fn open_since(option: &str, archived_us: i64) -> Target {
        Target { option: option.to_owned(), point: Point::Between(archived_us, now_us() + DAY_US), earliest_us: 0 }
    }

    /// Any time of this cluster.
    pub fn any_time(operator: &Operator) -> Target {
        let age_max_us = now_us() - operator.catalog.notes.borrow().ready_us;
        let age_us = operator.draw(0..age_max_us);
        Target::at(now_us() - age_us.max(MARGIN_US))
    }

    /// A time, or the moment before one of the table's removals.
    pub fn time_or_event(operator: &Operator, entry: &Entry) -> Target {
        let removal = operator.choose(&entry.removals).filter(|_| operator.one_in(2));
        removal.map_or_else(|| Target::any_time(operator), Target::before)
    }

    /// The same, or the cut of a backup.
    pub fn draw(operator: &Operator, entry: &Entry) -> Target {
        match operator.choose(&operator.catalog.notes.borrow().backups) {
            Some(backup) if operator.one_in(3) => {
                Target { option: format!("--backup {}", backup.id), ..Target::at(backup.cut_us) }
            }
            _ => Target::time_or_event(operator, entry),
        }
    }
}

/// The refusals that are plausible for any command that takes these tables back to `target`.
pub fn excuses(operator: &Operator, target: &Target, entries: &[Locked]) -> Vec<&'static str> {
    let mut excuses = Vec::new();

    let is_younger = |entry: &Locked| entry.exists_since_us.is_none_or(|it| it + MARGIN_US > target.earliest_us);
    if entries.iter().any(is_younger) {
        if !matches!(target.point, Point::Before(_)) {
            excuses.extend(["at that time", "did not exist then", "nothing to restore"]);
        }
        if operator.may(Switch::Alter) {
            excuses.push("it lacks column");
        }
    }
    excuses
}

/// Replaces an [open](Target::open) point in time by the one in a restore's result.
pub fn refine(effects: &mut [Effect], result: &Json) {
    for effect in effects {
        let Effect::Restore { to, .. } = effect else { continue };
        let Point::Between(archived_us, _) = *to else { continue };
        *to = match result["at_us"].as_i64() {
            Some(at_us) if result["salvage"].is_null() => Point::At(at_us),
            at_us => Point::Between(at_us.unwrap_or(archived_us), now_us()),
        };
    }
}

/// Adds `--instant` to about half of the commands.
pub fn perhaps_instant(operator: &Operator, change: &mut Change) -> Option<During> {
    operator.picks(Switch::InstantRestore, 2).then(|| {
        change.command += " --instant";
        operator.during(Switch::InstantRestore)
    })
}

fn restore_as(operator: &Operator, entry: &Locked, table: &str, target: &Target) -> Change {
    let source = entry.name();
    let mut command = format!("restore run --yes --table {source} {}", target.option);
    if table != source {
        command += &format!(" --as {}", table.split_once('.').unwrap().1);
    }

    let effects = vec![Effect::Restore { table: table.to_owned(), source, to: target.point }];
    let excuses = excuses(operator, target, std::slice::from_ref(entry));
    Change { excuses, refine, ..Change::new(command, effects, Evidence::Restore(table.to_owned())) }
}

/// Restores a copy of a table, lets the clients use it for a while, and drops it.
pub async fn beside(operator: &Operator<'_>, entry: &Locked<'_>, target: Target) {
    let (copy, mut change) = plan_copy(operator, entry, &target);
    let _instant = perhaps_instant(operator, &mut change);
    if change.carry_out(operator).await.is_some() {
        operator.pause_ms(2_000..8_000).await;
        schema::drop_copy(operator, &copy).await;
    }
}

/// The name of a new copy of a table, and the command that restores it.
pub fn plan_copy(operator: &Operator, entry: &Locked, target: &Target) -> (String, Change) {
    let copy = format!("{}.copy{:03}", entry.table.keyspace(), operator.catalog.copies.borrow().len());
    let change = restore_as(operator, entry, &copy, target);

    // A restore of the cluster asks the ledger about every name in the catalog.
    operator.ledger.refused(operator.ledger.begin(change.effects.clone()));
    operator.catalog.copies.borrow_mut().push(copy.clone());
    (copy, change)
}

/// Restores a dropped table under its own name.
pub async fn in_place(operator: &Operator<'_>, entry: &mut Locked<'_>) {
    let mut change = restore_as(operator, entry, &entry.name(), &Target::draw(operator, entry));
    // Without a mirror, an instant restore that meets damage never ends.
    let _instant = (!operator.may(Switch::DamagedObject)).then(|| perhaps_instant(operator, &mut change));
    if change.carry_out(operator).await.is_some() {
        entry.appear();
    }
}
