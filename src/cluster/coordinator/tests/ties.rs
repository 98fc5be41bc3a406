//! Reads at ALL of replicas that hold different values under one timestamp.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::put_entry;
use trefoil_model::{Durability, Fragment, Page, PageEnd, PartitionHeader};

use super::cluster::whole_table;
use crate::coordinator::conflicts::ConflictGuard;
use crate::coordinator::{Consistency, ReadAction, ReadOp, Requirement};
use crate::naive::{partition_key, static_value};

fn fragment(text: &'static str) -> Fragment<EncodedRow> {
    let static_row = Some(EncodedRow::encode(&static_value(text, 5)));
    Fragment::Partition(PartitionHeader { key: partition_key(1), deletion: None, static_row })
}

/// What a read does after these readings. It must pause after all but the last.
fn after(readings: &[[&'static str; 3]]) -> Vec<ReadAction> {
    read(readings, true)
}

fn read(readings: &[[&'static str; 3]], has_all_ids: bool) -> Vec<ReadAction> {
    let level = Requirement::new(Consistency::All, &[0; 3], 0);
    let mut out = Vec::new();
    let mut op = ReadOp::start(Arc::new(whole_table()), level, &[0, 1, 2], None, Durability::Commit, &mut out).unwrap();

    for (number, values) in readings.iter().enumerate() {
        assert_eq!(op.pause_us().is_some(), number > 0);
        op.reread(&mut out);
        for (replica, text) in values.iter().enumerate() {
            let mut entries = Vec::new();
            put_entry(&mut entries, &fragment(text));
            let page = Page { entries: entries.into(), end: PageEnd::Complete };
            op.guard_conflicts(&page, |_, _| ConflictGuard { known: vec![], has_all_ids, settled_below: None });
            op.page(replica, page, &mut out);
        }
    }

    out.retain(|action| !matches!(action, ReadAction::Ask(..)));
    out
}

#[test]
fn a_tie_that_stays_fails_the_read_and_is_not_written_back() {
    for values in [["100", "900", "100"], ["900", "100", "900"], ["100", "500", "900"]] {
        let actions = after(&[values; 9]);
        assert!(matches!(actions[..], [ReadAction::Answer(Err(_))]), "{actions:?}");
    }
}

#[test]
fn the_greater_value_wins_once_its_write_arrives() {
    let actions = after(&[["100", "900", "100"], ["900", "900", "100"], ["900"; 3]]);
    let [ReadAction::Answer(Ok(answer))] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(answer.fragments, [fragment("900")]);
}

#[test]
fn a_cell_that_is_being_written_is_repaired_at_the_second_reading() {
    let actions = after(&[["100", "500", "100"], ["500", "900", "500"]]);
    assert!(matches!(actions[..], [ReadAction::Repair(0, _), ReadAction::Repair(2, _)]), "{actions:?}");
}

#[test]
fn a_tie_is_not_written_back_during_a_rebuild_or_an_undo() {
    let actions = read(&[["100", "900", "100"]; 9], false);
    assert!(matches!(actions[..], [ReadAction::Answer(Err(_))]), "{actions:?}");
}
