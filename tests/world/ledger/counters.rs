//! The bounds of a counter, given its increments and deletions.
//!
//! Of an increment and a deletion, the one that began after the other was acknowledged takes effect last, whatever the
//! clocks, if their levels overlap. A deletion that has not reached the coordinator of an increment in that way may
//! remove it, however much earlier it was sent.

use std::ops::RangeInclusive;

use super::book::{Book, Entry};
use super::request::{Action, Cell};
use super::viewpoint::{Presence, Version};
use crate::tables::Column;

/// The least and the greatest value of the counter of a row that has these versions.
pub(super) fn bounds(book: &Book, versions: &[Version<'_>]) -> RangeInclusive<i64> {
    let deletions: Vec<&Version<'_>> = versions.iter().filter(|it| it.action.covers(Cell::of(Column::Count))).collect();
    let certain = || deletions.iter().filter(|it| it.presence == Presence::Must).map(|it| it.entry);

    let (mut least, mut greatest) = (0, 0);
    for version in versions {
        let Action::Add(amount) = version.action else { continue };
        let increment = version.entry;
        if certain().any(|deletion| is_older(book, increment, deletion)) {
            continue;
        }
        greatest += amount;

        // The increment's shard was born after the deletions that it knew of, and so after all older ones.
        let known: Vec<&Entry> = certain().filter(|deletion| is_known(book, deletion, increment)).collect();
        let spares = |deletion: &Entry| known.iter().any(|it| it.id == deletion.id || is_older(book, deletion, it));
        if version.presence == Presence::Must && deletions.iter().all(|deletion| spares(deletion.entry)) {
            least += amount;
        }
    }
    least..=greatest
}

/// Whether the coordinator of `later` is sure to have heard of `earlier`.
fn is_known(book: &Book, earlier: &Entry, later: &Entry) -> bool {
    let is_reached = earlier.span.precedes(later.span) && earlier.write.replicas.meets(later.write.replicas);
    earlier.is_acknowledged() && (is_reached || earlier.span.to <= book.settled_before(later.span.from))
}

/// Whether `deletion` is sure to have a later timestamp than `write`.
fn is_older(book: &Book, write: &Entry, deletion: &Entry) -> bool {
    let error_us = book.tolerance.clock_error_us;
    is_known(book, write, deletion) || write.span.widened(error_us).precedes(deletion.span.widened(error_us))
}
