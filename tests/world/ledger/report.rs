//! The promises that the ledger checks, and the report of a broken one.

use std::fmt;

use super::book::{Book, Entry};
use super::request::Key;
use super::viewpoint::Version;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    Durability,
    LastWriteWins,
    NoRemovedData,
    NotApplied,
    NoWritesToRemovedTables,
    MonotonicReads,
    AtomicRows,
    AtomicBatches,
    Selections,
    Columns,
    Counters,
    Linearizability,
}

impl Promise {
    /// It begins with the name in docs/guarantees.md.
    fn text(self) -> &'static str {
        match self {
            Promise::Durability => "`fresh`: an acknowledged write is not lost",
            Promise::LastWriteWins => {
                "`deleted`: a value that was overwritten or deleted, or has expired, does not return"
            }
            Promise::NoRemovedData => {
                "`removed`: a table has no value that a command has removed, or that nobody wrote"
            }
            Promise::NotApplied => "`not-applied`: a write that is reported as not applied has no effect",
            Promise::NoWritesToRemovedTables => "`fenced`: no quorum acknowledges a write to a table that was dropped",
            Promise::MonotonicReads => "`monotonic`: quorum reads are monotonic",
            Promise::AtomicRows => "`atomic`: a write changes a row atomically",
            Promise::AtomicBatches => "`batched`: a logged or single-partition batch is applied whole or not at all",
            Promise::Selections => {
                "`indexed`: a query, also of an index or a view, returns exactly the rows that match"
            }
            Promise::Columns => "`schema`: `SELECT *` through a node that does not lag lists every column",
            Promise::Counters => "`counted`: an acknowledged increment counts exactly once, until a later deletion",
            Promise::Linearizability => "`linearizable`: conditional writes and serial reads are linearizable",
        }
    }
}

#[derive(Debug)]
pub(super) struct Violation {
    pub promise: Promise,
    lines: Vec<String>,
}

impl Violation {
    pub fn new(promise: Promise, finding: String) -> Violation {
        Violation { promise, lines: vec![finding] }
    }

    /// Adds the commands on the table and the writes to the key, with the presence of those among `versions`.
    pub fn with_history(mut self, book: &Book, table: &str, key: Key, versions: &[Version<'_>]) -> Violation {
        let mut events = Vec::new();
        for step in book.family_steps(table) {
            let outcome = if step.is_done { "done" } else { "unknown" };
            events.push((step.span, format!("== {:?} {:?}: {outcome}", step.command, step.effect)));
        }
        for Entry { id, write, outcome, span, .. } in book.entries(table, key) {
            let presence = versions.iter().filter(|it| it.entry.id == *id).map(|it| it.presence).max();
            let presence = presence.map_or(String::new(), |presence| format!("{presence:?}"));
            events.push((*span, format!("{presence:4} {}: {outcome:?}", write.description)));
        }
        events.sort_by_key(|(span, _)| span.from);

        self.lines.push(format!("the history of {key:?} in {table}:"));
        self.lines.extend(events.iter().map(|(span, event)| format!("  {span:?} {event}")));
        self
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broken promise {}\n{}", self.promise.text(), self.lines.join("\n"))
    }
}
