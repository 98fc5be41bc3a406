//! The history of the operations that removed, replaced or lost data, and of their undos.
//!
//! Undos and restores decide by this history. The event log describes the same operations for operators, but it is not
//! replicated, and any other event can evict them from it.
//!
//! ```text
//!  220 recorded   at | [undo] | entry bytes        an entry that removes data or undoes that, with what it lacks
//!  221 to 223     the variants of HistoryChange
//!  section 70     records | has forgotten | losses
//! ```
//!
//! **Invariant:** the records ascend by epoch, and with each record all later ones that concern its tables are kept.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, Stamp, TableId, wire_enum, wire_struct};
use uuid::Uuid;

use super::{ClusterState, Entry, Epoch, Level};

mod losses;
mod removals;
mod update;

pub use losses::{Loss, LossCause};
pub use removals::Removed;
pub(crate) use removals::removals_between;
pub(super) use update::{change, update};

/// The kind of [`Entry::Recorded`].
pub(super) const RECORDED_KIND: u8 = 220;

/// The kinds of [`Entry::History`].
pub(super) const CHANGE_KINDS: RangeInclusive<u8> = 221..=223;

/// The kinds of DROP KEYSPACE, DROP TABLE, TRUNCATE, and the two entries that begin an undo.
const RECORDED_ENTRY_KINDS: [u8; 5] = [2, 4, 6, 10, 108];

/// The maximum number of records in a history.
const RECORDS_MAX: usize = 1_024;

/// The recent removals, rewinds, undos and losses of a cluster. Other crates can call its methods, but cannot name the
/// type.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataHistory {
    records: Vec<HistoryRecord>,
    /// Whether any record has been evicted.
    has_forgotten: bool,
    losses: Vec<Loss>,
}

/// One thing that happened to a table or a keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The entry that caused it.
    pub(crate) epoch: Epoch,
    /// When that entry was proposed. If the entry carries no time, this is the time of the previous record.
    pub(crate) at: Stamp,
    pub(crate) keyspace: String,
    /// Empty for all tables of the keyspace.
    pub(crate) table: String,
    pub(crate) fact: Fact,
}

/// The event that a [`HistoryRecord`] describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// A TRUNCATE or DROP.
    Removal { removed: Removed, is_truncation: bool },
    /// One load of an undo. The load with the ID `undo` begins last; another may create the tables that do not exist.
    Undo { removed: Removed, undo: Uuid, load: Uuid, outcome: UndoOutcome },
    /// A rewind has replaced the table.
    TableRewind,
    /// Partitions were rewound to a time at which the cluster had the metadata `to`. Only the highest one is kept.
    PartitionRewind { to: Epoch },
}

/// The outcome so far of one load of an undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoOutcome {
    /// Some node has yet to load the old rows.
    Running,
    /// All old rows were loaded.
    Complete,
    /// The undo was cancelled, or one of its tables was removed before a quorum had loaded it.
    Abandoned,
}

/// The body of [`Entry::Recorded`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedEntry {
    at: Stamp,
    undo: Option<UndoOf>,
    pub(super) entry: Entry,
}

/// The removal that an undo reverts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoOf {
    /// The ID of the undo.
    pub undo: Uuid,
    /// The removed table or keyspace.
    pub removed: Removed,
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name; empty for a keyspace.
    pub table: String,
}

/// The body of [`Entry::History`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryChange {
    /// Partitions are about to be rewound.
    PartitionsRewound {
        /// The current time.
        at: Stamp,
        /// Their table.
        table: TableId,
        /// The metadata epoch at the time to which they are rewound.
        to: Epoch,
    },
    /// Data was lost, or is about to be given up.
    Lost {
        /// The loss.
        loss: Loss,
    },
    /// An operator has acknowledged losses.
    LossesAccepted {
        /// The times at which they were recorded.
        times: BTreeSet<Stamp>,
    },
}

