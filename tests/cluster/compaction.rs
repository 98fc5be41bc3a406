//! Compaction on every node: it follows the options of a table, tells of itself, and can be asked for.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    CellWrite, Change, CompactRequest, CompactionRequest, FlushRequest, MutateRequest, Mutation, NodeCompaction,
    ReadRequest, RowWrite, Slice, TableRef,
};

use crate::cluster::Cluster;
use crate::door::{Door, answer, options, table, timed, value};
use crate::process::{Settings, get, settings_text};
use crate::wait::until;

/// A table for values that take room.
pub const BIG: &str = "CREATE TABLE app.big (p int, c int, b blob, PRIMARY KEY (p, c))";

/// So many rows are in each partition that is written to it, of so many bytes each.
const BIG_ROWS: i64 = 128;
const BIG_ROW_BYTES: u64 = 4 << 10;

pub fn big() -> Option<TableRef> {
    Some(TableRef { keyspace: "app".to_owned(), name: "big".to_owned(), ..TableRef::default() })
}

/// Writes a partition of `app.big` that does not compress. `ttl_s` as in [`Change`].
pub async fn write_big(door: &Door, partition: i64, ttl_s: Option<u32>) {
    let mut random = StdRng::seed_from_u64(partition as u64);
    let changes = (0..BIG_ROWS).map(|row| {
        let bytes: Vec<u8> = (0..BIG_ROW_BYTES / 8).flat_map(|_| random.random::<u64>().to_le_bytes()).collect();
        let cells = vec![CellWrite::set("b", value(Kind::Blob(bytes.into())))];
        let insert = RowWrite { clustering: vec![value(Kind::Integer(row))], cells };
        Change { op: Some(Op::Insert(insert)), ttl_s, ..Change::default() }
    });
    let changes = changes.collect();
    let mutation = Mutation { table: big(), partition: vec![value(Kind::Integer(partition))], changes };
    door.mutate(MutateRequest { options: options(All), mutation: Some(mutation) }).await.unwrap();
}

/// How many rows of a partition of `app.big` a node shows.
pub async fn rows_of_big(door: &Door, partition: i64) -> usize {
    let slice = Slice { partition: vec![value(Kind::Integer(partition))], ranges: Vec::new() };
    let target = Some(Target::Slice(slice));
    let request = ReadRequest { options: options(One), table: big(), target, ..ReadRequest::default() };
    door.read_page(request).await.unwrap().rows.len()
}

async fn compaction(door: &Door) -> Vec<NodeCompaction> {
    let request = timed(CompactionRequest::default());
    answer(ClusterClient::new(door.channel()).compaction(request).await).unwrap().nodes
}

/// Files of the table on each node that answers.
fn files(nodes: &[NodeCompaction]) -> Vec<u64> {
    nodes.iter().filter(|node| node.error.is_empty()).flat_map(|node| node.tables.iter().map(|of| of.files)).collect()
}

/// Waits until each node has one.
async fn one_file(door: &Door) {
    until("every node has one file", async || match files(&compaction(door).await) {
        one if one == [1, 1, 1] => Ok(()),
        more => Err(format!("{more:?} files")),
    })
    .await;
}

/// The numbers of `/metrics`, by name and labels.
async fn metrics(cluster: &Cluster, id: u32) -> BTreeMap<String, f64> {
    let text = get(cluster.node(id).place.http, "/metrics").await.unwrap();
    let numbers = text.lines().filter_map(|line| line.strip_prefix("trefoil_")?.rsplit_once(' '));
    numbers.filter_map(|(name, number)| Some((name.to_owned(), number.parse().ok()?))).collect()
}

