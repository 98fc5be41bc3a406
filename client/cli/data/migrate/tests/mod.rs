//! Tests of the parts that need no cluster, and the table that they share.

#![allow(clippy::unwrap_used, reason = "tests")]

mod decoding;
mod pins;
mod progress;
mod roles;
mod rows;
mod scans;
mod schemas;

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{
    Column, ColumnId, ColumnKind, Field, KeyspaceId, Order, Table, TableId, TableOptions, Timestamps, Type, UserType,
};
use uuid::Uuid;

use super::record::{Element, Layout, Record, Validity};

const NOW_S: i64 = 1_800_000_000;

/// The indexes of the cells of [`layout`].
const STATIC: usize = 0;
const PLAIN: usize = 1;
const LIST: usize = 2;
const SET: usize = 3;
const MAP: usize = 4;
const POINT: usize = 5;

fn point(frozen: bool) -> Type {
    let fields = ["x", "y"].map(|name| Field { name: name.to_owned(), ty: Type::Int }).into();
    Type::User { definition: Arc::new(UserType { fields, ..UserType::named("app", "point") }), frozen }
}

/// The table `app.t`, which has a default TTL.
fn layout_of(columns: Vec<(&str, Type, ColumnKind)>) -> Layout {
    let numbered = (1..).zip(columns);
    let columns = numbered.map(|(id, (name, ty, kind))| Column { id: ColumnId(id), name: name.to_owned(), ty, kind });
    let options = TableOptions { default_ttl_s: 500, timestamps: Timestamps::Any, ..TableOptions::default() };
    let (id, keyspace) = (TableId(Uuid::from_u128(1)), KeyspaceId(1));
    Layout::new("app", Table { id, keyspace, name: "t".to_owned(), version: 1, columns: columns.collect(), options })
}

fn layout() -> Layout {
    let int = || Arc::new(Type::Int);
    layout_of(vec![
        ("p", Type::Int, ColumnKind::PartitionKey),
        ("c", Type::Int, ColumnKind::Clustering(Order::Descending)),
        ("s", Type::Int, ColumnKind::Static),
        ("v", Type::Int, ColumnKind::Regular),
        ("l", Type::List { element: int(), frozen: false }, ColumnKind::Regular),
        ("t", Type::Set { element: int(), frozen: false }, ColumnKind::Regular),
        ("m", Type::Map { key: int(), value: int(), frozen: false }, ColumnKind::Regular),
        ("u", point(false), ColumnKind::Regular),
    ])
}

fn int(value: i32) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn bigint(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

/// An element of a column of [`layout`]. Columns without paths ignore `path`, and a set ignores `value`.
fn element(column: usize, path: u8, value: i32, written_us: i64, ttl_s: Option<i64>) -> Element {
    let (path, value) = match column {
        SET => (int(path.into()), Bytes::new()),
        MAP => (int(path.into()), int(value)),
        POINT => (Bytes::from(vec![0, path]), int(value)),
        _ => (Bytes::new(), int(value)),
    };
    let validity = Some(Validity { written_us, expiry_s: ttl_s.map(|ttl_s| NOW_S + ttl_s) });
    Element { column, path, value, validity }
}

/// A row of the partition `p` of [`layout`], or its static columns.
fn record_at(p: i32, c: Option<i32>, cells: Vec<Element>) -> Record {
    let key = layout().key(vec![int(p)], c.map(|c| vec![int(c)])).unwrap();
    Record { token: key.token().0, key, cells, marker: None }
}
