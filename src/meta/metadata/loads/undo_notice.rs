//! Announces an undo before it compares the live rows with the old ones.
//!
//! The comparison cannot find what happens after it. From the announcement on, tombstones are therefore kept, a write
//! that old data could override is refused (`requests/write/during_undo.rs`), and so is a conditional write that would
//! create a row (`requests/serial/claims.rs`). Replicas refuse the coordinators that have not learned of it.
//!
//! ```text
//!  undo announced, and section   count varint | (table 16 | undo 16 | [old through] | old | until zigzag) ...
//!  old                           [others] | count varint | (token | timestamp zigzag) ...
//! ```

use std::collections::BTreeMap;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, Stamp, TableId, Timestamp, Token, wire_struct};
use uuid::Uuid;

use crate::metadata::{Applied, ClusterState, Level};

/// The kind of [`crate::metadata::Entry::UndoAnnounced`].
pub(in crate::metadata) const KIND: u8 = 204;

/// The announcement for one live table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoNotice {
    /// The ID of the undo.
    pub undo: Uuid,
    /// No old write has a later HLC timestamp. `None` if claims are merged with the old rows.
    pub old_through: Option<Stamp>,
    /// The timestamps that later writes must exceed, until a quorum has loaded the old rows or all nodes have stopped
    /// loading.
    pub old: OldTimestamps,
    /// The metadata leader withdraws it after this time, unless it is renewed or the undo has begun.
    pub until: Stamp,
}

/// Upper bounds of the timestamps in the old data of a table, deletions included.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OldTimestamps {
    /// The bound for all data that `ahead` does not cover.
    pub others: Option<Timestamp>,
    /// The bounds of partitions with timestamps in the future, kept apart so that they do not block writes to the rest
    /// of the table.
    pub ahead: BTreeMap<Token, Timestamp>,
}

wire_struct!(UndoNotice { undo, old_through, old, until });
wire_struct!(OldTimestamps { others, ahead });

impl OldTimestamps {
    /// The bound for one partition.
    pub fn of(&self, token: Token) -> Option<Timestamp> {
        self.others.max(self.ahead.get(&token).copied())
    }
}

impl UndoNotice {
    /// The value of `until` after the comparison: the undo has begun, or has failed.
    pub const ENDED: Stamp = Stamp(0);

    /// The notice of a table, if an undo is announced or running. Time does not end it: this node may be cut off from
    /// others that have begun to load.
    pub fn in_force(state: &ClusterState, table: TableId) -> Option<&UndoNotice> {
        state.undo_notices.get(&table)
    }

    /// The entry that withdraws the notices that were not renewed in time, if there are any.
    pub fn withdrawal(state: &ClusterState, now: Stamp) -> Option<crate::metadata::Entry> {
        ending(state, &|notice| notice.until != UndoNotice::ENDED && notice.until < now)
    }

    /// The entry that makes the tables of a cancelled undo accept all writes, although nodes may still be loading.
    pub fn release(state: &ClusterState, undo: Uuid) -> Option<crate::metadata::Entry> {
        ending(state, &|notice| notice.undo == undo)
    }
}

fn ending(state: &ClusterState, is_selected: &dyn Fn(&UndoNotice) -> bool) -> Option<crate::metadata::Entry> {
    let mut ended = BTreeMap::new();
    for (table, notice) in state.undo_notices.iter().filter(|(_, notice)| is_selected(notice)) {
        ended.insert(*table, UndoNotice { old: OldTimestamps::default(), until: UndoNotice::ENDED, ..*notice });
    }
    if ended.is_empty() { None } else { Some(crate::metadata::Entry::UndoAnnounced(ended)) }
}

/// A new announcement replaces that of an undo that has not begun, whose node may be dead. That undo then fails.
pub(in crate::metadata) fn announce(state: &mut ClusterState, notices: &BTreeMap<TableId, UndoNotice>) -> Applied {
    for (table, notice) in notices {
        let comparing = state.undo_notices.get(table).filter(|known| known.until != UndoNotice::ENDED);
        let is_own = comparing.is_some_and(|known| known.undo == notice.undo);
        let is_taken = state.loads.undos().any(|(id, undo)| id != notice.undo && undo.tables.contains(table));
        // A late renewal must not hide that writes were unbounded for a while.
        let is_new = notice.until != UndoNotice::ENDED && notice.old == OldTimestamps::default();
        let is_release = notice.until == UndoNotice::ENDED && state.loads().is_undo_cancelled(notice.undo);
        if is_taken || !(is_own || is_new || is_release) || !state.schema.tables.contains_key(table) {
            continue;
        }

        let former = state.undo_notices.insert(*table, notice.clone());
        let is_renewal = is_own && former.is_some_and(|former| former.old == notice.old);
        if !is_renewal && notice.until != UndoNotice::ENDED && !state.loads.is_under_undo(*table) {
            state.suspensions.fence(*table);
        }
    }
    Applied::Changed
}

/// Removes the notices and bounds that are no longer needed. Once a quorum has all old rows, further nodes add none.
/// After a cancellation, any node that has not stopped may still add some.
pub(in crate::metadata) fn forget_ended(state: &mut ClusterState) {
    if state.undo_notices.is_empty() {
        return;
    }

    let loading = state.loading_tables();
    let mut notices = std::mem::take(&mut state.undo_notices);
    notices.retain(|table, notice| {
        let is_comparing = notice.until != UndoNotice::ENDED;
        if !is_comparing && !loading.contains(table) && !state.loads().is_undo_cancelled(notice.undo) {
            notice.old = OldTimestamps::default();
        }
        state.schema.tables.contains_key(table) && (is_comparing || state.loads.is_under_undo(*table))
    });
    state.undo_notices = notices;
}

pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, notices: &BTreeMap<TableId, UndoNotice>) {
    out.push(KIND);
    notices.put(out);
}

pub(in crate::metadata) fn read_entry(reader: &mut Reader) -> Result<crate::metadata::Entry> {
    Wire::read(reader).map(crate::metadata::Entry::UndoAnnounced)
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.undo_notices.is_empty() {
        state.undo_notices.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.undo_notices = Wire::read(reader)?;
    if state.level < Level::FOUR || !state.undo_notices.keys().all(|table| state.schema.tables.contains_key(table)) {
        return Err(reader.corrupt("the list of announced undos is invalid").into());
    }
    Ok(())
}