/// What a node shows of its files of `app.kv`: their number, and how many times as much is read, written and stored.
async fn amplification(cluster: &Cluster, id: u32) -> [f64; 4] {
    let shown = metrics(cluster, id).await;
    ["sstables", "read_amplification", "write_amplification", "space_amplification"]
        .map(|name| shown[&format!("table_{name}{{table=\"app.kv\"}}")])
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_merged_by_themselves_and_on_demand_and_a_dead_node_is_named() {
    let mut cluster = Cluster::start(1).await;
    let mut client = ClusterClient::new(cluster.door(1).channel());
    for value in 1..=2 {
        cluster.door(1).write(1, value, All).await.unwrap();
        answer(client.flush(timed(FlushRequest::default())).await).unwrap();
    }
    let reported = compaction(&cluster.door(2)).await;
    assert_eq!((reported.len(), files(&reported)), (3, vec![2, 2, 2]), "{reported:?}");
    assert!(
        reported.iter().all(|node| node.tables[0].table == "kv" && node.tables[0].read_amplification == 2),
        "{reported:?}"
    );
    for id in cluster.ids() {
        let [files, read, write, space] = amplification(&cluster, id).await;
        assert_eq!((files, read, write), (2.0, 2.0, 1.0), "node {id}");
        // Both hold the same row, in about as many bytes.
        assert!((1.8..=2.0).contains(&space), "node {id}: {space}");
        let shown = metrics(&cluster, id).await;
        let idle = ["compactions_running", "compaction_backlog_files", "compaction_backlog_bytes", "compactions_total"];
        assert_eq!(idle.map(|name| shown[name]), [0.0; 4], "node {id}");
    }

    // Two are not enough for the strategy; whoever asks gets one.
    answer(client.compact(timed(CompactRequest { table: table(), nodes: Vec::new() })).await).unwrap();
    one_file(&cluster.door(3)).await;
    for id in cluster.ids() {
        until("the metrics tell of the merge", async || {
            let [files, read, write, space] = amplification(&cluster, id).await;
            // Two files were flushed, and about one more was written.
            let is_reported = (files, read, space) == (1.0, 1.0, 1.0) && (1.3..1.7).contains(&write);
            if is_reported { Ok(()) } else { Err(format!("node {id}: {files} {read} {write} {space}")) }
        })
        .await;
    }

    // Four are.
    for value in 3..=5 {
        cluster.door(1).write(1, value, All).await.unwrap();
        answer(client.flush(timed(FlushRequest::default())).await).unwrap();
    }
    one_file(&cluster.door(3)).await;
    assert_eq!(cluster.door(2).read(1, All).await.unwrap(), Some(5));

    cluster.kill(3);
    cluster.sees_alive(1, &[1, 2].into()).await;
    let reported = compaction(&cluster.door(1)).await;
    assert_eq!((files(&reported), reported[2].error.as_str()), (vec![1, 1], "it is down or unreachable"));
}

/// Six MiB at one MiB a second take a while, in which the metrics tell how far it is and what is left.
#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_under_way_shows_its_progress() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let places = cluster.places();
    for id in cluster.ids() {
        let node = cluster.node(id);
        let text = settings_text(&node.place, &places, cluster.settings());
        node.configure(&(text + "[compaction]\nmib_per_s = 1\n"));
    }
    cluster.begin().await;
    let door = cluster.door(1);
    door.apply(BIG).await.unwrap();
    for file in 0..2 {
        for partition in 0..6 {
            write_big(&door, 6 * file + partition, None).await;
        }
        door.flush(1).await;
    }
    let mut client = ClusterClient::new(door.channel());
    answer(client.compact(timed(CompactRequest { table: big(), nodes: vec![1] })).await).unwrap();
    let mut seen = 0.0;
    for _ in 0..2 {
        let shown = until("more was read", async || {
            let shown = metrics(&cluster, 1).await;
            let read = shown["compaction_running_bytes_read"];
            if read > seen { Ok(shown) } else { Err(format!("{read} bytes, {seen} before")) }
        })
        .await;
        seen = shown["compaction_running_bytes_read"];
        let bytes = shown["compaction_running_bytes"];
        assert!(bytes > (12 * BIG_ROWS as u64 * BIG_ROW_BYTES) as f64 && seen <= bytes, "{seen} of {bytes}");
        assert_eq!((shown["compactions_running"], shown["compaction_backlog_files"]), (1.0, 2.0));
        assert_eq!(shown["compaction_backlog_bytes"], bytes - seen);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_dropped_or_truncated_before_its_compaction_logs_no_error() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node(1).add_settings("[compaction]\nmib_per_s = 1\nthreads = 1\n");
    cluster.begin().await;
    let door = cluster.door(1);
    door.apply(BIG).await.unwrap();
    door.apply("CREATE TABLE app.dropped (k int PRIMARY KEY)").await.unwrap();
    door.apply("CREATE TABLE app.truncated (k int PRIMARY KEY)").await.unwrap();
    for file in 0..2 {
        for partition in 0..6 {
            write_big(&door, 6 * file + partition, None).await;
        }
        door.write(1, file, All).await.unwrap();
        door.flush(1).await;
    }

    // The requests wait in this order, while `big` occupies the only thread.
    let mut client = ClusterClient::new(door.channel());
    for name in ["big", "dropped", "truncated", "kv"] {
        let table = big().map(|big| TableRef { name: name.to_owned(), ..big });
        answer(client.compact(timed(CompactRequest { table, nodes: vec![1] })).await).unwrap();
    }
    for statement in ["DROP TABLE app.dropped", "TRUNCATE app.truncated", "DROP TABLE app.big"] {
        door.apply(statement).await.unwrap();
    }

    until("the last request is done", async || match files(&compaction(&door).await[..1]) {
        one if one == [1] => Ok(()),
        more => Err(format!("{more:?} files")),
    })
    .await;
    let log = cluster.node(1).log();
    assert!(!log.contains("a compaction failed"), "{log}");
}

/// What is written without a time to live has that of its table, as it is then; what has expired so leaves the files.
#[tokio::test(flavor = "multi_thread")]
async fn rows_expire_by_the_default_of_their_table_and_leave_its_files() {
    let cluster = Cluster::start(1).await;
    let door = cluster.door(1);
    let expires = async |partition: i64| {
        for id in cluster.ids() {
            until("the rows expire", async || match rows_of_big(&cluster.door(id), partition).await {
                0 => Ok(()),
                rows => Err(format!("node {id} shows {rows} of partition {partition}")),
            })
            .await;
        }
    };
    let set_default = async |ttl_s: u32| {
        door.apply(&format!("ALTER TABLE app.big WITH default_time_to_live = {ttl_s}")).await.unwrap();
    };
    door.apply(&format!("{BIG} WITH default_time_to_live = 1")).await.unwrap();
    write_big(&door, 1, None).await;
    write_big(&door, 2, Some(0)).await;
    expires(1).await;
    set_default(86_400).await;
    write_big(&door, 3, None).await;
    set_default(1).await;
    write_big(&door, 4, None).await;
    expires(4).await;
    for partition in [2, 3] {
        assert_eq!(rows_of_big(&door, partition).await, BIG_ROWS as usize, "partition {partition}");
    }

    let partition_bytes = BIG_ROWS as u64 * BIG_ROW_BYTES;
    let bytes = async || compaction(&door).await[0].tables.iter().map(|table| table.bytes).sum::<u64>();
    door.flush(1).await;
    assert!(bytes().await > 4 * partition_bytes, "nothing has gone yet");
    let mut client = ClusterClient::new(door.channel());
    until("what has expired leaves the files", async || {
        // Compactions use the trusted time, which may lag behind the time by which reads saw the rows expire.
        answer(client.compact(timed(CompactRequest { table: big(), nodes: vec![1] })).await).unwrap();
        match bytes().await {
            left if left < 3 * partition_bytes => Ok(()),
            left => Err(format!("{left} bytes")),
        }
    })
    .await;
}
