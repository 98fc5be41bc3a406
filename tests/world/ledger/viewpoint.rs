//! The moment from which a read or a restore looks at a table, and the commands that it can see from there.

use super::book::{Book, Entry};
use super::command::{CommandId, Point, Step};
use super::request::{Action, Replicas};
use super::time::Span;

/// Whether something is in a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Never,
    May,
    Must,
}

impl Presence {
    /// What is known if either of the two is the case.
    pub(super) fn or(self, other: Presence) -> Presence {
        if self == other { self } else { Presence::May }
    }

    pub(super) fn doubted(self) -> Presence {
        self.min(Presence::May)
    }
}

/// One action of a write, and whether the row holds it. A newer one may hide it.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub entry: &'a Entry,
    pub action: Action,
    pub presence: Presence,
}

/// A coordinator pauses for at least this many microseconds before it retries a write.
pub(super) const RETRY_US_MIN: i64 = 20_000;

#[derive(Clone, Copy)]
enum Source {
    Replicas(Replicas),
    /// The backups, up to a time.
    Archive,
    /// The backups, with all that a table held when a command removed it.
    RemovedTable,
}

#[derive(Clone, Copy)]
pub(super) struct Viewpoint<'a> {
    pub table: &'a str,
    /// The steps that may have taken effect.
    pub steps: &'a [Step],
    pub span: Span,
    source: Source,
}

impl<'a> Viewpoint<'a> {
    pub fn of_read(book: &'a Book, table: &'a str, span: Span, replicas: Replicas) -> Viewpoint<'a> {
        let steps = &book.timelines[table].steps;
        Viewpoint { table, steps, span: book.effective_span(span, replicas), source: Source::Replicas(replicas) }
    }

    /// The state of `table` that `command` loads.
    pub fn of_restore(book: &'a Book, table: &'a str, point: Point, command: CommandId) -> Viewpoint<'a> {
        let steps = &book.timelines[table].steps;
        let span = match point {
            Point::At(time) => Span::at(time),
            Point::Between(from, to) => Span { from, to },
            Point::Before(removal) => {
                let position = steps.iter().position(|step| step.command == removal);
                let position = position.expect("a point before a command is used only for that command's tables");
                let span = steps[position].span;
                return Viewpoint { table, steps: &steps[..position], span, source: Source::RemovedTable };
            }
        };

        let span = span.widened(book.tolerance.clock_error_us);
        let count = steps.iter().take_while(|step| step.command < command && !span.precedes(step.span)).count();
        Viewpoint { table, steps: &steps[..count], span, source: Source::Archive }
    }

    /// Whether a step is sure to have taken effect.
    pub fn follows(&self, step: &Step) -> bool {
        step.is_done && step.span.to <= self.span.from
    }

    /// Updates `state` for a step that leads to `after` if it has taken effect.
    pub fn advance(&self, step: &Step, state: &mut [Presence], after: &[Presence]) {
        let is_certain = self.follows(step);
        for (presence, after) in state.iter_mut().zip(after) {
            *presence = if is_certain { *after } else { presence.or(*after) };
        }
    }

    /// Whether a removed table may also hold a plain write that continued on its successor: `lagging-removal`.
    pub fn may_hold_first_attempt(&self, book: &Book, entry: &Entry) -> bool {
        let is_plain = entry.write.table == self.table && entry.write.condition.is_none();
        let may_be_retried = entry.span.to.saturating_sub(entry.span.from) >= RETRY_US_MIN;
        let may_be_unaware = || !self.span.precedes(book.effective_span(entry.span, Replicas::Few));
        matches!(self.source, Source::RemovedTable) && is_plain && may_be_retried && may_be_unaware()
    }

    /// Whether a write is visible, unless a command has removed it.
    pub fn sees(&self, book: &Book, entry: &Entry) -> Presence {
        let has_quorum = entry.write.replicas != Replicas::Few;
        let is_earlier = entry.span.precedes(self.span);
        let is_sure = match self.source {
            Source::RemovedTable => has_quorum,
            _ if self.span.precedes(entry.span) => return Presence::Never,
            Source::Archive => has_quorum && is_earlier,
            Source::Replicas(replicas) => {
                let is_durable = has_quorum || !book.tolerance.loses_replicas;
                let has_spread = entry.span.to <= book.settled_before(self.span.from);
                let is_reached = replicas == Replicas::All || replicas.meets(entry.write.replicas);
                is_durable && (has_spread || is_earlier && is_reached)
            }
        };
        if is_sure && entry.is_acknowledged() { Presence::Must } else { Presence::May }
    }
}
