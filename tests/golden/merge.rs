#![allow(clippy::unwrap_used, reason = "tests")]
//! How versions become one, by examples that must never come out differently: G1 to G29. `@` is a timestamp, `L` a live
//! cell, `E` one that expires, `X` an expired one, `T` a tombstone.
//!
//! Each is merged in memory and goes through a store, written in either order and read in every state of `states.rs`,
//! at the times that matter to it. What a store is not asked, how an INSERT or `m = {..}` becomes a write and how rows
//! are printed, the same examples show with requests to real nodes, in `tests/cluster/collections.rs`.

use bytes::Bytes;
use trefoil_model::reconcile::{expire_row, merge_cells, merge_rows};
use trefoil_model::{
    Bound, Cell, CellKind, ColumnId, Complex, Counter, Deletion, Liveness, LivenessKind, Mutation, MutationBuilder,
    NodeId, RangeDeletion, Row, Shard, Stamp, Timestamp,
};

use crate::states::{self, COUNTERS, Held, M, S, TABLE, V, W, after, before, in_every_state, key};

/// Where most rows are.
const PLACE: [i32; 2] = [1, 0];

/// Before, between and after the expiries that occur here.
const TIMES_S: [i64; 3] = [103, 111, 121];

/// For examples in which nothing expires.
const NOW_S: i64 = 100;

const SECOND_US: i64 = 1_000_000;

fn cell(timestamp: i64, kind: CellKind) -> Cell {
    Cell { timestamp: Timestamp(timestamp), kind }
}

fn live(timestamp: i64, value: impl AsRef<[u8]>) -> Cell {
    cell(timestamp, CellKind::Live(Bytes::copy_from_slice(value.as_ref())))
}

fn int(timestamp: i64, value: i32) -> Cell {
    live(timestamp, value.to_be_bytes())
}

fn expiring(timestamp: i64, value: i32, ttl_s: u32, expiry_s: i64) -> Cell {
    let value = Bytes::copy_from_slice(&value.to_be_bytes());
    cell(timestamp, CellKind::Expiring { value, ttl_s, expiry_s })
}

fn tombstone(timestamp: i64, ldt_s: i64) -> Cell {
    cell(timestamp, CellKind::Tombstone { ldt_s })
}

fn marker(timestamp: i64, kind: LivenessKind) -> Option<Liveness> {
    Some(Liveness { timestamp: Timestamp(timestamp), kind })
}

fn deletion(timestamp: i64) -> Deletion {
    Deletion { timestamp: Timestamp(timestamp), ldt_s: 100 }
}

fn row(cells: &[(ColumnId, Cell)]) -> Row {
    Row { cells: cells.to_vec(), ..Row::default() }
}

fn insert(timestamp: i64, cells: &[(ColumnId, Cell)]) -> Row {
    Row { marker: marker(timestamp, LivenessKind::Live), ..row(cells) }
}

fn insert_expiring(timestamp: i64, cells: &[(ColumnId, Cell)]) -> Row {
    Row { marker: marker(timestamp, LivenessKind::Expiring { ttl_s: 10, expiry_s: 110 }), ..row(cells) }
}

fn delete_row(timestamp: i64) -> Row {
    Row { deletion: Some(deletion(timestamp)), ..Row::default() }
}

fn write(operations: impl FnOnce(&mut MutationBuilder)) -> Mutation {
    let mut builder = MutationBuilder::new(TABLE, states::partition());
    operations(&mut builder);
    builder.finish()
}

/// The write of one row.
fn put(place: [i32; 2], row: Row) -> Mutation {
    write(|builder| builder.add_row(key(place), row))
}

/// What these do, all to one table, as one request.
fn together(writes: &[Mutation]) -> Mutation {
    let all = write(|builder| {
        for Mutation { deletion, static_row, rows, ranges, .. } in writes.iter().cloned() {
            rows.into_iter().for_each(|(key, row)| builder.add_row(key, row));
            static_row.into_iter().for_each(|row| builder.add_static(row));
            ranges.into_iter().for_each(|range| builder.delete_range(range.start, range.end, range.deletion));
            deletion.into_iter().for_each(|deletion| builder.delete_partition(deletion));
        }
    });
    Mutation { table: writes[0].table, ..all }
}

