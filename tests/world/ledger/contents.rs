//! Which changes a row must or may hold after the operator's commands.
//!
//! A write that overlaps a command takes effect either before or after it. Each such case is followed through all
//! commands separately. So a write that overlaps a TRUNCATE may be missing, but must be present after the undo.

use std::collections::BTreeMap;

use super::book::{Book, Entry};
use super::command::{CommandId, Effect, Point, Step};
use super::loss;
use super::request::{Action, Cell, Key};
use super::undo::Undo;
use super::viewpoint::{Presence, Version, Viewpoint};
use crate::tables::{Column, Part, Timestamps};

/// The versions that the row must or may hold.
pub(super) fn versions<'a>(book: &'a Book, viewpoint: Viewpoint<'a>, key: Key) -> Vec<Version<'a>> {
    let mut cases = Vec::new();
    for entry in book.entries(viewpoint.table, key).filter(|entry| entry.may_be_applied()) {
        let positions = positions(book, entry);
        for action in entry.actions(key) {
            cases.extend(positions.iter().map(|&position| Case { entry, action, position }));
        }
    }

    let mut by_position = vec![Vec::new(); cases.iter().map(|case| case.position + 1).max().unwrap_or(0)];
    for (index, case) in cases.iter().enumerate() {
        by_position[case.position].push(index);
    }

    let mut replay = Replay { book, key, cases, by_position, loaded: BTreeMap::new() };
    let state = replay.state(viewpoint);
    replay.combine(&state, usize::MAX)
}

/// How many steps of its table can have preceded a write. There is no such number if the table did not exist.
pub(super) fn positions(book: &Book, entry: &Entry) -> Vec<usize> {
    let steps = &book.timelines[&entry.write.table].steps;
    let span = book.effective_span(entry.span, entry.write.replicas);

    let replaced = steps.iter().rposition(|step| step.span.precedes(span) && step.effect.replaces_rows()).unwrap_or(0);
    let first = replaced + steps[replaced..].iter().take_while(|step| step.span.precedes(span)).count();
    let last = steps.iter().rposition(|step| !span.precedes(step.span)).map_or(0, |index| index + 1);

    let is_drop = |step: &Step| step.is_done && matches!(step.effect, Effect::Drop { .. });
    let is_neutral = |step: &Step| {
        matches!(
            step.effect,
            Effect::AddPart { .. } | Effect::DropPart { part: Part::Index | Part::VectorIndex | Part::View, .. }
        )
    };
    let mut positions = Vec::new();
    for position in first.max(1)..=last {
        let previous = &steps[position - 1];
        if !is_drop(previous) && (positions.is_empty() || !is_neutral(previous)) {
            positions.push(position);
        }
    }
    positions
}

/// An action, supposing that its write took effect after the first `position` steps of its table.
struct Case<'a> {
    entry: &'a Entry,
    action: Action,
    position: usize,
}

impl Case<'_> {
    fn sets_optional_column(&self) -> bool {
        self.action.written_cell() == Some(Cell::of(Column::Extra))
    }
}

/// A presence for each case.
type State = Vec<Presence>;

struct Replay<'a> {
    book: &'a Book,
    key: Key,
    /// The cases of one action are adjacent.
    cases: Vec<Case<'a>>,
    /// The indexes of the cases that have each position.
    by_position: Vec<Vec<usize>>,
    /// What each command has loaded from the backups of each table.
    loaded: BTreeMap<(CommandId, &'a str), State>,
}

impl<'a> Replay<'a> {
    fn state(&mut self, viewpoint: Viewpoint<'a>) -> State {
        let mut state = vec![Presence::Never; self.cases.len()];
        let start = viewpoint.steps.iter().rposition(|step| step.effect.replaces_rows() && viewpoint.follows(step));
        for (index, step) in viewpoint.steps.iter().enumerate().skip(start.unwrap_or(0)) {
            if step.effect.changes(self.key.partition) {
                let after = self.apply(viewpoint, index, &state);
                if viewpoint.follows(step) {
                    state = after;
                } else {
                    viewpoint.advance(step, &mut state, &after);
                }
            }

            for &case in self.by_position.get(index + 1).map_or(&[][..], Vec::as_slice) {
                let entry = self.cases[case].entry;
                if entry.write.table == viewpoint.table {
                    state[case] = viewpoint.sees(self.book, entry);
                }
            }
        }

        for (case, presence) in self.cases.iter().zip(&mut state) {
            if case.position > viewpoint.steps.len() && viewpoint.may_hold_first_attempt(self.book, case.entry) {
                *presence = Presence::May;
            }
        }
        state
    }

