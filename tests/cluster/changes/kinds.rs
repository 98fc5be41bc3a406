//! The events of each kind of write.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tonic::Code;
use trefoil_client::changes::{Change, ChangeView, ChangedCell};
use trefoil_client::{Row, Value};

use super::consumer::{Consumer, bound, catch_up, refusal};
use super::{run, start};
use crate::accidents::ledger::now_us;
use crate::cluster::ZONES;

const SCHEMA: [&str; 3] = [
    "CREATE TYPE shop.size (width int, unit text)",
    "CREATE TABLE shop.t (p int, c int, s int STATIC, v int, l list<int>, m map<text, int>, tags set<text>, u size, \
     PRIMARY KEY (p, c)) WITH CLUSTERING ORDER BY (c DESC) AND changes_kept_s = 3600",
    "CREATE TABLE shop.hits (p int PRIMARY KEY, n counter) WITH changes_kept_s = 3600",
];

/// A statement, and its events in the views of rows and of mutations, separated by semicolons.
const CASES: [[&str; 3]; 15] = [
    ["INSERT INTO shop.t (p, c, v) VALUES (1, 1, 7)", "row p=1 c=1 v=7", "write p=1 c=1: marker v=7"],
    ["INSERT INTO shop.t (p, c, v) VALUES (2, 1, 7) IF NOT EXISTS", "row p=2 c=1 v=7", "write p=2 c=1: marker v=7"],
    ["UPDATE shop.t SET v = 8 WHERE p = 3 AND c = 1 IF v = 7", "", ""],
    [
        "BEGIN BATCH UPDATE shop.t SET v = 7 WHERE p = 4 AND c = 1 UPDATE shop.t SET v = 8 WHERE p = 5 AND c = 1 \
         APPLY BATCH",
        "row p=4 c=1 v=7;row p=5 c=1 v=8",
        "write p=4 c=1: v=7;write p=5 c=1: v=8",
    ],
    ["UPDATE shop.t SET s = 7 WHERE p = 6", "static p=6 s=7", "write p=6: s=7"],
    ["UPDATE shop.t SET m['a'] = 7 WHERE p = 7 AND c = 1", "row p=7 c=1 m=a:7", "write p=7 c=1: m[a]=7"],
    ["UPDATE shop.t SET tags = {'a'} WHERE p = 8 AND c = 1", "row p=8 c=1 tags=a", "write p=8 c=1: -tags tags[a]"],
    ["UPDATE shop.t SET l = l + [7] WHERE p = 9 AND c = 1", "row p=9 c=1 l=7", "write p=9 c=1: l[id]=7"],
    ["UPDATE shop.t SET u.width = 7 WHERE p = 10 AND c = 1", "row p=10 c=1 u=7", "write p=10 c=1: u[width]=7"],
    ["UPDATE shop.t USING TTL 900 SET v = 7 WHERE p = 11 AND c = 1", "row p=11 c=1 v=7 ttl", "write p=11 c=1: v=7 ttl"],
    ["DELETE v, m['a'] FROM shop.t WHERE p = 12 AND c = 1", "delete p=12 c=1", "write p=12 c=1: -m[a] -v"],
    ["DELETE FROM shop.t WHERE p = 13 AND c = 1", "delete p=13 c=1", "delete p=13 c=1"],
    [
        "DELETE FROM shop.t WHERE p = 14 AND c > 1 AND c <= 5",
        "delete p=14 Included(5) Excluded(1)",
        "delete p=14 Included(5) Excluded(1)",
    ],
    ["DELETE FROM shop.t WHERE p = 15", "delete p=15", "delete p=15"],
    ["UPDATE shop.t SET added = 7 WHERE p = 16 AND c = 1", "row p=16 c=1 added=7", "write p=16 c=1: added=7"],
];

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_write_has_its_events_in_both_views() {
    let (_cluster, client) = start(&ZONES, &SCHEMA).await;
    let message = refusal(client.changes("shop.hits").view(ChangeView::Mutations), Code::InvalidArgument).await;
    assert!(message.contains("counter"), "{message}");

    let mut consumers = Vec::from(Consumer::of_both_views(client.changes("shop.t").skip_snapshot()));
    consumers.push(Consumer::new(client.changes("shop.hits").skip_snapshot()));
    join_all(consumers.iter_mut().map(Consumer::cursor)).await;

    run(&client, "ALTER TABLE shop.t ADD added int").await;
    for [statement, ..] in CASES {
        run(&client, statement).await;
    }
    run(&client, "UPDATE shop.hits SET n = n + 3 WHERE p = 1").await;
    run(&client, "UPDATE shop.hits SET n = n + 4 WHERE p = 1").await;
    catch_up(&mut consumers).await;

    let lines =
        |at: usize| -> Vec<String> { consumers[at].events.iter().map(|event| describe(&event.change)).collect() };
    for view in [0_usize, 1] {
        // Sets, because a slow node may commit a conditional write or a batch twice.
        let expected = CASES.iter().flat_map(|case| case[view + 1].split_terminator(';')).map(str::to_owned);
        assert_eq!(BTreeSet::from_iter(lines(view)), BTreeSet::from_iter(expected));
    }
    assert_eq!(lines(2).last().unwrap(), "row p=1 n=7");
}

fn describe(change: &Change) -> String {
    match change {
        Change::Row { row, expires_at_s, .. } => {
            format!("row {}{}", columns(row), expiry(expires_at_s.iter().flatten().max().copied()))
        }
        Change::StaticRow { row, .. } => format!("static {}", columns(row)),
        Change::Write { key, cells, .. } => {
            let mut cells: Vec<String> = cells.iter().map(cell).collect();
            cells.sort();
            format!("write {}: {}", columns(key), cells.join(" "))
        }
        Change::DeleteRow { key, .. } | Change::DeletePartition { key, .. } => format!("delete {}", columns(key)),
        Change::DeleteRange { key, from, to, .. } => {
            format!("delete {} {:?} {:?}", columns(key), bound(from), bound(to))
        }
        other => format!("{other:?}"),
    }
}

/// The columns that are not null.
fn columns(row: &Row) -> String {
    let named = row.heading().columns().zip(row.values().unwrap());
    let shown = named.filter_map(|((name, _), value)| value.map(|value| format!("{name}={}", text(&value))));
    shown.collect::<Vec<_>>().join(" ")
}

fn cell(cell: &ChangedCell) -> String {
    let sign = if cell.deleted { "-" } else { "" };
    let name = cell.column.as_deref().unwrap_or("marker");
    let path = cell.path.as_ref().map(|path| format!("[{}]", text(path))).unwrap_or_default();
    let value = cell.value.as_ref().map(|value| format!("={}", text(value))).unwrap_or_default();
    format!("{sign}{name}{path}{value}{}", expiry(cell.expires_at_s))
}

fn expiry(at_s: Option<i64>) -> &'static str {
    let Some(at_s) = at_s else { return "" };
    assert!((600..=901).contains(&(at_s - now_us() / 1_000_000)), "it expires at {at_s}");
    " ttl"
}

fn text(value: &Value) -> String {
    let parts: Vec<String> = match value {
        Value::Integer(number) => return number.to_string(),
        Value::Text(text) => return text.clone(),
        Value::Uuid(_) => return "id".to_owned(),
        Value::List(values) | Value::Set(values) => values.iter().map(text).collect(),
        Value::Map(pairs) => pairs.iter().map(|(key, value)| format!("{}:{}", text(key), text(value))).collect(),
        Value::Tuple(fields) => fields.iter().flatten().map(text).collect(),
        other => panic!("{other:?}"),
    };
    parts.join(",")
}
