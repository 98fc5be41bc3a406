//! The load that `whole.rs` and `disk_full.rs` share, and the random faults of the latter: nodes are killed, paused,
//! cut off and out of disk, one at a time, while an application writes, deletes and reads.
//!
//! `.ci/run soak chaos-full-disk` injects more faults. A seed repeats their choice, but not the machine's scheduling.
//!
//! Each key belongs to one writer, which numbers what it does to it: the number is the value, and rises with the
//! timestamp. So of two answers it is known which one is older, a deletion included.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use trefoil_proto::v1::Consistency::{One, Quorum};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::{Change, MutateRequest, WholePartition};

use crate::cluster::Cluster;
use crate::door::{Door, table, write_request};
use crate::load::{Fate, KV, Load};
use crate::process::Settings;
use crate::proxy::Proxies;
use crate::soak;
use crate::verify::become_equal;
use crate::wait::SOAK_PATIENCE;

/// The number of faults in the ordinary suite.
const FAULTS: u64 = 12;

/// Kills are listed three times to make them more likely.
const KINDS: [Fault; 8] = [
    Fault::Kill,
    Fault::Stop,
    Fault::Kill,
    Fault::CutOff,
    Fault::CutOneWay,
    Fault::Kill,
    Fault::SlowDisk,
    Fault::DiskFull,
];

const WRITERS: i64 = 8;
const KEYS_PER_WRITER: i64 = 12;

/// One operation in so many deletes its key.
const DELETES_ONE_IN: i64 = 4;

/// The disk of node 3.
const DISK_BYTES: u64 = 160 << 20;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Stop,
    CutOff,
    CutOneWay,
    DiskFull,
    SlowDisk,
}

