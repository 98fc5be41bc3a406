//! The record of all writes and commands.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{CommandId, Effect, Step};
use super::request::{Action, Key, Outcome, Replicas, Write};
use super::time::{OPEN, Span};
use crate::tables::Table;

/// What the faults of a history force the oracle to allow for.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    /// The largest difference between a node's timestamps and the test's clock.
    pub clock_error_us: i64,
    /// How long after an unknown outcome a delayed request can still reach a node that runs it.
    pub delay_us: i64,
    /// Whether a replica can lose its data, and with it the writes that no quorum has.
    pub loses_replicas: bool,
}

/// A write that the ledger has recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(usize);

/// A write, and what is known about its fate.
#[derive(Debug)]
pub(super) struct Entry {
    pub id: WriteId,
    pub write: Write,
    /// Unknown while it is in flight.
    pub outcome: Outcome,
    /// When a node has run it, if any has.
    pub span: Span,
    /// Like `span`, for the first attempt if this is a repeated write to a lock. A retry has no effect of its own.
    pub first_attempt: Span,
    pub timestamp: Span,
}

impl Entry {
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged(_))
    }

    pub fn may_be_applied(&self) -> bool {
        self.is_acknowledged() || self.outcome == Outcome::Unknown
    }

    pub fn actions(&self, key: Key) -> impl Iterator<Item = Action> {
        let changes = self.write.changes.iter();
        changes.filter(move |it| it.partition == key.partition && it.rows.contains(&key.row)).map(|it| it.action)
    }

    /// Whether it is sure to have the higher timestamp of two writes to one partition.
    pub fn beats(&self, other: &Entry) -> bool {
        // The promises `linearizable`, `applied` and `released`.
        let follows_real_time = match (self.write.condition, other.write.condition) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => other.is_acknowledged(),
            (None, Some(_)) => self.is_acknowledged() && other.is_acknowledged(),
            (None, None) => false,
        };
        other.timestamp.precedes(self.timestamp)
            || follows_real_time && other.first_attempt.precedes(self.first_attempt)
    }
}

/// All that has happened under one table name.
pub(super) struct Timeline {
    pub table: Table,
    /// The name of the table that this one is a copy of, directly or not; else its own.
    pub family: String,
    /// In the order of their commands.
    pub steps: Vec<Step>,
}

pub(super) struct Book {
    pub tolerance: Tolerance,
    pub timelines: BTreeMap<String, Timeline>,
    entries: Vec<Entry>,
    /// The writes to each key of each family.
    writes: BTreeMap<String, BTreeMap<Key, BTreeSet<WriteId>>>,
    /// When each command began.
    commands: Vec<i64>,
    /// Commands that have ended with an unknown outcome since the cluster last settled.
    unresolved: BTreeSet<CommandId>,
    /// The times at which all replicas had caught up, in order.
    settled: Vec<i64>,
}

impl Book {
    pub fn new(tolerance: Tolerance) -> Book {
        Book {
            tolerance,
            timelines: BTreeMap::new(),
            entries: Vec::new(),
            writes: BTreeMap::new(),
            commands: Vec::new(),
            unresolved: BTreeSet::new(),
            settled: Vec::new(),
        }
    }

    pub fn begin_write(&mut self, write: Write, now: i64) -> WriteId {
        let id = WriteId(self.entries.len());
        let keys = self.writes.entry(self.timelines[&write.table].family.clone()).or_default();
        for change in &write.changes {
            for row in change.rows.clone() {
                keys.entry(Key { partition: change.partition, row }).or_default().insert(id);
            }
        }

        let span = Span::since(now);
        let timestamp = write.timestamp.map_or(span.widened(self.tolerance.clock_error_us), Span::at);
        self.entries.push(Entry { id, write, outcome: Outcome::Unknown, span, first_attempt: span, timestamp });
        self.allow_raise(id);
        id
    }

    /// The timestamp of a plain write to a lock may rise to the time of its first attempt, but not to that of a retry.
    fn allow_raise(&mut self, id: WriteId) {
        let is_raisable = self.entry(id).write.is_plain_on_lock();
        let first_attempt = if is_raisable { self.first_entry(id).span } else { self.entry(id).span };

        let entry = &mut self.entries[id.0];
        entry.first_attempt = first_attempt;
        if is_raisable {
            entry.timestamp.to = entry.timestamp.from.max(first_attempt.to + self.tolerance.clock_error_us);
        }
    }

    /// The earliest entry of the same request.
    pub fn first_entry(&self, id: WriteId) -> &Entry {
        let entry = self.entry(id);
        let mut rivals = self.entries(&entry.write.table, entry.write.first_key());
        rivals.find(|other| other.write.atomic_unit == entry.write.atomic_unit).unwrap_or(entry)
    }

    pub fn end_write(&mut self, id: WriteId, outcome: Outcome, now: i64) {
        let entry = &mut self.entries[id.0];
        entry.outcome = outcome;
        entry.span.to = if outcome == Outcome::Unknown { now + self.tolerance.delay_us } else { now };
        entry.timestamp = match (entry.write.timestamp, outcome) {
            (Some(timestamp), _) | (None, Outcome::Acknowledged(Some(timestamp))) => Span::at(timestamp),
            _ => entry.span.widened(self.tolerance.clock_error_us),
        };
        self.allow_raise(id);
    }

