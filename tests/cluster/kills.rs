//! kill -9 under load. (It keeps the system's page cache: what a loss of power may take is tested on the memory vfs.)

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{self, All, One, Quorum};

use crate::cluster::Cluster;
use crate::door::Door;
use crate::load::{Fate, KV, Load, workers};
use crate::own::OwnRows;
use crate::soak;
use crate::wait::PATIENCE;

/// How many times all nodes are killed in the ordinary suite. `.ci/run soak kill-all` runs more rounds.
const ROUNDS: u64 = 20;

/// Writers of the load between two kills, dealt out to the nodes.
const WRITERS: i64 = 12;

/// Acknowledged writes after which all nodes are killed.
const ACKNOWLEDGED_PER_ROUND: u64 = 150;

/// The ledger that every single node must satisfy. Only writes at ALL count as acknowledged in it.
const EVERY_NODE: &str = "app.kv on every node";

/// Writers each own some keys and overwrite them with rising values, at QUORUM and at ALL in turns, until their node dies.
/// Afterwards as many nodes as the level promised have each key's last acknowledged value, or a later one that was under
/// way.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_kills_of_all_nodes() {
    let rounds = soak::count("rounds", ROUNDS);
    let mut cluster = Cluster::start(1).await;
    let own_rows = OwnRows::of(&cluster).await;
    let load = Load::new(PATIENCE);
    for round in 0..rounds {
        let begun = std::time::Instant::now();
        let level = if round.is_multiple_of(2) { Quorum } else { All };
        for writer in 0..WRITERS {
            load.spawn(|load| write_until_refused(load, cluster.door(1 + (writer % 3) as u32), writer, level));
        }
        load.advance(ACKNOWLEDGED_PER_ROUND).await;
        cluster.kill_all();
        load.join().await;

        let own: Vec<BTreeMap<i64, i64>> = cluster.ids().map(|id| own_rows.read(&cluster, id)).collect();
        cluster.start_all().await;
        check(&cluster, &own, &load, round).await;
        println!("round {round}: {} writes, {:?}", load.progress(), begun.elapsed());
    }
}

/// What each node had in its own files and log, and what they answer together.
async fn check(cluster: &Cluster, own: &[BTreeMap<i64, i64>], load: &Load, round: u64) {
    let reader = cluster.door(1 + (round % 3) as u32);
    let together = reader.scan(Quorum).await.unwrap();
    assert_eq!(load.ledger(KV).compare(together), Ok(()), "round {round}");

    for (at, rows) in own.iter().enumerate() {
        assert_eq!(load.ledger(EVERY_NODE).compare(rows.clone()), Ok(()), "round {round}, node {}", at + 1);
    }

    let ledger = load.ledger(KV);
    for key in ledger.keys() {
        let nodes: Vec<_> = own.iter().map(|rows| ledger.check(key, rows.get(&key).copied())).collect();
        assert!(nodes.iter().filter(|node| node.is_ok()).count() >= 2, "round {round}: no quorum in {nodes:?}");
    }
}

/// Every other write is of the key `writer`, the rest are of keys of their own. Ends with the first error.
async fn write_until_refused(load: Arc<Load>, door: Door, writer: i64, level: Consistency) {
    for step in 1.. {
        let value = load.next_number();
        let key = if step % 2 == 0 { writer } else { WRITERS + value };
        let is_ok = door.write(key, value, level).await.is_ok();

        load.ledger(KV).record(key, Some(value), Fate::acknowledged_if(is_ok));
        load.ledger(EVERY_NODE).record(key, Some(value), Fate::acknowledged_if(is_ok && level == All));
        if !is_ok {
            break;
        }
        load.count();
    }
}

/// An application that uses the client library notices nothing when one node after the other dies and comes back.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_dies_under_load_shows_to_nobody() {
    let mut cluster = Cluster::start(1).await;
    let load = start_inserting(&cluster).await;
    for id in cluster.ids() {
        load.advance(200).await;
        cluster.kill(id);
        load.advance(200).await;
        cluster.start_one(id).await;
    }
    load.advance(200).await;
    load.stop().await;
    let rows = cluster.door(2).scan(All).await.unwrap();
    assert_eq!(load.ledger(KV).compare(rows), Ok(()), "reads at ALL find all and mend what a node missed");
    cluster.whole().await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.settled().await;
    let rows = cluster.door(3).scan(One).await.unwrap();
    assert_eq!(load.ledger(KV).compare(rows), Ok(()), "node 3 has them itself");
}

/// The same with nodes that fall silent with all their connections open, as on a machine that swaps or a network that
/// drops everything.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_hangs_under_load_shows_to_nobody() {
    let cluster = Cluster::start(1).await;
    let load = start_inserting(&cluster).await;
    for id in cluster.ids() {
        load.advance(200).await;
        cluster.node(id).pause();
        load.advance(200).await;
        let others: BTreeSet<u32> = cluster.ids().filter(|other| *other != id).collect();
        for other in &others {
            cluster.sees_alive(*other, &others).await;
        }
        load.advance(200).await;
        cluster.node(id).resume();
        cluster.settled().await;
    }
    load.advance(200).await;
    load.stop().await;
    let rows = cluster.door(2).scan(All).await.unwrap();
    assert_eq!(load.ledger(KV).compare(rows), Ok(()));
}

async fn start_inserting(cluster: &Cluster) -> Arc<Load> {
    let client = Client::builder(cluster.endpoints()).zone("a").consistency(Quorum).connect().await.unwrap();
    let load = Load::new(PATIENCE);
    (0..16).for_each(|_| load.spawn(|load| workers::insert(load, client.clone(), 5)));
    load
}