    fn apply(&mut self, viewpoint: Viewpoint<'a>, index: usize, before: &[Presence]) -> State {
        let step = &viewpoint.steps[index];
        match &step.effect {
            Effect::Create(_) | Effect::AddPart { .. } => before.to_vec(),
            Effect::Truncate { .. } | Effect::Drop { .. } => vec![Presence::Never; before.len()],
            Effect::AcceptLoss { loss, .. } if loss.concerns_row(self.book, step, self.key) => {
                let cases = self.cases.iter().zip(before);
                cases.map(|(case, old)| if loss.concerns_write(case.entry) { old.doubted() } else { *old }).collect()
            }
            Effect::AcceptLoss { .. } => before.to_vec(),
            Effect::DropPart { .. } => self.limit_optional_column(before, Presence::Never),
            Effect::Restore { source, to, .. } => self.load(step, source, *to),
            // A partition that shows the same rows is not written. Its tombstones stay, and hide backdated writes.
            Effect::RewindPartitions { table, to, .. }
                if self.book.timelines[table].table.timestamps == Timestamps::Backdated =>
            {
                self.load(step, table, *to).into_iter().zip(before).map(|(loaded, live)| loaded.or(*live)).collect()
            }
            Effect::RewindPartitions { table, to, .. } if self.has_accepted_loss(table) => {
                let loaded = self.load(step, table, *to);
                loaded.into_iter().zip(before).map(|(loaded, covered)| loaded.max(covered.doubted())).collect()
            }
            Effect::Rewind { table, to } | Effect::RewindPartitions { table, to, .. } => self.load(step, table, *to),
            Effect::Revert { table, revert } => {
                let is_lossy = self.has_accepted_loss(table);
                let presence = |(case, &before): (&Case<'_>, &Presence)| {
                    let is_own = case.entry.write.table == *table && case.position <= index;
                    let unreverted = if is_own { viewpoint.sees(self.book, case.entry) } else { before };
                    let after = revert.presence(self.book, step, (case.entry, self.key), before, unreverted);
                    if is_lossy { after.or(before.doubted()) } else { after }
                };
                self.cases.iter().zip(before).map(presence).collect()
            }
            Effect::Undo { table, removal, merge, kept } => {
                let old = self.load(step, table, Point::Before(*removal));
                let steps = &self.book.timelines[table].steps[..index];
                let since = &steps[steps.partition_point(|step| step.command < *removal)..];
                let undo = Undo {
                    removal: &since[0],
                    step,
                    merge: *merge,
                    may_be_listed: kept.as_ref().is_none_or(|kept| kept.contains(&self.key)),
                    live: self.combine(before, index),
                };

                // A rewind of the partition counts as a later deletion, if it has written anything.
                let is_rewound = self.book.family_steps(table).any(|step| step.rewinds_partition(self.key));
                let may_keep_row = is_rewound || undo.may_keep_row(&self.combine(&old, usize::MAX));
                let old = if may_keep_row { doubted(&old) } else { old };

                let is_lossy = self.has_accepted_loss(table);
                let mut merged = before.to_vec();
                for ((case, presence), old) in self.cases.iter().zip(&mut merged).zip(old) {
                    if old > *presence && !undo.supersedes(case.entry, case.action) {
                        *presence = old;
                    } else if is_lossy {
                        *presence = old.doubted().max(*presence);
                    }
                }
                merged
            }
        }
    }

    fn has_accepted_loss(&self, table: &str) -> bool {
        loss::last_accepted_us(self.book, table, self.key).is_some()
    }

    fn load(&mut self, step: &Step, table: &'a str, point: Point) -> State {
        if let Some(state) = self.loaded.get(&(step.command, table)) {
            return state.clone();
        }

        let viewpoint = Viewpoint::of_restore(self.book, table, point, step.command);
        let mut state = self.state(viewpoint);

        // Only a restore is sure to bring back a column that was dropped since, alone or with its table.
        let since = &self.book.timelines[table].steps[viewpoint.steps.len()..];
        let mut since = since.iter().take_while(|other| other.command < step.command).map(|other| &other.effect);
        let may_lack_column = since.any(|effect| {
            matches!(effect, Effect::DropPart { part: Part::Column, .. } | Effect::Create(_) | Effect::Restore { .. })
        });
        if may_lack_column && !matches!(step.effect, Effect::Restore { .. }) {
            state = self.limit_optional_column(&state, Presence::May);
        }

        self.loaded.insert((step.command, table), state.clone());
        state
    }

    fn limit_optional_column(&self, state: &[Presence], limit: Presence) -> State {
        let cases = self.cases.iter().zip(state);
        cases
            .map(|(case, &presence)| if case.sets_optional_column() { presence.min(limit) } else { presence })
            .collect()
    }

    /// Combines the cases of each action. It ignores those that are absent only because they come after `position`.
    fn combine(&self, state: &[Presence], position: usize) -> Vec<Version<'a>> {
        let mut versions: Vec<Version<'a>> = Vec::new();
        for (case, &presence) in self.cases.iter().zip(state) {
            match versions.last_mut() {
                _ if case.position > position && presence == Presence::Never => {}
                Some(last) if last.entry.id == case.entry.id && last.action == case.action => {
                    last.presence = last.presence.or(presence);
                }
                _ => versions.push(Version { entry: case.entry, action: case.action, presence }),
            }
        }
        versions.retain(|version| version.presence != Presence::Never);
        versions
    }
}

fn doubted(state: &[Presence]) -> State {
    state.iter().map(|presence| presence.doubted()).collect()
}
