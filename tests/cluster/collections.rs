//! Columns with a cell for each element: what nodes hold of them differs element by element, and is mended so. And the
//! golden examples of how versions become one, some of which are about such columns, as requests.

mod decimal_keys;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_client::{Client, Value as ModelValue, Write};
use trefoil_proto::v1::Consistency::{self, All, One, Quorum};
use trefoil_proto::v1::cell_write::{Element, Op};
use trefoil_proto::v1::change::Op as ChangeOp;
use trefoil_proto::v1::value::{Entries, Items, Kind};
use trefoil_proto::v1::{
    CellWrite, Change, Error, MutateRequest, Mutation, Options, ReadRequest, RowWrite, Slice, TableRef, Value,
    WriteResult,
};

use crate::cluster::Cluster;
use crate::door::{options, value};
use crate::types::run_trefoil;
use crate::wait::until;

const TABLE: &str = "CREATE TABLE app.c (k bigint PRIMARY KEY, l list<bigint>, s set<bigint>, m map<bigint, text>)";

fn table() -> Option<TableRef> {
    Some(TableRef { keyspace: "app".to_owned(), name: "c".to_owned(), ..TableRef::default() })
}

fn int(number: i64) -> Value {
    value(Kind::Integer(number))
}

fn text(text: &str) -> Value {
    value(Kind::Text(text.to_owned()))
}

fn items(numbers: &[i64]) -> Items {
    Items { items: numbers.iter().copied().map(int).collect() }
}

fn list(numbers: &[i64]) -> Value {
    value(Kind::List(items(numbers)))
}

fn set(numbers: &[i64]) -> Value {
    value(Kind::Set(items(numbers)))
}

fn map(pairs: &[(i64, &str)]) -> Value {
    let keys = pairs.iter().map(|(key, _)| int(*key)).collect();
    value(Kind::Map(Entries { keys, values: pairs.iter().map(|(_, value)| text(value)).collect() }))
}

/// A change of some columns of row 1, which need not be there before.
fn request(changes: Vec<(&str, Op)>, level: Consistency) -> MutateRequest {
    let cells = changes.into_iter().map(|(column, op)| CellWrite { column: column.to_owned(), op: Some(op) });
    let update = ChangeOp::Update(RowWrite { clustering: Vec::new(), cells: cells.collect() });
    let changes = vec![Change { op: Some(update), ..Change::default() }];
    MutateRequest {
        options: options(level),
        mutation: Some(Mutation { table: table(), partition: vec![int(1)], changes }),
    }
}

async fn write(
    cluster: &Cluster,
    node: u32,
    changes: Vec<(&str, Op)>,
    level: Consistency,
) -> Result<WriteResult, Error> {
    cluster.door(node).mutate(request(changes, level)).await
}

/// The list, the set and the map of row 1.
async fn read(cluster: &Cluster, node: u32, level: Consistency) -> [Option<Value>; 3] {
    let slice = Slice { partition: vec![int(1)], ranges: Vec::new() };
    let request = ReadRequest {
        options: options(level),
        table: table(),
        target: Some(trefoil_proto::v1::read_request::Target::Slice(slice)),
        ..ReadRequest::default()
    };
    let mut page = cluster.door(node).read_page(request).await.unwrap();
    assert!(page.rows.len() <= 1, "one key is one row");
    let cells = page.rows.pop().map_or_else(Vec::new, |row| row.cells);
    let mut values = cells.into_iter().map(|cell| cell.value);
    std::array::from_fn(|_| values.next().flatten())
}

async fn start() -> Cluster {
    let cluster = Cluster::start_taciturn().await;
    cluster.door(1).apply(TABLE).await.unwrap();
    cluster
}

