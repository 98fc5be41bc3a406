//! Which reads the tombstone guardrail limits, which reads get a warning, and how a refused partition recovers.

use std::time::Duration;

use futures_util::TryStreamExt;
use tonic::Code;
use trefoil_client::{Client, Page, Select};
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    CellWrite, Change, ClusteringRange, MutateRequest, Mutation, ReadRequest, RowRef, RowWrite, Slice, TableRef,
    TokenScan, change::Op,
};

use crate::cluster::Cluster;
use crate::door::{options, statement, value};
use crate::process::Settings;
use crate::replication::fast;
use crate::soak;
use crate::wait::{PATIENCE, SOAK_PATIENCE, until, until_within};

const TABLE: &str = "CREATE TABLE app.t (p text, c int, s int static, a int, b int, PRIMARY KEY (p, c))";

fn table() -> Option<TableRef> {
    Some(TableRef { keyspace: "app".to_owned(), name: "t".to_owned(), ..TableRef::default() })
}

/// One node: the coordinator alone counts tombstones.
async fn start(guardrails: &str) -> (Cluster, Client) {
    let mut cluster =
        Cluster::prepare_in(&["a"], Settings { guardrails: guardrails.to_owned(), ..Settings::default() });
    cluster.begin().await;
    cluster.door(1).apply(TABLE).await.unwrap();
    let client =
        Client::builder(cluster.endpoints()).timeout(PATIENCE).attempt_timeout(PATIENCE).connect().await.unwrap();
    (cluster, client)
}

fn read(target: Target) -> ReadRequest {
    ReadRequest { options: options(Quorum), table: table(), target: Some(target), ..ReadRequest::default() }
}

fn slice(partition: &str, ranges: Vec<ClusteringRange>) -> Target {
    Target::Slice(Slice { partition: vec![value(Kind::Text(partition.to_owned()))], ranges })
}

