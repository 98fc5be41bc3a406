//! The invariants that are checked before the store commits a change of its manifest. A failure leaves the disk
//! unchanged.

use std::sync::Arc;

use trefoil_model::invariant;

use super::change::{Change, State};
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::Frozen;

/// Asserts that a rewritten manifest replays to the state that it was written from. This copies the state.
pub(in crate::store) fn assert_rewritable(state: &State) {
    let mut replayed = State::default();
    let is_equal = replayed.apply(state.as_edit()).is_ok() && replayed == *state;
    invariant!(is_equal, "rewriting the manifest would change its content");
}

/// Replay skips a table's records up to its flushed position, so memtables are flushed oldest first, each once, and
/// the log stays for the later ones.
pub(in crate::store) fn assert_flushed_in_order(
    state: &State,
    changes: &[Change],
    table: &Table,
    frozen: &Arc<Frozen>,
) {
    let id = table.spec().id;
    let view = table.view();
    let is_oldest = view.frozen.first().is_some_and(|oldest| Arc::ptr_eq(oldest, frozen));
    invariant!(is_oldest, "table {id} flushes a memtable that is not its oldest");

    let saved = state.flushed.get(&id);
    invariant!(saved < Some(&frozen.up_to), "table {id} flushes up to {:?}, after {saved:?}", frozen.up_to);

    let Some(next) = view.frozen.get(1) else { return };
    let is_released = changes.iter().any(|change| matches!(change, Change::ReplayFrom(from) if *from > next.begin));
    invariant!(!is_released, "table {id} releases the log of a memtable that is not flushed");
}

/// Asserts that the ranking that decides where replay starts includes every memtable. It visits all tables. The caller
/// holds the manifest lock.
pub(in crate::store) fn assert_log_is_pinned(memory: &Memory) {
    for (id, table) in memory.tables.load().iter() {
        invariant!(table.pins_its_log(&memory.unflushed), "table {id} has a memtable that does not pin the log");
    }
}

/// A received set replaces the saved one, so it has all of its mutation IDs, except for settled incarnations. This does
/// not hold for a rebuild, which starts again from its sources' sets.
pub(in crate::store) fn assert_sets_grow(state: &State, changes: &[Change]) {
    for change in changes {
        let Change::Received(keyspace, vnode, set) = change else { continue };
        let slice = (*keyspace, *vnode);
        let Some(saved) = state.received.get(&slice) else { continue };

        let mut lost = saved.difference(set);
        if let Some(reconciled) = state.reconciled.get(&slice) {
            reconciled.watermarks.settle(&mut lost);
        }
        invariant!(lost.is_empty(), "vnode {} of keyspace {} loses {} mutation IDs", vnode.0, keyspace.0, lost.count());
    }
}