/// What a client is shown of these writes, second by second, wherever they lie meanwhile; made one by one, and as one
/// request.
fn shows(name: &str, writes: &[Mutation], shown: &[(i64, &str)]) {
    let times_s: Vec<i64> = shown.iter().map(|(now_s, _)| *now_s).collect();
    let back: Vec<Mutation> = writes.iter().rev().cloned().collect();
    let whole = together(writes);
    assert_eq!(together(&back), whole, "{name} in one request");
    for writes in [writes, std::slice::from_ref(&whole)] {
        in_every_state(writes, &times_s, |held, state| {
            held.holds(&whole, &format!("{name}, {state}"));
            // What was compacted later than a reader's time has passed that time.
            for (now_s, words) in shown.iter().filter(|(now_s, _)| *now_s >= held.compacted_s) {
                let when = format!("at {now_s} s, compacted at {} s", held.compacted_s);
                assert_eq!(held.shown(*now_s), *words, "{name}, {state}, {when}");
            }
        });
    }
}

/// `a | b -> winner`, also with sides swapped and after either side was compacted at any of [`TIMES_S`].
fn check(name: &str, a: Cell, b: Cell, winner: Cell) {
    assert_eq!(merge_cells(a.clone(), b.clone()), winner, "{name}");
    check_rows(name, row(&[(V, a)]), row(&[(V, b)]), row(&[(V, winner)]));
}

/// As [`check`], for whole rows.
fn check_rows(name: &str, a: Row, b: Row, winner: Row) {
    assert_eq!(merge_rows(a.clone(), b.clone()), winner, "{name}");
    for compacted_s in [0].into_iter().chain(TIMES_S) {
        let old = |row: &Row| expire_row(row.clone(), compacted_s);
        let expected = old(&winner);
        for (left, right) in [(old(&a), b.clone()), (a.clone(), old(&b)), (old(&a), old(&b))] {
            let swapped = old(&merge_rows(right.clone(), left.clone()));
            assert_eq!(old(&merge_rows(left, right)), expected, "{name} compacted at {compacted_s}");
            assert_eq!(swapped, expected, "{name} swapped, compacted at {compacted_s}");
        }
    }
    let is_counter = |(_, cell): &(ColumnId, Cell)| matches!(cell.kind, CellKind::Counter(_));
    let table = if a.cells.iter().chain(&b.cells).any(is_counter) { COUNTERS } else { TABLE };
    let [a, b, winner] = [a, b, winner].map(|row| Mutation { table, ..put(PLACE, row) });
    in_every_state(&[a, b], &TIMES_S, |held, state| held.holds(&winner, &format!("{name}, {state}")));
}

#[test]
fn g1_to_g15_cells() {
    check("G1", int(1, 9), int(2, 1), int(2, 1));
    check("G2", int(5, 1), int(5, 2), int(5, 2));
    check("G3", int(5, 1), int(5, -1), int(5, -1));
    check("G4", live(5, ""), live(5, "a"), live(5, "a"));
    check("G5", live(5, "a"), live(5, "a\0"), live(5, "a\0"));
    check("G6", int(5, 9), tombstone(5, 1), tombstone(5, 1));
    check("G7", int(6, 9), tombstone(5, 9), int(6, 9));
    check("G8", int(5, 9), expiring(5, 1, 10, 110), expiring(5, 1, 10, 110));
    check("G10", expiring(5, 1, 10, 110), tombstone(5, 1), tombstone(5, 1));
    check("G11", expiring(5, 2, 10, 110), expiring(5, 1, 20, 120), expiring(5, 1, 20, 120));
    check("G13", expiring(5, 1, 3, 103), expiring(5, 2, 2, 103), expiring(5, 2, 2, 103));
    check("G14", expiring(5, 1, 2, 103), expiring(5, 2, 2, 103), expiring(5, 2, 2, 103));
    check("G15", tombstone(5, 3), tombstone(5, 7), tombstone(5, 7));
}

#[test]
fn g9_what_an_expiring_cell_has_shadowed_stays_dead() {
    let writes = [put(PLACE, insert(5, &[(V, int(5, 9))])), put(PLACE, row(&[(V, expiring(5, 1, 10, 110))]))];
    shows("G9", &writes, &[(109, "1,0 v=1"), (110, "1,0"), (1_000_000, "1,0")]);
}

