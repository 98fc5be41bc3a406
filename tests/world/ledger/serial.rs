//! Checks that the conditional writes and serial reads of each row are linearizable.
//!
//! A row is a register that holds its column `a`. Commands and plain writes replace its value, so each period between
//! two of them is checked separately, from an unknown value. What they may leave there is checked as for any read.

use std::collections::{BTreeMap, BTreeSet};

use porcupine_rs::{Model, Operation, check_operations};

use super::book::Book;
use super::report::{Promise, Violation};
use super::request::{Condition, Key};
use super::time::{OPEN, Span};

/// `None` if the row does not exist.
type Value = Option<i64>;

#[derive(Debug, Clone, Copy)]
enum Access {
    Read(Value),
    Swap {
        old: Value,
        new: Value,
    },
    /// The period ends. Writes that had no effect in it are ordered after this.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Register {
    Unknown,
    Holds(Value),
    Ended,
}

impl Model for Register {
    type State = Register;
    type Op = Access;
    type Metadata = ();

    fn init() -> Register {
        Register::Unknown
    }

    fn step(state: &Register, access: &Access) -> (bool, Register) {
        let (old, new) = match (*state, *access) {
            (Register::Ended, _) | (_, Access::End) => return (true, Register::Ended),
            (_, Access::Read(value)) => (value, value),
            (_, Access::Swap { old, new }) => (old, new),
        };
        (*state == Register::Unknown || *state == Register::Holds(old), Register::Holds(new))
    }
}

/// The values that serial reads and conditions have found in each row.
#[derive(Default)]
pub(super) struct SerialReads(BTreeMap<(String, Key), Vec<(Span, Value)>>);

impl SerialReads {
    pub fn record(&mut self, table: &str, key: Key, span: Span, value: Value) {
        self.0.entry((table.to_owned(), key)).or_default().push((span, value));
    }

    pub fn check(&self, book: &Book) -> Result<(), Violation> {
        for ((table, key), reads) in &self.0 {
            for period in periods(book, table, *key) {
                let reads: Vec<_> = reads.iter().copied().filter(|(span, _)| contains(period, *span)).collect();
                if !reads.is_empty() && !is_linearizable(book, table, *key, period, &reads) {
                    let finding = format!("no order within {period:?} explains the values found: {reads:?}");
                    return Err(Violation::new(Promise::Linearizability, finding).with_history(book, table, *key, &[]));
                }
            }
        }
        Ok(())
    }
}

/// The value that a row has if the condition holds.
pub(super) fn expected(condition: Condition) -> Value {
    match condition {
        Condition::NotExists => None,
        Condition::Equals(value) => Some(value),
    }
}

/// The times in which no command or plain write changes the row.
fn periods(book: &Book, table: &str, key: Key) -> Vec<Span> {
    let steps = book.timelines[table].steps.iter().filter(|step| step.effect.changes(key.partition));
    let plain = book.entries(table, key).filter(|entry| entry.write.is_plain_on_lock() && entry.may_be_applied());
    // A write without an acknowledgement may spread at any time.
    let plain = plain.map(|entry| if entry.is_acknowledged() { entry.span } else { Span::since(entry.span.from) });
    let mut changes: Vec<Span> = steps.map(|step| step.span).chain(plain).collect();
    changes.sort_by_key(|change| change.from);

    let mut periods = Vec::new();
    let mut from = 0;
    for change in changes {
        periods.push(Span { from, to: change.from });
        from = from.max(change.to);
    }
    periods.push(Span::since(from));
    periods
}

fn contains(period: Span, span: Span) -> bool {
    period.from < span.from && span.to < period.to
}

fn is_linearizable(book: &Book, table: &str, key: Key, period: Span, reads: &[(Span, Value)]) -> bool {
    let mut history = vec![operation(Span::at(OPEN - 1), Access::End)];
    history.extend(reads.iter().map(|(span, value)| operation(*span, Access::Read(*value))));

    let writes = || book.entries(table, key).filter(|entry| entry.write.table == table && entry.may_be_applied());
    let compared = writes().filter_map(|entry| entry.write.condition.map(expected));
    let relevant: BTreeSet<Value> = reads.iter().map(|(_, value)| *value).chain(compared).collect();

    for entry in writes() {
        let Some(old) = entry.write.condition.map(expected) else { continue };
        let new = entry.write.claim();

        // An unfinished proposal waits for the next round, however late that is.
        let may_act = !entry.is_acknowledged() || entry.span.overlaps(period);
        if entry.is_acknowledged() && contains(period, entry.span) {
            history.push(operation(entry.span, Access::Swap { old, new }));
        } else if may_act && !period.precedes(entry.span) && relevant.contains(&new) {
            history.push(operation(Span::since(entry.span.from), Access::Swap { old, new }));
        }
    }
    check_operations(&history)
}

fn operation(span: Span, op: Access) -> Operation<Register> {
    Operation { client_id: None, call_time: span.from, return_time: span.to, op, metadata: None }
}
