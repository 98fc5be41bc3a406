//! Copies, comparisons and corrections. Edits are applied by the code that a node runs.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::{collection, option};
use trefoil_convert::mutation::{WriteContext, mutation};
use trefoil_model::list::compare_list_paths;
use trefoil_model::reconcile::merge_rows;
use trefoil_model::{Cell, CellKind, ColumnKind, LivenessKind, PurgeBy, Row, Stamp, Timestamp, Type};
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1::cell_write::Op as CellOp;
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::{CellWrite, Change, RowRef, RowWrite};

use super::{LIST, MAP, NOW_S, PLAIN, POINT, SET, STATIC, bigint, element, int, layout, layout_of, record_at};
use crate::data::migrate::assumptions::{Assumed, Assumptions, Hidden, Policy, RowMarkers, UnknownTtl, is_clock_time};
use crate::data::migrate::difference::{Kind, Rules, Side};
use crate::data::migrate::edits::{BATCH_BYTES_MAX, Edit, batches, copy, correct, increments, mark, needs_present};
use crate::data::migrate::guesses::{Guess, Shape, unconfirmed};
use crate::data::migrate::record::{Element, Record, Validity};

const STRICT: Rules = Rules { now_s: NOW_S, tolerance_s: 60, ignores_write_times: false, keeps_rows: false };
const LENIENT: Rules = Rules { ignores_write_times: true, ..STRICT };
const ASSUMED: Assumed =
    Assumed { hidden: Ok(Validity { written_us: 100, expiry_s: None }), markers: RowMarkers::Keep };
const CLOCK_US: i64 = 1_700_000_000_000_000;

fn row(cells: Vec<Element>) -> Record {
    record_at(1, Some(1), cells)
}

fn kind(source: Option<&Record>, target: Option<&Record>) -> Option<Kind> {
    STRICT.compare(&layout(), source, target).map(|difference| difference.kind)
}

/// The cells without what a copy changes: the IDs and clock times of list elements.
fn comparable(record: &Record) -> Vec<Element> {
    let mut cells = record.cells.clone();
    for cell in cells.iter_mut().filter(|cell| cell.column == LIST) {
        cell.path.clear();
        if let Some(validity) = cell.validity.as_mut().filter(|validity| is_clock_time(validity.written_us)) {
            validity.written_us = 0;
        }
    }
    cells
}

/// The row of [`row`] in the target.
#[derive(Default)]
struct Stored(Row);

impl Stored {
    fn copy_of(record: &Record) -> Stored {
        let mut stored = Stored::default();
        stored.copy(record, ASSUMED);
        stored
    }

    fn copy(&mut self, record: &Record, assumed: Assumed) {
        let present = self.read().filter(|_| needs_present(&layout(), record, assumed));
        self.apply(&copy(&layout(), record, assumed, present.as_ref()).unwrap());
    }

