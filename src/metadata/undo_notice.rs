//! Announces an undo before it compares the live rows with the old ones. Level 4.
//!
//! The comparison cannot find rows that are claimed after it. From the announcement to the end of the undo, a
//! conditional write that finds no row therefore deletes the old one (`requests/serial/claims.rs`).
//!
//! ```text
//!  undo announced, and section   count varint | (table 16 | old through zigzag | until zigzag) ...
//! ```

use std::collections::BTreeMap;

use super::{Applied, ClusterState, Level};
use crate::Result;
use crate::codec::varint::Reader;
use crate::codec::wire::{Wire, wire_struct};
use crate::model::{Stamp, TableId};

/// The kind of [`super::Entry::UndoAnnounced`].
pub(super) const KIND: u8 = 204;

/// The announcement for one live table.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoNotice {
    /// No old write has a later HLC timestamp.
    pub old_through: Stamp,
    /// It lapses at this time, unless it is renewed or the undo has begun.
    pub until: Stamp,
}

wire_struct!(UndoNotice { old_through, until });

impl ClusterState {
    /// The HLC timestamp up to which old rows may still appear in the table, if an undo is announced or running.
    pub(crate) fn returning_through(&self, table: TableId, now: Stamp) -> Option<Stamp> {
        let notice = self.undo_notices.get(&table)?;
        (now <= notice.until || self.is_under_undo(table)).then_some(notice.old_through)
    }
}

/// Both times only grow, so one undo cannot weaken the announcement of another.
pub(super) fn announce(state: &mut ClusterState, notices: &BTreeMap<TableId, UndoNotice>) -> Applied {
    for (table, notice) in notices {
        let known = state.undo_notices.entry(*table).or_insert(*notice);
        known.old_through = known.old_through.max(notice.old_through);
        known.until = known.until.max(notice.until);
    }
    Applied::Changed
}

pub(super) fn forget_dropped(ClusterState { undo_notices, tables, .. }: &mut ClusterState) {
    undo_notices.retain(|table, _| tables.contains_key(table));
}

pub(super) fn put_entry(out: &mut Vec<u8>, notices: &BTreeMap<TableId, UndoNotice>) {
    out.push(KIND);
    notices.put(out);
}

pub(super) fn read_entry(reader: &mut Reader) -> Result<super::Entry> {
    Wire::read(reader).map(super::Entry::UndoAnnounced)
}

pub(super) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.undo_notices.is_empty() {
        state.undo_notices.put(out);
    }
}

pub(super) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.undo_notices = Wire::read(reader)?;
    if state.level < Level::FOUR || !state.undo_notices.keys().all(|table| state.tables.contains_key(table)) {
        return Err(reader.corrupt("the list of announced undos is invalid").into());
    }
    Ok(())
}