#[test]
fn g12_a_replica_that_compacted_does_not_hide_the_longer_lived_cell() {
    let short = put(PLACE, row(&[(V, expiring(5, 2, 10, 110))]));
    let long = put(PLACE, row(&[(V, expiring(5, 1, 20, 120))]));
    let shown = [(109, "1,0 v=1"), (111, "1,0 v=1"), (119, "1,0 v=1"), (120, "")];
    shows("G12", &[short.clone(), long], &shown);

    // The compaction at 111 does leave X, without which this shows nothing.
    let mut held = Held::new(TABLE);
    held.write(&short);
    held.flush();
    for (now_s, expected) in [(109, &short), (111, &put(PLACE, row(&[(V, expired(5, 10, 110))])))] {
        held.compact(now_s);
        assert_eq!(held.content(), *expected, "compacted at {now_s}");
    }
}

fn expired(timestamp: i64, ttl_s: u32, expiry_s: i64) -> Cell {
    cell(timestamp, CellKind::Expired { ttl_s, expiry_s })
}

#[test]
fn g16_a_row_deletion_takes_what_is_not_later() {
    let written = |marker_at| [put(PLACE, delete_row(5)), put(PLACE, insert(marker_at, &[(V, int(5, 1))]))];
    shows("G16", &written(5), &[(NOW_S, "")]);
    assert_eq!(together(&written(5)), put(PLACE, delete_row(5)));
    shows("G16, the marker at 6", &written(6), &[(NOW_S, "1,0")]);
}

#[test]
fn g17_the_partition_deletion_takes_static_cells_a_row_deletion_does_not() {
    let set = write(|builder| builder.add_static(row(&[(S, int(5, 1))])));
    let whole = write(|builder| builder.delete_partition(deletion(5)));
    shows("G17, the partition", &[set.clone(), whole], &[(NOW_S, "")]);
    let all_rows = write(|builder| builder.delete_range(Bound::bottom(), Bound::top(), deletion(5)));
    shows("G17, rows", &[set, put(PLACE, delete_row(5)), all_rows], &[(NOW_S, "- s=1")]);
}

#[test]
fn g18_a_range_of_a_prefix_is_every_row_with_that_prefix() {
    let rows = write(|builder| {
        for place in [[0, 9], [1, i32::MIN], [1, i32::MAX], [2, 0]] {
            builder.add_row(key(place), row(&[(V, int(5, 1))]));
        }
        builder.add_row(key([1, 7]), row(&[(V, int(6, 1))]));
    });
    let inclusive = write(|builder| builder.delete_range(before(&[1]), after(&[1]), deletion(5)));
    shows("G18", &[rows.clone(), inclusive], &[(NOW_S, "0,9 v=1 | 1,7 v=1 | 2,0 v=1")]);
    let exclusive = write(|builder| builder.delete_range(after(&[1]), Bound::top(), deletion(5)));
    let spared = "0,9 v=1 | 1,-2147483648 v=1 | 1,7 v=1 | 1,2147483647 v=1";
    shows("G18, exclusive", &[rows, exclusive], &[(NOW_S, spared)]);
}

#[test]
fn g19_overlapping_ranges_are_cut_where_the_stronger_begins() {
    let rows = write(|builder| {
        builder.add_row(key([4, 0]), row(&[(V, int(6, 1))]));
        builder.add_row(key([6, 0]), row(&[(V, int(6, 1))]));
    });
    let range = |start, end, at| RangeDeletion { start, end, deletion: deletion(at) };
    let (first, second) = (range(before(&[0]), after(&[10]), 5), range(before(&[5]), after(&[15]), 7));
    let delete = |range: &RangeDeletion| Mutation { ranges: vec![range.clone()], ..write(|_| {}) };
    let writes = [rows, delete(&first), delete(&second)];
    assert_eq!(together(&writes).ranges, [range(before(&[0]), before(&[5]), 5), second]);
    shows("G19", &writes, &[(NOW_S, "4,0 v=1")]);
}

