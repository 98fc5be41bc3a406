//! Reverts of a window of writes, their repetitions and their undos.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::timeout;

use super::catalog::Locked;
use super::change::{self, BURST, Pending};
use super::patience::Patience;
use super::restore::MARGIN_US;
use super::{Operator, refusals, terminal};
use crate::clients;
use crate::keys;
use crate::ledger::{Effect, Key, Revert, SECOND_US, Span, now_us};
use crate::swarm::Switch;
use crate::tables::{FIRST_CONDITIONAL_PARTITION, HOT_PARTITIONS, ROWS, Table, Timestamps};
use crate::wait::PATIENCE;

/// Reverts recent writes. Sometimes it first tries a part of them or takes them in two parts, and sometimes it changes
/// its mind.
pub async fn window(operator: &Operator<'_>, entry: &Locked<'_>) {
    window_with(operator, entry, "").await;
}

/// The same with further options for each command.
pub async fn window_with(operator: &Operator<'_>, entry: &Locked<'_>, options: &str) {
    let changed_us = operator.ledger.unchanged_since_us(&entry.name()).max(operator.catalog.notes.borrow().ready_us);
    operator.pause_ms(1_000..3_000).await;
    let since_us = (changed_us + 2 * MARGIN_US).max(now_us() - operator.draw(0..30) * SECOND_US);
    if since_us > now_us() {
        return;
    }

    operator.clients.burst(&entry.name(), BURST);
    operator.pause_ms(2_000..5_000).await;
    let middle_us = now_us();
    operator.pause_ms(500..1_500).await;
    operator.clients.burst(&entry.name(), BURST);
    operator.pause_ms(2_000..5_000).await;
    let window = Span { from: since_us, to: now_us() };
    operator.pause_ms(0..12_000).await;

    let partitions = operator.one_in(4).then(|| (0..2).map(|_| operator.draw(HOT_PARTITIONS)).collect());
    let wide =
        Revert { window, only_deletions: operator.one_in(3), is_undo: false, partitions, listed: BTreeSet::new() };
    let mut reverts = match operator.draw(0..4) {
        0 => vec![part(operator, &wide), wide],
        1 => vec![wide],
        _ => {
            let earlier = Revert { window: Span { to: middle_us, ..window }, ..wide.clone() };
            let later = Revert { window: Span { from: middle_us, ..window }, ..wide };
            if operator.one_in(2) { vec![earlier, later] } else { vec![later, earlier] }
        }
    };

    let chosen = reverts[operator.draw(0..reverts.len() as i64) as usize].clone();
    let undone = if operator.one_in(3) { part(operator, &chosen) } else { chosen.clone() };
    let changes_of_mind = [Revert { is_undo: true, ..undone }, chosen];
    reverts.extend(changes_of_mind.into_iter().take_while(|_| operator.one_in(3)));

    for revert in reverts {
        if !carry_out(operator, &entry.table, revert, options).await {
            return;
        }
        operator.clients.burst(&entry.name(), BURST);
        clients::check_once(operator.cluster, operator.ledger, &entry.name()).await;
    }
}

fn part(operator: &Operator<'_>, whole: &Revert) -> Revert {
    let window = Span { from: operator.draw(whole.window.from..whole.window.to), ..whole.window };
    Revert { window, only_deletions: whole.only_deletions || operator.one_in(2), ..whole.clone() }
}

fn command(table: &Table, revert: &Revert) -> String {
    let mut command =
        format!("revert {} --since {} --until {} --yes", table.name, revert.window.from, revert.window.to);
    command.extend(revert.partitions.iter().flatten().map(|key| format!(" {}", keys::argument(*key))));
    command.extend(revert.only_deletions.then_some(" --only deletions"));
    command.extend(revert.is_undo.then_some(" --undo"));
    command
}

/// Returns whether it is complete. The command leaves no job behind: an interrupted one is finished by repeating it.
async fn carry_out(operator: &Operator<'_>, table: &Table, mut revert: Revert, options: &str) -> bool {
    let command = format!("{} {options}", command(table, &revert));
    let effects = |revert: &Revert| vec![Effect::Revert { table: table.name.clone(), revert: revert.clone() }];

    let mut excuses = Vec::new();
    if table.is_counter || table.purges_by_deletion_time {
        excuses.push("use `trefoil rewind table`");
    }
    // A node may learn late that a quorum has loaded an undo.
    if operator.ledger.had_effect(&table.name, 0, |effect| matches!(effect, Effect::Undo { .. })) {
        excuses.push("an undo was loading old rows");
    }

    if operator.picks(Switch::Interruptions, 3) {
        let _pending = Pending::begin(operator, &effects(&revert)).await;
        let patience = Duration::from_millis(operator.draw(1_000..15_000) as u64);
        drop(timeout(patience, terminal::run(operator, &command)).await);
        operator.pause_ms(1_000..2_000).await;
    }

    let mut patience = Patience::new(operator.faults);
    loop {
        let pending = Pending::begin(operator, &effects(&revert)).await;
        let reply = terminal::run(operator, &command).await;

        if let Some((_, skipped)) = reply.lines.split_last().filter(|(last, _)| last["selected"].is_u64()) {
            revert.listed = skipped.iter().flat_map(|line| listed_rows(operator, table, line)).collect();
            pending.done(effects(&revert));
            return true;
        }

        // The command prints its window before the first write.
        if !reply.notes.contains("since_us") {
            pending.refused();
        }
        if refusals::is_excused(operator, &reply, &excuses) {
            return false;
        }

        assert!(patience.allows_retry(), "`{command}` still fails after {PATIENCE:?}: {:?}", reply.error);
        change::prepare_retry(operator, refusals::judge(operator, &reply)).await;
    }
}

/// The rows that a line lists. The history must have a cause for that.
fn listed_rows(operator: &Operator<'_>, table: &Table, line: &Json) -> Vec<Key> {
    let partition = keys::number_in(&line["key"]["p"]);
    let row = line["key"]["c"].as_i64().unwrap_or(Key::STATIC_ROW);
    let (rows, has_cause) = match line["skipped"] == "partition" {
        true => (Key::STATIC_ROW..ROWS.end, table.timestamps == Timestamps::Backdated),
        false => (row..row + 1, partition >= FIRST_CONDITIONAL_PARTITION),
    };

    let names_conflict = line["reason"].as_str().unwrap().contains("the replicas were in conflict");
    let has_cause = if names_conflict { operator.ever_had(&[Switch::OddReplica]) } else { has_cause };
    assert!(
        has_cause || operator.may(Switch::ClockStep),
        "reverted: {} is listed without a reason: {line}",
        table.name
    );
    rows.map(|row| Key { partition, row }).collect()
}
