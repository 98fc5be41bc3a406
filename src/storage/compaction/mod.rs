//! Compaction: chooses which of a table's SSTables to merge, and merges them.
//!
//! ```text
//! a table's SSTables ─► time windows, if configured ─► levels by density ─► overlapping sets ─► choices
//!                       time_window.rs                 density.rs
//!
//! a choice:  inputs ─► merged, throttled ─► purged ─► split into files    (the store commits them in one edit)
//!                      merge.rs  pace.rs    purge.rs  outputs.rs          each stage pushes to the next
//! ```
//!
//! Choosing is a pure function of file metadata: the same files give the same choices, and no file is in two of them.
//!
//! **Invariant:** reads return the same results whichever files are merged. The choice affects only read and write
//! amplification; `purge.rs` decides what may be dropped, based on the data *outside* the chosen set.

use std::collections::BTreeSet;

use uuid::Uuid;

pub use self::density::{density, overlap};
pub(crate) use self::major::next_major_step;
pub use self::merge::merge;
pub use self::outputs::{Cut, Outputs, write};
pub use self::pace::{Pace, Proceed, Steps, Unpaced};
pub(crate) use self::purge::{Judge, Purging, Savings, Scope, Tombstone, least_timestamp_of_row};
pub use self::purge::{Purge, Purged, least_timestamp};
pub(crate) use self::space::{WastefulRange, most_wasteful_range};
pub use self::time_window::{Window, gone, windows};
use trefoil_model::cold::ColdSort;
use trefoil_model::{CompactionOptions, Stamp, Timestamp, Token, Vnode, VnodeBits};

mod density;
mod major;
mod merge;
mod outputs;
mod pace;
mod purge;
mod space;
mod time_window;

#[cfg(test)]
mod tests;

/// The maximum number of files in one merge. Each input costs a buffer, and the limit bounds the work that a crash can
/// waste.
pub const INPUTS_MAX: usize = 32;

/// The metadata of an SSTable on which compaction decisions are based.
#[derive(Debug, Clone, PartialEq)]
pub struct FileFacts {
    /// The ID of the file.
    pub id: Uuid,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// Tokens of its first and last partition.
    pub tokens: (Token, Token),
    /// The vnodes of its first and last partition.
    pub vnodes: (Vnode, Vnode),
    /// The lowest and highest timestamp in the file.
    pub timestamps: (Timestamp, Timestamp),
    /// The highest HLC timestamp of its records. Older files are merged first.
    pub last_stamp: Stamp,
    /// Whether the file holds only tombstones and expired data, so that it can be dropped unless it shadows data
    /// elsewhere.
    pub is_spent: bool,
}

/// The parameters of a compaction decision.
#[derive(Debug, Clone, Copy)]
pub struct Terms<'a> {
    /// The table's compaction options.
    pub options: &'a CompactionOptions,
    /// The size of the table's flushes, in bytes.
    pub flush_bytes: u64,
    /// The number of vnodes in the ring.
    pub bits: VnodeBits,
    /// The current time, in seconds.
    pub now_s: i64,
}

/// A table is idle once its files have received no new data for this many seconds.
const IDLE_AFTER_S: i64 = 600;

/// A proposed compaction of some files of one table.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    /// Whether to merge or drop the files.
    pub action: Action,
    /// The IDs of the input files, in ascending order.
    pub inputs: Vec<Uuid>,
    /// The total size of the inputs.
    pub bytes: u64,
    /// The most inputs that cover the same token. A higher overlap is more urgent.
    pub overlap: usize,
}

/// The kind of a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Merge the files.
    Merge,
    /// Remove, without reading them, those files that hold nothing that is still needed.
    Drop,
}

/// Chooses compactions for a table's `files`, most urgent first. No file is in two choices. Files in `busy` are
/// skipped: they are being compacted, or have been set aside.
pub fn choose(files: &[FileFacts], terms: &Terms<'_>, busy: &BTreeSet<Uuid>) -> Vec<Choice> {
    let idle: Vec<&FileFacts> = files.iter().filter(|file| !busy.contains(&file.id)).collect();
    let (spent, left): (Vec<_>, Vec<_>) = idle.into_iter().partition(|file| file.is_spent);

    let mut choices = Vec::new();
    if !spent.is_empty() {
        choices.push(Choice::new(Action::Drop, &spent));
    }

    let newest = files.iter().map(|file| file.last_stamp).max().unwrap_or_default();
    let is_at_rest = is_at_rest(newest, terms.now_s);
    choices.extend(windows(&left, terms.options).iter().flat_map(|window| window.choose(terms, is_at_rest)));

    choices.cold_sort_by(|a, b| {
        let urgency = |choice: &Choice| (choice.action == Action::Drop, choice.overlap);
        urgency(b).cmp(&urgency(a)).then(a.bytes.cmp(&b.bytes)).then(a.inputs.cmp(&b.inputs))
    });
    choices
}

/// Whether a table whose newest file has this HLC timestamp is idle. [`choose`] depends on the time only through this.
pub(crate) fn is_at_rest(newest: Stamp, now_s: i64) -> bool {
    now_s.saturating_sub(newest.0.div_euclid(1_000_000)) >= IDLE_AFTER_S
}

/// The most files of one time window that hold the same token and are due for a merge. Overlap that the strategy leaves
/// alone, between windows or below a level's threshold, does not count.
pub(crate) fn backlog_depth(files: &[&FileFacts], terms: &Terms<'_>) -> usize {
    let depth =
        |window: &Window<'_>| overlap(density::due_sets(&window.files, terms, usize::MAX).into_iter().flatten());
    windows(files, terms.options).iter().map(depth).max().unwrap_or(0)
}

impl Choice {
    fn new(action: Action, files: &[&FileFacts]) -> Choice {
        let mut inputs: Vec<Uuid> = files.iter().map(|file| file.id).collect();
        inputs.sort();
        let bytes = files.iter().map(|file| file.bytes).sum();
        Choice { action, inputs, bytes, overlap: overlap(files.iter().copied()) }
    }
}