/// One of three nodes is down while elements come and go. Afterwards it has them all, and can answer alone.
#[tokio::test(flavor = "multi_thread")]
async fn collections_at_quorum_outlive_a_node_and_are_mended_on_another() {
    let mut cluster = start().await;
    cluster.pause_hints().await;
    let whole = vec![
        ("l", Op::Value(list(&[3, 4]))),
        ("s", Op::Value(set(&[7, -1, 7]))),
        ("m", Op::Value(map(&[(2, "two"), (-5, "minus")]))),
    ];
    write(&cluster, 1, whole, All).await.unwrap();
    cluster.kill(3);
    cluster.settled().await;
    write(&cluster, 2, vec![("l", Op::Append(list(&[5, 6])))], Quorum).await.unwrap();
    write(&cluster, 1, vec![("l", Op::Prepend(list(&[1, 2])))], Quorum).await.unwrap();
    write(&cluster, 2, vec![("s", Op::Append(set(&[0])))], Quorum).await.unwrap();
    write(&cluster, 1, vec![("s", Op::Remove(set(&[7])))], Quorum).await.unwrap();
    let set_two = Op::SetElement(Element { path: Some(int(2)), value: Some(text("zwei")) });
    write(&cluster, 2, vec![("m", set_two)], Quorum).await.unwrap();
    write(&cluster, 1, vec![("m", Op::DeleteElement(int(-5)))], Quorum).await.unwrap();
    let expected = [Some(list(&[1, 2, 3, 4, 5, 6])), Some(set(&[-1, 0])), Some(map(&[(2, "zwei")]))];
    for reader in [1, 2] {
        assert_eq!(read(&cluster, reader, Quorum).await, expected, "by node {reader}");
    }
    cluster.start_one(3).await;
    assert_eq!(read(&cluster, 3, All).await, expected);
    cluster.whole_by_reads(3).await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.settled().await;
    assert_eq!(read(&cluster, 3, One).await, expected, "node 3 has all of it itself now");
}

/// Each of two nodes has elements that nobody else has. One read makes all nodes hold all of them; a column that was
/// emptied on one node only stays as it was where that was not known, until the read.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_hold_different_elements_hold_all_of_them_after_a_read() {
    let cluster = start().await;
    cluster.pause_hints().await;
    let before = vec![("l", Op::Value(list(&[2]))), ("s", Op::Value(set(&[2]))), ("m", Op::Value(map(&[(2, "old")])))];
    write(&cluster, 1, before, All).await.unwrap();
    let alone = [
        (
            1,
            vec![
                ("l", Op::Append(list(&[3]))),
                ("s", Op::Append(set(&[1]))),
                ("m", Op::Value(value(Kind::Null(Default::default())))),
            ],
        ),
        (2, vec![("l", Op::Prepend(list(&[1]))), ("s", Op::Remove(set(&[2]))), ("m", Op::Append(map(&[(3, "new")])))]),
    ];
    for (node, changes) in alone {
        by_itself(&cluster, node, write(&cluster, node, changes, One)).await.unwrap();
    }
    let expected = [Some(list(&[1, 2, 3])), Some(set(&[1])), Some(map(&[(3, "new")]))];
    let own = by_itself(&cluster, 3, read(&cluster, 3, One)).await;
    assert_eq!(own, [Some(list(&[2])), Some(set(&[2])), Some(map(&[(2, "old")]))]);
    assert_eq!(read(&cluster, 3, All).await, expected);
    for node in cluster.ids() {
        assert_eq!(read(&cluster, node, One).await, expected, "node {node} by itself");
    }
}