    fn apply(&mut self, edits: &[Edit<'_>]) {
        if !edits.is_empty() {
            self.mutate(edits.iter().map(|edit| edit.change(NOW_S)).collect());
        }
    }

    fn write(&mut self, change: Change) {
        self.mutate(vec![change]);
    }

    fn mutate(&mut self, changes: Vec<Change>) {
        let mut table = layout().table;
        table.options.purge_by = PurgeBy::DeletionTime;
        let stamp = Stamp(NOW_S * 1_000_000);
        let context = WriteContext { table: &table, stamp, default_timestamp: None, request_id: b"application" };
        for (_, row) in mutation(&context, row(Vec::new()).key.position.0, changes).unwrap().rows {
            self.0 = merge_rows(std::mem::take(&mut self.0), row);
        }
    }

    /// A write of the application.
    fn update(&mut self, column: &str, op: CellOp, timestamp_us: i64) {
        let cells = vec![CellWrite { column: column.to_owned(), op: Some(op) }];
        let op = Some(Op::Update(RowWrite { clustering: vec![raw(int(1))], cells }));
        self.write(Change { timestamp_us: Some(timestamp_us), ttl_s: Some(0), op });
    }

    fn read(&self) -> Option<Record> {
        let mut cells = Vec::new();
        for (column, definition) in layout().cells.iter().enumerate() {
            let mut stored: Vec<(Bytes, Cell)> = match self.0.complex(definition.id) {
                Some(complex) => complex.cells.clone(),
                None => self.0.cell(definition.id).map(|cell| (Bytes::new(), cell.clone())).into_iter().collect(),
            };
            if column == LIST {
                stored.sort_by(|(one, _), (other, _)| compare_list_paths(one, other));
            }
            for (path, cell) in stored {
                let (value, expiry_s) = match cell.kind {
                    CellKind::Live(value) => (value, None),
                    CellKind::Expiring { value, expiry_s, .. } => (value, Some(expiry_s)),
                    _ => continue,
                };
                cells.push(Element {
                    column,
                    path,
                    value,
                    validity: Some(Validity { written_us: cell.timestamp.0, expiry_s }),
                });
            }
        }
        let marker = self.0.marker.as_ref().map(|marker| Validity {
            written_us: marker.timestamp.0,
            expiry_s: if let LivenessKind::Expiring { expiry_s, .. } = marker.kind { Some(expiry_s) } else { None },
        });
        self.0.is_visible_at(NOW_S).then(|| Record { marker, ..row(cells) })
    }

    fn values(&self, column: usize) -> Vec<Bytes> {
        self.read().unwrap().column(column).iter().map(|element| element.value.clone()).collect()
    }
}

/// Rows with few values, times and TTLs, so that two of them often agree in parts. The times are versions or clock
/// times.
fn any_row() -> impl Strategy<Value = Record> {
    let cell = (PLAIN..=POINT, 0..2_u8, 0..3_i32, 1..6_i64, option::of(1..3_i64));
    (collection::vec(cell, 0..10), any::<bool>()).prop_map(|(cells, is_clock)| {
        let base = if is_clock { CLOCK_US } else { 0 };
        let mut by_path = BTreeMap::new();
        for (column, path, value, written_us, ttl) in cells {
            let path = if column == PLAIN { 0 } else { path };
            by_path.insert((column, path), element(column, path, value, base + written_us, ttl.map(|ttl| ttl * 1_000)));
        }
        row(by_path.into_values().collect())
    })
}

proptest! {
    #[test]
    fn a_copy_equals_its_source_however_often_it_is_sent(source in any_row()) {
        let mut stored = Stored::copy_of(&source);
        let once = stored.read();
        prop_assert_eq!(kind(Some(&source), once.as_ref()), None);
        prop_assert_eq!(comparable(once.as_ref().unwrap()), comparable(&source));
        stored.copy(&source, ASSUMED);
        let without_list_ids = |mut record: Record| {
            record.cells.iter_mut().filter(|cell| cell.column == LIST).for_each(|cell| cell.path.clear());
            record
        };
        prop_assert_eq!(stored.read().map(without_list_ids), once.map(without_list_ids));
    }

    #[test]
    fn no_row_expires_by_default_and_a_copy_counts_what_a_comparison_finds(source in any_row()) {
        prop_assert!(Stored::copy_of(&source).0.is_visible_at(NOW_S + 1_000_000));
        for markers in [RowMarkers::Keep, RowMarkers::Cells, RowMarkers::None] {
            let (mut stored, assumed) = (Stored::default(), Assumed { markers, ..ASSUMED });
            stored.copy(&source, assumed);
            let found = unconfirmed(&layout(), &source, &stored.read().unwrap());
            prop_assert_eq!(Shape::of(&layout(), &source).guesses_of_copy(assumed), found);
        }
    }

    #[test]
    fn a_correction_makes_the_target_equal_just_above_its_timestamps(
        source in option::of(any_row()),
        target in option::of(any_row()),
    ) {
        let mut stored = target.as_ref().map(Stored::copy_of).unwrap_or_default();
        let before = stored.read();
        if let Some(difference) = STRICT.compare(&layout(), source.as_ref(), before.as_ref()) {
            let edits = correct(&layout(), &difference, ASSUMED, i64::MIN).unwrap();
            let newest = source.iter().chain(&before).map(|record| record.newest_us().unwrap_or(100)).max().unwrap();
            let highest = edits.iter().filter_map(|edit| edit.change(NOW_S).timestamp_us).max();
            prop_assert!(highest <= Some(newest + 1));
            stored.apply(&edits);
        }
        let after = stored.read();
        prop_assert_eq!(after.is_some(), source.is_some());
        prop_assert!(LENIENT.compare(&layout(), source.as_ref(), after.as_ref()).is_none());
    }

    #[test]
    fn only_a_raised_correction_wins_against_a_tombstone(source in any_row(), later in option::of(any_row())) {
        let mut stored = Stored::default();
        let op = Some(Op::DeleteRow(RowRef { clustering: vec![raw(int(1))] }));
        stored.write(Change { timestamp_us: Some(CLOCK_US + 200), ttl_s: None, op });
        let layout = layout();
        let missing = STRICT.compare(&layout, Some(&source), None).unwrap();
        stored.apply(&correct(&layout, &missing, ASSUMED, i64::MIN).unwrap());
        prop_assert_eq!(stored.read(), None);
        if let Some(later) = &later {
            let missing = STRICT.compare(&layout, Some(later), None).unwrap();
            stored.apply(&correct(&layout, &missing, ASSUMED, CLOCK_US + 250).unwrap());
        }
        let before = stored.read();
        if let Some(difference) = STRICT.compare(&layout, Some(&source), before.as_ref()) {
            for floor_us in [i64::MIN, CLOCK_US + 300] {
                stored.apply(&correct(&layout, &difference, ASSUMED, floor_us).unwrap());
            }
        }
        let after = stored.read();
        prop_assert!(LENIENT.compare(&layout, Some(&source), after.as_ref()).is_none());
        prop_assert!(after.unwrap().newest_us() <= Some(CLOCK_US + 301));
    }

    #[test]
    fn rows_are_equal_only_if_all_their_cells_are(one in any_row(), other in any_row()) {
        for kept in 0..=one.cells.len() {
            // Few changes are the hard case.
            let split = one.cells.get(kept).map_or(POINT + 1, |cell| cell.column);
            let head = one.cells.iter().filter(|cell| cell.column < split);
            let mixed = row(head.chain(other.cells.iter().filter(|cell| cell.column >= split)).cloned().collect());
            let is_equal = comparable(&one) == comparable(&mixed);
            prop_assert_eq!(kind(Some(&one), Some(&mixed)).is_none(), is_equal);
        }
    }

    #[test]
    fn pairing_meets_each_key_once_wherever_pages_end(
        sides in collection::vec((any::<bool>(), any::<bool>()), 12),
        page_rows in (1..5_usize, 1..5_usize),
    ) {
        let mut all: Vec<Record> =
            (0..3).flat_map(|p| [None, Some(1), Some(2), Some(3)].map(|c| record_at(p, c, Vec::new()))).collect();
        all.sort_by(|one, other| one.key.position.cmp(&other.key.position));
        let of = |has: fn(&(bool, bool)) -> bool| -> Vec<Record> {
            all.iter().zip(&sides).filter(|(_, side)| has(side)).map(|(record, _)| record.clone()).collect()
        };
        let (in_source, in_target) = (of(|side| side.0), of(|side| side.1));
        let (mut source, mut target, mut met) = (Side::new(0), Side::new(0), Vec::new());
        while !(source.is_done() && target.is_done()) {
            read_page(&mut source, &in_source, page_rows.0);
            read_page(&mut target, &in_target, page_rows.1);
            met.extend(std::iter::from_fn(|| source.pair(&mut target)));
        }
        let expected = all.iter().zip(&sides).filter(|(_, side)| side.0 || side.1);
        let expected = expected.map(|(record, side)| (side.0.then(|| record.clone()), side.1.then(|| record.clone())));
        let met: Vec<(Option<Record>, Option<Record>)> = met;
        prop_assert_eq!(met, expected.collect::<Vec<_>>());
    }

    #[test]
    fn batches_keep_all_items_within_their_limits(sizes in collection::vec(0..BATCH_BYTES_MAX * 3 / 2, 0..20)) {
        let all = batches(&sizes, 3, |size| *size);
        for batch in &all {
            prop_assert!(batch.len() == 1 || (batch.len() <= 3 && batch.iter().sum::<usize>() <= BATCH_BYTES_MAX));
        }
        prop_assert_eq!(all.concat(), sizes.clone());
    }
}

/// A page that begins within a partition repeats its static columns, as those of both clusters do.
fn read_page(side: &mut Side<usize>, records: &[Record], page_rows: usize) {
    let Some(&start) = side.wanted() else { return };
    let end = records.len().min(start + page_rows);
    let is_repeated = |it: &&Record| it.key.clustering.is_none() && it.key.partition == records[start].key.partition;
    let page = records[..start].iter().filter(is_repeated).chain(&records[start..end]).cloned().collect();
    side.add(page, (end < records.len()).then_some(end));
}

#[test]
fn a_delayed_write_between_the_times_of_two_cells_wins() {
    let mut stored = Stored::copy_of(&row(vec![element(PLAIN, 0, 1, 10, None), element(MAP, 0, 1, 30, None)]));
    stored.update("v", CellOp::Value(raw(int(2))), 20);
    assert_eq!(stored.values(PLAIN), [int(2)]);
}

#[test]
fn a_copied_list_does_not_repeat_what_both_clusters_have_appended() {
    let append = |value: i32| CellOp::Append(raw([int(1), int(4), int(value)].concat().into()));
    for base in [0, CLOCK_US] {
        let mut stored = Stored::default();
        stored.update("l", append(2), base + 20);
        stored.update("l", append(3), base + 30);
        let cells = vec![element(LIST, 0, 1, base + 10, None), element(LIST, 0, 2, base + 20, Some(1_000))];
        stored.copy(&row(cells), ASSUMED);
        assert_eq!(stored.values(LIST), [1, 2, 3].map(int));
    }
}

#[test]
fn the_next_version_replaces_a_copied_list_and_an_older_one_does_not() {
    for (copied, overwritten, expected) in [(7, 8, 2), (7, 6, 1), (i64::MAX, 8, 1), (Timestamp::MIN.0, 8, 2)] {
        let mut stored = Stored::copy_of(&row(vec![element(LIST, 0, 1, copied, None)]));
        stored.update("l", CellOp::Value(raw([int(1), int(4), int(2)].concat().into())), overwritten);
        assert_eq!(stored.values(LIST), [int(expected)], "{copied}, then {overwritten}");
    }
}

#[test]
fn a_copy_keeps_a_concurrent_append_with_the_same_version() {
    let mut stored = Stored::default();
    stored.update("l", CellOp::Append(raw([int(1), int(4), int(2)].concat().into())), 7);
    stored.copy(&row(vec![element(LIST, 0, 1, 7, None)]), ASSUMED);
    assert_eq!(stored.values(LIST), [1, 2].map(int));
}

#[test]
fn a_correction_keeps_a_row_whose_insert_the_target_has_missed() {
    let (layout, held) = (layout(), row(vec![element(PLAIN, 0, 1, 10, Some(100))]));
    let stored_with = |markers| {
        let mut stored = Stored::default();
        stored.copy(&held, Assumed { markers, ..ASSUMED });
        (stored.read().unwrap(), stored)
    };

    let (target, mut stored) = stored_with(RowMarkers::None);
    assert!(mark(&layout, &held, &target, Assumed { markers: RowMarkers::None, ..ASSUMED }).is_none());
    stored.apply(mark(&layout, &held, &target, ASSUMED).as_slice());
    assert!(stored.0.is_visible_at(NOW_S + 1_000));

    for markers in [RowMarkers::None, RowMarkers::Cells] {
        for source in [row(Vec::new()), row(vec![element(PLAIN, 0, 2, 20, Some(100))])] {
            let (target, mut stored) = stored_with(markers);
            let difference = STRICT.compare(&layout, Some(&source), Some(&target)).unwrap();
            stored.apply(&correct(&layout, &difference, ASSUMED, i64::MIN).unwrap());
            assert!(stored.0.is_visible_at(NOW_S + 1_000), "{markers:?}");
        }
    }
}

#[test]
fn a_guess_does_not_replace_the_marker_of_a_dual_insert() {
    let mut stored = Stored::default();
    let op = Some(Op::Insert(RowWrite { clustering: vec![raw(int(1))], cells: Vec::new() }));
    stored.write(Change { timestamp_us: Some(10), ttl_s: Some(100), op });
    stored.copy(&row(vec![element(PLAIN, 0, 1, 10, Some(100))]), ASSUMED);
    assert!(!stored.0.is_visible_at(NOW_S + 101));
}

#[test]
fn a_marker_is_as_old_as_the_oldest_cell_and_lasts_as_the_operator_says() {
    let marker = |markers, ttl_s| {
        let source = row(vec![element(PLAIN, 0, 1, 10, Some(100)), element(SET, 0, 0, 30, ttl_s)]);
        let mut stored = Stored::default();
        stored.copy(&source, Assumed { markers, ..ASSUMED });
        let target = stored.read().unwrap();
        (target.marker, unconfirmed(&layout(), &source, &target))
    };
    let until = |expiry_s| Some(Validity { written_us: 10, expiry_s });
    assert_eq!(marker(RowMarkers::Keep, Some(900)), (until(None), vec![Guess::Kept]));
    assert_eq!(marker(RowMarkers::Cells, Some(900)), (until(Some(NOW_S + 900)), vec![Guess::Expiring]));
    assert_eq!(marker(RowMarkers::Cells, None), (until(None), vec![Guess::Inserted]));
    assert_eq!(marker(RowMarkers::None, None), (None, vec![Guess::Updated]));

    let statics = record_at(1, None, vec![element(STATIC, 0, 1, 10, Some(100))]);
    let edits = copy(&layout(), &statics, ASSUMED, None).unwrap();
    let change = edits[0].change(NOW_S + 30);
    assert!(edits.len() == 1 && matches!(change.op, Some(Op::Update(_))));
    assert_eq!(change.ttl_s, Some(70), "the TTL counts from the read");
}

#[test]
fn data_that_may_expire_needs_a_named_policy() {
    let refusal = |record: &Record, default_ttl_s| {
        let policy = Policy { markers: RowMarkers::Unnamed, ttl: UnknownTtl::Unnamed, default_ttl_s };
        copy(&layout(), record, Assumptions::new(Some(CLOCK_US), policy).of_row(Some(record), NOW_S), None).err()
    };

    assert_eq!(refusal(&row(vec![element(PLAIN, 0, 1, 7, Some(90))]), 0), Some(Hidden::MarkerTtl));
    assert_eq!(refusal(&row(vec![element(PLAIN, 0, 1, 7, None)]), 500), None);
    assert_eq!(refusal(&row(Vec::new()), 500), Some(Hidden::Ttl));
    assert_eq!(refusal(&row(Vec::new()), 0), None);
}

#[test]
fn hidden_times_need_assumptions_that_fit_the_table() {
    let assume = |since, ttl| Assumptions::new(since, Policy { markers: RowMarkers::Keep, ttl, default_ttl_s: 500 });
    let hidden = Element { validity: None, ..element(SET, 0, 0, 0, None) };
    let (mixed, key_only) = (row(vec![element(PLAIN, 0, 1, 7, Some(90)), hidden]), row(Vec::new()));
    let unspecified = assume(None, UnknownTtl::Row).of_row(Some(&mixed), NOW_S);
    for record in [&mixed, &key_only] {
        assert_eq!(copy(&layout(), record, unspecified, None).unwrap_err(), Hidden::Unspecified);
    }
    let ttl_s = |policy, record: &Record| {
        let validity = assume(Some(CLOCK_US), policy).of_row(Some(record), NOW_S).hidden.unwrap();
        assert_eq!(validity.written_us, CLOCK_US);
        validity.expiry_s.map(|expiry_s| expiry_s - NOW_S)
    };
    let policies = [UnknownTtl::Seconds(0), UnknownTtl::Seconds(9), UnknownTtl::Table, UnknownTtl::Row];
    assert_eq!(policies.map(|policy| ttl_s(policy, &mixed)), [None, Some(9), Some(500), Some(90)]);
    assert_eq!(ttl_s(UnknownTtl::Row, &key_only), Some(500));
    for (since, refusal) in [(CLOCK_US, Some(Hidden::NotClockTime)), (8, None)] {
        let assumptions = assume(Some(since), UnknownTtl::Table);
        assumptions.observe(std::slice::from_ref(&mixed));
        assert_eq!(assumptions.of_row(Some(&key_only), NOW_S).hidden.err(), refusal);
    }
    let in_nanoseconds = assume(Some(CLOCK_US * 1_000), UnknownTtl::Table);
    in_nanoseconds.observe(&[row(vec![element(PLAIN, 0, 1, CLOCK_US, None)])]);
    assert_eq!(in_nanoseconds.of_row(Some(&key_only), NOW_S).hidden, Err(Hidden::AfterClockTime));
    let copied = Stored::copy_of(&mixed).read().unwrap();
    assert_eq!(kind(Some(&mixed), Some(&copied)), None);
    assert_eq!(unconfirmed(&layout(), &mixed, &copied), [Guess::Kept, Guess::KeptElements]);
}

#[test]
fn expiries_may_differ_within_the_tolerance() {
    let expiring = |ttl_s| row(vec![element(PLAIN, 0, 1, 10, ttl_s)]);
    let between = |source, target| kind(Some(&expiring(source)), Some(&expiring(target)));
    assert_eq!(between(Some(1_000), Some(1_060)), None);
    assert_eq!(between(Some(1_000), Some(1_061)), Some(Kind::Expiry));
    assert_eq!(between(Some(10), None), Some(Kind::Expiry));
    assert_eq!(kind(Some(&expiring(Some(60))), None), None);
    assert!(Rules { keeps_rows: true, ..STRICT }.compare(&layout(), Some(&expiring(Some(60))), None).is_some());
    assert_eq!(kind(Some(&expiring(Some(61))), None), Some(Kind::Missing));
    assert_eq!(kind(None, Some(&expiring(Some(61)))), Some(Kind::Surplus));
}

#[test]
fn only_a_write_to_a_differing_element_changes_the_fingerprint() {
    let fingerprint = |differing_us, equal_us| {
        let source = row(vec![element(MAP, 0, 1, differing_us, None), element(MAP, 1, 1, equal_us, None)]);
        let target = row(vec![element(MAP, 1, 1, equal_us, None)]);
        STRICT.compare(&layout(), Some(&source), Some(&target)).unwrap().fingerprint()
    };
    assert_eq!(fingerprint(10, 20), fingerprint(10, 21));
    assert_ne!(fingerprint(10, 20), fingerprint(11, 20));
}

#[test]
fn counters_get_their_difference_and_are_never_deleted() {
    let layout = layout_of(vec![("p", Type::Int, ColumnKind::PartitionKey), ("n", Type::Counter, ColumnKind::Regular)]);
    let counter = |count: i64| Record {
        cells: vec![Element { column: 0, path: Bytes::new(), value: bigint(count), validity: None }],
        ..row(Vec::new())
    };
    let added = |source: Option<i64>, target: Option<i64>| {
        let (source, target) = (source.map(counter), target.map(counter));
        let difference = STRICT.compare(&layout, source.as_ref(), target.as_ref());
        difference.map(|difference| increments(&layout, &difference)[0].add)
    };
    assert_eq!([added(Some(5), Some(2)), added(Some(0), None), added(None, Some(4))], [Some(3), Some(0), Some(-4)]);
    assert_eq!([added(Some(5), Some(5)), added(None, Some(0))], [None, None]);
    assert_eq!(added(Some(i64::MIN), Some(1)), Some(i64::MAX));
}