async fn pages(select: Select) -> Vec<Page> {
    select.pages().try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_pages_through_any_number_of_expired_rows() {
    let (cluster, client) = start("").await;
    let insert = |row: i64| {
        let cells = vec![CellWrite::set("a", value(Kind::Integer(row)))];
        let op = Some(Op::Insert(RowWrite { clustering: vec![value(Kind::Integer(row))], cells }));
        // One row in 1,201 stays.
        Change { op, ttl_s: (row % 1_201 != 0).then_some(1), ..Change::default() }
    };
    // Most in one partition, which alone exceeds the guardrail.
    for (nth, partition) in (0..).zip(["x", "x", "x", "x", "x", "x", "x", "y", "z", "w"]) {
        let changes = (nth * 12_010..(nth + 1) * 12_010).map(insert).collect();
        let mutation = Mutation { table: table(), partition: vec![value(Kind::Text(partition.to_owned()))], changes };
        cluster.door(1).mutate(MutateRequest { options: options(Quorum), mutation: Some(mutation) }).await.unwrap();
    }
    until("the last row has expired", async || {
        let last = client.select("app.t").key("p", "w").key("c", 120_099).one().await.unwrap();
        last.map_or(Ok(()), |_| Err("it has not"))
    })
    .await;
    let pages = pages(client.select("app.t")).await;
    let mut rows: Vec<i32> = pages.iter().flat_map(|page| &page.rows).map(|row| row.get("c").unwrap()).collect();
    rows.sort_unstable();
    assert_eq!(rows, (0..100).map(|nth| nth * 1_201).collect::<Vec<_>>());
    assert!(pages.len() > 1, "the guardrail still limits the work of one page");
    let warning = "app.t: the number of tombstones in a page of the scan exceeds the warning threshold of 1000 \
                   (guardrails.tombstones_warn)";
    assert_eq!(pages[0].warnings, [warning]);
}

#[tokio::test(flavor = "multi_thread")]
async fn null_columns_are_no_reason_to_warn_or_refuse() {
    let (_cluster, client) = start("tombstones_warn = 5\ntombstones_max = 10\n").await;
    for row in 0..40 {
        // Twenty rows in one partition, and twenty partitions with a null static column.
        let partition = if row < 20 { "wide".to_owned() } else { row.to_string() };
        let insert = client.insert("app.t").value("p", partition.as_str()).value("c", row);
        insert.value("s", None::<i32>).value("a", None::<i32>).value("b", None::<i32>).send().await.unwrap();
    }
    for (select, rows) in [(client.select("app.t"), 40), (client.select("app.t").key("p", "wide"), 20)] {
        let pages = pages(select.trace()).await;
        assert_eq!(pages.iter().map(|page| page.rows.len()).sum::<usize>(), rows);
        assert!(pages.iter().all(|page| page.warnings.is_empty()), "{pages:?}");
        let tombstones: u64 = pages.iter().map(|page| page.cost.unwrap().tombstones).sum();
        assert!(tombstones >= 2 * rows as u64, "the trace still counts them: {tombstones}");
    }
}

/// The tombstones stay in the memtables, nobody compacts, and a client keeps reading while the replicas purge. With
/// the soak key `full`, they exceed the default guardrail, and the test waits out `gc_grace_seconds = 60`.
#[tokio::test(flavor = "multi_thread")]
async fn a_queue_becomes_readable_after_its_lateness_is_lowered() {
    let is_full = soak::is_set("full");
    let (rows, guardrails, patience) = match is_full {
        true => (101_000, "", SOAK_PATIENCE),
        false => (6_000, "tombstones_warn = 100\ntombstones_max = 500\n", 3 * PATIENCE),
    };
    let cluster = Cluster::start_with(1, Settings { guardrails: guardrails.to_owned(), ..fast() }).await;
    let door = cluster.door(1);
    door.execute(statement(TABLE, Quorum)).await.unwrap();
    let clustering = |row| vec![value(Kind::Integer(row))];
    let inserts = (0..=rows).map(|row| Op::Insert(RowWrite { clustering: clustering(row), cells: Vec::new() }));
    let deletions = (0..rows).map(|row| Op::DeleteRow(RowRef { clustering: clustering(row) }));
    let (inserts, deletions): (Vec<Op>, Vec<Op>) = (inserts.collect(), deletions.collect());
    for ops in inserts.chunks(10_000).chain(deletions.chunks(10_000)) {
        let changes = ops.iter().cloned().map(|op| Change { op: Some(op), ..Change::default() }).collect();
        let mutation = Mutation { table: table(), partition: vec![value(Kind::Text("q".to_owned()))], changes };
        door.mutate(MutateRequest { options: options(Quorum), mutation: Some(mutation) }).await.unwrap();
    }
    let head = || read(slice("q", Vec::new()));
    assert_eq!(door.read_page(head()).await.unwrap_err().status_code(), Code::FailedPrecondition);

    let altered = door.execute(statement("ALTER TABLE app.t WITH gc_grace_seconds = 60", Quorum)).await.unwrap();
    assert!(altered.warnings.iter().all(|warning| !warning.contains("no effect")), "{altered:?}");
    let described = door.describe().await.unwrap().tables.into_iter().find(|table| table.name == "t").unwrap();
    assert_eq!(described.options.unwrap().lateness_s, Some(60));
    if !is_full {
        door.apply("ALTER TABLE app.t WITH lateness = 1 AND timestamps = 'bounded'").await.unwrap();
    }
    let mut polls = tokio::time::interval(Duration::from_secs(1));
    let page = until_within(patience, "the partition is readable", async || {
        polls.tick().await;
        door.read_page(head()).await.map_err(|error| error.message)
    })
    .await;
    assert_eq!(page.rows.len(), 1);
    if is_full {
        return;
    }

    let old = || statement("INSERT INTO app.t (p, c) VALUES ('old', 1) USING TIMESTAMP 1700000000000000", Quorum);
    assert!(door.execute(old()).await.unwrap_err().message.contains("lateness of 1 s"));
    door.apply("ALTER TABLE app.t WITH lateness = 2000000000").await.unwrap();
    until("the old write is accepted", async || door.execute(old()).await.map_err(|error| error.message)).await;
}

/// A gRPC status travels in HTTP headers, which hold far less than the longest key.
#[tokio::test(flavor = "multi_thread")]
async fn the_refusal_of_a_partition_with_a_long_key_reaches_the_client() {
    let (cluster, client) = start("tombstones_warn = 1\ntombstones_max = 1\n").await;
    let key = "é".repeat(30_000);
    for row in 0..2 {
        client.delete("app.t").key("p", key.as_str()).key("c", row).send().await.unwrap();
    }
    let error = cluster.door(1).read_page(read(slice(&key, Vec::new()))).await.unwrap_err();
    assert_eq!(error.status_code(), Code::FailedPrecondition, "{error:?}");
    assert!(matches!(error.kind(), Some(Detail::Limit(limit)) if limit.found == 2), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inverted_clustering_range_gets_a_warning_and_a_token_range_is_refused() {
    let (cluster, client) = start("").await;
    client.insert("app.t").value("p", "p").value("c", 3).send().await.unwrap();
    let range = |from, to| {
        let (from, to) = (vec![value(Kind::Integer(from))], vec![value(Kind::Integer(to))]);
        ClusteringRange { from, to, ..ClusteringRange::default() }
    };
    let scan = |ranges| Target::Scan(TokenScan { ranges, ..TokenScan::default() });
    let tokens = TokenScan { after_token: Some(5), up_to_token: Some(-5), ranges: Vec::new() };
    for (target, rows, warning) in [
        (slice("p", vec![range(1, 5), range(3, 3)]), 1, None),
        (slice("p", vec![range(5, 1)]), 0, Some("app.t: clustering range 0 ends before it begins")),
        (scan(vec![range(1, 5), range(9, 7)]), 1, Some("app.t: clustering range 1 ends before it begins")),
    ] {
        let page = cluster.door(1).read_page(read(target)).await.unwrap();
        assert_eq!((page.rows.len(), page.warnings.len()), (rows, usize::from(warning.is_some())), "{page:?}");
        assert!(warning.is_none_or(|warning| page.warnings[0].starts_with(warning)), "{page:?}");
    }

    let error = cluster.door(1).read_page(read(Target::Scan(tokens))).await.unwrap_err();
    assert!(error.status_code() == Code::InvalidArgument && error.message.contains("wrap around"), "{error:?}");
}
