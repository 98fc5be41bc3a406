//! The gateway and its cursors, against a model of the replicas.

#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, proptest};
use trefoil_model::{MutationId, NodeId, Stamp, Vnode};
use uuid::Uuid;

use super::cursor::{Cursor, ResetReason, View};
use super::outlook::Route;
use super::pull::Change;
use super::{Action, FeedError, Subscription};

mod model;
mod rereads;
mod resets;

use model::{ALL, Health, KEPT_S, Model, subscription};

fn assert_invalid(result: Result<(), FeedError>, words: &str) {
    assert!(matches!(&result, Err(FeedError::Invalid(message)) if message.contains(words)), "{result:?}");
}

#[test]
fn each_write_arrives_once_and_the_watermark_follows_under_load() {
    let mut model = Model::following(8);
    for number in 0..500 {
        model.write(number % 8, ALL);
        model.run(10);
        assert!(model.lag_ms() < 1_300, "{} ms", model.lag_ms());
    }

    model.run(200);
    model.assert_mirrored();
    assert_eq!((model.events, model.resets.len()), (500, 0));
}

#[test]
fn writes_arrive_promptly_whichever_replica_is_down_or_hangs() {
    for (health, node) in [(Health::Down, 0), (Health::Hanging, 0), (Health::Down, 1), (Health::Hanging, 2)] {
        let mut model = Model::following(4);
        model.nodes[node].health = health;
        for number in 0..20 {
            model.write(number % 4, &[(node + 1) % 3, (node + 2) % 3]);
            model.run(400);
            model.assert_mirrored();
        }
        assert!(model.lag_ms() < 1_300, "{} ms", model.lag_ms());
        assert_eq!((model.events, model.gateway.waiting_for()), (20, ""));
    }
}

#[test]
fn a_replica_that_hangs_between_a_pull_and_its_read_is_bypassed() {
    let mut model = Model::following(1);
    model.write(0, ALL);
    model.pulled_vnodes = 0;
    while model.pulled_vnodes == 0 {
        model.run(10);
    }

    model.nodes[0].health = Health::Hanging;
    model.run(600);
    model.assert_mirrored();
    model.run(3_000);
    assert_eq!(model.events, 1);
}

#[test]
fn a_cursor_does_not_grow_with_the_restarts_of_a_node() {
    let mut model = Model::following(1);
    for incarnation in 1..=20 {
        model.other_ids.add(MutationId { origin: NodeId(2), incarnation, sequence: 1 });
        model.watermarks.raise(NodeId(2), incarnation);
        model.run(31_000);

        let cursor = Cursor::decode(model.cursor()).unwrap();
        let listed: Vec<u64> = cursor.vnodes[&Vnode(0)].reported.set().runs().map(|run| run.1).collect();
        assert_eq!(listed, [incarnation]);
    }
}

#[test]
fn many_small_vnodes_take_few_round_trips_a_small_cursor_and_no_idle_pulls() {
    let mut model = Model::new(1_024);
    for vnode in 0..1_024 {
        model.write(vnode, ALL);
    }
    model.run(1_000);
    model.assert_mirrored();

    model.run(1_500);
    assert!(model.cursor().len() < 20 * 1_024);
    model.pulled_vnodes = 0;
    model.run(3_000);
    assert_eq!((model.pulled_vnodes, model.events), (0, 1_024));
    assert!(model.lag_ms() < 1_300);
}

#[test]
fn a_backlog_raises_the_watermark_and_delays_no_other_vnode() {
    let mut model = Model::following(2);
    // The model checks that the watermark is by the gateway's clock.
    model.lead_us = 30_000_000;
    let start = model.now.wall;
    for _ in 0..600 {
        model.write(0, ALL);
        model.stall(100);
    }
    let other = model.write(1, ALL);

    model.run(100);
    assert!(model.mirror.contains(&other));
    model.run(1_400);
    assert!(model.events < 601);
    assert!(model.gateway.watermark().0 > start.0 + 5_000_000);

    model.run(6_000);
    model.assert_mirrored();
    assert_eq!(model.events, 601);
}

#[test]
fn a_snapshot_that_fails_over_still_gets_what_only_its_first_replica_has() {
    let mut model = Model::new(1);
    for _ in 0..30 {
        model.write(0, ALL);
    }
    let lone = model.write(0, &[0]);
    model.run(40);
    assert_eq!((model.gateway.snapshots_left(), model.gateway.watermark()), (1, Stamp(0)));

    model.nodes[0].health = Health::Down;
    model.run(2_000);
    assert_eq!((model.mirror.len(), model.mirror.contains(&lone)), (30, false));

    model.nodes[0].health = Health::Up;
    model.run(1_500);
    model.assert_mirrored();
    assert_eq!(model.resets, [(Vnode(0), ResetReason::Start)]);
}

