//! Audits of chosen differences: their cost, the guards against resurrection, and bugs that other stores had.

use std::ops::Range;

use trefoil_cluster::repair::audit::Limits;
use trefoil_cluster::repair::outcome::{AuditOutcome, AuditTask, Finding, Unproven};
use trefoil_meta::metadata::{Entry, Level};
use trefoil_model::{AlterTable, ColumnDefinition, ColumnKind, NodeId, Stamp, TableId, TruncateTable, Type, Vnode};
use uuid::Uuid;

use super::data::{COUNTERS, Kind, ROWS, facts, partition};
use super::world::World;

impl World {
    pub fn with_regions(regions: u16) -> World {
        World::new(1, regions, Limits::default())
    }

    /// Writes to these replicas only.
    pub fn plant(&mut self, nodes: Range<usize>, kind: Kind, key: u16, row: u16) {
        self.now_us += 2;
        let mutation = kind.at(key, row, self.wall());
        self.replicas[nodes].iter().for_each(|replica| replica.write(&mutation));
    }

    /// Lets time pass, so that everything is purgeable, and compacts on the given replicas.
    pub fn age(&mut self, compacting: Range<usize>) {
        self.now_us += 60_000_000;
        self.reconciled = self.wall();
        (0..self.replicas.len()).for_each(|node| self.purge(node, self.reconciled, compacting.contains(&node)));
    }

    pub fn heal(&mut self) -> AuditOutcome {
        self.audit(0, &World::task(true)).unwrap()
    }

    /// The number of live values on each replica.
    fn values(&self) -> Vec<usize> {
        self.replicas.iter().map(|replica| facts(&replica.store, self.wall().seconds()).len()).collect()
    }
}

/// Differing rows, healed rows, and the reasons why units are not proven.
pub fn summary(outcome: &AuditOutcome) -> (u64, u64, Vec<Unproven>) {
    let total = |count: fn(&Finding) -> u64| outcome.findings.iter().map(count).sum();
    let unproven = outcome.findings.iter().filter_map(|finding| finding.unproven.clone()).collect();
    (total(|finding| finding.differing), total(|finding| finding.healed), unproven)
}

#[test]
fn equal_data_costs_two_calls_and_one_row_of_a_wide_partition_little_more() {
    let mut world = World::with_regions(2);
    (0..3_000).for_each(|row| world.plant(0..6, Kind::Put, 1, row));
    let outcome = world.heal();
    assert_eq!((summary(&outcome), outcome.streamed_bytes), ((0, 0, vec![]), 0));
    assert_eq!(outcome.findings.iter().map(|finding| finding.compared).sum::<u64>(), 3_000);
    assert_eq!(outcome.links.values().map(|link| link.hashes).sum::<u64>(), world.cost.wan_bytes);
    assert!(world.cost.wan_calls == 2 && world.cost.wan_bytes < 200, "{:?}", world.cost);
    let scan_bytes = world.cost.read_bytes;

    world.plant(4..5, Kind::Update, 1, 1_234);
    assert_eq!(summary(&world.heal()), (1, 1, vec![]));
    assert!(world.cost.wan_bytes < 5_000 && world.cost.read_bytes < scan_bytes * 11 / 10, "{:?}", world.cost);
}

#[test]
fn every_kind_of_difference_is_healed_and_crosses_the_wan_at_most_once() {
    use Kind as K;
    let kinds = [K::Put, K::Update, K::Static, K::Element, K::Increment, K::Expiring, K::ReplaceSet, K::DeleteCell];
    for (at, kind) in kinds.into_iter().chain([K::DeleteRow, K::DeleteRange, K::DeletePartition]).enumerate() {
        let mut world = World::with_regions(2);
        (0..20).for_each(|row| world.plant(0..6, Kind::Put, 1, row));
        world.plant(at % 6..at % 6 + 1, kind, 1, 5);
        let dry = world.audit(0, &World::task(false)).unwrap();
        assert_eq!((summary(&dry), world.cost.records_logged), ((1, 0, vec![]), 0), "{kind:?}");
        assert_eq!(Vec::from_iter(dry.named.iter().map(|named| &named.key)), [&partition(1)]);
        let outcome = world.heal();
        assert_eq!((summary(&outcome), world.cost.records_logged), ((1, 1, vec![]), 5), "{kind:?}");
        let crossed: u64 = outcome.links.values().map(|link| link.rows).sum();
        assert!(crossed == outcome.streamed_bytes && crossed < 300, "{kind:?}: {outcome:?}");
        assert_eq!(world.heal().streamed_bytes, 0, "{kind:?}");
    }
}

