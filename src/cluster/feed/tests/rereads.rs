//! Rows that replicas got without a change reach a consumer of rows without a reset.

use std::collections::BTreeSet;

use trefoil_meta::metadata::REREAD;
use trefoil_model::Vnode;

use super::model::{ALL, Health, Model, subscription};
use crate::feed::Subscription;
use crate::feed::cursor::{ResetReason, View};

fn begin_doubt(model: &mut Model) {
    model.outlook.in_doubt = BTreeSet::from([Vnode(0)]);
    model.update();
}

fn end_doubt(model: &mut Model) {
    model.outlook.in_doubt.clear();
    model.outlook.resets[0].gap += REREAD;
    model.update();
}

/// Lets so many minutes pass, in which the replicas stay reconciled.
fn pass(model: &mut Model, minutes: u32) {
    for _ in 0..minutes {
        model.stall(59_000);
        model.reconciled = model.now.wall;
        model.write(0, ALL);
        model.run(1_000);
    }
}

#[test]
fn a_gap_costs_as_many_events_in_a_table_of_ten_times_the_size() {
    for rows in [50, 500] {
        let mut model = Model::following(1);
        for _ in 0..rows {
            model.write(0, ALL);
        }
        model.run(10_000);
        assert_eq!(std::mem::take(&mut model.events), rows);

        // More than one pull of them, and each replica has a note that no other has.
        begin_doubt(&mut model);
        for number in 0..30 {
            model.heal(0, &[number % 3]);
        }
        end_doubt(&mut model);
        model.run(3_000);

        model.assert_mirrored();
        assert_eq!((model.events, model.resets.len()), (30, 0));
    }
}

#[test]
fn a_long_audit_loses_no_note_from_its_start() {
    let mut model = Model::following(1);
    model.heal(0, &[1, 2]);
    begin_doubt(&mut model);
    pass(&mut model, 5);

    end_doubt(&mut model);
    model.run(2_000);
    model.assert_mirrored();
    assert!(model.resets.is_empty());
}

#[test]
fn rereads_outlast_the_call_while_a_replica_is_down() {
    let mut model = Model::following(1);
    begin_doubt(&mut model);
    model.heal(0, &[2]);
    model.nodes[2].health = Health::Down;
    end_doubt(&mut model);
    pass(&mut model, 5);

    let saved = subscription(&[model.cursor()]);
    model.nodes[2].health = Health::Up;
    model.open(&saved).unwrap();
    model.run(2_000);
    model.assert_mirrored();
    assert!(model.resets.is_empty());

    let (saved, events) = (subscription(&[model.cursor()]), model.events);
    model.open(&saved).unwrap();
    model.run(2_000);
    assert_eq!(model.events, events);
}

#[test]
fn a_doubt_that_outlasts_the_notes_causes_one_reset() {
    let mut model = Model::following(1);
    begin_doubt(&mut model);
    model.heal(0, ALL);
    pass(&mut model, 60);
    model.assert_mirrored();

    model.heal(0, ALL);
    end_doubt(&mut model);
    model.run(5_000);
    model.assert_mirrored();
    assert_eq!(model.resets, [(Vnode(0), ResetReason::Gap)]);
}

#[test]
fn a_consumer_of_mutations_is_reset_instead() {
    let mut model = Model::new(2);
    model.open(&Subscription { view: View::Mutations, ..subscription(&[]) }).unwrap();
    model.run(3_000);
    model.resets.clear();

    model.heal(0, ALL);
    end_doubt(&mut model);
    model.run(3_000);
    model.assert_mirrored();
    assert_eq!(model.resets, [(Vnode(0), ResetReason::Gap)]);
}
