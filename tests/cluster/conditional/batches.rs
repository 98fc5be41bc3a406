//! A logged batch is eventually applied as a whole or not at all, whichever node is killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_client::{Client, Consistency, Outcome};
use trefoil_proto::v1::BatchRequest;

use super::{kill_under_load, patient_client};
use crate::cluster::Cluster;
use crate::door::{Door, answer, options, timed, write_request};
use crate::wait::{PATIENCE, until_within};

/// Partitions per batch: the first in `app.other`, the others in `app.kv`. Each holds the batch's number.
const PARTS: i64 = 4;

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    numbers: AtomicU64,
    successes: AtomicU64,
}

impl Load {
    /// Sends batches to one node, without retries, so that only the cluster can complete an interrupted one. Returns
    /// whether each must be applied; those with an unknown outcome are left out.
    async fn run(&self, door: Door) -> Vec<(i64, bool)> {
        let mut outcomes = Vec::new();
        while !self.is_over.load(Relaxed) {
            let number = self.numbers.fetch_add(1, Relaxed) as i64;
            match answer(door.data().logged_batch(timed(request(number))).await) {
                Ok(_) => {
                    self.successes.fetch_add(1, Relaxed);
                    outcomes.push((number, true));
                }
                Err(error) => {
                    outcomes.extend((error.outcome() == Outcome::NotApplied).then_some((number, false)));
                    while door.ring().await.is_err() {
                        tokio::time::sleep(POLL).await;
                    }
                }
            }
        }
        outcomes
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
    let load = Arc::new(Load::default());
    let start = |writer: u32| {
        let (load, door) = (load.clone(), cluster.door(1 + writer % 3));
        tokio::spawn(async move { load.run(door).await })
    };
    let tasks: Vec<_> = (0..9).map(start).collect();
    kill_under_load(&mut cluster, &load.successes).await;
    load.is_over.store(true, Relaxed);
    let outcomes: Vec<_> = join_all(tasks).await.into_iter().flat_map(Result::unwrap).collect();

    let client = patient_client(&cluster).await;
    let parts = until_within(2 * PATIENCE, "no batch is partial", async || {
        let parts = visible_parts(&client).await.map_err(|error| error.to_string())?;
        let partial: Vec<_> = parts.iter().filter(|(_, count)| **count != PARTS).collect();
        if partial.is_empty() { Ok(parts) } else { Err(format!("{partial:?}")) }
    })
    .await;
    for (number, is_applied) in &outcomes {
        assert_eq!(parts.contains_key(number), *is_applied, "batch {number}");
    }
    let sent = load.numbers.load(Relaxed) as usize;
    println!("{sent} batches, {} with an unknown outcome, {} applied", sent - outcomes.len(), parts.len());
}