/// A request that is sent again with its id and timestamp, through another node, adds its elements once; without an id two
/// requests of one timestamp are two, whoever takes them.
#[tokio::test(flavor = "multi_thread")]
async fn an_append_that_is_sent_again_is_made_once() {
    let cluster = start().await;
    let at = 1_767_225_600_000_000;
    let table = "CREATE TABLE app.h (k bigint PRIMARY KEY, l list<bigint>) WITH lateness = 630720000";
    cluster.door(1).apply(table).await.unwrap();
    let append = |id: &'static [u8]| {
        let mut request = request(vec![("l", Op::Append(list(&[1, 2])))], Quorum);
        request.options = Some(Options {
            request_id: id.into(),
            default_timestamp_us: Some(at),
            ..request.options.unwrap_or_default()
        });
        let mutation = request.mutation.as_mut().unwrap();
        mutation.table.as_mut().unwrap().name = "h".to_owned();
        request
    };
    let length = async || {
        let slice = Slice { partition: vec![int(1)], ranges: Vec::new() };
        let request = ReadRequest {
            options: options(Quorum),
            table: Some(TableRef { name: "h".to_owned(), ..table_ref() }),
            target: Some(trefoil_proto::v1::read_request::Target::Slice(slice)),
            ..ReadRequest::default()
        };
        let page = cluster.door(2).read_page(request).await.unwrap();
        match &page.rows[0].cells[0].value.as_ref().unwrap().kind {
            Some(Kind::List(items)) => items.items.len(),
            other => panic!("{other:?}"),
        }
    };
    for node in [1, 2, 3, 1] {
        cluster.door(node).mutate(append(b"the same")).await.unwrap();
    }
    assert_eq!(length().await, 2);
    for node in [1, 2, 2] {
        cluster.door(node).mutate(append(b"")).await.unwrap();
    }
    assert_eq!(length().await, 8);
}

fn table_ref() -> TableRef {
    table().unwrap()
}

/// The same operations through the client library.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_library_writes_elements() {
    let cluster = start().await;
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    let integers = |numbers: &[i64]| numbers.iter().copied().map(ModelValue::Integer).collect::<Vec<_>>();
    let update = || client.update("app.c").key("k", 1i64);
    let new = ModelValue::Map(vec![(ModelValue::Integer(1), ModelValue::Text("one".to_owned()))]);
    update()
        .append("l", ModelValue::List(integers(&[2, 3])))
        .append("s", ModelValue::Set(integers(&[9, 4])))
        .append("m", new)
        .send()
        .await
        .unwrap();
    let front = update().prepend("l", ModelValue::List(integers(&[1])));
    front.remove("s", ModelValue::Set(integers(&[9]))).set_element("m", 5i64, "five").send().await.unwrap();
    client.delete("app.c").key("k", 1i64).delete_element("m", 1i64).send().await.unwrap();
    let expected = [Some(list(&[1, 2, 3])), Some(set(&[4])), Some(map(&[(5, "five")]))];
    assert_eq!(read(&cluster, 2, All).await, expected);
    let refused = update().remove("l", ModelValue::List(integers(&[1]))).send().await.unwrap_err();
    assert!(refused.to_string().contains("reads the list first"), "{refused}");
}

const GOLDEN: &str = "CREATE TABLE app.golden (
    k int, c int, d int, s int static, v int, w int, t text, m map<text, int>, PRIMARY KEY (k, c, d)
) WITH lateness = 630720000";

/// The columns of `app.golden` behind `k`.
const GOLDEN_COLUMNS: [&str; 7] = ["c", "d", "s", "v", "w", "t", "m"];

/// Timestamp 0 of the examples: the year 2026 begins.
const GOLDEN_US: i64 = 1_767_225_600_000_000;

/// Longer than a test takes.
const LONG_S: u32 = 86_400;

/// Writes to one partition of `app.golden`, each with its timestamp.
struct Partition {
    client: Client,
    k: i32,
}

impl Partition {
    fn at(&self, at: i64, write: Write) -> Write {
        write.key("k", self.k).timestamp_us(GOLDEN_US + at)
    }

    /// Into row (1, 0), which is the one that most examples are about.
    fn insert(&self, at: i64) -> Write {
        self.at(at, self.client.insert("app.golden")).key("c", 1).key("d", 0)
    }

    fn update(&self, at: i64) -> Write {
        self.at(at, self.client.update("app.golden")).key("c", 1).key("d", 0)
    }

    fn null(&self, at: i64, column: &str) -> Write {
        self.delete(at).key("c", 1).key("d", 0).column(column)
    }

    fn delete_row(&self, at: i64) -> Write {
        self.delete(at).key("c", 1).key("d", 0)
    }

    /// Of the partition, unless more is said.
    fn delete(&self, at: i64) -> Write {
        self.at(at, self.client.delete("app.golden"))
    }

