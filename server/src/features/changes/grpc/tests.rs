//! The events for mutations and for pages of fragments.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use bytes::Bytes;
use tonic::Code;
use trefoil_cluster::coordinator::ReadAnswer;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::mutation::MutationParts;
use trefoil_model::{
    Bound, Cell, CellKind, ClusteringKey, Column, ColumnId, ColumnKind, Complex, Counter, Deletion, Field, Fragment,
    KeyspaceId, Liveness, LivenessKind, NodeId, Order, PageEnd, PagePosition, PartitionHeader, PartitionKey,
    RangeDeletion, Row, RowPosition, Shard, Table, TableId, TableOptions, Timestamp, Type, UserType, Vnode,
};
use trefoil_proto::v1;
use trefoil_proto::v1::value::Kind;
use uuid::Uuid;

use super::encoder::{Encoder, schema};
use super::pages::{Position, add_mutations, add_stored, add_visible, shorten};
use super::rereads::plan;
use super::validate;
use crate::coordinate::fragments::FragmentPage;

const NOW_S: i64 = 100;
const DELETION: Deletion = Deletion { timestamp: Timestamp(5), ldt_s: 0 };

const VALUE: ColumnId = ColumnId(3);
const STATIC: ColumnId = ColumnId(4);
const SET: ColumnId = ColumnId(5);
const DROPPED: ColumnId = ColumnId(6);
const UNKNOWN: ColumnId = ColumnId(7);

/// Its rows are in descending order.
fn table() -> Table {
    let column = |id, name: &str, ty, kind| Column { id, name: name.to_owned(), ty, kind };
    let columns = vec![
        column(ColumnId(1), "p", Type::BigInt, ColumnKind::PartitionKey),
        column(ColumnId(2), "c", Type::BigInt, ColumnKind::Clustering(Order::Descending)),
        column(VALUE, "v", Type::BigInt, ColumnKind::Regular),
        column(STATIC, "s", Type::BigInt, ColumnKind::Static),
        column(SET, "e", Type::Set { element: Arc::new(Type::BigInt), frozen: false }, ColumnKind::Regular),
    ];
    let options = TableOptions::default();
    Table { id: TableId(Uuid::nil()), keyspace: KeyspaceId(1), name: "t".to_owned(), version: 1, columns, options }
}

fn encoder(table: &Table) -> Encoder<'_> {
    Encoder::new(table, Some(UNKNOWN), v1::ValueForm::Typed, Vnode(3))
}