#[test]
fn a_snapshot_leaves_a_hanging_replica_before_its_read_times_out() {
    let mut model = Model::new(1);
    for _ in 0..15 {
        model.write(0, ALL);
    }
    model.run(40);
    assert_eq!(model.gateway.snapshots_left(), 1);

    model.nodes[0].health = Health::Hanging;
    model.run(1_900);
    model.assert_mirrored();
    model.run(3_000);
    assert_eq!((model.events, model.resets.len()), (15, 1));
}

#[test]
fn pulled_changes_count_until_they_are_delivered_and_pulls_shrink_without_memory() {
    let mut model = Model::following(1);
    model.write(0, &[0]);
    let mut most_bytes = 0;
    for _ in 0..30 {
        model.run(10);
        most_bytes = model.gateway.queued_bytes().max(most_bytes);
    }
    assert_eq!((most_bytes, model.gateway.queued_bytes()), (size_of::<Change>(), 0));

    model.gateway.set_short_of_memory(true);
    model.stall(1_000);
    let actions = model.gateway.poll(model.now).unwrap();
    assert!(matches!(&actions[0], Action::Pull { pull, .. } if pull.bytes_max == 64 << 10));
}

#[test]
fn a_gateway_that_missed_a_truncate_holds_its_watermark_and_gives_up() {
    let mut model = Model::following(1);
    model.write(0, ALL);
    model.run(500);

    let truncated = model.now.wall;
    model.truncate();
    model.write(0, ALL);
    assert!(matches!(model.try_run(8_000), Err(FeedError::Unavailable(_))));
    assert!(model.gateway.watermark() < truncated);
    assert!(model.gateway.waiting_for().contains("newer metadata"));

    let cursor = model.cursor();
    model.open(&subscription(&[cursor])).unwrap();
    model.run(500);
    model.assert_mirrored();
    assert_eq!(model.resets, [(Vnode(0), ResetReason::Replaced)]);
}

#[test]
fn each_counter_resets_its_vnode_also_for_an_earlier_cursor() {
    let mut model = Model::following(4);
    let before = model.cursor();
    model.outlook.resets[0].loaded += 1;
    model.outlook.resets[1].column_dropped += 1;
    model.outlook.resets[2].gap += 1;
    let expected =
        [(Vnode(0), ResetReason::Loaded), (Vnode(1), ResetReason::ColumnDropped), (Vnode(2), ResetReason::Gap)];

    model.update();
    assert_eq!(model.gateway.watermark(), Stamp(0));
    model.run(100);
    assert_eq!(std::mem::take(&mut model.resets), expected);

    model.open(&subscription(&[before])).unwrap();
    model.run(100);
    assert_eq!(model.resets, expected);
}

#[test]
fn reconciliation_after_more_than_the_retention_is_a_gap() {
    for (outage_minutes, gaps) in [(30, 0), (60, 1)] {
        let mut model = Model::following(1);
        model.write(0, ALL);
        for _ in 0..outage_minutes {
            model.stall(60_000);
            model.run(500);
        }
        assert!(model.resets.is_empty());

        model.reconciled = model.now.wall;
        model.run(70_000);
        assert_eq!(model.resets, vec![(Vnode(0), ResetReason::Gap); gaps]);
        model.assert_mirrored();
    }
}

#[test]
fn a_snapshot_awaits_the_first_reconciliation_or_is_repeated_whichever_replica_answers() {
    for (health, gaps) in [(Health::Up, 0), (Health::Down, 1)] {
        let mut model = Model::new(1);
        model.reconciled = Stamp(0);
        model.nodes[2].health = health;
        model.run(8_000);
        let before = subscription(&[model.cursor()]);

        model.nodes[2].health = Health::Up;
        model.reconciled = model.now.wall;
        model.watermarks.raise(NodeId(2), 1);
        model.run(35_000);

        // Replicas raise their incarnation watermarks at different times.
        model.watermarks = Default::default();
        model.open(&before).unwrap();
        model.run(3_000);
        assert_eq!(model.resets.iter().filter(|(_, reason)| *reason == ResetReason::Gap).count(), 2 * gaps);
    }
}

#[test]
fn a_pending_stream_waits_and_a_skipped_snapshot_starts_with_a_cursor() {
    let mut model = Model::new(2);
    model.outlook.obstacle = Some("pending".to_owned());
    model.open(&Subscription { skip_snapshot: true, ..subscription(&[]) }).unwrap();
    model.write(0, &[0]);
    model.run(8_500);
    assert_eq!((model.gateway.waiting_for(), model.cursors.len()), ("pending", 0));

    model.outlook.obstacle = None;
    model.update();
    model.run(50);
    let later = model.write(1, ALL);
    model.run(400);
    assert_eq!((model.events, model.cursors.len()), (0, 0));

    model.run(1_000);
    assert_eq!((model.events, model.cursors.len(), model.resets.len()), (1, 1, 0));
    assert!(model.mirror.contains(&later));
}