/// Nodes of different releases must agree on the messages and on the hashes in them.
#[test]
fn golden_messages_of_an_audit() {
    let mut world = World::at(Level::RELEASED, 1, 2, Limits::default());
    (0..20).for_each(|row| world.plant(0..6, Kind::Put, 1, row));
    world.plant(0..1, Kind::DeleteRange, 1, 3);
    world.plant(0..1, Kind::DeletePartition, 2, 0);
    world.plant(3..4, Kind::Static, 1, 0);
    world.plant(3..4, Kind::Element, 1, 0);
    world.replicas[0].lost = Some(Vnode(0));
    world.transcript = Some(Default::default());
    assert_eq!(summary(&world.audit(3, &World::task(true)).unwrap()).1, 4);
    let [calls, replies] = world.transcript.unwrap();
    super::kept::golden("v2/audit-calls", &calls);
    super::kept::golden("v2/audit-replies", &replies);
}

#[test]
fn a_row_that_its_own_region_has_does_not_cross_the_wan() {
    let mut world = World::with_regions(2);
    world.plant(0..5, Kind::Put, 1, 1);
    let outcome = world.heal();
    assert_eq!((summary(&outcome), world.values()), ((1, 1, vec![]), vec![2; 6]));
    assert!(outcome.links.values().all(|link| link.rows == 0), "{outcome:?}");
}

#[test]
fn only_the_requested_regions_take_part_and_a_relay_is_replaced() {
    let mut world = World::with_regions(2);
    world.plant(5..6, Kind::Put, 1, 1);
    world.replicas[3].is_down = true;
    let near = world.audit(0, &AuditTask { regions: vec!["ada".to_owned()], ..World::task(true) }).unwrap();
    assert_eq!((summary(&near), world.cost.wan_calls), ((0, 0, vec![]), 0));
    let down = Unproven::Replica { node: NodeId(4), reason: "it is down".to_owned() };
    assert_eq!((summary(&world.heal()), world.values()), ((1, 1, vec![down; 8]), vec![2, 2, 2, 0, 2, 2]));
}

#[test]
fn an_empty_replica_is_filled_within_tight_limits() {
    let mut world = World::new(1, 1, super::TIGHT);
    (0..600).for_each(|row| world.plant(0..2, Kind::Update, row % 2, row));
    world.age(0..3);
    assert_eq!((summary(&world.heal()), world.values()), ((600, 600, vec![]), vec![600; 3]));
}

/// Trees included tombstones that one replica had already purged, so repair streamed the same data for ever.
#[test]
fn b017_a_tombstone_that_one_replica_has_purged_is_no_difference() {
    let mut world = World::with_regions(1);
    for (key, kind) in (0..).zip([Kind::DeleteRow, Kind::DeleteRange, Kind::DeletePartition, Kind::Expiring]) {
        world.plant(0..3, Kind::Put, key, 1);
        world.plant(0..3, kind, key, 1);
    }
    world.age(1..2);
    let outcome = world.heal();
    assert_eq!((summary(&outcome), outcome.streamed_bytes), ((0, 0, vec![]), 0));
}

/// Repair looked at two replicas only, one empty and one stale, and spread the old value.
#[test]
fn b037_a_lost_and_a_stale_replica_get_the_newest_value() {
    let mut world = World::with_regions(1);
    world.plant(2..3, Kind::Update, 1, 1);
    world.plant(0..1, Kind::Update, 1, 1);
    let newest = facts(&world.replicas[0].store, 0);
    assert_eq!(summary(&world.audit(1, &World::task(true)).unwrap()), (1, 1, vec![]));
    assert!(world.replicas.iter().all(|replica| facts(&replica.store, 0) == newest));
}

/// One replica had a row, one its purgeable tombstone, one neither. The tombstone was not sent, and the row came back.
#[test]
fn b038_a_purgeable_tombstone_still_deletes_the_row_of_a_replica_that_lost_it() {
    for kind in [Kind::DeleteRow, Kind::DeleteRange, Kind::DeletePartition] {
        let mut world = World::with_regions(1);
        world.plant(0..3, Kind::Put, 1, 1);
        world.plant(1..3, kind, 1, 1);
        world.age(2..3);
        assert_eq!((summary(&world.heal()), world.values()), ((1, 1, vec![]), vec![0; 3]), "{kind:?}");
    }
}

#[test]
fn an_old_row_spreads_from_a_majority_but_not_from_a_replica_that_may_have_lost_its_tombstone() {
    let mut world = World::with_regions(1);
    world.plant(0..3, Kind::Update, 1, 1);
    world.plant(1..3, Kind::DeleteRow, 1, 1);
    world.plant(1..3, Kind::Update, 1, 2);
    world.age(0..3);
    assert_eq!((summary(&world.heal()), world.values()), ((2, 1, vec![Unproven::MaybeDeleted]), vec![2, 1, 1]));
}