#[test]
fn g21_an_inserted_row_outlives_its_cells_an_updated_one_does_not() {
    let nulled = put(PLACE, row(&[(V, tombstone(2, 100))]));
    shows("G21", &[put(PLACE, insert(1, &[(V, int(1, 1))])), nulled.clone()], &[(NOW_S, "1,0")]);
    shows("G21, updated", &[put(PLACE, row(&[(V, int(1, 1))])), nulled], &[(NOW_S, "")]);
}

#[test]
fn g22_an_update_without_ttl_keeps_an_expiring_row_alive() {
    let inserted = put(PLACE, insert_expiring(5, &[(V, expiring(5, 1, 10, 110))]));
    let updated = put(PLACE, row(&[(W, int(6, 1))]));
    shows("G22", &[inserted.clone(), updated.clone()], &[(109, "1,0 v=1 w=1"), (110, "1,0 w=1")]);
    // The marker is gone: without the cell there is no row.
    let nulled = put(PLACE, row(&[(W, tombstone(7, 100))]));
    shows("G22, the cell deleted", &[inserted, updated, nulled], &[(109, "1,0 v=1"), (110, "")]);
}

#[test]
fn g23_a_later_insert_without_ttl_never_expires() {
    let (first, later) = (insert_expiring(5, &[(V, expiring(5, 1, 10, 110))]), insert(6, &[(V, int(6, 2))]));
    check_rows("G23", first.clone(), later.clone(), later.clone());
    shows("G23", &[put(PLACE, first), put(PLACE, later)], &[(109, "1,0 v=2"), (1_000_000, "1,0 v=2")]);
}

#[test]
fn g24_of_two_inserts_at_one_timestamp_one_wins_as_a_whole() {
    let expiring = insert_expiring(5, &[(V, expiring(5, 1, 10, 110)), (W, expiring(5, 1, 10, 110))]);
    let lasting = insert(5, &[(V, int(5, 9)), (W, int(5, 0))]);
    check_rows("G24", expiring.clone(), lasting.clone(), expiring.clone());
    shows("G24", &[put(PLACE, expiring), put(PLACE, lasting)], &[(109, "1,0 v=1 w=1"), (110, "")]);
}

/// [`shows`] makes one request of all writes of each example; these are the ones that are about it.
#[test]
fn g25_operations_of_one_batch_are_reconciled_like_any_others() {
    let set = |value| put(PLACE, row(&[(V, int(5, value))]));
    shows("G25, set and deleted", &[set(1), put(PLACE, row(&[(V, tombstone(5, 100))]))], &[(NOW_S, "")]);
    shows("G25, set twice", &[set(1), set(2)], &[(NOW_S, "1,0 v=2")]);
    shows("G25, the row deleted", &[set(1), put(PLACE, delete_row(5))], &[(NOW_S, "")]);
}

/// The map column of a row: elements by their key.
fn map(complex: Option<Complex>) -> Row {
    Row { complex: complex.into_iter().map(|complex| (M, complex)).collect(), ..Row::default() }
}

fn element(key: &'static str, cell: Cell) -> (Bytes, Cell) {
    (Bytes::from_static(key.as_bytes()), cell)
}

/// `m = {key: value}`.
fn set_map(timestamp: i64, key: &'static str, cell: Cell) -> Row {
    map(Complex::replaced(Timestamp(timestamp), 100, [element(key, cell)]))
}

/// `m[key] = value`.
fn put_in_map(key: &'static str, cell: Cell) -> Row {
    map(Complex::of(None, [element(key, cell)]))
}

/// `m = null`.
fn null_map(timestamp: i64) -> Row {
    map(Some(Complex::deleted(deletion(timestamp))))
}

/// As [`check_rows`], and what a client is shown then.
fn check_maps(name: &str, a: Row, b: Row, winner: Row, shown: &[(i64, &str)]) {
    check_rows(name, a.clone(), b.clone(), winner);
    shows(name, &[put(PLACE, a), put(PLACE, b)], shown);
}