/// Nothing that was acknowledged is lost and nothing that was deleted comes back, at any time. Once the faults end, all
/// replicas become equal by themselves. Needs a mount namespace.
pub async fn loses_nothing_and_brings_nothing_back() {
    let (faults, seed) = (soak::count("faults", FAULTS), soak::parameter("seed").unwrap_or(1));
    println!("replay with: .ci/run soak chaos-full-disk faults={faults} seed={seed}");
    let settings = Settings {
        replication: "report_ms = 200\nclosed_behind_s = 5\npurge_after_s = 3\n".to_owned(),
        ..Settings::default()
    };
    let mut cluster = Cluster::prepare(1, settings);
    let proxies = Proxies::between(&cluster.places()).await;
    for id in cluster.ids() {
        let (name, routes) = proxies.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.node_mut(3).use_small_disk(DISK_BYTES);
    cluster.ids().for_each(|id| cluster.node_mut(id).use_slow_disk());
    cluster.start_all().await;
    cluster.door(1).apply("CREATE KEYSPACE app").await.unwrap();
    cluster.door(1).apply("CREATE TABLE app.kv (k bigint PRIMARY KEY, v bigint) WITH lateness = 1").await.unwrap();
    let load = start_load(&doors(&cluster));
    let mut rng = StdRng::seed_from_u64(seed);
    let mut struck: BTreeMap<String, u64> = BTreeMap::new();
    for number in 0..faults {
        // Each kind comes once before the random choice begins, so that a short run covers them all.
        let fault = KINDS.get(number as usize).copied().unwrap_or_else(|| KINDS[rng.random_range(0..KINDS.len())]);
        let node = rng.random_range(1..=3);
        let lasts = Duration::from_millis(rng.random_range(50..1_500));
        load.advance(50).await;
        strike(&mut cluster, &proxies, fault, node, lasts).await;
        *struck.entry(format!("{fault:?}")).or_default() += 1;
        // Killed nodes are killed again while they are starting, now and then.
        sleep(Duration::from_millis(rng.random_range(0..450))).await;
        println!("{number}: {fault:?} of node {node} for {lasts:?}; {} acknowledged", load.progress());
    }
    println!("struck: {struck:?}");
    for id in cluster.ids() {
        cluster.node_mut(id).ready().await;
    }
    cluster.settled().await;
    load.advance(50).await;
    load.stop().await;
    are_equal_and_right(&doors(&cluster), &load).await;
}

fn doors(cluster: &Cluster) -> Vec<Door> {
    cluster.ids().map(|id| cluster.door(id)).collect()
}

/// Waits until all replicas hold the same by themselves, and looks at it through each node.
pub async fn are_equal_and_right(doors: &[Door], load: &Load) {
    become_equal(&doors[0], table()).await;
    for (at, door) in doors.iter().enumerate() {
        for level in [Quorum, One] {
            let rows = door.scan(level).await.unwrap();
            assert_eq!(load.ledger(KV).compare(rows), Ok(()), "by node {} at {level:?}", at + 1);
        }
    }
}

async fn strike(cluster: &mut Cluster, proxies: &Proxies, fault: Fault, node: u32, lasts: Duration) {
    match fault {
        Fault::Kill => {
            cluster.kill(node);
            sleep(lasts / 3).await;
            cluster.node_mut(node).start();
        }
        Fault::Stop => {
            cluster.node(node).pause();
            sleep(lasts * 3).await;
            cluster.node(node).resume();
        }
        Fault::CutOff => {
            proxies.cut_off(&[node]);
            sleep(lasts * 3).await;
            proxies.mend();
        }
        Fault::CutOneWay => {
            proxies.cut(node, node % 3 + 1);
            sleep(lasts * 3).await;
            proxies.mend();
        }
        Fault::DiskFull => {
            // The node may be restarting after a kill, and cannot start on a full disk.
            cluster.node_mut(3).ready().await;
            cluster.node(3).disk().fill();
            sleep(lasts).await;
            cluster.node(3).disk().make_room();
        }
        Fault::SlowDisk => {
            // From 2 ms, as a busy one, to 60 ms, as one that fails.
            cluster.node(node).slow_disk().takes(lasts / 25);
            sleep(lasts * 3).await;
            cluster.node(node).slow_disk().takes(Duration::ZERO);
        }
    }
}

/// The application: each writer goes through its keys, asks the next node where one fails, and reads now and then.
pub fn start_load(doors: &[Door]) -> Arc<Load> {
    let load = Load::new(SOAK_PATIENCE);
    (0..WRITERS).for_each(|writer| load.spawn(|load| work(load, doors.to_vec(), writer)));
    load
}

async fn work(load: Arc<Load>, doors: Vec<Door>, writer: i64) {
    let (mut node, mut timestamp) = (writer as usize, 0);
    for turn in (0..).take_while(|_| load.is_running()) {
        let key = writer * KEYS_PER_WRITER + turn % KEYS_PER_WRITER;
        let number = turn / KEYS_PER_WRITER + 1;
        let value = (number % DELETES_ONE_IN != 0).then_some(number);
        // Its own, so that a late attempt at one operation never wins over the next one.
        timestamp = wall_us().max(timestamp + 1);

        let is_ok = doors[node % doors.len()].mutate(operation(key, value, timestamp)).await.is_ok();
        load.ledger(KV).record(key, value, Fate::acknowledged_if(is_ok));
        if is_ok {
            load.count();
        } else {
            node += 1;
        }

        if turn % 3 == 0 {
            match doors[(node + turn as usize) % doors.len()].read(key, Quorum).await {
                Ok(found) => load.ledger(KV).check(key, found).unwrap(),
                Err(_) => node += 1,
            }
        }
    }
}

fn operation(key: i64, value: Option<i64>, timestamp_us: i64) -> MutateRequest {
    let mut request = write_request(key, value.unwrap_or_default(), Quorum);
    if value.is_none() {
        let delete = Change { op: Some(Op::DeletePartition(WholePartition::default())), ..Change::default() };
        request.mutation.as_mut().unwrap().changes = vec![delete];
    }
    request.options.as_mut().unwrap().default_timestamp_us = Some(timestamp_us);
    request
}

fn wall_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}
