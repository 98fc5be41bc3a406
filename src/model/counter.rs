//! The contents of a counter cell: one shard per writer.
//!
//! A node increments a counter in its own *shard*, and opens a new shard after each restart, restore or
//! rebuild, because its earlier state may have been lost and must never be built upon.
//!
//! A shard is overwritten as a whole with a higher clock, and in a merge the higher (clock, value) wins for each shard.
//! A deletion removes the shards that were born up to its timestamp, however late their last increment was. Births
//! never change, so merging is commutative, associative and idempotent (`docs/decisions/0012-counters.md`).
//!
//! ```text
//! node 1, incarnation 7, born at 20: value 10    the value of the counter is 10 + 4 + 1: the sum of its shards,
//! node 2, incarnation 1, born at 25: value  4    wrapping around at 64 bits
//! node 2, incarnation 9, born at 40: value  1    after a deletion at 30, only this shard is left
//! ```

use super::cell::{Cell, CellKind, Deletion};
use super::name::NodeId;
use super::time::Timestamp;

/// The increments that one run of one node has made since its birth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shard {
    /// The node that made the increments.
    pub node: NodeId,
    /// Distinguishes the runs of that node. It says nothing about their order.
    pub incarnation: u64,
    /// The timestamp of the first increment. Shards from below level 7 have none, and any deletion removes them.
    pub born: Option<Timestamp>,
    /// Rises with every change of the shard, so the greater clock is the later version. In a shard with a birth, it is
    /// the number of microseconds from there to the last increment.
    pub clock: u64,
    /// The sum of the increments, which may be negative.
    pub value: i64,
}

impl Shard {
    /// The shard's node and incarnation. An owner continues only its youngest shard.
    pub fn owner(&self) -> (NodeId, u64) {
        (self.node, self.incarnation)
    }

    /// The shard's owner and birth, which all its versions have in common.
    pub(crate) fn identity(&self) -> (NodeId, u64, Option<Timestamp>) {
        (self.node, self.incarnation, self.born)
    }

    /// The timestamp of the last increment, if the shard has a birth.
    pub(crate) fn changed_at(&self) -> Option<Timestamp> {
        self.born.map(|born| Timestamp(born.0.saturating_add_unsigned(self.clock)))
    }

    /// Whether a deletion with this timestamp leaves the shard.
    pub fn survives(&self, deleted_at: Timestamp) -> bool {
        self.born > Some(deleted_at)
    }
}

/// The shards of a counter: at least one, strictly ascending by owner and birth, and all born after its deletion.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Counter {
    shards: Vec<Shard>,
    deletion: Option<Deletion>,
}

impl Counter {
    /// A counter that only one run of one node has added to.
    pub fn new(shard: Shard) -> Counter {
        Counter { shards: vec![shard], deletion: None }
    }

    /// Builds a counter from shards in any order, keeping the latest version of each. Returns `None` if `shards` is
    /// empty.
    pub fn of(shards: Vec<Shard>) -> Option<Counter> {
        (!shards.is_empty()).then(|| Counter { shards: latest(shards), deletion: None })
    }

    /// Its shards, ascending by owner and birth.
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// The last deletion of this cell alone. It stays, because older shards may still arrive.
    pub fn deletion(&self) -> Option<Deletion> {
        self.deletion
    }

    /// The cell of this counter, whose timestamp is that of the last increment. Shards without a birth do not record
    /// theirs, so `timestamp` stands for it.
    pub fn into_cell(self, timestamp: Timestamp) -> Cell {
        Cell { timestamp: self.changed_at(timestamp), kind: CellKind::Counter(self) }
    }

    pub(super) fn changed_at(&self, without_bootstrap: Timestamp) -> Timestamp {
        self.shards
            .iter()
            .map(|shard| shard.changed_at().unwrap_or(without_bootstrap))
            .max()
            .unwrap_or(without_bootstrap)
    }

    /// The counter's value: the sum of its shards. It wraps around at 64 bits, like increments everywhere else, because
    /// only a wrapping sum does not depend on the order of the shards.
    pub fn value(&self) -> i64 {
        self.shards.iter().fold(0, |sum, shard| sum.wrapping_add(shard.value))
    }

    /// Merges two versions of a counter. For each shard the greater clock wins, and at equal clocks the greater value.
    pub fn merge(mut self, other: Counter) -> Counter {
        self.shards.extend(other.shards);
        let deletion = self.deletion.max(other.deletion);
        self.shards.retain(|shard| deletion.is_none_or(|deletion| shard.survives(deletion.timestamp)));
        Counter { shards: latest(self.shards), deletion }
    }

    /// Applies a deletion of this cell alone. Returns `None` if no shard is left.
    pub(crate) fn after(self, deletion: Deletion) -> Option<Counter> {
        let counter = Counter { deletion: self.deletion.max(Some(deletion)), ..self };
        counter.filter_map(|shard| shard.survives(deletion.timestamp).then_some(shard))
    }

    /// Applies the deletion of the row, or of an enclosing range or partition. Returns whether any shard is left;
    /// otherwise the counter must be discarded.
    pub(super) fn shadow(&mut self, enclosing: Deletion) -> bool {
        self.deletion.take_if(|own| enclosing.covers(own.timestamp));
        self.shards.retain(|shard| shard.survives(enclosing.timestamp));
        !self.shards.is_empty()
    }

    /// Forgets the deletion, for comparisons that ignore tombstones.
    pub fn forget_deletion(&mut self) {
        self.deletion = None;
    }

    /// Removes shards, or replaces them by other versions of themselves. Returns `None` if none is left.
    pub(super) fn filter_map(self, keep: impl FnMut(Shard) -> Option<Shard>) -> Option<Counter> {
        let shards: Vec<Shard> = self.shards.into_iter().filter_map(keep).collect();
        (!shards.is_empty()).then_some(Counter { shards, deletion: self.deletion })
    }
}

/// The latest version of each shard, ascending.
fn latest(mut shards: Vec<Shard>) -> Vec<Shard> {
    // Sort the latest version of a shard first, because deduplication keeps the first.
    shards.sort_unstable_by(|a, b| a.identity().cmp(&b.identity()).then_with(|| b.cmp(a)));
    shards.dedup_by_key(|shard| shard.identity());
    shards
}
