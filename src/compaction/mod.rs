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

pub use self::density::{density, overlap, settled_bytes};
pub(crate) use self::major::next_major_step;
pub use self::merge::merge;
pub use self::outputs::{Cut, Outputs, write};
pub use self::pace::{Pace, Proceed, Steps, Unpaced};
pub(crate) use self::purge::{Judge, Purging, Savings, Scope, Tombstone, least_timestamp_of_row};
pub use self::purge::{Purge, Purged, least_timestamp};
pub(crate) use self::space::{WastefulRange, most_wasteful_range};
pub use self::time_window::{Window, gone, windows};
use crate::model::cold::ColdSort;
use crate::model::{CompactionOptions, Stamp, Timestamp, Token, Vnode, VnodeBits};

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

/// Most files that are merged at once: each one costs a buffer, and an end to what a crash can waste.
pub const INPUTS_MAX: usize = 32;

/// What there is to know of a file to decide.
#[derive(Debug, Clone, PartialEq)]
pub struct FileFacts {
    /// Which file.
    pub id: Uuid,
    /// Its length.
    pub bytes: u64,
    /// Tokens of its first and last partition.
    pub tokens: (Token, Token),
    /// The vnodes of its first and last partition.
    pub vnodes: (Vnode, Vnode),
    /// Bounds of everything in it that has a timestamp.
    pub timestamps: (Timestamp, Timestamp),
    /// The greatest stamp of its records: older files go first.
    pub last_stamp: Stamp,
    /// Whether everything in it has expired or deletes, and would go if nothing outside it needed it.
    pub is_spent: bool,
}

/// By what is decided.
#[derive(Debug, Clone, Copy)]
pub struct Terms<'a> {
    /// What the table asks for.
    pub options: &'a CompactionOptions,
    /// How large flushes of the table are.
    pub flush_bytes: u64,
    /// How the ring is cut.
    pub bits: VnodeBits,
    /// The present second.
    pub now_s: i64,
}

/// A table whose files have got nothing new for so long is at rest.
const REST_S: i64 = 600;

/// What to do with some files of one table.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    /// What to do.
    pub action: Action,
    /// With which files, ascending by id.
    pub inputs: Vec<Uuid>,
    /// Their bytes.
    pub bytes: u64,
    /// How many of them hold some token, at most: more is more urgent.
    pub overlap: usize,
}

/// What to do with files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Merge them.
    Merge,
    /// Leave out, unread, those of which nothing is needed any more.
    Drop,
}

/// What to do with a table's `files`, most urgent first; the files of different choices are different. Files in `busy`
/// are in a choice that is being carried out, or set aside.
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
    now_s.saturating_sub(newest.0.div_euclid(1_000_000)) >= REST_S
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