#[test]
fn g20_maps() {
    let (first, second) = (set_map(5, "a", int(5, 1)), set_map(5, "b", int(5, 2)));
    let both = map(Complex::replaced(Timestamp(5), 100, [element("a", int(5, 1)), element("b", int(5, 2))]));
    check_maps("G20 two at 5", first.clone(), second, both, &[(NOW_S, "1,0 m[a]=1 m[b]=2")]);
    let later = set_map(6, "b", int(6, 2));
    check_maps("G20 the second at 6", first, later.clone(), later, &[(NOW_S, "1,0 m[b]=2")]);

    // A deletion makes no row visible.
    check_maps("G20 null at 5 over 5", null_map(5), put_in_map("a", int(5, 1)), null_map(5), &[(NOW_S, "")]);
    let survivor = map(Complex::of(Some(deletion(5)), [element("a", int(6, 1))]));
    check_maps("G20 null at 5, 6", null_map(5), put_in_map("a", int(6, 1)), survivor, &[(NOW_S, "1,0 m[a]=1")]);
}

#[test]
fn g20_elements_expire_one_by_one() {
    let elements = [element("a", expiring(5, 1, 10, 110)), element("b", expiring(5, 2, 20, 120))];
    let both = map(Complex::replaced(Timestamp(5), 100, elements));
    let (a, b) = (set_map(5, "a", expiring(5, 1, 10, 110)), set_map(5, "b", expiring(5, 2, 20, 120)));
    check_maps("G20 with ttl", a, b, both, &[(109, "1,0 m[a]=1 m[b]=2"), (110, "1,0 m[b]=2"), (120, "")]);
    // At a path the same rules hold as in a cell: G12, a replica that compacted does not hide the longer lived.
    let (short, long) = (put_in_map("a", expiring(5, 2, 10, 110)), put_in_map("a", expiring(5, 1, 20, 120)));
    check_maps("G20 and G12", short, long.clone(), long, &[(111, "1,0 m[a]=1"), (120, "")]);
}

#[test]
fn g20_deletions_cover_down_the_chain() {
    let map_at_6 = set_map(6, "a", int(6, 1));
    check_rows("row deletion of the time of the elements", delete_row(6), map_at_6.clone(), delete_row(6));
    // The column's deletion is of 5: what the row's covers goes, what is later stays.
    let left = Row { deletion: Some(deletion(5)), ..put_in_map("a", int(6, 1)) };
    check_rows("row deletion before the elements", delete_row(5), map_at_6.clone(), left);
    let set = write(|builder| builder.add_static(row(&[(S, int(9, 1))])));
    let whole = write(|builder| builder.delete_partition(deletion(6)));
    shows("partition deletion", &[put(PLACE, map_at_6), set, whole], &[(NOW_S, "- s=1")]);
}

#[test]
fn nothing_lies_before_the_smallest_timestamp() {
    let least = map(Complex::replaced(Timestamp::MIN, 100, [element("a", int(Timestamp::MIN.0, 1))]));
    assert_eq!(least, put_in_map("a", int(Timestamp::MIN.0, 1)));
    assert_eq!(Complex::replaced(Timestamp::MIN, 100, []), None);
    let next = Timestamp(Timestamp::MIN.0 + 1);
    let deletion = Complex::replaced(next, 100, []).unwrap().deletion.unwrap();
    assert_eq!(deletion.timestamp, Timestamp::MIN);
}

fn shard(node: u32, clock: u64, value: i64) -> Shard {
    Shard { node: NodeId(node), incarnation: 1, born: None, clock, value }
}

fn counter(timestamp: i64, shards: &[Shard]) -> Cell {
    cell(timestamp, CellKind::Counter(Counter::of(shards.to_vec()).unwrap()))
}

fn count(place: [i32; 2], cell: Cell) -> Mutation {
    Mutation { table: COUNTERS, ..put(place, row(&[(V, cell)])) }
}

#[test]
fn g26_a_shard_without_a_birth_is_deleted_whatever_the_timestamp() {
    let five = counter(9, &[shard(1, 1, 5)]);
    check("G26", five.clone(), tombstone(0, 100), tombstone(0, 100));
    check("G26 later", five.clone(), tombstone(99, 100), tombstone(99, 100));
    check_rows("G26 row", row(&[(V, five.clone())]), delete_row(0), delete_row(0));
    let range = write(|builder| builder.delete_range(before(&[1]), after(&[1]), deletion(0)));
    let range = Mutation { table: COUNTERS, ..range };
    let counted = [count(PLACE, five.clone()), count([2, 0], five)];
    shows("G26 range", &[&counted[..], &[range]].concat(), &[(NOW_S, "2,0 v=5")]);
    // Nor does adding bring it back.
    check("G26 again", tombstone(0, 100), counter(1_000, &[shard(1, 2, 6)]), tombstone(0, 100));
}

