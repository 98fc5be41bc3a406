//! Counters: nothing is counted twice, and nothing that was acknowledged is lost.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use tokio::task::JoinSet;
use trefoil_client::{Client, Outcome};
use trefoil_proto::v1::Consistency::{self, All, One, Quorum};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    BatchRequest, CounterAdd, Error, IncrementRequest, MutateRequest, Options, WholePartition, WriteResult,
};
use trefoil_server::config::Config;
use trefoil_server::node::{Node, NodeSettings};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use crate::cluster::{Cluster, ZONES};
use crate::door::{Door, answer, options, read_request, statement, table, timed, value, write_request};
use crate::load::{Fate, KV, Load};
use crate::process::{Place, Settings, settings_text};
use crate::proxy::Proxies;
use crate::restore_refusals::expect;
use crate::voters::{image, put_back};
use crate::wait::{PATIENCE, until};

/// The table of these tests, in the place of `app.kv`.
pub const TABLE: &str = "CREATE TABLE app.kv (k bigint PRIMARY KEY, v counter)";

async fn start(nodes_per_zone: usize) -> Cluster {
    let cluster = Cluster::start(nodes_per_zone).await;
    cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    cluster.door(2).apply(TABLE).await.unwrap();
    cluster
}

pub fn request(key: i64, add: i64, level: Consistency) -> IncrementRequest {
    IncrementRequest {
        options: options(level),
        table: table(),
        partition: vec![value(Kind::Integer(key))],
        clustering: Vec::new(),
        adds: vec![CounterAdd { column: "v".to_owned(), add }],
    }
}

pub async fn increment(door: &Door, request: IncrementRequest) -> Result<WriteResult, Error> {
    answer(door.data().increment_counters(timed(request)).await)
}

/// Adders through all nodes at once, each through a node of its own, replica or not: every addition counts once.
#[tokio::test(flavor = "multi_thread")]
async fn additions_through_all_nodes_count_once_each() {
    let cluster = start(2).await;
    let mut adders = JoinSet::new();
    for adder in 0..12i64 {
        let door = cluster.door(1 + (adder % 6) as u32);
        adders.spawn(async move {
            for round in 0..40 {
                for key in 0..3 {
                    increment(&door, request(key, adder - round % 3, Quorum)).await.unwrap();
                }
            }
        });
    }
    while let Some(done) = adders.join_next().await {
        done.unwrap();
    }
    let expected: i64 = (0..12).flat_map(|adder| (0..40).map(move |round| adder - round % 3)).sum();
    for id in cluster.ids() {
        for key in 0..3 {
            assert_eq!(cluster.door(id).read(key, Quorum).await.unwrap(), Some(expected), "key {key} by {id}");
        }
    }
}

