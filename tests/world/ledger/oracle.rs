//! Passes each answer of the cluster to the checks that it concerns.

use super::book::{Book, Tolerance, WriteId};
use super::contents;
use super::reads::Reads;
use super::report::{Promise, Violation};
use super::request::{Cell, Outcome, Read, Row, Selection};
use super::serial::{self, SerialReads};
use crate::tables::Column;

pub(super) struct Oracle {
    pub book: Book,
    pub last_value: i64,
    pub reads: Reads,
    serial_reads: SerialReads,
}

impl Oracle {
    pub fn new(tolerance: Tolerance) -> Oracle {
        Oracle {
            book: Book::new(tolerance),
            last_value: 0,
            reads: Reads::default(),
            serial_reads: SerialReads::default(),
        }
    }

    pub fn end_write(&mut self, id: WriteId, outcome: Outcome, now: i64) -> Result<(), Violation> {
        self.book.end_write(id, outcome, now);
        let entry = self.book.entry(id);
        let write = &entry.write;
        let key = write.first_key();
        let violation = |promise| {
            Violation::new(promise, write.description.clone()).with_history(&self.book, &write.table, key, &[])
        };

        if !entry.may_be_applied() && self.reads.have_shown(id) {
            return Err(violation(Promise::NotApplied));
        }
        if entry.is_acknowledged() && contents::positions(&self.book, entry).is_empty() {
            return Err(violation(Promise::NoWritesToRemovedTables));
        }

        // The answer to a conditional write is also a serial read of one column.
        let found = match (write.condition.map(serial::expected), outcome) {
            (Some(expected), Outcome::Acknowledged(_)) => expected,
            (Some(expected), Outcome::Rejected(found)) if found != expected => found,
            (_, Outcome::Rejected(_)) => return Err(violation(Promise::Linearizability)),
            _ => return Ok(()),
        };
        let read = Read {
            table: write.table.clone(),
            description: format!("the condition of {}", write.description),
            selection: Selection::SerialRow(key),
            columns: Some(&[Column::A]),
            lacks_extra_since_us: None,
            replicas: write.replicas,
            span: entry.span,
            rows: found.map(|value| (key, Row::from([(Cell::of(Column::A), value)]))).into_iter().collect(),
        };
        self.check_read(&read)
    }

    pub fn check_read(&mut self, read: &Read) -> Result<(), Violation> {
        if let Selection::SerialRow(key) = read.selection {
            let value = read.rows.get(&key).and_then(|row| row.get(&Cell::of(Column::A)));
            self.serial_reads.record(&read.table, key, read.span, value.copied());
        }
        self.reads.check(&self.book, read)
    }

    pub fn check_linearizability(&self) -> Result<(), Violation> {
        self.serial_reads.check(&self.book)
    }
}