#[test]
fn cursors_and_stalled_consumers_expire() {
    let mut model = Model::following(1);
    let saved = subscription(&[model.cursor()]);
    model.write(0, ALL);

    model.stall(u64::from(KEPT_S - 2) * 1_000);
    model.open(&saved).unwrap();
    model.stall(2_000);
    assert!(matches!(model.open(&saved), Err(FeedError::Expired(_))));

    // The first pull begins in time, but its answer is taken too late.
    model.run(10);
    model.stall(3_600_000);
    assert!(matches!(model.try_run(10), Err(FeedError::Expired(_))));
}

#[test]
fn cursors_split_and_join_by_vnode() {
    let mut model = Model::following(8);
    let whole = subscription(&[model.cursor()]);
    for vnode in 0..8 {
        model.write(vnode, &[0]);
    }

    let mut thirds = Vec::new();
    for part in 0..3 {
        model.open(&Subscription { part, parts: 3, ..whole.clone() }).unwrap();
        model.run(100);
        thirds.push(model.cursor());
    }
    assert_invalid(model.open(&subscription(&thirds[..2])), "lacks vnode 5");
    assert_invalid(model.open(&Subscription { part: 1, ..whole.clone() }), "must be below parts");
    assert_invalid(model.open(&Subscription { parts: 9, ..whole }), "only 8 vnodes");

    model.open(&subscription(&thirds)).unwrap();
    model.run(1_500);
    model.assert_mirrored();
    assert_eq!((model.events, model.resets.len()), (8, 0));
}

#[test]
fn damaged_and_foreign_cursors_are_refused_by_name() {
    let mut model = Model::following(2);
    let saved = model.cursor();
    for damaged in [Bytes::new(), saved.slice(..saved.len() - 1), Bytes::from(saved.repeat(2))] {
        assert_invalid(model.open(&subscription(&[damaged])), "is damaged");
    }

    let mut open = |change: fn(&mut Cursor)| {
        let mut cursor = Cursor::decode(saved.clone()).unwrap();
        change(&mut cursor);
        model.open(&subscription(&[cursor.encode()]))
    };
    assert_invalid(open(|cursor| cursor.stream.cluster = Uuid::nil()), "another cluster");
    assert_invalid(open(|cursor| cursor.stream.lineage = Uuid::nil()), "another table");
    assert_invalid(open(|cursor| cursor.stream.region.push('2')), "another region; call a node in eu2");
    assert_invalid(open(|cursor| cursor.view = View::Mutations), "another view; ask for mutations");
}

#[test]
fn a_joint_vnode_needs_a_majority_of_both_sets() {
    let sets = vec![[1, 3, 4].map(NodeId).to_vec(), [1, 2, 3].map(NodeId).to_vec()];
    let route = Route { placement: 0, nodes: [1, 2, 3, 4].map(NodeId).to_vec(), sets };
    assert_eq!(route.quorum_time(&|node| Stamp(i64::from(node.0))), Stamp(2));
    assert!(route.has_quorum(&|node| node.0 >= 2));
    assert!(!route.has_quorum(&|node| node.0 >= 3));
}

/// Returns to the last cursor, without undoing the events after it.
fn reconnect(model: &mut Model) {
    let saved = subscription(model.cursors.last().cloned().as_slice());
    model.open(&saved).unwrap();
}

fn run_or_reconnect(model: &mut Model, millis: u64) {
    if let Err(error) = model.try_run(millis) {
        assert!(matches!(error, FeedError::Unavailable(_)), "{error:?}");
        reconnect(model);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The model checks each watermark on the way.
    #[test]
    fn the_mirror_converges_after_any_history(steps in vec((0..16u8, 0..3usize, 0..3u32), 0..150)) {
        let mut model = Model::new(3);
        for (kind, node, vnode) in steps {
            match kind {
                0..=4 => {
                    model.write(vnode, ALL);
                    model.write(vnode, &[node]);
                    model.write(vnode, &[(node + 1) % 3, (node + 2) % 3]);
                }
                5 => model.nodes[node].health = [Health::Up, Health::Down, Health::Hanging][vnode as usize],
                6 => model.nodes[node].health = Health::Up,
                7 => reconnect(&mut model),
                8 => {
                    let cursor = model.cursor();
                    model.cursors.push(cursor);
                }
                9 if node == 0 => model.truncate(),
                9 => {
                    model.outlook.resets[vnode as usize].gap += 1;
                    model.update();
                }
                10 => {
                    let route = &mut model.outlook.routes[vnode as usize];
                    route.placement += 1;
                    route.nodes.rotate_left(node);
                    model.update();
                }
                _ => run_or_reconnect(&mut model, [10, 40, 700][node]),
            }
        }

        model.nodes.iter_mut().for_each(|node| node.health = Health::Up);
        model.update();
        run_or_reconnect(&mut model, 5_000);
        model.run(5_000);
        model.assert_mirrored();
        assert!(model.lag_ms() < 1_600, "{} ms", model.lag_ms());
    }
}
