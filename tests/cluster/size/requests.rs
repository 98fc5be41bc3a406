//! Reads and writes of the tables in [`super::tables`], through one node. Both are retried until they succeed.

use std::ops::Range;

use bytes::Bytes;
use trefoil_proto::v1::Consistency::{One, Quorum};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    CellWrite, Change, ClusteringRange, MutateRequest, Mutation, Options, ReadRequest, Row, RowWrite, Slice, TableRef,
    Value,
};

use super::dataset::value_of;
use super::tables::KEYSPACE;
use crate::door::{Door, options, value};
use crate::wait::{SOAK_PATIENCE, until, until_within};

fn table_ref(name: &str) -> Option<TableRef> {
    Some(TableRef { keyspace: KEYSPACE.to_owned(), name: name.to_owned(), ..TableRef::default() })
}

fn key(number: i64) -> Vec<Value> {
    vec![value(Kind::Integer(number))]
}

/// Inserts these rows of partition `p` in one mutation. A node whose compaction is behind may refuse it for minutes.
pub async fn write(door: &Door, table: &str, p: i64, rows: Range<i64>) {
    let insert = |c: i64| {
        let cells = vec![CellWrite::set("v", value(Kind::Blob(value_of(p, c))))];
        Change { op: Some(Op::Insert(RowWrite { clustering: key(c), cells })), ..Change::default() }
    };
    let request = || {
        let changes = rows.clone().map(insert).collect();
        let mutation = Mutation { table: table_ref(table), partition: key(p), changes };
        MutateRequest { options: options(Quorum), mutation: Some(mutation) }
    };
    let attempt = async || door.mutate(request()).await.map_err(|error| error.message);
    until_within(SOAK_PATIENCE, "rows are written", attempt).await;
}

/// Reads one row and checks its value. Returns the number of SSTables read.
pub async fn check_row(door: &Door, table: &str, p: i64, c: i64) -> u64 {
    let range = ClusteringRange { from: key(c), to: key(c), ..ClusteringRange::default() };
    let (rows, sstables) = read(door, table, Slice { partition: key(p), ranges: vec![range] }, 0).await;
    assert_eq!(rows, [(c, value_of(p, c))], "partition {p} of {table}");
    sstables
}

/// Reads as many of a partition's first rows as are `expected`, and checks them. Returns the number of SSTables read.
pub async fn check_first_rows(door: &Door, table: &str, p: i64, expected: &[(i64, Bytes)]) -> u64 {
    let slice = Slice { partition: key(p), ranges: Vec::new() };
    let (rows, sstables) = read(door, table, slice, expected.len() as u64).await;
    assert_eq!(rows, expected, "partition {p} of {table}");
    sstables
}

/// A `limit` of 0 means none.
async fn read(door: &Door, table: &str, slice: Slice, limit: u64) -> (Vec<(i64, Bytes)>, u64) {
    let request = ReadRequest {
        options: Some(Options { trace: true, ..options(One).unwrap() }),
        table: table_ref(table),
        target: Some(Target::Slice(slice)),
        limit,
        ..ReadRequest::default()
    };
    let page =
        until("rows are read", async || door.read_page(request.clone()).await.map_err(|error| error.message)).await;
    let decode = |row: &Row| match (&row.clustering[0].kind, row.cells[0].value.as_ref().and_then(|v| v.kind.as_ref()))
    {
        (Some(Kind::Integer(c)), Some(Kind::Blob(v))) => (*c, v.clone()),
        _ => panic!("a row of {table} has other types: {row:?}"),
    };
    (page.rows.iter().map(decode).collect(), page.cost.unwrap().sstables_read)
}