fn number(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn partition() -> PartitionKey {
    PartitionKey::from_bytes(number(1))
}

fn key(value: i64) -> ClusteringKey {
    ClusteringKey::encode(&[number(value)], &table().clustering_types()).unwrap()
}

fn cell(kind: CellKind) -> Cell {
    Cell { timestamp: Timestamp(9), kind }
}

fn expiring(value: Bytes, expiry_s: i64) -> Cell {
    cell(CellKind::Expiring { value, ttl_s: 1, expiry_s })
}

fn row_with(column: ColumnId, cell: Cell) -> EncodedRow {
    EncodedRow::encode(&Row { cells: vec![(column, cell)], ..Row::default() })
}

/// A row with the value 7 in one column.
fn seven(column: ColumnId) -> EncodedRow {
    row_with(column, cell(CellKind::Live(number(7))))
}

fn stored(value: i64) -> Fragment<EncodedRow> {
    Fragment::Row(key(value), seven(VALUE))
}

/// A row whose marker, value and elements expire at different times.
fn expiring_row() -> EncodedRow {
    let elements =
        [(1, NOW_S), (2, 130), (3, 120)].map(|(at, expiry_s)| (number(at), expiring(Bytes::new(), expiry_s)));
    EncodedRow::encode(&Row {
        marker: Some(Liveness { timestamp: Timestamp(9), kind: LivenessKind::Expiring { ttl_s: 1, expiry_s: 140 } }),
        deletion: Some(DELETION),
        cells: vec![(VALUE, expiring(number(7), 110)), (DROPPED, cell(CellKind::Live(number(7))))],
        complex: vec![(SET, Complex::replaced(Timestamp(9), 0, elements).unwrap())],
    })
}

fn writes(keys: &[i64]) -> MutationParts {
    let rows = keys.iter().map(|value| (key(*value), seven(VALUE))).collect();
    MutationParts { table: table().id, key: partition(), deletion: None, static_row: None, rows, ranges: Vec::new() }
}

fn range(start: Bound, end: Bound) -> Vec<RangeDeletion> {
    vec![RangeDeletion { start, end, deletion: DELETION }]
}

/// A complete page of the partition.
fn page(static_row: Option<EncodedRow>, mut fragments: Vec<Fragment<EncodedRow>>) -> FragmentPage {
    fragments.insert(0, Fragment::Partition(PartitionHeader { key: partition(), deletion: None, static_row }));
    FragmentPage { answer: ReadAnswer { fragments, end: PageEnd::Complete, repaired: false }, now_s: NOW_S }
}

fn show_values(values: &[v1::Value]) -> String {
    let show = |value: &v1::Value| match value.kind.as_ref().unwrap() {
        Kind::Null(_) => "-".to_owned(),
        Kind::Integer(value) => value.to_string(),
        Kind::Set(set) => format!("<{}>", show_values(&set.items)),
        Kind::List(parts) | Kind::Tuple(parts) => format!("({})", show_values(&parts.items)),
        Kind::Map(map) => format!("<{}:{}>", show_values(&map.keys), show_values(&map.values)),
        Kind::Text(text) => text.clone(),
        Kind::Uuid(bytes) => format!("#{}", bytes[0]),
        other => format!("{other:?}"),
    };
    values.iter().map(show).collect::<Vec<_>>().join(",")
}

/// A cell is shown as `column/path=value@timestamp~expiry`, with `!` for a deletion.
fn show(event: &v1::ChangeEvent) -> String {
    assert_eq!(event.vnode, 3);
    let mut words = vec![format!("{:?}", event.kind()), show_values(&event.values)];
    if let Some(range) = &event.range {
        let open = if range.from_exclusive { '(' } else { '[' };
        let close = if range.to_exclusive { ')' } else { ']' };
        words.push(format!("{open}{}..{}{close}", show_values(&range.from), show_values(&range.to)));
    }
    for cell in &event.cells {
        let column = cell.column.map_or_else(|| "marker".to_owned(), |column| column.to_string());
        let sign = if cell.deleted { '!' } else { '=' };
        let (path, value) = (show_values(cell.path.as_slice()), show_values(cell.value.as_slice()));
        words.push(format!("{column}/{path}{sign}{value}@{}~{}", cell.timestamp_us, cell.expires_at_s));
    }
    words.extend((event.timestamp_us != 0).then(|| format!("@{}", event.timestamp_us)));
    words.extend((!event.expires_at_s.is_empty()).then(|| format!("{:?}", event.expires_at_s)));
    words.join(" ")
}

fn take(encoder: &mut Encoder<'_>) -> Vec<String> {
    encoder.bytes = 0;
    std::mem::take(&mut encoder.events).iter().map(show).collect()
}

/// The events of the view of rows, if the reads for `mutations` return exactly these pages.
fn reread(table: &Table, mutations: Vec<MutationParts>, pages: &[FragmentPage]) -> Vec<String> {
    let rereads = plan(table, mutations).unwrap();
    let mut encoder = encoder(table);
    let mut position = Position::default();
    for page in pages {
        position.after = rereads[position.done].add_events(&mut encoder, position.after.as_ref(), page).unwrap();
        position.done += usize::from(position.after.is_none());
    }

    assert_eq!(position.done, rereads.len());
    take(&mut encoder)
}

/// The page, cut as early as possible.
fn shortest(mut page: FragmentPage) -> FragmentPage {
    shorten(&mut page.answer, 0, 1);
    page
}

#[test]
fn the_schema_lists_static_columns_before_regular_ones() {
    let schema = schema(&table());
    assert_eq!(schema.columns.iter().map(|column| column.name.as_str()).collect::<String>(), "pcsve");
    assert_eq!((schema.partition_columns, schema.clustering_columns, schema.static_columns), (1, 1, 1));
    assert_eq!(schema.descending, [true]);
}

#[test]
fn a_snapshot_of_rows_has_live_values_with_their_expiry() {
    let shards = [1, 2].map(|node| Shard { node: NodeId(node), incarnation: 1, born: None, clock: 1, value: 20 });
    let rows = vec![
        Fragment::Row(key(4), expiring_row()),
        Fragment::Row(key(3), row_with(VALUE, cell(CellKind::Counter(Counter::of(shards.to_vec()).unwrap())))),
        Fragment::Row(key(2), row_with(VALUE, expiring(number(7), NOW_S))),
        Fragment::Row(key(1), seven(DROPPED)),
    ];
    let page = page(Some(seven(STATIC)), rows);
    let table = table();
    let mut encoder = encoder(&table);

    let expected = ["StaticRow 1,-,7,-,-", "Row 1,4,-,7,<2,3> [140, 140, 0, 110, 130]", "Row 1,3,-,40,-"];
    add_visible(&mut encoder, &page, None).unwrap();
    assert_eq!(take(&mut encoder), expected);
    add_visible(&mut encoder, &page, Some(&partition())).unwrap();
    assert_eq!(take(&mut encoder), &expected[1..]);
}

#[test]
fn element_expiries_are_in_the_order_of_the_value() {
    let table = table();
    let expiries = |elements: [(i64, i64); 3]| {
        let cells = elements.map(|(at, expiry_s)| (number(at), expiring(Bytes::new(), expiry_s)));
        let row = Row { complex: vec![(SET, Complex::replaced(Timestamp(9), 0, cells).unwrap())], ..Row::default() };
        let mut encoder = encoder(&table);
        encoder.current_row(&partition(), Some(&key(1)), &row, NOW_S).unwrap();
        (show_values(&encoder.events[0].values[4..]), encoder.events.remove(0).element_expiries)
    };

    // The bytes of a negative number sort last.
    let expected = v1::ElementExpiries { column: 4, expires_at_s: vec![130, 120] };
    assert_eq!(expiries([(1, 120), (2, NOW_S), (-1, 130)]), ("<-1,1>".to_owned(), vec![expected]));
    assert_eq!(expiries([(1, 120), (2, NOW_S), (-1, 120)]), ("<-1,1>".to_owned(), Vec::new()));
}

#[test]
fn ordered_keys_select_the_rows_of_a_deleted_range() {
    let table = table();
    let mut encoder = encoder(&table);
    encoder.has_ordered_keys = true;
    encoder.delete_range(&partition(), &key(2).after(), &key(-1).after(), None).unwrap();
    for value in -3..=3 {
        encoder.delete(&partition(), Some(&key(value)), None).unwrap();
    }

    let keys: Vec<v1::OrderedKeys> = encoder.events.into_iter().map(|event| event.ordered.unwrap()).collect();
    let is_deleted = |it: &v1::OrderedKeys| keys[0].after < it.row && it.row < keys[0].before;
    let deleted: Vec<i64> = (-3..).zip(&keys[1..]).filter(|(_, it)| is_deleted(it)).map(|(value, _)| value).collect();
    assert_eq!(deleted, [-1, 0, 1]);
    assert!(keys.iter().all(|it| it.partition == keys[0].partition));
}

#[test]
fn each_changed_row_is_delivered_once() {
    let deletes = MutationParts { ranges: range(key(9).after(), key(6).after()), ..writes(&[]) };
    let statics = MutationParts { static_row: Some(seven(STATIC)), ..writes(&[]) };
    let mutations = vec![writes(&[9, 7, 2]), deletes, writes(&[3, 2]), statics];
    let pages =
        [page(None, vec![stored(7)]), shortest(page(None, vec![stored(9), stored(2)])), page(None, vec![stored(2)])];

    let expected = [
        "StaticRow 1,-,-,-,-",
        "DeleteRange 1 (9..6]",
        "Row 1,7,-,7,-",
        "Row 1,9,-,7,-",
        "DeleteRow 1,3",
        "Row 1,2,-,7,-",
    ];
    assert_eq!(reread(&table(), mutations, &pages), expected);
}

#[test]
fn a_partition_is_deleted_no_further_than_its_survivors_are_read() {
    let deletes = || vec![MutationParts { deletion: Some(DELETION), ..writes(&[]) }];
    let survivors = || page(Some(seven(STATIC)), vec![stored(2), stored(1)]);
    let (statics, first, second) = ("StaticRow 1,-,7,-,-", "Row 1,2,-,7,-", "Row 1,1,-,7,-");
    let mut table = table();
    assert_eq!(reread(&table, deletes(), &[survivors()]), ["DeletePartition 1", statics, first, second]);

    let pages = [shortest(survivors()), page(Some(seven(STATIC)), vec![stored(1)])];
    let expected = [statics, "DeleteRange 1 [..2]", first, "DeleteRange 1 (2..]", second];
    assert_eq!(reread(&table, deletes(), &pages), expected);

    table.columns.truncate(1);
    assert_eq!(reread(&table, deletes(), &[page(None, Vec::new())]), ["DeleteRow 1"]);
}

#[test]
fn mutations_give_the_same_events_in_pages_of_any_size() {
    let first = MutationParts {
        deletion: Some(DELETION),
        static_row: Some(row_with(STATIC, cell(CellKind::Tombstone { ldt_s: 0 }))),
        rows: vec![(key(4), expiring_row()), (key(3), seven(DROPPED))],
        ranges: range(Bound::bottom(), key(8).before()),
        ..writes(&[])
    };
    let mutations = [first, writes(&[2])];
    let expected = [
        "DeletePartition 1 @5",
        "Write 1 2/!@9~0",
        "DeleteRange 1 [..8) @5",
        "DeleteRow 1,4 @5",
        "Write 1,4 marker/=@9~140 3/=7@9~110 4/!@8~0 4/1=@9~100 4/2=@9~130 4/3=@9~120",
        "Write 1,2 3/=7@9~0",
    ];

    let table = table();
    let mut encoder = encoder(&table);
    for (bytes_max, count) in [(1, 4), (1 << 20, 1)] {
        let mut pages = Vec::new();
        let mut next = Some(Position::default());
        while let Some(position) = next {
            next = add_mutations(&mut encoder, &mutations, position.done, bytes_max).unwrap();
            pages.push(take(&mut encoder));
        }
        assert_eq!(pages.len(), count);
        assert_eq!(pages.concat(), expected);
    }
}

#[test]
fn a_snapshot_of_mutations_closes_a_range_where_its_page_ends() {
    let (start, end) = (Fragment::Change(key(8).before(), Some(DELETION)), Fragment::Change(Bound::top(), None));
    let page = page(None, vec![start, stored(6), end]);
    let table = table();
    let mut encoder = encoder(&table);

    add_stored(&mut encoder, &page.answer, None).unwrap();
    assert_eq!(take(&mut encoder), ["Write 1,6 3/=7@9~0", "DeleteRange 1 [8..] @5"]);
    add_stored(&mut encoder, &shortest(page).answer, None).unwrap();
    assert_eq!(take(&mut encoder), ["Write 1,6 3/=7@9~0", "DeleteRange 1 [8..6] @5"]);
}

#[test]
fn an_unknown_column_is_never_omitted() {
    let page = page(None, vec![Fragment::Row(key(1), seven(UNKNOWN))]);
    let table = table();
    assert_eq!(add_visible(&mut encoder(&table), &page, None).unwrap_err().code(), Code::Unavailable);
    assert_eq!(add_stored(&mut encoder(&table), &page.answer, None).unwrap_err().code(), Code::Unavailable);
}

/// The events of both views for a row whose last column has the type `ty`.
fn both_views(ty: Type, row: &EncodedRow) -> [Result<String, Code>; 2] {
    let mut table = table();
    table.columns[4].ty = ty;
    let page = page(None, vec![Fragment::Row(key(1), row.clone())]);

    let mut encoder = encoder(&table);
    let rows = add_visible(&mut encoder, &page, None).map(|()| take(&mut encoder).concat());
    let mutations = add_stored(&mut encoder, &page.answer, None).map(|()| take(&mut encoder).concat());
    [rows, mutations].map(|result| result.map_err(|status| status.code()))
}

/// A row whose last column has the values 7 and 8 at these paths.
fn elements_at(paths: [Bytes; 2]) -> EncodedRow {
    let cells = paths.into_iter().zip([7, 8].map(|value| cell(CellKind::Live(number(value))))).collect();
    EncodedRow::encode(&Row { complex: vec![(SET, Complex { deletion: None, cells })], ..Row::default() })
}

#[test]
fn maps_and_lists_are_whole_in_rows_and_divided_in_mutations() {
    let part = || Arc::new(Type::BigInt);
    let map = Type::Map { key: part(), value: part(), frozen: false };
    let events = both_views(map, &elements_at([1, 2].map(number))).map(Result::unwrap);
    assert_eq!(events, ["Row 1,1,-,-,<1,2:7,8>", "Write 1,1 4/1=7@9~0 4/2=8@9~0"]);

    // The first path has the lower bytes, but the later time.
    let paths = ["01000000-0002-1000-8000-000000000000", "02000000-0001-1000-8000-000000000000"];
    let row = elements_at(paths.map(|path| Bytes::copy_from_slice(Uuid::parse_str(path).unwrap().as_bytes())));
    let events = both_views(Type::List { element: part(), frozen: false }, &row).map(Result::unwrap);
    assert_eq!(events, ["Row 1,1,-,-,(8,7)", "Write 1,1 4/#1=7@9~0 4/#2=8@9~0"]);
}

#[test]
fn a_field_of_a_user_type_is_null_if_it_is_new_and_awaited_if_it_is_unknown() {
    let user = |names: &str, frozen| {
        let fields = names.chars().map(|name| Field { name: name.to_string(), ty: Type::BigInt }).collect();
        Type::User { definition: Arc::new(UserType { fields, ..UserType::named("k", "u") }), frozen }
    };
    let fields = elements_at([Bytes::from_static(&[0, 0]), Bytes::from_static(&[0, 1])]);
    let length = || Bytes::from_static(&[0, 0, 0, 8]);
    let whole = row_with(SET, cell(CellKind::Live([length(), number(7), length(), number(8)].concat().into())));

    for (row, frozen, write) in
        [(fields, false, "Write 1,1 4/x=7@9~0 4/y=8@9~0"), (whole, true, "Write 1,1 4/=(7,8,-)@9~0")]
    {
        assert_eq!(both_views(user("xyz", frozen), &row).map(Result::unwrap), ["Row 1,1,-,-,(7,8,-)", write]);
        assert_eq!(both_views(user("x", frozen), &row).map(Result::unwrap_err), [Code::Unavailable; 2]);
    }
}

#[test]
fn a_write_of_static_columns_sends_no_other_row() {
    let statics = MutationParts { static_row: Some(seven(STATIC)), ..writes(&[]) };
    let page = shortest(page(Some(seven(STATIC)), vec![stored(2), stored(1)]));
    assert_eq!(reread(&table(), vec![statics], &[page]), ["StaticRow 1,-,7,-,-"]);
}

#[test]
fn the_bounds_of_a_range_may_be_prefixes() {
    let mut table = table();
    table.columns[2].kind = ColumnKind::Clustering(Order::Ascending);
    let types = table.clustering_types();
    let start = Bound::after(&[number(8), number(2)], &types).unwrap();
    let end = Bound::after(&[number(6)], &types).unwrap();

    let deletes = MutationParts { ranges: range(start, end), ..writes(&[]) };
    assert_eq!(reread(&table, vec![deletes], &[page(None, Vec::new())]), ["DeleteRange 1 (8,2..6]"]);
}

#[test]
fn a_huge_row_is_divided_into_cells_or_refused() {
    let mut table = table();
    for column in &mut table.columns[2..] {
        (column.ty, column.kind) = (Type::Blob, ColumnKind::Regular);
    }
    let large = cell(CellKind::Live(vec![0_u8; 6 << 20].into()));
    let row = Row { cells: [VALUE, STATIC, SET].map(|id| (id, large.clone())).to_vec(), ..Row::default() };
    let page = page(None, vec![Fragment::Row(key(1), EncodedRow::encode(&row))]);

    let mut encoder = encoder(&table);
    assert_eq!(add_visible(&mut encoder, &page, None).unwrap_err().code(), Code::FailedPrecondition);
    add_stored(&mut encoder, &page.answer, None).unwrap();
    assert_eq!(encoder.events.iter().map(|event| event.cells.len()).collect::<Vec<_>>(), [1, 1, 1]);
}

#[test]
fn damaged_positions_and_invalid_requests_are_refused() {
    let after = Some(PagePosition { partition: partition(), row: RowPosition::After(key(2)) });
    let bytes = Position { done: 4, after: after.clone() }.encode();
    assert_eq!(Position::decode(&bytes).unwrap(), Position { done: 4, after });
    for length in 1..bytes.len() {
        assert_eq!(Position::decode(&bytes.slice(..length)).unwrap_err().code(), Code::InvalidArgument);
    }

    let valid = || v1::ChangesRequest { keyspace: "k".to_owned(), table: "t".to_owned(), ..Default::default() };
    validate(&v1::ChangesRequest { consumer: "é".repeat(32), ..valid() }).unwrap();
    for request in [
        v1::ChangesRequest::default(),
        v1::ChangesRequest { view: 2, ..valid() },
        v1::ChangesRequest { value_form: 9, ..valid() },
        v1::ChangesRequest { consumer: "é".repeat(33), ..valid() },
        v1::ChangesRequest { consumer: "a\nb".to_owned(), ..valid() },
    ] {
        assert_eq!(validate(&request).unwrap_err().code(), Code::InvalidArgument, "{request:?}");
    }
}
