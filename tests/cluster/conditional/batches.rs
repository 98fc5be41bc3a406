//! A logged batch is eventually applied as a whole or not at all, whichever node is killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use trefoil_client::{Client, Consistency};
use trefoil_proto::v1::{BatchRequest, Error};

use super::{kill_under_load, patient_client};
use crate::cluster::Cluster;
use crate::door::{Door, answer, options, timed, write_request};
use crate::load::{Fate, Load};
use crate::wait::{PATIENCE, until_within};

/// Partitions per batch: the first in `app.other`, the others in `app.kv`. Each holds the batch's number.
const PARTS: i64 = 4;

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(100);

/// The ledger of the number of parts of each batch.
const BATCHES: &str = "batches";

/// Sends batches to one node, without retries, so that only the cluster can complete an interrupted one.
async fn send_batches(load: Arc<Load>, door: Door) {
    while load.is_running() {
        let number = load.next_number();
        let result = answer(door.data().logged_batch(timed(request(number))).await);
        load.ledger(BATCHES).record(number, Some(PARTS), Fate::of(&result, Error::outcome));

        if result.is_ok() {
            load.count();
        } else {
            while door.ring().await.is_err() {
                tokio::time::sleep(POLL).await;
            }
        }
    }
}

fn request(number: i64) -> BatchRequest {
    let part = |part| write_request(number * PARTS + part, number, Consistency::Quorum).mutation.unwrap();
    let mut mutations: Vec<_> = (0..PARTS).map(part).collect();
    mutations[0].table.as_mut().unwrap().name = "other".to_owned();
    BatchRequest { options: options(Consistency::Quorum), mutations }
}

/// The number of visible parts of each batch that has any.
async fn visible_parts(client: &Client) -> trefoil_client::Result<BTreeMap<i64, i64>> {
    let mut parts = BTreeMap::new();
    for table in ["app.kv", "app.other"] {
        for row in client.select(table).consistency(Consistency::All).all().await? {
            *parts.entry(row.get("v")?).or_default() += 1;
        }
    }
    Ok(parts)
}

#[tokio::test(flavor = "multi_thread")]
async fn logged_batches_are_all_or_nothing_under_kills() {
    let mut cluster = Cluster::start(1).await;
    cluster.door(1).apply("CREATE TABLE app.other (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    let load = Load::new(PATIENCE);
    (0..9).for_each(|writer| load.spawn(|load| send_batches(load, cluster.door(1 + writer % 3))));
    kill_under_load(&mut cluster, &load).await;
    load.stop().await;

    let client = patient_client(&cluster).await;
    let parts = until_within(2 * PATIENCE, "no batch is partial", async || {
        let parts = visible_parts(&client).await.map_err(|error| error.to_string())?;
        let partial: Vec<_> = parts.iter().filter(|(_, count)| **count != PARTS).collect();
        if partial.is_empty() { Ok(parts) } else { Err(format!("{partial:?}")) }
    })
    .await;
    println!("{} batches applied, {} with an unknown outcome", parts.len(), load.ledger(BATCHES).unknown_writes);
    load.ledger(BATCHES).compare(parts).unwrap();
}
