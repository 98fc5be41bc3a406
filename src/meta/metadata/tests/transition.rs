//! The assertions of `apply` fire on states that a faulty step would produce.

use super::with_table;
use crate::metadata::transition::assert_valid;
use crate::metadata::{Applied, ClusterState};

fn step(applied: Applied, fault: impl FnOnce(&mut ClusterState)) {
    let before = with_table();
    let mut after = before.clone();
    fault(&mut after);
    assert_valid(&before, &after, &Ok(applied));
}

#[test]
#[should_panic(expected = "without dropping it")]
fn a_table_cannot_vanish() {
    step(Applied::Changed, |state| state.schema.tables.clear());
}

#[test]
#[should_panic(expected = "both live and dropped")]
fn a_dropped_table_cannot_be_live() {
    step(Applied::Changed, |state| state.schema.dropped.extend(state.schema.tables.keys().copied()));
}

#[test]
#[should_panic(expected = "frees a column ID")]
fn a_column_id_cannot_be_freed() {
    step(Applied::Changed, |state| state.schema.tables.values_mut().for_each(|known| known.next_column -= 1));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "changes the cluster state, but reports")]
fn a_change_cannot_go_unreported() {
    step(Applied::AlreadySo, |state| state.schema.next_keyspace += 1);
}
