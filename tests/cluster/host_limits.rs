//! A node within the limits of its host: file descriptors, files truncated under it, and memory for keyspaces.

use std::fs::OpenOptions;
use std::net::SocketAddr;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Code;
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{MutateRequest, ReadRequest, TableRef};

use crate::cluster::Cluster;
use crate::damaged::file_of;
use crate::door::{Door, read_request, write_request};
use crate::process::{Settings, get, settings_text};
use crate::restore::{Past, empty, over, text};
use crate::wait::until;

/// One node, started after `ulimit` with these arguments.
async fn limited(ulimit: &str) -> Cluster {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.node_mut(1).set_ulimit(ulimit);
    cluster.begin().await;
    cluster
}

async fn metric(cluster: &Cluster, id: u32, name: &str) -> f64 {
    let text = until("the HTTP port answers", async || match get(cluster.node(id).place.http, "/metrics").await {
        Ok(text) if !text.is_empty() => Ok(text),
        other => Err(format!("{other:?}")),
    })
    .await;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("{name} is not in\n{text}")).parse().unwrap()
}

fn table(number: i64) -> Option<TableRef> {
    Some(TableRef { keyspace: "app".to_owned(), name: format!("t{number}"), ..TableRef::default() })
}

fn write(number: i64, key: i64) -> MutateRequest {
    let mut request = write_request(key, number, One);
    request.mutation.as_mut().unwrap().table = table(number);
    request
}