wire_struct!(DataHistory { records, has_forgotten, losses });
wire_struct!(HistoryRecord { epoch, at, keyspace, table, fact });
wire_struct!(UndoOf { undo, removed, keyspace, table });
wire_enum!(UndoOutcome { 1 => Running {}, 2 => Complete {}, 3 => Abandoned {} });
wire_enum!(Fact {
    1 => Removal { removed, is_truncation },
    2 => Undo { removed, undo, load, outcome },
    3 => TableRewind {},
    4 => PartitionRewind { to },
});
wire_enum!(HistoryChange {
    221 => PartitionsRewound { at, table, to },
    222 => Lost { loss },
    223 => LossesAccepted { times },
});

impl ClusterState {
    /// The recent removals, rewinds, undos and losses. It is empty below level 5.
    pub fn history(&self) -> &DataHistory {
        &self.history
    }
}

impl RecordedEntry {
    /// The entry to propose `now`: a TRUNCATE or DROP gets its time.
    pub fn of_statement(entry: Entry, now: Stamp) -> Entry {
        match entry {
            Entry::DropKeyspace(_) | Entry::DropTable(_) | Entry::TruncateTable { .. } => {
                Entry::Recorded(Box::new(RecordedEntry { at: now, undo: None, entry }))
            }
            other => other,
        }
    }

    /// Like `of_statement`, for an entry that begins a load of an undo.
    pub fn of_undo(entry: Entry, undo: UndoOf, now: Stamp) -> Entry {
        Entry::Recorded(Box::new(RecordedEntry { at: now, undo: Some(undo), entry }))
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(RECORDED_KIND);
        self.at.put(out);
        self.undo.put(out);
        put_bytes(out, &self.entry.encode());
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Entry> {
        let at = Wire::read(reader)?;
        let undo = Wire::read(reader)?;
        let bytes = reader.bytes()?;

        // Checked before decoding, which bounds the recursion.
        if bytes.get(1).is_none_or(|kind| !RECORDED_ENTRY_KINDS.contains(kind)) {
            return Err(reader.corrupt("only a removal or an undo can be recorded").into());
        }
        Ok(Entry::Recorded(Box::new(RecordedEntry { at, undo, entry: Entry::decode(bytes)? })))
    }
}

impl DataHistory {
    /// The outcome so far of a load, if it belongs to an undo that is on record.
    pub fn outcome_of(&self, id: Uuid) -> Option<UndoOutcome> {
        self.records.iter().find_map(|record| match record.fact {
            Fact::Undo { load, outcome, .. } if load == id => Some(outcome),
            _ => None,
        })
    }

    /// The records, oldest first.
    pub fn records(&self) -> &[HistoryRecord] {
        &self.records
    }

    /// Whether a removal that is not on record may have happened at level 5.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.has_forgotten
    }
}

impl HistoryRecord {
    /// Whether it concerns a table, or any table of a keyspace if `table` is empty.
    pub(crate) fn concerns(&self, keyspace: &str, table: &str) -> bool {
        self.keyspace == keyspace && (table.is_empty() || self.table.is_empty() || self.table == table)
    }
}

/// Reads the body of an entry whose kind is one of [`CHANGE_KINDS`].
pub(super) fn read_change(kind: u8, reader: &mut Reader) -> Result<Entry> {
    let bytes = [&[kind][..], &reader.rest()[..]].concat();
    HistoryChange::from_wire("metadata entry", bytes.into()).map(Entry::History)
}

pub(super) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.history != DataHistory::default() {
        state.history.put(out);
    }
}

pub(super) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let history = DataHistory::read(reader)?;
    let is_bounded = history.records.len() <= RECORDS_MAX && history.losses.len() <= losses::LOSSES_MAX;
    if state.level < Level::FIVE || !is_bounded || !history.records.is_sorted_by_key(|record| record.epoch) {
        return Err(reader.corrupt("the history of removals is invalid").into());
    }

    state.history = Arc::new(history);
    Ok(())
}