    /// `v = 1` in another row.
    fn other(&self, at: i64, c: i32) -> Write {
        self.at(at, self.client.update("app.golden")).key("c", c).key("d", 0).value("v", 1)
    }

    fn set_static(&self, at: i64) -> Write {
        self.at(at, self.client.update("app.golden")).value("s", 1)
    }

    /// `m = {key: value}`
    fn map(&self, at: i64, key: &str, value: i32) -> Write {
        self.update(at).value("m", BTreeMap::from([(key, value)]))
    }
}

/// A name, the writes, and the values of [`GOLDEN_COLUMNS`] in the row that is left, `-` for null;
/// empty if there is none.
type Example = (&'static str, fn(&Partition) -> Vec<Write>, &'static str);

/// Those of `tests/golden/merge.rs` that requests can make and show. Expiries count from the stamps that nodes give, so
/// no two can be made the same, as G13 and G14 need it; of the tombstones of G15 nobody is shown which is left. G26 and
/// G27 are in `counters.rs`; G28 and G29 are about purges.
const EXAMPLES: &[Example] = &[
    ("G1", |p| vec![p.update(1).value("v", 9), p.update(2).value("v", 1)], "1 0 - 1 - - -"),
    ("G2", |p| vec![p.update(5).value("v", 1), p.update(5).value("v", 2)], "1 0 - 2 - - -"),
    ("G3", |p| vec![p.update(5).value("v", 1), p.update(5).value("v", -1)], "1 0 - -1 - - -"),
    ("G4", |p| vec![p.update(5).value("t", ""), p.update(5).value("t", "a")], r#"1 0 - - - "a" -"#),
    ("G5", |p| vec![p.update(5).value("t", "a"), p.update(5).value("t", "a\0")], r#"1 0 - - - "a\u0000" -"#),
    ("G6", |p| vec![p.update(5).value("v", 9), p.null(5, "v")], ""),
    ("G7", |p| vec![p.update(6).value("v", 9), p.null(5, "v")], "1 0 - 9 - - -"),
    ("G8", |p| vec![p.update(5).value("v", 9), p.update(5).value("v", 1).ttl_s(LONG_S)], "1 0 - 1 - - -"),
    ("G9", |p| vec![p.insert(5).value("v", 9), p.update(5).value("v", 1).ttl_s(1)], "1 0 - - - - -"),
    ("G10", |p| vec![p.update(5).value("v", 1).ttl_s(LONG_S), p.null(5, "v")], ""),
    (
        "G11, G12",
        |p| vec![p.update(5).value("v", 2).ttl_s(1), p.update(5).value("v", 1).ttl_s(LONG_S)],
        "1 0 - 1 - - -",
    ),
    ("G16", |p| vec![p.delete_row(5), p.insert(5).value("v", 1)], ""),
    ("G16, the marker at 6", |p| vec![p.delete_row(5), p.update(5).value("v", 1), p.insert(6)], "1 0 - - - - -"),
    ("G17, the partition", |p| vec![p.delete(5), p.set_static(5)], ""),
    ("G17, the row", |p| vec![p.delete_row(5), p.set_static(5)], "- - 1 - - - -"),
    ("G18", |p| vec![p.other(5, 1), p.other(5, 2), p.delete(5).key("c", 1)], "2 0 - 1 - - -"),
    ("G18, exclusive", |p| vec![p.other(5, 1), p.other(5, 2), p.delete(5).more_than("c", 1)], "1 0 - 1 - - -"),
    (
        "G19",
        |p| {
            let first = p.delete(5).at_least("c", 0).at_most("c", 10);
            vec![p.other(6, 4), p.other(6, 6), first, p.delete(7).at_least("c", 5).at_most("c", 15)]
        },
        "4 0 - 1 - - -",
    ),
    ("G20, two at 5", |p| vec![p.map(5, "a", 1), p.map(5, "b", 2)], r#"1 0 - - - - {"a":1,"b":2}"#),
    ("G20, the second at 6", |p| vec![p.map(5, "a", 1), p.map(6, "b", 2)], r#"1 0 - - - - {"b":2}"#),
    ("G20, null at 5 over 5", |p| vec![p.null(5, "m"), p.update(5).set_element("m", "a", 1)], ""),
    ("G20, null at 5, 6", |p| vec![p.null(5, "m"), p.update(6).set_element("m", "a", 1)], r#"1 0 - - - - {"a":1}"#),
    ("G21", |p| vec![p.insert(1).value("v", 1), p.null(2, "v")], "1 0 - - - - -"),
    ("G21, updated", |p| vec![p.update(1).value("v", 1), p.null(2, "v")], ""),
    ("G22", |p| vec![p.insert(5).value("v", 1).ttl_s(1), p.update(6).value("w", 1)], "1 0 - - 1 - -"),
    ("G23", |p| vec![p.insert(5).value("v", 1).ttl_s(1), p.insert(6).value("v", 2)], "1 0 - 2 - - -"),
    ("G24", |p| vec![p.insert(5).value("v", 1).value("w", 1).ttl_s(1), p.insert(5).value("v", 9).value("w", 0)], ""),
];

/// A row of `app.golden` as `trefoil` prints it.
fn golden_line(k: i32, values: &str) -> String {
    let members = GOLDEN_COLUMNS.iter().zip(values.split(' '));
    let members = members.map(|(column, value)| format!(",\"{column}\":{}", if value == "-" { "null" } else { value }));
    format!("{{\"k\":{k}{}}}", members.collect::<Vec<_>>().concat())
}

async fn golden_lines_are(cluster: &Cluster, expected: &[String]) {
    let printed = run_trefoil(cluster, &["scan", "app.golden"]).await;
    let mut lines: Vec<&str> = printed.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, expected);
}

/// Each example in three partitions: in its order, in the other one, and as one batch, which is G25. Where one fails
/// `k` tells which it is: each of [`EXAMPLES`] has three numbers, from 0 on.
#[tokio::test(flavor = "multi_thread")]
async fn golden_examples_hold_as_requests_and_as_json() {
    let mut cluster = Cluster::start(1).await;
    cluster.door(1).apply(GOLDEN).await.unwrap();
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    let mut expected = Vec::new();
    for (number, (name, writes, shown)) in (0..).zip(EXAMPLES) {
        for way in 0..3 {
            let partition = Partition { client: client.clone(), k: number * 3 + way };
            let mut writes = writes(&partition);
            if way == 1 {
                writes.reverse();
            }
            if way == 2 {
                let batch = writes.into_iter().fold(client.batch(), |batch, write| batch.with(write));
                let results = batch.send().await.unwrap();
                assert!(results.iter().all(Result::is_ok), "{name}: {results:?}");
            } else {
                for write in writes {
                    write.send().await.unwrap_or_else(|error| panic!("{name}: {error}"));
                }
            }
            expected.extend((!shown.is_empty()).then(|| golden_line(partition.k, shown)));
        }
    }
    expected.sort_unstable();
    // It was written after all others that live for a second.
    let last = Partition { client: client.clone(), k: -1 };
    last.insert(0).ttl_s(1).send().await.unwrap();
    until("what lives for a second is gone", async || match client.select("app.golden").key("k", -1).one().await {
        Ok(None) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    golden_lines_are(&cluster, &expected).await;
    client.flush(Some("app.golden")).await.unwrap();
    golden_lines_are(&cluster, &expected).await;
    cluster.kill_all();
    cluster.start_all().await;
    golden_lines_are(&cluster, &expected).await;
}

/// What comes of a request to `node` while no other one answers: they would in its place, were it late.
async fn by_itself<T>(cluster: &Cluster, node: u32, request: impl Future<Output = T>) -> T {
    let others: Vec<u32> = cluster.ids().filter(|id| *id != node).collect();
    others.iter().for_each(|id| cluster.node(*id).pause());
    cluster.sees_alive(node, &BTreeSet::from([node])).await;
    let outcome = request.await;
    others.iter().for_each(|id| cluster.node(*id).resume());
    cluster.settled().await;
    outcome
}
