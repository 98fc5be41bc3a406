//! What the ledger knows about the mirror of a change stream, which counts as a scan that began at its watermark.

use std::collections::BTreeSet;

use super::Ledger;
use super::cells::Cells;
use super::command::Effect;
use super::oracle::Oracle;
use super::report::Violation;
use super::request::{Action, Cell, Key, Read};
use super::time::Span;
use super::viewpoint::RETRY_US_MIN;
use crate::tables::Column;

/// How often a healthy cluster has sent a write to its replicas as a new mutation.
pub enum Sending {
    Never,
    Once,
    /// The exception `repeated-change`.
    PerhapsRepeated,
}

impl Oracle {
    /// Skips the rows to which nothing has happened since the check at `checked_us`, either in the table or, unless
    /// their partition is `touched`, in the mirror.
    pub fn check_mirror(
        &mut self,
        mirror: &Read,
        checked_us: i64,
        touched: &BTreeSet<i64>,
    ) -> Result<(), (Key, Violation)> {
        let table = &mirror.table;
        let is_news = |span: Span| (checked_us..=mirror.span.to).contains(&span.to);
        let has_new_step = self.book.timelines[table].steps.iter().any(|step| is_news(step.span));

        let keys: BTreeSet<Key> = self.book.keys(table).chain(mirror.rows.keys().copied()).collect();
        for key in keys {
            let has_new_write = self.book.entries(table, key).any(|entry| is_news(entry.span));
            if has_new_step || has_new_write || touched.contains(&key.partition) {
                self.reads.check_alone(&self.book, mirror, key).map_err(|violation| (key, violation))?;
            }
        }
        Ok(())
    }
}

impl Ledger {
    pub fn clock_error_us(&self) -> i64 {
        self.0.lock().book.tolerance.clock_error_us
    }

    /// See [`Oracle::check_mirror`].
    pub fn check_mirror(&self, mirror: &Read, checked_us: i64, touched: &BTreeSet<i64>) -> Result<(), (Key, String)> {
        self.0.lock().check_mirror(mirror, checked_us, touched).map_err(|(key, violation)| (key, violation.to_string()))
    }

    /// Whether such a command may have taken effect on `table` at `since_us` or later.
    pub fn had_effect(&self, table: &str, since_us: i64, matches: fn(&Effect) -> bool) -> bool {
        self.0.lock().book.timelines[table].steps.iter().any(|step| step.span.to >= since_us && matches(&step.effect))
    }

    /// For the write that has put `value` into [`Column::A`].
    pub fn sending_of(&self, table: &str, key: Key, value: i64) -> Sending {
        let book = &self.0.lock().book;
        let put = Action::Put(Cell::of(Column::A), value);
        let entry = book.entries(table, key).find(|it| it.may_be_applied() && it.actions(key).any(|own| own == put));

        match entry {
            None => Sending::Never,
            Some(it) if it.write.condition.is_none() && it.span.to - it.span.from < RETRY_US_MIN => Sending::Once,
            Some(_) => Sending::PerhapsRepeated,
        }
    }

    /// The lasting values of [`Column::A`] from the plain writes that began after `since_us`, and that the mirror's
    /// watermark covers. Conditional writes that share a round are one mutation.
    pub fn due_values(&self, mirror: &Read, since_us: i64) -> Vec<(Key, i64)> {
        let book = &self.0.lock().book;
        let mut values = Vec::new();
        for entry in book.entries_after(since_us).filter(|it| it.is_acknowledged() && it.span.precedes(mirror.span)) {
            let write = &entry.write;
            let is_plain = write.condition.is_none() && write.ttl_s.is_none();
            if !is_plain || write.table != mirror.table || !write.replicas.meets(mirror.replicas) {
                continue;
            }

            for change in &write.changes {
                if let Action::Put(Cell(Column::A, _), value) = change.action {
                    values.push((Key { partition: change.partition, row: *change.rows.start() }, value));
                }
            }
        }
        values
    }

    /// Whether the exception `late-write` or `deletion-time` lets two copies of this row differ.
    pub fn may_have_late_write(&self, scan: &Read, key: Key) -> bool {
        let book = &self.0.lock().book;
        Cells::new(book, scan, key).may_have_late_write()
    }
}