    pub fn begin_command(&mut self, effects: Vec<Effect>, now: i64) -> CommandId {
        let command = CommandId(self.commands.len());
        self.commands.push(now);
        self.set_effects(command, effects);
        command
    }

    pub fn set_effects(&mut self, command: CommandId, effects: Vec<Effect>) {
        for timeline in self.timelines.values_mut() {
            timeline.steps.retain(|step| step.command != command);
        }

        let span = Span::since(self.commands[command.0]);
        for effect in effects {
            let steps = &mut self.timeline_for(&effect).steps;
            let position = steps.partition_point(|step| step.command <= command);
            steps.insert(position, Step { command, effect, span, is_done: false });
        }
    }

    fn timeline_for(&mut self, effect: &Effect) -> &mut Timeline {
        let name = effect.table().to_owned();
        let (table, family) = match effect {
            Effect::Create(table) => (table, &name),
            Effect::Restore { source, .. } => (&self.timelines[source].table, &self.timelines[source].family),
            _ => return self.timelines.get_mut(&name).expect("the table was once created or restored"),
        };
        let table = Table { name: name.clone(), ..table.clone() };
        let timeline = Timeline { table, family: family.clone(), steps: Vec::new() };
        self.timelines.entry(name).or_insert(timeline)
    }

    pub fn finish_command(&mut self, command: CommandId, now: i64) {
        let clock_error_us = self.tolerance.clock_error_us;
        for step in self.steps_mut(command) {
            // It is an ordinary write, so the clocks decide which writes come before it.
            let margin = if matches!(step.effect, Effect::RewindPartitions { .. } | Effect::Revert { .. }) {
                clock_error_us
            } else {
                0
            };
            step.span = Span { to: now, ..step.span }.widened(margin);
            step.is_done = true;
        }
    }

    pub fn abandon_command(&mut self, command: CommandId) {
        self.unresolved.insert(command);
    }

    pub fn settle(&mut self, now: i64) {
        self.settled.push(now);
        for command in std::mem::take(&mut self.unresolved) {
            self.steps_mut(command).filter(|step| step.span.to == OPEN).for_each(|step| step.span.to = now);
        }
    }

    fn steps_mut(&mut self, command: CommandId) -> impl Iterator<Item = &mut Step> {
        self.timelines.values_mut().flat_map(|timeline| &mut timeline.steps).filter(move |step| step.command == command)
    }

    /// The last time up to `time` at which all replicas had caught up.
    pub fn settled_before(&self, time: i64) -> i64 {
        self.settled.iter().copied().rfind(|settled| *settled <= time).unwrap_or(0)
    }

    /// The times whose state a request can meet. Without a quorum, it may reach only replicas that lag.
    pub fn effective_span(&self, span: Span, replicas: Replicas) -> Span {
        if replicas == Replicas::Few { Span { from: self.settled_before(span.from), ..span } } else { span }
    }

    pub fn entry(&self, id: WriteId) -> &Entry {
        &self.entries[id.0]
    }

    /// The writes that began after `time`, newest first.
    pub fn entries_after(&self, time: i64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().rev().take_while(move |entry| entry.span.from > time)
    }

    /// The writes that are applied together with this one, itself included. None if it can be applied in part.
    pub fn atomic_unit(&self, id: WriteId) -> impl Iterator<Item = &Entry> {
        let unit = self.entry(id).write.atomic_unit;
        self.entries.iter().filter(move |entry| unit.is_some() && entry.write.atomic_unit == unit)
    }

    /// Whether no command may have changed the partitions of a write since it began.
    pub fn is_undisturbed(&self, entry: &Entry) -> bool {
        let Write { table, changes, replicas, .. } = &entry.write;
        let since = self.effective_span(Span::since(entry.span.from), *replicas);
        !changes.iter().any(|change| self.is_disturbed(table, change.partition, since))
    }

    /// Whether the replay of an interrupted batch could still change what the oracle requires.
    pub fn may_have_open_batches(&self) -> bool {
        let mut open = self.entries.iter().filter(|it| it.outcome == Outcome::Unknown && self.is_undisturbed(it));
        open.any(|entry| {
            self.atomic_unit(entry.id).any(|part| {
                part.id != entry.id
                    || part.write.changes.iter().any(|it| it.partition != entry.write.first_key().partition)
            })
        })
    }

    /// The keys that were written or deleted in the family of `table`.
    pub fn keys(&self, table: &str) -> impl Iterator<Item = Key> {
        self.writes.get(&self.timelines[table].family).into_iter().flat_map(|keys| keys.keys().copied())
    }

    /// The writes to `key` in the family of `table`.
    pub fn entries(&self, table: &str, key: Key) -> impl Iterator<Item = &Entry> + use<'_> {
        let ids = self.writes.get(&self.timelines[table].family).and_then(|keys| keys.get(&key));
        ids.into_iter().flatten().map(|id| self.entry(*id))
    }

    /// The steps of all tables in the family of `table`.
    pub fn family_steps(&self, table: &str) -> impl Iterator<Item = &Step> {
        let family = &self.timelines[table].family;
        self.timelines.values().filter(move |timeline| timeline.family == *family).flat_map(|timeline| &timeline.steps)
    }

    /// Whether a command may have changed the partition within `span`.
    pub fn is_disturbed(&self, table: &str, partition: i64, span: Span) -> bool {
        self.timelines[table].steps.iter().any(|step| step.span.overlaps(span) && step.effect.changes(partition))
    }
}
