//! Rewinds of tables and of partitions, and their undos.

use std::collections::BTreeSet;

use super::Operator;
use super::catalog::{Locked, Mark};
use super::change::{self, BURST, Change, Done, Pending};
use super::inquiry::Evidence;
use super::patience::Patience;
use super::refusals;
use super::restore::{self, Target};
use super::terminal::{self, items};
use crate::keys::{argument, number_in};
use crate::ledger::Effect;
use crate::swarm::Switch;
use crate::tables::{HOT_PARTITIONS, Timestamps};
use crate::wait::PATIENCE;

pub async fn tables(operator: &Operator<'_>, entries: Vec<Locked<'_>>) {
    let target = match &entries[..] {
        [entry] => Target::draw(operator, entry),
        _ => Target::any_time(operator),
    };
    let names: Vec<String> = entries.iter().map(|entry| entry.name()).collect();
    switch(operator, format!("rewind table {} {} --yes", names.join(" "), target.option), &target, entries).await;
}

pub async fn undo(operator: &Operator<'_>, rewind: Mark, entries: Vec<Locked<'_>>) {
    switch(operator, format!("rewind undo {} --yes", rewind.id), &Target::before(&rewind), entries).await;
}

async fn switch(operator: &Operator<'_>, command: String, target: &Target, mut entries: Vec<Locked<'_>>) {
    let tables: Vec<String> = entries.iter().map(|entry| entry.name()).collect();
    let effects = tables.iter().map(|table| Effect::Rewind { table: table.clone(), to: target.point }).collect();
    let mut change = Change::new(command, effects, Evidence::Rewind(tables[0].clone()));
    change.excuses = restore::excuses(operator, target, &entries);
    let _instant = restore::perhaps_instant(operator, &mut change);

    if let Some(Done { command, began_us, id, .. }) = change.carry_out(operator).await {
        let mark = Mark { id: id.unwrap(), command, began_us, tables };
        entries.iter_mut().for_each(|entry| entry.rewinds.push(mark.clone()));
    }
}

/// Rewinds a few partitions, and sometimes undoes that.
pub async fn partitions(operator: &Operator<'_>, entry: &Locked<'_>) {
    let keys: BTreeSet<i64> = (0..operator.draw(1..4)).map(|_| operator.draw(HOT_PARTITIONS)).collect();
    let undo_at_us = rewind_keys(operator, entry, keys.clone(), Target::time_or_event(operator, entry)).await;

    if let Some(at_us) = undo_at_us.filter(|_| operator.may(Switch::RewindUndo) && operator.one_in(3)) {
        operator.pause_ms(1_000..10_000).await;
        rewind_keys(operator, entry, keys, Target::at(at_us)).await;
    }
}

/// Whether an undo, a revert, or a write that took longer than the table's lateness, may have suspended its purging.
fn may_be_suspended(operator: &Operator<'_>, entry: &Locked<'_>) -> bool {
    let had_undo = operator
        .ledger
        .had_effect(&entry.name(), 0, |effect| matches!(effect, Effect::Undo { .. } | Effect::Revert { .. }));
    entry.table.accepts_any_timestamp && (had_undo || operator.may(Switch::ShortLateness))
}

/// Returns the time that undoes it. This command leaves no job behind: an interrupted one is finished by repeating it.
async fn rewind_keys(
    operator: &Operator<'_>,
    entry: &Locked<'_>,
    mut keys: BTreeSet<i64>,
    target: Target,
) -> Option<i64> {
    let table = &entry.table;
    let words: Vec<String> = keys.iter().copied().map(argument).collect();
    let command = format!("rewind partitions {} {} {} --yes", table.name, words.join(" "), target.option);
    let effects = |partitions| vec![Effect::RewindPartitions { table: entry.name(), partitions, to: target.point }];

    let mut excuses = restore::excuses(operator, &target, std::slice::from_ref(entry));
    if table.is_counter || table.purges_by_deletion_time {
        excuses.push("use `trefoil rewind table`");
    }

    let mut patience = Patience::new(operator.faults);
    loop {
        let pending = Pending::begin(operator, &effects(keys.clone())).await;
        let reply = terminal::run(operator, &command).await;

        if let Some(result) = reply.lines.last() {
            for refused in items(&result["refused"]) {
                let names_suspension = refused["reason"].as_str().unwrap().contains("after a recent undo");
                let names_conflict = refused["reason"].as_str().unwrap().contains("the replicas were in conflict");
                let is_plausible = table.timestamps != Timestamps::Server
                    || operator.may(Switch::ClockStep)
                    || (names_conflict && operator.ever_had(&[Switch::OddReplica]))
                    || (names_suspension && may_be_suspended(operator, entry));
                assert!(is_plausible, "`{command}` refused a partition without a reason: {refused}");
                keys.remove(&number_in(&refused["key"]["p"]));
            }
            pending.done(effects(keys));
            operator.clients.burst(&table.name, BURST);
            return result["undo_at_us"].as_i64();
        }

        // The command prints that time before its first write.
        if !reply.notes.contains("undo_at_us") {
            pending.refused();
        }
        if refusals::is_excused(operator, &reply, &excuses) {
            return None;
        }

        assert!(patience.allows_retry(), "`{command}` still fails after {PATIENCE:?}: {:?}", reply.error);
        change::prepare_retry(operator, refusals::judge(operator, &reply)).await;
    }
}
