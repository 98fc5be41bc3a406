//! Scripts for the checks of late records, which random histories rarely reach.

use trefoil_cluster::coordinator::{Consistency, FailureReason};
use trefoil_cluster::requests::admission::screen_group;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Deletion, Mutation, MutationId, Stamp, Timestamp};

use super::history::{Change, Kind};
use super::serial::script::{SECOND_US, Script};

/// A bounded table with a replica on every node.
const TABLE: usize = 0;

fn now_us(script: &Script) -> i64 {
    script.cluster.nodes[0].wall_us(&script.cluster.sim)
}

/// A deletion from node 1, which no replica has.
fn deletion(script: &Script, stamp_us: i64, timestamp_us: i64) -> CheckedRecord {
    let schema = &script.cluster.sim.shape.schema;
    let table = &schema.tables[TABLE];
    let deletion = Some(Deletion { timestamp: Timestamp(timestamp_us), ldt_s: Stamp(stamp_us).seconds() });
    let mutation = Mutation { deletion, ..Mutation::new(table.id, schema.partition(0).clone()) };
    let name = MutationId { origin: script.cluster.nodes[1].id(), incarnation: u64::MAX, sequence: 1 };

    CheckedRecord::encode(RecordKind::Named(name), table.keyspace, Stamp(stamp_us), &mutation)
}

/// How many new IDs a write gets if its coordinator's log refuses it as too late. `margin_us` is the part of the
/// table's lateness that its timestamp leaves.
fn new_ids_after_refusal(margin_us: i64) -> u64 {
    let mut script = Script::start_with(1, false, |_| {});
    let timestamp_us = Some(now_us(&script) - script.cluster.sim.shape.schema.tables[TABLE].lateness_us + margin_us);
    let change = Change { table: TABLE, partition: 0, rows: 0..1, kind: Kind::Put { ttl_s: 0 }, timestamp_us };

    let (sim, node) = (&mut script.cluster.sim, &mut script.cluster.nodes[0]);
    let write = sim.history.begin_write(change);
    node.mutate(sim, 1, write, Consistency::All, Stamp(0));
    assert_eq!(node.running().log.queued(), 1, "the write was admitted");
    node.refuse_queued(sim, FailureReason::TooLate);
    script.run_for(SECOND_US);

    script.cluster.sim.tally.get("records given a new ID").copied().unwrap_or(0)
}

#[test]
fn a_refused_write_gets_a_new_id_only_within_the_lateness() {
    assert_eq!(new_ids_after_refusal(2_000_000), 1);
    // The backoff is longer than this margin.
    assert_eq!(new_ids_after_refusal(10_000), 0);
}

#[test]
fn the_log_refuses_a_record_that_was_closed_while_it_waited() {
    let mut script = Script::start_with(1, false, |_| {});
    let arrived_us = now_us(&script);
    let waiting = deletion(&script, arrived_us, arrived_us);
    script.run_until(|cluster| cluster.nodes[0].process.as_ref().unwrap().exchange.published().0 >= arrived_us);
    let fresh = deletion(&script, now_us(&script), now_us(&script));

    let (mut group, mut refused) = (vec![waiting, fresh.clone()], Vec::new());
    let process = &*script.cluster.nodes[0].running();
    screen_group(&mut group, &process.store, process, |record, result| {
        refused.push((record.stamp().0, result.map_err(|(reason, _)| reason)));
    });

    assert_eq!(refused, [(arrived_us, Err(FailureReason::TooLate))]);
    assert_eq!(Vec::from_iter(group.iter().map(CheckedRecord::stamp)), [fresh.stamp()]);
}

/// Its coordinator may know of an ALTER TABLE and a suspension, while this node would go on purging.
#[test]
fn a_backdated_record_of_a_bounded_table_is_not_fetched_before_its_suspension_is_known() {
    let mut script = Script::start_with(1, false, |_| {});
    let (now_us, lateness_us) = (now_us(&script), script.cluster.sim.shape.schema.tables[TABLE].lateness_us);

    for (age_us, expected) in [(2 * lateness_us, false), (lateness_us / 2, true)] {
        let record = deletion(&script, now_us, now_us - age_us).bytes().clone();
        let (sim, node) = (&mut script.cluster.sim, &mut script.cluster.nodes[0]);
        assert_eq!(node.coordinate(sim, |coordinator| coordinator.node.accept_fetched(record)), expected, "{age_us}");
    }
}
