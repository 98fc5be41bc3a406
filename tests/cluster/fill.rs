//! A node that was down for longer than its peers keep their logs receives little more than it missed.

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{self, All, Quorum};
use trefoil_proto::v1::TableRef;

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::replication::{fast, metric};
use crate::verify::become_equal;
use crate::wait::{PATIENCE, until};

const VALUE_BYTES: usize = 4 << 10;
const OLD_ROWS: i64 = 1_000;

/// Every row with a multiple of this as its key is overwritten during the outage.
const OVERWRITTEN_EVERY: usize = 20;

/// Writes in flight.
const WRITERS: usize = 16;

/// Writes values that do not compress, and returns their size.
async fn write(client: &Client, keys: Vec<i64>, version: u64, level: Consistency) -> f64 {
    let bytes = keys.len() * VALUE_BYTES;
    let one = async |key: i64| {
        let mut value = vec![0_u8; VALUE_BYTES];
        StdRng::seed_from_u64((version << 32) | key as u64).fill(&mut value[..]);
        client.insert("app.blobs").value("k", key).value("v", value).consistency(level).send().await.unwrap();
    };
    stream::iter(keys).for_each_concurrent(WRITERS, one).await;
    bytes as f64
}

/// The missed rows are scattered among the old ones, and share their files.
#[tokio::test(flavor = "multi_thread")]
async fn a_fill_moves_at_most_three_times_what_was_missed() {
    let settings = fast();
    let storage = settings.storage.clone() + "log_kept_mib = 0\n";
    let mut cluster = Cluster::start_with(1, Settings { storage, ..settings }).await;
    cluster.pause_hints().await;
    cluster.door(1).apply("CREATE TABLE app.blobs (k bigint PRIMARY KEY, v blob)").await.unwrap();
    let client = Client::builder([cluster.node(1).place.client.to_string()]).timeout(PATIENCE).connect().await.unwrap();
    write(&client, (0..OLD_ROWS).collect(), 0, All).await;
    cluster.terminate(3).await;
    let missed = write(&client, (0..OLD_ROWS).step_by(OVERWRITTEN_EVERY).collect(), 1, Quorum).await;
    // Without a commit log or hints to deliver them from.
    for id in [1, 2] {
        cluster.terminate(id).await;
        std::fs::remove_dir_all(cluster.node(id).data_directory().join("hints")).unwrap();
    }
    cluster.start_all().await;
    until("node 3 has caught up", async || {
        let filled = metric(&cluster, 3, "replication_vnodes_compared_total").await;
        match metric(&cluster, 3, "replication_holes").await {
            missing if filled > 0.0 && missing == 0.0 => Ok(()),
            missing => Err(format!("{filled} vnodes are filled, and {missing} mutations are missing")),
        }
    })
    .await;
    let table = TableRef { keyspace: "app".to_owned(), name: "blobs".to_owned(), ..TableRef::default() };
    become_equal(&cluster.door(1), Some(table)).await;
    let moved = metric(&cluster, 3, "replication_compared_bytes_total").await;
    assert!((missed..=3.0 * missed).contains(&moved), "{moved} bytes were moved for {missed}");
}
