//! The losses that an operator can accept, and which rows and writes each puts in doubt.

use std::collections::BTreeSet;

use super::book::{Book, Entry};
use super::command::{Effect, Step};
use super::request::{Key, Replicas};

#[derive(Debug, Clone)]
pub enum Loss {
    /// `--skip-damaged`: the partitions in the listed ranges. `None` stands for all, while the list is unknown.
    Partitions(Option<BTreeSet<i64>>),
    /// `--accept-purged-deletes`: the rows of which something was deleted, or has expired, since that time.
    Deletions { since_us: i64 },
    /// The writes since that time, because their only replica has lost them.
    Writes { since_us: i64 },
    /// The writes since that time that may not have left the region with this number.
    Region { number: usize, since_us: i64 },
}

impl Loss {
    pub(super) fn may_concern(&self, partition: i64) -> bool {
        !matches!(self, Loss::Partitions(Some(partitions)) if !partitions.contains(&partition))
    }

    pub(super) fn concerns_row(&self, book: &Book, step: &Step, key: Key) -> bool {
        let Loss::Deletions { since_us } = *self else { return self.may_concern(key.partition) };
        let table = step.effect.table();

        let deletes = |entry: &Entry| {
            let is_between = entry.span.to >= since_us && entry.span.from <= step.span.to;
            let is_tombstone = entry.write.ttl_s.is_some() || entry.actions(key).any(|it| it.written_cell().is_none());
            is_between && is_tombstone && entry.may_be_applied()
        };
        book.entries(table, key).any(deletes) || book.family_steps(table).any(|other| other.rewinds_partition(key))
    }

    /// For a write to a row that it concerns.
    pub(super) fn concerns_write(&self, entry: &Entry) -> bool {
        match *self {
            Loss::Partitions(_) | Loss::Deletions { .. } => true,
            Loss::Writes { since_us } => entry.span.to >= since_us,
            Loss::Region { number, since_us } => {
                let has_quorum_elsewhere = match entry.write.replicas {
                    Replicas::LocalQuorum(region) => region != number,
                    Replicas::EachQuorum | Replicas::All => true,
                    Replicas::Few | Replicas::Quorum => false,
                };
                entry.span.to >= since_us && !has_quorum_elsewhere
            }
        }
    }
}

/// When the last loss in a row was accepted. The row may hold parts of earlier writes, and data that a command has only
/// covered with newer data can reappear.
pub(super) fn last_accepted_us(book: &Book, table: &str, key: Key) -> Option<i64> {
    let concerns_row =
        |step: &&Step| matches!(&step.effect, Effect::AcceptLoss { loss, .. } if loss.concerns_row(book, step, key));
    book.family_steps(table).filter(concerns_row).map(|step| step.span.to).max()
}
