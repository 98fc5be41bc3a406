//! Changes go on through resets and snapshots.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Stamp, Vnode};

use super::model::{ALL, Health, KEPT_S, Model, Write, subscription};
use crate::feed::cursor::{ResetReason, View};
use crate::feed::{FeedError, Subscription};

/// Writes 40 rows to each vnode, which takes several pulls and pages.
fn write_backlog(model: &mut Model, vnodes: u32) -> BTreeSet<Write> {
    (0..40 * vnodes).map(|number| model.write(number % vnodes, ALL)).collect()
}

fn open_gaps(model: &mut Model) {
    model.outlook.resets.iter_mut().for_each(|resets| resets.gap += 1);
    model.update();
}

#[test]
fn a_cursor_delivers_the_same_writes_before_and_after_a_reset() {
    let mut model = Model::following(20);
    let saved = subscription(&[model.cursor()]);
    let written = write_backlog(&mut model, 20);
    model.run(3_000);
    assert_eq!(std::mem::take(&mut model.history), written);

    open_gaps(&mut model);
    model.open(&saved).unwrap();
    model.run(4_000);
    assert_eq!((&model.history, model.resets.len()), (&written, 20));
    model.assert_mirrored();
}

#[test]
fn a_cursor_with_a_write_that_no_replica_has_resets_its_vnode_once_all_have_answered() {
    let mut model = Model::following(2);
    let lost = model.write(0, ALL);
    model.write(1, &[2]);
    model.run(2_000);
    let saved = subscription(&[model.cursor()]);

    model.lose(lost);
    model.nodes[2].health = Health::Down;
    model.open(&saved).unwrap();
    model.run(3_000);
    assert!(model.resets.is_empty());

    let later = subscription(&[model.cursor()]);
    model.nodes[2].health = Health::Up;
    for cursor in [later, saved] {
        model.open(&cursor).unwrap();
        model.run(3_000);
        assert_eq!(std::mem::take(&mut model.resets), [(Vnode(0), ResetReason::Gap)]);
        model.assert_mirrored();
    }

    let last = subscription(&[model.cursor()]);
    model.open(&last).unwrap();
    model.run(3_000);
    assert!(model.resets.is_empty());
}

#[test]
fn a_write_that_leaves_with_its_replica_during_a_call_causes_no_later_reset() {
    let mut model = Model::following(1);
    let refused = model.write(0, &[0]);
    model.run(2_000);

    model.lose(refused);
    model.outlook.routes[0].placement += 1;
    model.update();
    model.run(2_000);

    let saved = subscription(&[model.cursor()]);
    model.open(&saved).unwrap();
    model.run(2_000);
    assert!(model.resets.is_empty());
}

#[test]
fn a_reset_follows_the_backlog_of_its_vnode() {
    let mut model = Model::following(1);
    let written = write_backlog(&mut model, 1);
    open_gaps(&mut model);
    while model.resets.is_empty() {
        model.run(10);
    }
    assert_eq!(model.history, written);
}

#[test]
fn the_changes_that_end_a_long_outage_precede_its_reset() {
    let mut model = Model::following(1);
    for _ in 0..60 {
        model.stall(60_000);
        model.run(500);
    }

    model.reconciled = model.now.wall;
    let write = model.write(0, ALL);
    model.run(5_000);
    assert_eq!((model.history, model.resets), (BTreeSet::from([write]), vec![(Vnode(0), ResetReason::Gap)]));
}

#[test]
fn writes_after_a_truncate_arrive_as_changes() {
    let mut model = Model::following(2);
    let saved = subscription(&[model.cursor()]);
    model.truncate();
    let written = write_backlog(&mut model, 2);

    model.open(&saved).unwrap();
    model.run(3_000);
    assert_eq!(model.history, written);
    model.assert_mirrored();
}

