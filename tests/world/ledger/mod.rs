//! The oracle: a record of all writes and commands, and the check of every read against docs/guarantees.md.
//!
//! Faults leave outcomes unknown, so the model is not one table. For each write it knows whether a row must, may or
//! must not hold it ([`contents`]), and from that what each cell may show ([`cells`]). A broken promise is a panic that
//! prints the history of the row. The ledger does no I/O, and only this file reads the clock.

mod book;
mod cells;
mod command;
mod contents;
mod counters;
mod loss;
mod mirrors;
mod oracle;
mod reads;
mod report;
mod request;
mod revert;
mod schema;
mod serial;
#[cfg(test)]
mod tests;
mod time;
mod undo;
mod viewpoint;

use std::sync::Arc;

use parking_lot::Mutex;

pub use book::{Tolerance, WriteId};
pub use command::{CommandId, Effect, Merge, Point};
pub use loss::Loss;
pub use mirrors::Sending;
pub use request::{Action, Cell, Change, Condition, Key, Outcome, Read, Replicas, Row, Selection, Write};
pub use revert::Revert;
pub use time::{SECOND_US, Span, now_us};
pub use viewpoint::Presence;

use crate::tables::{Part, Table};
use oracle::Oracle;
use report::Violation;
use viewpoint::Viewpoint;

/// The handle that the clients and the operator share.
#[derive(Clone)]
pub struct Ledger(Arc<Mutex<Oracle>>);

impl Ledger {
    pub fn new(tolerance: Tolerance) -> Ledger {
        Ledger(Arc::new(Mutex::new(Oracle::new(tolerance))))
    }

    /// Records a command that is about to start. The commands on a table must take effect in the order of these calls.
    pub fn begin(&self, effects: Vec<Effect>) -> CommandId {
        self.0.lock().book.begin_command(effects, now_us())
    }

    /// Replaces the effects of a running command, once its output has the details.
    pub fn amend(&self, command: CommandId, effects: Vec<Effect>) {
        self.0.lock().book.set_effects(command, effects);
    }

    pub fn done(&self, command: CommandId) {
        self.0.lock().book.finish_command(command, now_us());
    }

    /// The command has changed nothing.
    pub fn refused(&self, command: CommandId) {
        self.amend(command, Vec::new());
    }

    /// The command may take effect, also in part, until the cluster has settled. Another outcome may still follow.
    pub fn unknown(&self, command: CommandId) {
        self.0.lock().book.abandon_command(command);
    }

    /// No fault is active, no command runs, and all replicas have caught up.
    pub fn settled(&self) {
        self.0.lock().book.settle(now_us());
    }

    /// The tables that may exist.
    pub fn tables(&self) -> Vec<Table> {
        let all: Vec<Table> = self.0.lock().book.timelines.values().map(|timeline| timeline.table.clone()).collect();
        all.into_iter().filter(|table| self.exists(&table.name) != Presence::Never).collect()
    }

    pub fn exists(&self, table: &str) -> Presence {
        self.schema(table, None)
    }

    /// After this time no command has changed the table. It is in the future while one may still act.
    pub fn unchanged_since_us(&self, table: &str) -> i64 {
        self.0.lock().book.timelines[table].steps.iter().map(|step| step.span.to).max().unwrap_or(0)
    }

    pub fn has(&self, table: &str, part: Part) -> Presence {
        self.schema(table, Some(part))
    }

    /// Whether a restore to any time between these two must bring back some table.
    pub fn must_restore_a_table(&self, from_us: i64, to_us: i64) -> bool {
        let book = &self.0.lock().book;
        let point = Point::Between(from_us, to_us - 2 * book.tolerance.clock_error_us);
        let viewpoint = |table| Viewpoint::of_restore(book, table, point, CommandId(usize::MAX));
        book.timelines.keys().any(|table| schema::presence(book, viewpoint(table), None) == Presence::Must)
    }

    fn schema(&self, table: &str, part: Option<Part>) -> Presence {
        let book = &self.0.lock().book;
        if !book.timelines.contains_key(table) {
            return Presence::Never;
        }
        schema::presence(book, Viewpoint::of_read(book, table, Span::at(now_us()), Replicas::All), part)
    }

    /// A value that no other write has.
    pub fn unique_value(&self) -> i64 {
        let mut oracle = self.0.lock();
        oracle.last_value += 1;
        oracle.last_value
    }

    /// Records a write that is about to be sent.
    pub fn begin_write(&self, write: Write) -> WriteId {
        self.0.lock().book.begin_write(write, now_us())
    }

    pub fn end_write(&self, write: WriteId, outcome: Outcome) {
        enforce(self.0.lock().end_write(write, outcome, now_us()));
    }

    pub fn is_plain_on_lock(&self, write: WriteId) -> bool {
        self.0.lock().book.entry(write).write.is_plain_on_lock()
    }

    /// Whether a write that is in flight repeats an earlier one, or has overlapped another write to one of its rows.
    pub fn is_retry_or_overlapped(&self, write: WriteId) -> bool {
        let book = &self.0.lock().book;
        let entry = book.entry(write);
        let changes = entry.write.changes.iter();
        let keys = changes.flat_map(|it| it.rows.clone().map(|row| Key { partition: it.partition, row }));
        let mut others = keys.flat_map(|key| book.entries(&entry.write.table, key)).filter(|other| other.id != write);
        book.first_entry(write).id != write || others.any(|other| other.span.overlaps(entry.span))
    }

    pub fn check_read(&self, read: &Read) {
        enforce(self.0.lock().check_read(read));
    }

    /// Checks that scans of all tables have no partial batch. It may still be replayed, so a failure is only returned.
    pub fn check_batches(&self, scans: &[Read]) -> Result<(), String> {
        reads::check_batches(&self.0.lock().book, scans).map_err(|violation| violation.to_string())
    }

    pub fn may_have_open_batches(&self) -> bool {
        self.0.lock().book.may_have_open_batches()
    }

    pub fn check_linearizability(&self) {
        enforce(self.0.lock().check_linearizability());
    }

    /// The rows that may have an unfinished conditional write.
    pub fn undecided_rows(&self, table: &str) -> Vec<Key> {
        let book = &self.0.lock().book;
        let is_undecided = |entry: &book::Entry| entry.write.condition.is_some() && entry.outcome == Outcome::Unknown;
        book.keys(table).filter(|key| book.entries(table, *key).any(is_undecided)).collect()
    }
}

fn enforce(verdict: Result<(), Violation>) {
    if let Err(violation) = verdict {
        panic!("{violation}");
    }
}