/// B029: after a crash a node counted on in its old shard, with clocks that were used before, and additions vanished. Here
/// every run has a shard of its own. Nodes are killed in turns, and all at once, while clients add; the value is never less
/// than what was acknowledged, and never more than that and what nobody can know of (B011: nothing is sent twice).
#[tokio::test(flavor = "multi_thread")]
async fn b029_a_counter_survives_kills_of_every_node() {
    let mut cluster = start(1).await;
    let load = Load::new(PATIENCE);
    for adder in 0..9u32 {
        let client = Client::builder(cluster.endpoints()).zone(["a", "b", "c"][adder as usize % 3]).consistency(Quorum);
        let client = client.connect().await.unwrap();
        load.spawn(|load| async move {
            while load.is_running() {
                let result = client.increment(KV).key("k", 1).add("v", 1).send().await;
                load.ledger(KV).increment(1, Fate::of(&result, trefoil_client::Error::outcome));
                if result.is_ok() {
                    load.count();
                }
            }
        });
    }
    for round in 0..2 {
        for id in cluster.ids() {
            load.advance(100).await;
            cluster.kill(id);
            if round == 1 {
                load.advance(100).await;
            }
            cluster.start_one(id).await;
        }
        load.advance(100).await;
        cluster.kill_all();
        cluster.start_all().await;
    }
    load.advance(100).await;
    load.stop().await;
    cluster.whole().await;
    let first = cluster.door(1).read(1, All).await.unwrap().unwrap();
    load.ledger(KV).check(1, Some(first)).unwrap();
    for id in cluster.ids() {
        for level in [Quorum, All] {
            assert_eq!(cluster.door(id).read(1, level).await.unwrap(), Some(first), "by {id}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_count_after_a_rollback_that_the_peers_notice() {
    let mut cluster = start(1).await;
    increment(&cluster.door(1), request(1, 1, All)).await.unwrap();

    cluster.terminate(1).await;
    let image = image(&cluster, 1);
    cluster.start_one(1).await;
    cluster.whole().await;
    increment(&cluster.door(1), request(1, 10, All)).await.unwrap();

    cluster.terminate(1).await;
    put_back(&cluster, 1, &image);
    cluster.start_one(1).await;
    cluster.whole().await;
    increment(&cluster.door(1), request(1, 100, All)).await.unwrap();
    assert_eq!(cluster.door(2).read(1, All).await.unwrap(), Some(111));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_removes_the_shards_that_version_0_1_2_has_kept() {
    let mut cluster = start(1).await;
    let path = cluster.node(1).data_directory().join("counters");
    cluster.terminate(1).await;
    assert!(!path.exists());

    let digits = include_str!("../golden/data/v5/kept-shards.hex").split_whitespace();
    fs::write(&path, digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect::<Vec<_>>()).unwrap();
    cluster.start_one(1).await;
    assert!(!path.exists());
}

/// Starts the node of a place in this process, on a disk of memory, whether or not another one is there to tell it what
/// it has forgotten.
async fn start_on(disk: &MemoryVfs, place: &Place, places: &[Place]) -> Node {
    let settings = Settings { vnodes: 16, replication: "start_alone = true\n".to_owned(), ..Settings::default() };
    let config = Config::parse(&settings_text(place, places, &settings), Path::new("/")).unwrap();
    let mut settings = NodeSettings::new(&config);
    // Less than files of settings allow, since it is memory.
    settings.store.segment_bytes = 8 << 20;
    Node::start(settings, Arc::new(disk.clone())).await.unwrap()
}

/// Waits until all of them see each other.
async fn see_each_other(places: &[Place]) {
    for place in places {
        until("all nodes see each other", async || {
            let topology = Door::new(place.client).ring().await.map_err(|error| error.message)?;
            let alive = topology.nodes.iter().filter(|node| node.alive || node.on_probation).count();
            if alive == places.len() { Ok(()) } else { Err(format!("{alive} are alive")) }
        })
        .await;
    }
}

/// B029 as it happened there: the table is not synced before it is acknowledged, the power goes, and the node has
/// forgotten what it added and the others have. It starts without them, counts from nothing, and both sums must be
/// there in the end.
#[tokio::test(flavor = "multi_thread")]
async fn b029_what_a_node_has_added_and_forgotten_is_not_counted_over() {
    let places: Vec<Place> = ZONES.iter().map(|zone| Place::new(*zone)).collect();
    let mut disks: Vec<MemoryVfs> = ZONES.iter().map(|_| MemoryVfs::new()).collect();
    disks.iter().for_each(|disk| disk.create_dir(Path::new("/data")).unwrap());
    let door = |at: usize| Door::new(places[at].client);
    let mut nodes = join_all((0..3).map(|at| start_on(&disks[at], &places[at], &places))).await;
    see_each_other(&places).await;
    door(0).apply("CREATE KEYSPACE app").await.unwrap();
    door(0).apply(&format!("{TABLE} WITH durability = 'periodic'")).await.unwrap();
    for key in 0..10 {
        for _ in 0..2 {
            increment(&door(0), request(key, 20, All)).await.unwrap();
        }
        disks[0].power_off_at(disks[0].operations() + 1);
        for node in nodes.drain(..) {
            // The first one cannot write what it holds: that is what is wanted.
            let _ = node.stop().await;
        }
        // Of what was not synced nothing is left.
        disks = disks.iter().map(MemoryVfs::image).collect();
        nodes.push(start_on(&disks[0], &places[0], &places).await);
        let left = until("it serves alone", async || door(0).read(key, One).await.map_err(|error| error.message)).await;
        increment(&door(0), request(key, 5, One)).await.unwrap();
        nodes.extend(join_all((1..3).map(|at| start_on(&disks[at], &places[at], &places))).await);
        see_each_other(&places).await;
        for at in 0..3 {
            let read = async || door(at).read(key, All).await.map_err(|error| error.message);
            assert_eq!(until("all replicas answer", read).await, Some(45), "by node {}", at + 1);
        }
        if left != Some(40) {
            for node in nodes {
                node.stop().await.unwrap();
            }
            return;
        }
        println!("key {key}: the log was synced just before the power went");
    }
    panic!("the power never took anything");
}

/// B110: what cannot be met is refused before anything is done; and with one replica dead everything goes on.
#[tokio::test(flavor = "multi_thread")]
async fn b110_additions_without_a_quorum_are_refused_at_once_and_count_nothing() {
    let mut cluster = start(1).await;
    increment(&cluster.door(1), request(1, 5, All)).await.unwrap();
    cluster.kill(3);
    cluster.settled().await;
    for _ in 0..20 {
        increment(&cluster.door(1), request(1, 1, Quorum)).await.unwrap();
    }
    let refused = increment(&cluster.door(1), request(1, 100, All)).await.unwrap_err();
    assert_eq!((refused.status_code(), refused.outcome()), (tonic::Code::Unavailable, Outcome::NotApplied));
    assert_eq!(cluster.door(2).read(1, Quorum).await.unwrap(), Some(25));
}

/// Whatever counters do not have is refused by its name.
#[tokio::test(flavor = "multi_thread")]
async fn what_counters_do_not_have_is_refused() {
    let cluster = start(1).await;
    let door = cluster.door(2);
    let refused = async |request: IncrementRequest| increment(&door, request).await.unwrap_err().message;
    let with_timestamp = IncrementRequest {
        options: Some(Options { default_timestamp_us: Some(1), ..Options::default() }),
        ..request(1, 1, All)
    };
    assert!(refused(with_timestamp).await.contains("counters take no timestamp"));
    assert!(
        refused(IncrementRequest { adds: Vec::new(), ..request(1, 1, All) })
            .await
            .contains("the increment names no counter")
    );
    let named = |column: &str| CounterAdd { column: column.to_owned(), add: 1 };
    let adds = |adds: Vec<CounterAdd>| IncrementRequest { adds, ..request(1, 1, All) };
    assert!(refused(adds(vec![named("x")])).await.contains("there is no such column"));
    assert!(refused(adds(vec![named("k")])).await.contains("is not a counter"));
    assert!(refused(adds(vec![named("v"), named("v")])).await.contains("is named twice"));
    let inserted = door.mutate(write_request(1, 1, All)).await.unwrap_err();
    assert!(inserted.message.contains("rows of counters are not inserted"), "{inserted:?}");
    for (statement, words) in [
        ("ALTER TABLE app.kv ADD w int", "all non-key columns must be counters"),
        ("ALTER TABLE app.kv WITH default_time_to_live = 5", "cannot have a TTL"),
        ("CREATE TABLE app.t (k int PRIMARY KEY, a int, b counter)", "all non-key columns must be counters"),
    ] {
        let error = cluster.door(1).apply(statement).await.unwrap_err();
        assert!(matches!(error.kind(), Some(Detail::Invalid(_))) && error.message.contains(words), "{error:?}");
    }
    cluster.door(1).apply("ALTER TABLE app.kv ADD w counter").await.unwrap();
    increment(&door, request(1, 7, All)).await.unwrap();
    assert_eq!(door.read(1, All).await.unwrap(), Some(7));
    let client = Client::builder(cluster.endpoints()).consistency(All).connect().await.unwrap();
    let deletion = || client.delete("app.kv").key("k", 1);
    let dated = deletion().timestamp_us(now_us()).send().await.unwrap_err();
    assert!(dated.to_string().contains("counters take no timestamp"), "{dated}");
    let mutations = Vec::from_iter(delete_request(1, None).mutation);
    let logged = door.data().logged_batch(timed(BatchRequest { options: options(All), mutations })).await;
    assert!(answer(logged).unwrap_err().message.contains("a logged batch cannot change counters"));
    assert_eq!(door.read(1, All).await.unwrap(), Some(7));

    deletion().send().await.unwrap();
    assert_eq!(door.read_page(read_request(1, All)).await.unwrap().rows.len(), 0);
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

/// Deletes a partition of `app.kv` at QUORUM, with the timestamp that a client adds unasked.
fn delete_request(key: i64, default_timestamp_us: Option<i64>) -> MutateRequest {
    let mut request = write_request(key, 0, Quorum);
    request.mutation.as_mut().unwrap().changes[0].op = Some(Op::DeletePartition(WholePartition {}));
    request.options.as_mut().unwrap().default_timestamp_us = default_timestamp_us;
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clock_of_a_deleting_client_decides_nothing() {
    let cluster = start(2).await;
    let door = |turn: i64| cluster.door(1 + (turn % 6) as u32);
    for (key, skew_us) in (0..24).zip([-50_000, 50_000, -50_000, 3_600_000_000, -50_000].into_iter().cycle()) {
        increment(&door(key), request(key, 10, Quorum)).await.unwrap();
        door(key / 2).mutate(delete_request(key, Some(now_us() + skew_us))).await.unwrap();
        increment(&door(key / 3), request(key, 1, Quorum)).await.unwrap();
        assert_eq!(door(key).read(key, Quorum).await.unwrap(), Some(1), "the client is {skew_us} µs ahead");
    }
}

const HITS: &str = "CREATE TABLE app.hits (k int, c int, n counter, s counter STATIC, PRIMARY KEY (k, c))";

/// The deleted columns and rows of `app.hits`, and whether that includes `n` of row 1 and `s`.
const DELETIONS: [(&str, &str, [bool; 2]); 7] = [
    ("", "", [true, true]),
    ("", "AND c = 1", [true, false]),
    ("", "AND c > 0", [true, false]),
    ("", "AND c > 1", [false, false]),
    ("", "AND c < 1", [false, false]),
    ("n", "AND c = 1", [true, false]),
    ("s", "", [false, true]),
];

/// A cluster at this level in which nodes 1 and 3 miss each other's writes. The clock of node 1 is 200 ms ahead.
async fn start_apart(level: u32) -> (Cluster, Proxies) {
    let replication = "report_ms = 60000\n".to_owned();
    let mut cluster = Cluster::prepare(1, Settings { replication, ..Settings::default() });
    let proxies = Proxies::between(&cluster.places()).await;
    for id in cluster.ids() {
        let (name, routes) = proxies.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
        cluster.node_mut(id).set_variable("TREFOIL_FOUNDING_LEVEL", &level.to_string());
    }
    cluster.node_mut(1).set_variable("TREFOIL_CLOCK_OFFSET_MS", "200");
    cluster.begin().await;
    cluster.door(1).apply(HITS).await.unwrap();
    cluster.whole().await;

    proxies.cut(1, 3);
    proxies.cut(3, 1);
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.sees_alive(3, &[2, 3].into()).await;
    (cluster, proxies)
}

async fn run(door: &Door, text: String) -> Result<(), Error> {
    let warnings = door.execute(statement(&text, Quorum)).await?.warnings;
    assert!(warnings.is_empty(), "{text}: {warnings:?}");
    Ok(())
}

/// Adds to `n` of row 1, and then to `s`.
async fn add_to_both(door: &Door, key: usize, amount: i64) -> [Result<(), Error>; 2] {
    let regular = run(door, format!("UPDATE app.hits SET n = n + {amount} WHERE k = {key} AND c = 1")).await;
    [regular, run(door, format!("UPDATE app.hits SET s = s + {amount} WHERE k = {key}")).await]
}

/// `n` of row 1 and `s`, with 0 for none.
async fn read_both(cluster: &Cluster, key: usize, level: Consistency) -> [i64; 2] {
    let client = Client::builder([cluster.endpoints().remove(1)]).consistency(level).connect().await.unwrap();
    let rows = client.query(format!("SELECT n, s FROM app.hits WHERE k = {key}")).all().await.unwrap();
    ["n", "s"].map(|name| rows.first().and_then(|row| row.get::<Option<i64>>(name).unwrap()).unwrap_or(0))
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_count_again_after_a_deletion_that_their_coordinator_has_missed() {
    let (mut cluster, proxies) = start_apart(7).await;
    let mut expected = Vec::new();
    for (deleter, adder) in [(1, 3), (3, 1)] {
        let (deleter, adder) = (cluster.door(deleter), cluster.door(adder));
        for (columns, rows, is_deleted) in DELETIONS {
            // The first deletion is of rows that never existed.
            let key = expected.len();
            for amount in [100, 10] {
                run(&deleter, format!("DELETE {columns} FROM app.hits WHERE k = {key} {rows}")).await.unwrap();
                assert_eq!(add_to_both(&adder, key, amount).await, [Ok(()), Ok(())]);
            }
            assert_eq!(add_to_both(&deleter, key, 1).await, [Ok(()), Ok(())]);

            expected.push(is_deleted.map(|is_deleted| if is_deleted { 11 } else { 111 }));
            assert_eq!(read_both(&cluster, key, Quorum).await, expected[key], "DELETE {columns} {rows}");
        }
    }

    proxies.mend();
    cluster.door(2).flush(2).await;
    cluster.kill_all();
    cluster.start_all().await;
    cluster.whole().await;
    for (key, counts) in expected.into_iter().enumerate() {
        assert_eq!(read_both(&cluster, key, All).await, counts, "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_of_deleted_counters_are_refused_until_the_upgrade_is_finished() {
    let (cluster, proxies) = start_apart(6).await;
    let (deleter, adder) = (cluster.door(1), cluster.door(3));
    for (key, (columns, rows, is_deleted)) in DELETIONS.into_iter().enumerate() {
        assert_eq!(add_to_both(&adder, key, 100).await, [Ok(()), Ok(())]);
        run(&deleter, format!("DELETE {columns} FROM app.hits WHERE k = {key} {rows}")).await.unwrap();

        let refusals = add_to_both(&adder, key, 10).await.map(Result::err);
        assert_eq!(refusals.each_ref().map(Option::is_some), is_deleted, "DELETE {columns} {rows}");
        for refusal in refusals.into_iter().flatten() {
            assert_eq!(refusal.outcome(), Outcome::NotApplied);
            assert!(refusal.message.contains("trefoil upgrade finish"), "{refusal:?}");
        }
    }

    proxies.mend();
    cluster.settled().await;
    expect(&cluster, "upgrade finish", 0, &["level 7"]).await;
    for (key, (columns, rows, is_deleted)) in DELETIONS.into_iter().enumerate() {
        assert_eq!(add_to_both(&adder, key, 1).await, [Ok(()), Ok(())]);
        let expected = is_deleted.map(|is_deleted| if is_deleted { 1 } else { 111 });
        assert_eq!(read_both(&cluster, key, All).await, expected, "DELETE {columns} {rows}");

        // A deletion removes the shards of both levels.
        run(&deleter, format!("DELETE FROM app.hits WHERE k = {key}")).await.unwrap();
        assert_eq!(read_both(&cluster, key, All).await, [0, 0]);
    }
}
