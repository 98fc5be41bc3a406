//! The terms of materialized views, from every kind of source and in both directions.

use std::sync::Arc;

use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{Direction, Error, Order, PartitionKey, Slice, Table, TableOptions, Target, Type, View, Vnode};

use super::{Indexed, NUMBER, int, text};
use crate::compaction::{Pace, Proceed};
use crate::index::{Definition, RowKey, ViewKeys, ViewRange};
use crate::store::tests::identity;
use crate::store::{Access, ViewCommand};
use crate::vfs::memory::MemoryVfs;

/// The key columns of a view with the partitions `even` and `odd`, and of one with a partition for each number.
const BY_PARITY: [&str; 4] = ["c2", "c5", "c1", "c3"];
const BY_NUMBER: [&str; 4] = ["c5", "c2", "c1", "c3"];

fn view(key: [&str; 4]) -> View {
    let clustering = key[1..].iter().map(|name| ((*name).to_owned(), Order::Ascending)).collect();
    View { name: key[0].to_owned(), partition_key: vec![key[0].to_owned()], clustering, ..View::default() }
}

pub(super) fn declare(indexed: &mut Indexed) {
    let options = TableOptions { views: vec![view(BY_PARITY), view(BY_NUMBER)], ..TableOptions::default() };
    indexed.schema = Arc::new(Table { options, ..Table::clone(&indexed.schema) });
    indexed.node.store.indexer().set_indexes([&indexed.schema]);
}

fn all_vnodes() -> VnodeSet {
    (0..identity().vnode_bits.count()).map(Vnode).collect()
}

/// All pages, each from the cache if it can be, and the terms and rows that they cost.
fn keys(indexed: &Indexed, key: [&str; 4], mut range: ViewRange, vnodes: &VnodeSet) -> (Vec<RowKey>, u64) {
    let (table, hash) = (indexed.schema.id, ViewKeys::of(&indexed.schema, &view(key)).hash);
    let (mut keys, mut work) = (Vec::new(), 0);
    loop {
        let command =
            ViewCommand { table, hash, range: &range, token: None, vnodes, limit_terms: 7, limit_bytes: 1_000 };
        let (answer, cost) = match indexed.node.store.nominator().nominate_view(&command, Access::CachedOnly) {
            Err(Error::NotCached) => indexed.node.store.nominator().nominate_view(&command, Access::Disk).unwrap(),
            answer => answer.unwrap(),
        };
        let answer = answer.unwrap();
        assert!(answer.terms.len() <= 7 && answer.terms.iter().chain(&answer.end).all(|term| range.contains(term)));
        keys.extend(answer.terms.iter().map(|term| RowKey::of_term(term).unwrap()));
        work += cost.rows;
        let Some(end) = answer.end else { return (keys, work) };
        range.skip_term(&end);
    }
}

/// The numbers in the partition `even`, and the work.
fn even(indexed: &Indexed, direction: Direction, vnodes: &VnodeSet) -> (Vec<i32>, u64) {
    let range = ViewRange::of(&Target::Partition(PartitionKey::from_bytes(text("even"))), &[Slice::all()], direction);
    let (keys, work) = keys(indexed, BY_PARITY, range, vnodes);
    let types = vec![(Type::Int, Order::Ascending); 3];
    let number = |key: &RowKey| i32::from_be_bytes(key.clustering.decode(&types).unwrap()[0][..].try_into().unwrap());
    (keys.iter().map(number).collect(), work)
}

pub(super) fn assert_finds(indexed: &Indexed, rows: i32) {
    let last_vnode = Vnode(identity().vnode_bits.count() - 1);
    for vnodes in [all_vnodes(), VnodeSet::from_iter([last_vnode])] {
        let is_own = |number: &i32| vnodes.contains(identity().vnode_bits.vnode(super::partition(*number).token()));
        let mut expected: Vec<i32> = (0..rows).step_by(2).filter(is_own).collect();
        assert_eq!(even(indexed, Direction::Forward, &vnodes).0, expected);
        expected.reverse();
        assert_eq!(even(indexed, Direction::Reverse, &vnodes).0, expected);
    }
}

