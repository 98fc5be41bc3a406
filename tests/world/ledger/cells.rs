//! What a read may show in each cell of a row: a version that no version which must be present is sure to beat.

use std::collections::BTreeSet;

use super::book::{Book, Entry, WriteId};
use super::contents;
use super::request::{Action, Cell, Key, Read};
use super::time::{SECOND_US, Span};
use super::viewpoint::{Presence, Version, Viewpoint};
use crate::tables::{Column, Table};

/// The model of one row, for one read.
pub(super) struct Cells<'a> {
    pub versions: Vec<Version<'a>>,
    expiry_clock: Span,
    table: &'a Table,
}

impl<'a> Cells<'a> {
    pub fn new(book: &'a Book, read: &'a Read, key: Key) -> Cells<'a> {
        Cells {
            versions: contents::versions(book, Viewpoint::of_read(book, &read.table, read.span, read.replicas), key),
            expiry_clock: expiry_clock(book, read.span),
            table: &book.timelines[&read.table].table,
        }
    }

    /// Records that the row is known to hold these writes. Returns whether that is news.
    pub fn require(&mut self, writes: &BTreeSet<WriteId>) -> bool {
        let mut is_news = false;
        for version in self.versions.iter_mut().filter(|version| writes.contains(&version.entry.id)) {
            // That column can be dropped without the rest of the write.
            if version.presence == Presence::May && version.action.written_cell() != Some(Cell::of(Column::Extra)) {
                version.presence = Presence::Must;
                is_news = true;
            }
        }
        is_news
    }

    pub fn doubtful_writes(&self) -> BTreeSet<WriteId> {
        self.versions.iter().filter(|version| version.presence == Presence::May).map(|it| it.entry.id).collect()
    }

    /// The cells that may have a value.
    pub fn written(&self) -> impl Iterator<Item = Cell> {
        self.versions.iter().filter_map(|version| version.action.written_cell())
    }

    /// The writes after which `cell` can show a value that `matches`. `None` stands for no write at all.
    pub fn explain(&self, cell: Cell, matches: impl Fn(Option<i64>) -> bool) -> Vec<Option<WriteId>> {
        let versions: Vec<&Version<'_>> = self.versions.iter().filter(|version| version.action.covers(cell)).collect();
        let required = || versions.iter().rev().filter(|version| version.presence == Presence::Must);

        let mut causes = Vec::new();
        if matches(None) && required().next().is_none() {
            causes.push(None);
        }
        for version in &versions {
            let fits = matches(self.value(version)) || self.may_be_tombstone(version) && matches(None);
            if fits && !required().any(|other| hides(other, version) && !self.may_outlive(version, other, &versions)) {
                causes.push(Some(version.entry.id));
            }
        }
        causes
    }

    /// Whether a value may have arrived after a tombstone that hides it was purged.
    pub fn may_have_late_write(&self) -> bool {
        self.versions.iter().any(|version| {
            let Some(cell) = version.action.written_cell() else { return false };
            let others = self.versions.iter().filter(|it| it.entry.id != version.entry.id && it.action.covers(cell));
            self.may_outlive(version, version, &others.collect::<Vec<_>>())
        })
    }

    /// The value of a version, unless it is sure to have expired.
    fn value(&self, version: &Version<'_>) -> Option<i64> {
        let Action::Put(_, value) = version.action else { return None };
        expiry(version).is_none_or(|expiry| !expiry.precedes(self.expiry_clock)).then_some(value)
    }

    fn may_be_tombstone(&self, version: &Version<'_>) -> bool {
        version.action.written_cell().is_none() || expiry(version).is_some_and(|it| !self.expiry_clock.precedes(it))
    }

    /// Whether a backdated version may have arrived after `newer` was purged, as a tombstone or together with one.
    fn may_outlive(&self, version: &Version<'_>, newer: &Version<'_>, all: &[&Version<'_>]) -> bool {
        let may_have_purged = |tombstone: &&Version<'_>| {
            let may_be_earlier = !version.entry.is_acknowledged() || !version.entry.span.precedes(tombstone.entry.span);
            may_be_earlier && self.may_be_tombstone(tombstone) && !hides(newer, tombstone)
        };
        self.may_be_backdated(version.entry) && all.iter().any(may_have_purged)
    }

    /// A client's timestamp also becomes backdated if its request is delayed beyond the lateness, which is 1 s or more.
    fn may_be_backdated(&self, entry: &Entry) -> bool {
        let is_delayed = self.table.accepts_any_timestamp && entry.span.to - entry.span.from > SECOND_US;
        entry.write.timestamp.is_some() && (self.table.timestamps.are_old() || is_delayed)
    }
}

/// The time of a read, with the errors of both clocks and the rounding of expiry times.
pub(super) fn expiry_clock(book: &Book, read: Span) -> Span {
    read.widened(2 * book.tolerance.clock_error_us + SECOND_US)
}

/// Whether `winner` is sure to hide another version of the same cell.
fn hides(winner: &Version<'_>, loser: &Version<'_>) -> bool {
    let refills = winner.action.written_cell().is_some() && matches!(loser.action, Action::DeleteColumn(_));
    winner.entry.beats(loser.entry) || refills && winner.entry.id == loser.entry.id
}

fn expiry(version: &Version<'_>) -> Option<Span> {
    let ttl_us = version.entry.write.ttl_s? * SECOND_US;
    Some(Span { from: version.entry.span.from + ttl_us, to: version.entry.span.to + ttl_us })
}