/// Calls `step` for every table, several at a time.
async fn for_tables<F: Future<Output = ()> + Send + 'static>(door: &Door, tables: i64, step: impl Fn(Door, i64) -> F) {
    let mut steps = JoinSet::new();
    for number in 0..tables {
        steps.spawn(step(door.clone(), number));
        if steps.len() == 16 {
            steps.join_next().await.unwrap().unwrap();
        }
    }
    steps.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_sstables_than_descriptors_are_written_read_and_opened_again() {
    const TABLES: i64 = 400;
    const FLUSHES: i64 = 3;
    let mut cluster = limited("-n 1024").await;
    let door = cluster.door(1);
    for number in 0..TABLES {
        door.apply(&format!("CREATE TABLE app.t{number} (k bigint PRIMARY KEY, v bigint)")).await.unwrap();
    }
    for key in 0..FLUSHES {
        for_tables(&door, TABLES, |door, number| async move { drop(door.mutate(write(number, key)).await.unwrap()) })
            .await;
        let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
        until("all memtables are flushed", async || client.flush(None).await.map(drop).map_err(text)).await;
    }
    for _ in ["before the restart", "after it"] {
        assert_eq!(metric(&cluster, 1, "trefoil_sstables").await, (TABLES * FLUSHES) as f64);
        for_tables(&cluster.door(1), TABLES, |door, number| async move {
            for key in 0..FLUSHES {
                let request = ReadRequest { table: table(number), ..read_request(key, One) };
                assert_eq!(door.read_page(request).await.unwrap().rows.len(), 1, "key {key} of table {number}");
            }
        })
        .await;
        assert_eq!(metric(&cluster, 1, "process_max_fds").await, 1_024.0);
        let open = metric(&cluster, 1, "process_open_fds").await;
        assert!((100.0..512.0).contains(&open), "{open} descriptors");
        cluster.kill(1);
        cluster.start_one(1).await;
    }
    cluster.door(1).write(1, 1, One).await.unwrap();
    cluster.door(1).apply("DROP KEYSPACE app").await.unwrap();
    until("the files of the dropped tables are removed", async || {
        let left = std::fs::read_dir(cluster.node(1).data_directory().join("store/data")).unwrap().count();
        if left == 0 { Ok(()) } else { Err(left) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_soft_limit_is_raised_and_the_process_metrics_are_exported() {
    let now_s = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let before_s = now_s();
    let cluster = limited("-S -n 100").await;
    assert!(metric(&cluster, 1, "process_max_fds").await >= 1_024.0);
    assert!((before_s..now_s()).contains(&metric(&cluster, 1, "process_start_time_seconds").await));
    assert!(metric(&cluster, 1, "process_cpu_seconds_total").await > 0.0);
    if cfg!(target_os = "linux") {
        let resident = metric(&cluster, 1, "process_resident_memory_bytes").await;
        assert!((1e6..metric(&cluster, 1, "process_virtual_memory_bytes").await).contains(&resident), "{resident}");
        assert!(metric(&cluster, 1, "process_threads").await > 5.0);
    }
}

/// Opens idle connections, and waits until the node has closed the last one.
async fn flood(address: SocketAddr, connections: usize) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..connections {
        streams.push(TcpStream::connect(address).await.unwrap());
    }
    let last = streams.last_mut().unwrap();
    until("the node closes a connection beyond its limit", async || match last.read(&mut [0; 64]).await {
        Ok(0) | Err(_) => Ok(()),
        Ok(_) => Err("it is being served"),
    })
    .await;
    streams
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_cannot_take_the_descriptors_that_writes_need() {
    const LIMIT: usize = 256;
    let cluster = limited(&format!("-n {LIMIT}")).await;
    let (door, place) = (cluster.door(1), cluster.node(1).place.clone());
    door.write(0, 0, One).await.unwrap();
    for (key, (port, address)) in (1..).zip([("client", place.client), ("peer", place.peer), ("http", place.http)]) {
        let streams = flood(address, LIMIT).await;
        door.write(key, key, One).await.unwrap();
        door.flush(1).await;
        door.apply(&format!("CREATE TABLE app.t{key} (k bigint PRIMARY KEY, v bigint)")).await.unwrap();
        drop(streams);
        let of_port = async |name: &str| metric(&cluster, 1, &format!("trefoil_{name}{{port=\"{port}\"}}")).await;
        assert!(of_port("connections_refused_total").await > 0.0);
        until("the connections are counted as closed", async || match of_port("connections").await {
            open if open <= 2.0 => Ok(()),
            open => Err(open),
        })
        .await;
        let health = get(place.http, "/healthz").await.unwrap();
        assert!(health.contains(&format!("the {port} port refused connections")), "{health}");
        assert_eq!(cluster.door(1).read(key, One).await.unwrap(), Some(key));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sstable_truncated_while_in_use_is_quarantined_and_rebuilt() {
    const KEYS: i64 = 30;
    let cluster = Cluster::start(1).await;
    for key in 0..KEYS {
        cluster.door(1).write(key, key, All).await.unwrap();
    }
    assert!(metric(&cluster, 1, "trefoil_sstable_index_bytes").await == 0.0);
    // On node 2 a read finds the damage; node 3 is not read, and finds it by the file's length.
    for (id, is_read) in [(2, true), (3, false)] {
        cluster.door(id).flush(id).await;
        assert!(metric(&cluster, id, "trefoil_sstables").await > 0.0);
        let path = file_of(&cluster, id);
        assert_eq!(std::fs::read(&path).unwrap()[8], 4, "the format version in a new cluster");
        OpenOptions::new().write(true).open(&path).unwrap().set_len(0).unwrap();
        for key in (0..KEYS).filter(|_| is_read) {
            assert_eq!(cluster.door(id).read(key, One).await.unwrap(), Some(key));
        }
        until("the log names the file", async || {
            let names_it = |line: &str| line.contains("quarantined") && line.contains(path.to_str().unwrap());
            cluster.node(id).log().lines().any(names_it).then_some(()).ok_or("it does not")
        })
        .await;
        until("all replicas answer again", async || match cluster.door(1).scan(All).await {
            Ok(rows) if rows.len() as i64 == KEYS => Ok(()),
            other => Err(text(other)),
        })
        .await;
    }
    cluster.door(1).flush(1).await;
    assert!(metric(&cluster, 1, "trefoil_sstable_index_bytes").await > 0.0);
}

fn at_most_keyspaces(max: u32) -> Settings {
    Settings { guardrails: format!("keyspaces_max = {max}\n"), ..Settings::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspaces_beyond_the_guardrail_are_refused_and_existing_ones_stay_usable() {
    let mut cluster = Cluster::prepare_in(&["a"], at_most_keyspaces(2));
    cluster.begin().await;
    cluster.door(1).apply("CREATE KEYSPACE second").await.unwrap();
    let refused = cluster.door(1).apply("CREATE KEYSPACE third").await.unwrap_err();
    assert_eq!(refused.status_code(), Code::InvalidArgument);
    let expected = "third: another keyspace exceeds the limit of 2 (guardrails.keyspaces_max)";
    assert!(refused.message.contains(expected), "{refused:?}");
    assert_eq!(metric(&cluster, 1, "trefoil_guardrail_refusals_total{guardrail=\"keyspaces\"}").await, 1.0);
    cluster.door(1).apply("DROP KEYSPACE second").await.unwrap();
    cluster.door(1).apply("CREATE KEYSPACE third").await.unwrap();

    cluster.kill(1);
    let places = cluster.places();
    cluster.node(1).configure(&settings_text(&places[0], &places, &at_most_keyspaces(1)));
    cluster.start_one(1).await;
    let door = cluster.door(1);
    assert!(!door.apply("CREATE KEYSPACE IF NOT EXISTS third").await.unwrap().applied);
    door.apply("CREATE TABLE third.t (k int PRIMARY KEY)").await.unwrap();
    door.write(1, 1, One).await.unwrap();
    door.apply("CREATE KEYSPACE fourth").await.unwrap_err();
}

/// A cluster that was lost comes back whole, whatever the settings of its replacement allow for new keyspaces.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_not_held_to_the_guardrail_on_keyspaces() {
    let past = Past::begin().await;
    for statement in ["CREATE KEYSPACE second", "CREATE TABLE second.t (k int PRIMARY KEY)"] {
        past.cluster.door(1).apply(statement).await.unwrap();
    }
    past.back_up().await;
    let cluster = empty(&past, &["a"], at_most_keyspaces(1)).await;
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    client.run_restore(past.request(What::All(true), When::Cut(true))).await.unwrap();
    over(&client, None).await;
    assert_eq!(cluster.door(1).describe().await.unwrap().keyspaces.len(), 2);
}