#[test]
fn pages_are_the_same_before_and_after_the_build_and_after_damage() {
    let mut indexed = Indexed::new(Vec::new());
    indexed.fill(0..60);
    indexed.node.flush();
    indexed.fill(50..70);
    declare(&mut indexed);
    assert_finds(&indexed, 70);
    indexed.node.flush();
    indexed.fill(70..130);
    assert_finds(&indexed, 130);
    let hash = ViewKeys::of(&indexed.schema, &view(BY_PARITY)).hash;
    assert!(indexed.unindexed_bytes() > 0 && indexed.node.store.indexer().awaits_view(indexed.schema.id, hash));
    indexed.node.flush();
    indexed.node.compact();
    indexed.run_job();
    assert_eq!(indexed.unindexed_bytes(), 0);
    assert!(!indexed.node.store.indexer().awaits_view(indexed.schema.id, hash));
    assert_finds(&indexed, 130);
    let indexed = indexed.restart();
    indexed.files("idx").iter().for_each(|path| indexed.flip(path, 0));
    assert_finds(&indexed, 130);
    assert!(indexed.node.store.damaged_index_files() > 0);
}

#[test]
fn a_lookup_costs_the_same_in_ten_times_the_rows_and_paging_is_linear() {
    let [small, large] = [100, 1_000].map(|rows| {
        let mut indexed = Indexed::with_large_blocks(Arc::new(MemoryVfs::new()), Vec::new());
        declare(&mut indexed);
        indexed.fill(0..rows);
        indexed.node.flush();
        indexed.node.compact();
        indexed.put(rows, 0, NUMBER, int(7));
        for direction in [Direction::Forward, Direction::Reverse] {
            let (numbers, work) = even(&indexed, direction, &all_vnodes());
            assert!(numbers.len() as i32 == rows / 2 + 1 && work < 3 * numbers.len() as u64, "{work} for {numbers:?}");
        }
        let range =
            ViewRange::of(&Target::Partition(PartitionKey::from_bytes(int(7))), &[Slice::all()], Direction::Forward);
        let (found, work) = keys(&indexed, BY_NUMBER, range, &all_vnodes());
        (found.len(), work)
    });
    assert!(small.0 == 2 && large.0 == 2 && large.1 <= small.1 + 1, "{small:?} and {large:?}");
}

#[test]
fn files_with_the_first_version_of_terms_serve_until_they_are_rebuilt() {
    let mut indexed = Indexed::new(Vec::new());
    indexed.fill(0..60);
    indexed.node.flush();
    declare(&mut indexed);

    let mut first_version = Definition::of_view(&indexed.schema, &view(BY_PARITY));
    first_version.hash = ViewKeys::of(&indexed.schema, &view(BY_PARITY)).hash;
    let (hash, definitions) = (first_version.hash, [Arc::new(first_version)]);
    let store = &indexed.node.store;
    for file in &store.memory.tables.load()[&indexed.schema.id].view().files {
        store.indexer().build_index_files(file, &definitions, &|_| Ok(())).unwrap();
    }
    let old_files = indexed.files("idx");
    assert!(!old_files.is_empty());

    // The job removes outdated files before it builds any.
    let mut indexed = indexed.restart();
    assert!(matches!(indexed.job.step(&indexed.node.store, &Stopping), Err(Error::Stopped)));
    assert_eq!(indexed.files("idx"), old_files);

    let range =
        ViewRange::of(&Target::Partition(PartitionKey::from_bytes(text("odd"))), &[Slice::all()], Direction::Forward);
    let (table, vnodes) = (indexed.schema.id, &all_vnodes());
    let command = ViewCommand { table, hash, range: &range, token: None, vnodes, limit_terms: 7, limit_bytes: 1_000 };
    let (answer, cost) = indexed.node.store.nominator().nominate_view(&command, Access::Disk).unwrap();
    assert!(answer.unwrap().terms.len() == 7 && cost.rows < 60, "the table was scanned: {cost:?}");

    indexed.run_job();
    indexed.run_job();
    assert_eq!(indexed.unindexed_bytes(), 0);
    assert!(indexed.files("idx").iter().all(|file| !old_files.contains(file)));
    assert_finds(&indexed, 60);
}

/// Stops all work at once.
struct Stopping;

impl Pace for Stopping {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::Stop
    }
}
