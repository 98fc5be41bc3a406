//! Rows of the source become records. The hexadecimal values are answers of Cassandra 5.0.9.

use bytes::Bytes;
use proptest::prelude::{any, proptest};
use proptest::{collection, option};
use trefoil_model::{ColumnKind, Order, Type};
use trefoil_proto::VALUE_BYTES_MAX;

use super::{LIST, MAP, NOW_S, PLAIN, POINT, SET, STATIC, bigint, element, int, layout, layout_of, point};
use crate::data::migrate::decode::{RawRow, SourceRows, padded};
use crate::data::migrate::record::{Element, Layout, Record, Rejected};

fn hex(text: &str) -> Bytes {
    let digits: String = text.split(' ').collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// A row of [`layout`] with these columns, each with its value, WRITETIME and TTL.
fn raw_row(c: Option<Bytes>, cells: &[(usize, [&str; 3])]) -> RawRow {
    let mut row = vec![Some(bigint(7)), Some(int(1)), c];
    row.resize(3 + 3 * (POINT + 1), None);
    for (column, values) in cells {
        for (at, value) in values.iter().enumerate() {
            row[3 + 3 * column + at] = (*value != "null").then(|| hex(value));
        }
    }
    row
}

fn decode(layout: &Layout, is_timed: bool, rows: &[RawRow]) -> (Vec<Record>, Vec<Rejected>) {
    let timed = vec![is_timed; layout.cells.len()];
    SourceRows { layout, timed: &timed, read_s: NOW_S }.decode(rows)
}

#[test]
fn each_element_and_field_gets_its_own_time_and_ttl() {
    let times = "00000002 00000008 0000000000000014 00000008 000000000000000a";
    let ttls = "00000002 00000004 000003e8 ffffffff";
    let cells = [
        (LIST, ["00000002 00000004 00000009 00000004 00000008", times, ttls]),
        (MAP, ["00000002 00000004 00000000 00000004 00000005 00000004 00000002 00000004 00000002", times, ttls]),
        (
            POINT,
            ["ffffffff 00000004 00000002", "00000002 ffffffff 00000008 000000000000001f", "00000002 ffffffff ffffffff"],
        ),
    ];
    let (records, rejected) = decode(&layout(), true, &[raw_row(Some(int(1)), &cells)]);
    let expected = [
        element(LIST, 0, 9, 20, Some(1_000)),
        element(LIST, 0, 8, 10, None),
        element(MAP, 0, 5, 20, Some(1_000)),
        element(MAP, 2, 2, 10, None),
        element(POINT, 1, 2, 31, None),
    ];
    assert_eq!((records.len(), rejected.len()), (1, 0));
    assert_eq!(records[0].cells, expected);
    assert!(records[0].has_other_token());

    let short = raw_row(Some(int(1)), &[(SET, ["00000001 00000004 00000009", times, ttls])]);
    let (_, rejected) = decode(&layout(), true, &[short]);
    assert!(rejected[0].key == r#"{"p":1,"c":1}"# && rejected[0].reason.contains("column t: "), "{rejected:?}");
}

#[test]
fn static_columns_come_once_and_empty_values_stay() {
    let statics = (STATIC, ["00000001", "0000000000000028", "null"]);
    let empty = (PLAIN, ["", "0000000000000005", "null"]);
    let rows = [raw_row(Some(Bytes::new()), &[statics, empty]), raw_row(Some(int(1)), &[statics])];
    let (records, _) = decode(&layout(), true, &rows);
    let keys: Vec<_> = records.iter().map(|record| record.key.clustering.clone()).collect();
    assert_eq!(keys, [None, Some(vec![Bytes::new()]), Some(vec![int(1)])]);
    assert_eq!(records[0].cells, [element(STATIC, 0, 1, 40, None)]);
    assert_eq!(records[1].cells, [Element { value: Bytes::new(), ..element(PLAIN, 0, 0, 5, None) }]);
    assert!(records[2].cells.is_empty());
    let (static_only, _) = decode(&layout(), true, &[raw_row(None, &[statics])]);
    assert_eq!(static_only, records[..1]);
}

#[test]
fn values_become_canonical_or_are_rejected() {
    let stored = |ty: Type, value: Bytes| {
        let layout = layout_of(vec![("p", Type::Int, ColumnKind::PartitionKey), ("v", ty, ColumnKind::Regular)]);
        let (records, rejected) = decode(&layout, false, &[vec![Some(bigint(7)), Some(int(1)), Some(value)]]);
        assert_eq!(records.len() + rejected.len(), 1);
        records.first().map(|record| record.cells[0].value.clone())
    };
    let doubles = Type::List { element: Type::Double.into(), frozen: false };
    for (ty, given, expected) in [
        (Type::Boolean, "02", "01"),
        (Type::VarInt, "0005", "05"),
        (Type::Decimal, "00000002 ffff", "00000002 ff"),
        (point(true), "00000004 00000001 ffffffff", "00000004 00000001"),
        (point(true), "fffffffe 00000004 00000001", "ffffffff 00000004 00000001"),
        (point(true), "00000000 00000004 00000001", "ffffffff 00000004 00000001"),
        (point(false), "fffffffe 00000004 00000001", "00000001"),
        (point(false), "00000000 00000004 00000001", "00000001"),
        (doubles, "00000001 00000008 7ff8000000000001", "7ff8000000000000"),
    ] {
        assert_eq!(stored(ty, hex(given)), Some(hex(expected)), "{given}");
    }
    assert_eq!(stored(Type::Text, hex("ff")), None);
    let ints = Type::List { element: Type::Int.into(), frozen: false };
    assert_eq!(stored(ints, hex("00000002 00000004 00000007 00000000")), None);
    assert_eq!(stored(Type::Blob, vec![0; VALUE_BYTES_MAX + 1].into()), None);
}

#[test]
fn a_partition_key_is_copied_only_if_a_lookup_can_find_it_again() {
    let is_copied = |ty: Type, key: &str| {
        let layout = layout_of(vec![("p", ty, ColumnKind::PartitionKey)]);
        decode(&layout, false, &[vec![Some(bigint(7)), Some(hex(key))]]).1.is_empty()
    };
    assert_eq!(padded(&point(true), &hex("00000004 00000001")), hex("00000004 00000001 ffffffff"));
    assert!(is_copied(point(true), "00000004 00000001 ffffffff") && is_copied(point(true), "00000004 00000001"));
    assert!(!is_copied(point(true), "00000004 00000001 fffffffe") && !is_copied(point(true), "00000000"));
    assert!(is_copied(Type::VarInt, "05") && !is_copied(Type::VarInt, "0005"));

    let layout = layout_of(["p", "q"].map(|name| (name, point(true), ColumnKind::PartitionKey)).into());
    let rejected =
        |p: &str, q: &str| decode(&layout, false, &[vec![Some(bigint(7)), Some(hex(p)), Some(hex(q))]]).1.len();
    let (long, short) = ("00000004 00000001 ffffffff", "00000004 00000001");
    assert_eq!([rejected(long, long), rejected(short, short), rejected(long, short)], [0, 0, 1]);
}

#[test]
fn decimals_are_matched_by_number_only_in_clustering_columns() {
    let clustering = ColumnKind::Clustering(Order::Ascending);
    let layout = layout_of(vec![("p", Type::Decimal, ColumnKind::PartitionKey), ("c", Type::Decimal, clustering)]);
    let position = |p: &str, c: &str| {
        let (records, _) = decode(&layout, false, &[vec![Some(bigint(7)), Some(hex(p)), Some(hex(c))]]);
        records[0].key.position.clone()
    };
    // 12.50 and 12.5
    let (long, short) = ("00000002 04e2", "00000001 7d");
    assert_eq!(position(long, long), position(long, short));
    assert_ne!(position(long, long), position(short, long));
}

proptest! {
    #[test]
    fn no_row_of_the_source_causes_a_panic(
        values in collection::vec(option::of(collection::vec(0..5_u8, 0..17)), 0..24),
        has_key in any::<bool>(),
        is_timed in any::<bool>(),
    ) {
        let mut row = if has_key { vec![Some(bigint(7)), Some(int(1)), Some(int(1))] } else { Vec::new() };
        row.extend(values.into_iter().map(|value| value.map(Bytes::from)));
        let (records, rejected) = decode(&layout(), is_timed, &[row]);
        assert!(!has_key || records.len() + rejected.len() > 0);
    }
}