#[test]
fn neither_a_tie_nor_a_majority_of_one_region_spreads_an_old_row() {
    for (holders, regions) in [(3, vec![]), (2, vec!["ada".to_owned()])] {
        let mut world = World::with_regions(2);
        world.plant(0..6, Kind::Update, 1, 1);
        world.plant(holders..6, Kind::DeleteRow, 1, 1);
        world.age(0..6);
        let outcome = world.audit(0, &AuditTask { regions, ..World::task(true) }).unwrap();
        assert_eq!((summary(&outcome), world.cost.records_logged), ((1, 0, vec![Unproven::MaybeDeleted]), 0));
    }
}

/// The row is deleted and its tombstone purged at every possible step, also while the row is on its way.
#[test]
fn a_row_that_is_deleted_and_purged_during_the_audit_stays_deleted() {
    for step in 1..80 {
        let mut world = World::with_regions(1);
        world.plant(0..2, Kind::Update, 1, 1);
        let delete = |world: &mut World| {
            world.plant(0..3, Kind::DeleteRow, 1, 1);
            let through = Stamp(world.wall().0 + 2_000_000);
            world.reconciled = through;
            (0..3).for_each(|node| world.purge(node, through, true));
        };
        world.at_step = Some((step, Box::new(delete)));
        world.heal();
        assert_eq!(world.values(), [usize::from(world.at_step.is_some()); 3], "step {step}");
    }
}

/// An aborted repair left a corrupt file. Here a crash at any step leaves stores that open, and no false proof.
#[test]
fn b070_a_crash_at_any_step_leaves_valid_data_and_the_next_audit_heals() {
    for (step, node) in (1..60).flat_map(|step| [(step, 0), (step, 2)]) {
        let mut world = World::with_regions(1);
        (0..2).for_each(|key| world.plant(0..2, Kind::Update, key, 1));
        world.at_step = Some((step, Box::new(move |world: &mut World| world.crash(node))));
        let is_proven = world.audit(0, &World::task(true)).is_some_and(|it| it.findings.iter().all(Finding::is_proven));
        assert!(!is_proven || world.values() == [2; 3], "step {step}");
        world.at_step = None;
        world.drain();
        assert_eq!((summary(&world.heal()).2, world.values()), (vec![], vec![2; 3]), "step {step}");
    }
}

/// A replica that refused repair writes failed everything. Here it spoils only the units in which it lacks rows.
#[test]
fn b115_a_replica_with_a_full_disk_does_not_stop_the_others_from_healing() {
    let mut world = World::with_regions(1);
    world.plant(0..1, Kind::Update, 1, 1);
    world.replicas[1].is_disk_full = true;
    let (_, healed, unproven) = summary(&world.heal());
    let full = Unproven::Replica { node: NodeId(2), reason: "cannot write the missing rows: the disk is full".into() };
    assert_eq!((healed, unproven, world.values()), (0, vec![full], vec![1, 0, 1]));
}

#[test]
fn a_change_during_the_audit_spoils_only_its_own_units() {
    let column = ColumnDefinition { name: "x".into(), ty: Type::Blob, kind: ColumnKind::Regular };
    let alter = AlterTable { keyspace: "ks".into(), name: "rows".into(), add: vec![column], ..AlterTable::default() };
    let table = TruncateTable { keyspace: "ks".into(), name: "rows".into() };
    for (entry, expected) in [
        (Entry::from(alter), vec![Unproven::Altered; 4]),
        (Entry::TruncateTable { id: TableId(Uuid::from_u128(9)), table }, vec![Unproven::Dropped; 4]),
        (Entry::PurgeSuspended { table: ROWS, until: Stamp(i64::MAX) }, vec![Unproven::Altered; 4]),
        (Entry::Withdrawn { node: NodeId(2), vnodes: [(Vnode(0), 1)].into() }, vec![Unproven::PlacementChanged; 2]),
    ] {
        let mut world = World::with_regions(1);
        (0..8)
            .for_each(|key| [Kind::Put, Kind::Increment].into_iter().for_each(|kind| world.plant(0..2, kind, key, 1)));
        world.at_step = Some((8, Box::new(move |world: &mut World| world.commit(&entry))));
        let outcome = world.heal();
        assert_eq!(summary(&outcome).2, expected);
        assert!(outcome.findings.iter().any(|finding| finding.table == COUNTERS && finding.healed > 0));
    }
}

#[test]
fn nothing_is_healed_while_purging_is_suspended() {
    let mut world = World::with_regions(1);
    world.plant(0..3, Kind::DeleteRow, 1, 1);
    world.age(2..3);
    world.commit(&Entry::PurgeSuspended { table: ROWS, until: Stamp(i64::MAX) });
    assert_eq!((summary(&world.heal()), world.cost.records_logged), ((0, 0, vec![Unproven::Suspended]), 0));
}