#[test]
fn a_new_write_passes_as_few_snapshot_rows_in_a_table_of_ten_times_the_size() {
    for (view, rows) in [(View::Rows, 300), (View::Rows, 3_000), (View::Mutations, 300), (View::Mutations, 3_000)] {
        let mut model = Model::new(32);
        for number in 0..32 * rows {
            model.write(number % 32, ALL);
        }
        model.open(&Subscription { view, ..subscription(&[]) }).unwrap();
        model.run(200);

        // One vnode is being scanned, and the other awaits its turn.
        for vnode in [0, 31] {
            let (write, events_before) = (model.write(vnode, ALL), model.events);
            while !model.history.contains(&write) {
                model.run(10);
            }
            assert!(model.events - events_before < 400, "{} rows came first", model.events - events_before);
        }

        let written_at = model.now.wall;
        model.run(1_500);
        assert!(model.gateway.followed_through() > written_at);
        assert_eq!((model.gateway.watermark(), model.history.len()), (Stamp(0), 2));
    }
}

#[test]
fn a_snapshot_ends_beside_a_backlog_that_does_not() {
    let mut model = Model::new(1);
    write_backlog(&mut model, 1);
    for _ in 0..100 {
        model.run(10);
        write_backlog(&mut model, 1);
    }
    assert!(!model.history.is_empty());

    let scanned = model.events - model.history.len();
    assert!(scanned >= 40, "only {scanned} rows are from the snapshot");
}

#[test]
fn the_end_of_a_snapshot_is_reported_unless_a_reset_has_followed() {
    let mut model = Model::following(2);
    model.write(1, ALL);
    write_backlog(&mut model, 1);
    model.outlook.resets[0].gap += 1;
    model.update();
    while model.resets.is_empty() {
        model.run(10);
    }
    assert_eq!(model.gateway.take_notices().completed, BTreeSet::from([Vnode(1)]));

    model.run(1_000);
    assert_eq!(model.gateway.take_notices().completed, BTreeSet::from([Vnode(0)]));
}

#[test]
fn a_consumer_of_the_history_gets_gaps_instead_of_resets_and_snapshots() {
    let history = |cursors: &[_]| Subscription { history_only: true, ..subscription(cursors) };
    let mut model = Model::new(2);
    write_backlog(&mut model, 2);
    model.open(&history(&[])).unwrap();
    model.run(100);
    let saved = history(&[model.cursor()]);

    // This consumer has no copy for the model to check.
    model.mirror = model.written.keys().copied().collect();
    let written = write_backlog(&mut model, 2);
    open_gaps(&mut model);
    for _ in 0..2 {
        model.run(3_000);
        let gaps = BTreeMap::from([(Vnode(0), ResetReason::Gap), (Vnode(1), ResetReason::Gap)]);
        assert_eq!(model.gateway.take_notices().gaps, gaps);
        assert_eq!((std::mem::take(&mut model.history), std::mem::take(&mut model.events)), (written.clone(), 80));
        assert!(model.resets.is_empty() && model.lag_ms() < 1_300);
        model.open(&saved).unwrap();
    }
}

#[test]
fn a_cursor_that_awaits_a_reset_expires_unless_it_lists_no_ids() {
    for lists_ids in [true, false] {
        let mut model = Model::following(1);
        if lists_ids {
            model.write(0, ALL);
            model.run(500);
        }
        open_gaps(&mut model);
        let saved = subscription(&[model.cursor()]);

        model.stall(u64::from(KEPT_S) * 1_000);
        assert_eq!(matches!(model.open(&saved), Err(FeedError::Expired(_))), lists_ids);
    }
}

#[test]
fn a_stream_that_was_off_resets_only_a_few_vnodes_at_a_time() {
    let mut model = Model::following(100);
    write_backlog(&mut model, 100);
    model.run(5_000);

    model.outlook.stream.number += 1;
    model.update();
    while model.resets.is_empty() {
        model.run(10);
    }
    assert!(model.resets.len() <= 64);
    model.run(10_000);
    model.assert_mirrored();
}
