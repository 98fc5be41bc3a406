//! Every write that is acknowledged across a TRUNCATE or a rewind is in the new table, or returns with the old one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_server::dev::Wan;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::statement;
use crate::process::Settings;
use crate::topology::{operate, operate_json};
use crate::wait::until;

const CLIENTS: usize = 16;

/// `#` stands for a new key, so every condition holds.
const WRITES: [&str; 4] = [
    "INSERT INTO app.kv (k, v) VALUES (#, 1) IF NOT EXISTS",
    "UPDATE app.kv SET v = 1 WHERE k = # IF v = null",
    "BEGIN BATCH INSERT INTO app.kv (k, v) VALUES (-#, 1) INSERT INTO app.kv (k, v) VALUES (#, 1) APPLY BATCH",
    "INSERT INTO app.kv (k, v) VALUES (#, 1)",
];

/// Returns the command's result, and the keys from `first` on that were written meanwhile.
async fn under_load<T>(cluster: &Cluster, first: i64, command: impl Future<Output = T>) -> (T, BTreeSet<i64>) {
    let (next, has_ended, written) = (Cell::new(first), Cell::new(false), RefCell::new(BTreeSet::new()));
    let client = async |number: usize| {
        let door = cluster.door(1 + number as u32 % 3);
        while !has_ended.get() {
            let key = next.replace(next.get() + 1);
            let text = WRITES[number % WRITES.len()].replace('#', &key.to_string());
            if door.execute(statement(&text, Quorum)).await.is_ok() {
                written.borrow_mut().insert(key);
            }
        }
    };
    let operator = async {
        until("the load runs", async || (written.borrow().len() > 100).then_some(()).ok_or("not yet")).await;
        let result = command.await;
        has_ended.set(true);
        result
    };

    let (result, _) = tokio::join!(operator, join_all((0..CLIENTS).map(|number| Box::pin(client(number)))));
    (result, written.take())
}

async fn missing(cluster: &Cluster, mut keys: BTreeSet<i64>) -> BTreeSet<i64> {
    let scan = async || cluster.door(1).scan(Quorum).await.map_err(|error| error.message);
    for (key, _) in until("the table is read", scan).await {
        keys.remove(&key);
    }
    keys
}

async fn truncation_event(cluster: &Cluster) -> String {
    until("the truncation is listed", async || {
        let listed = operate_json(cluster, "events --topic command --limit 0").await.remove(0);
        let mut events = listed["events"].as_array().unwrap().iter();
        let found = events.find(|event| event["text"].as_str().unwrap().contains("was truncated"));
        found.map(|event| event["id"].as_str().unwrap().to_owned()).ok_or("not yet")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn undos_bring_back_every_acknowledged_write() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare(1, Settings { vnodes: 8, ..bucket.settings() });
    // Slow links between all nodes keep many rounds between their proposal and their commit.
    let nodes: Vec<_> = cluster.places().iter().map(|place| (place.peer.to_string(), place.peer)).collect();
    let wan = Wan::start(&nodes, Duration::from_millis(60)).unwrap();
    for id in cluster.ids() {
        let (name, routes) = wan.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    cluster.begin().await;
    operate(&cluster, "backup create --wait").await;
    let backup = operate_json(&cluster, "backup status").await.remove(0);

    let rewind = format!("rewind table app.kv --backup {} --yes", backup["backup"].as_str().unwrap());
    let (rewound, written) = under_load(&cluster, 1, operate_json(&cluster, &rewind)).await;
    let discarded = missing(&cluster, written).await;
    operate(&cluster, &format!("rewind undo {} --yes --no-undo", rewound[0]["rewind"].as_str().unwrap())).await;
    let lost_by_rewind = missing(&cluster, discarded).await;

    operate(&cluster, "backup create --wait").await;
    let (truncated, written) = under_load(&cluster, 1 << 32, cluster.door(1).apply("TRUNCATE app.kv")).await;
    truncated.unwrap();
    operate(&cluster, &format!("undo {} --yes", truncation_event(&cluster).await)).await;
    assert_eq!([lost_by_rewind, missing(&cluster, written).await], [BTreeSet::new(), BTreeSet::new()]);
}