#[test]
fn g26_a_shard_that_is_born_after_a_deletion_counts() {
    let born_at = |born, clock, value| Shard { born: Some(Timestamp(born)), ..shard(1, clock, value) };
    let [old, young] = [born_at(5, 90, 100), born_at(6, 1, 3)].map(|shard| Counter::new(shard).into_cell(Timestamp(0)));
    let deletions = [
        put(PLACE, row(&[(V, tombstone(5, 100))])),
        put(PLACE, delete_row(5)),
        write(|builder| builder.delete_range(before(&[1]), after(&[1]), deletion(5))),
        write(|builder| builder.delete_partition(deletion(5))),
    ];
    for deletion in deletions {
        let counts = [young.clone(), old.clone(), counter(99, &[shard(2, 1, 1_000)])].map(|cell| count(PLACE, cell));
        shows("G26 born", &[&[Mutation { table: COUNTERS, ..deletion }], &counts[..]].concat(), &[(NOW_S, "1,0 v=3")]);
    }
}

#[test]
fn g27_of_each_shard_the_greater_clock_counts() {
    let (a, b, c) = (1, 2, 3);
    let left = counter(5, &[shard(a, 3, 10), shard(b, 1, 4)]);
    let right = counter(4, &[shard(a, 2, 99), shard(c, 1, 1)]);
    let merged = counter(5, &[shard(a, 3, 10), shard(b, 1, 4), shard(c, 1, 1)]);
    check("G27", left.clone(), right.clone(), merged);
    shows("G27", &[count(PLACE, left), count(PLACE, right)], &[(NOW_S, "1,0 v=15")]);
    check(
        "G27 equal clocks",
        counter(5, &[shard(a, 3, 10)]),
        counter(5, &[shard(a, 3, 11)]),
        counter(5, &[shard(a, 3, 11)]),
    );
}

/// A store that has compacted its one file at `now_s`, while all replicas have had for long what is stamped up to
/// second 1,100. The lateness of its tables is 100 s.
fn purged(in_file: &Mutation, in_memory: Option<&Mutation>, now_s: i64) -> Held {
    let mut held = Held::new(TABLE);
    held.write(in_file);
    held.flush();
    in_memory.into_iter().for_each(|write| held.write(write));
    held.reconcile(Stamp(1_100 * SECOND_US));
    held.compact(now_s);
    held
}

#[test]
fn g28_a_tombstone_goes_below_the_limit_unless_anything_outside_is_as_old() {
    let deleted = |at_s: i64| put(PLACE, row(&[(V, tombstone(at_s * SECOND_US, at_s))]));
    assert!(purged(&deleted(999), None, 2_000).restart().content().is_empty());
    purged(&deleted(1_000), None, 2_000).restart().holds(&deleted(1_000), "G28");

    // In another row, which is enough.
    let beside = |at_s: i64| put([2, 0], row(&[(V, int(at_s * SECOND_US, 1))]));
    let mut held = purged(&deleted(999), Some(&beside(999)), 2_000);
    held.holds(&together(&[deleted(999), beside(999)]), "G28, something outside is as old");
    // Nothing is outside any more.
    held.flush();
    held.compact(2_000);
    held.holds(&beside(999), "G28, compacted together");
    purged(&deleted(999), Some(&beside(1_000)), 2_000).holds(&beside(1_000), "G28, all outside is later");
}

#[test]
fn g29_what_has_expired_goes_from_its_expiry_on() {
    for cell in [expiring(990 * SECOND_US, 1, 50, 1_050), expired(990 * SECOND_US, 50, 1_050)] {
        let written = put(PLACE, row(&[(V, cell)]));
        let mut held = purged(&written, None, 1_049);
        assert_eq!(held.content(), written);
        held.compact(1_050);
        assert!(held.restart().content().is_empty(), "{written:?}");
    }
}
