//! Large writes, and consumers that stop reading.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use trefoil_client::changes::Change;

use super::consumer::{Consumer, catch_up};
use super::start;
use crate::wait::until;

const CREATE: &str = "CREATE TABLE shop.files (k int PRIMARY KEY, a blob, b blob) WITH changes_kept_s = 3600";

/// Rows of 1 MiB.
const ROWS: i32 = 64;

#[tokio::test(flavor = "multi_thread")]
async fn stalled_consumers_hold_bounded_memory_and_miss_no_large_write() {
    let (cluster, client) = start(&["a"], &[CREATE]).await;
    let open = || Consumer::of_both_views(client.changes("shop.files").skip_snapshot());
    let large = Bytes::from((0..=250_u8).collect::<Vec<_>>().repeat(31_000));
    let write = async |key: i32, bytes: usize| {
        let part = large.slice(..bytes);
        let insert = || client.insert("shop.files").key("k", key).value("a", part.clone()).value("b", part.clone());
        until("the row is written", async || insert().send().await).await;
    };

    // Almost the largest mutation.
    let mut consumers = Vec::from(open());
    join_all(consumers.iter_mut().map(Consumer::cursor)).await;
    write(ROWS, large.len()).await;
    catch_up(&mut consumers).await;
    for consumer in &consumers {
        let values: Vec<Bytes> = consumer.events.iter().flat_map(|event| blobs(&event.change)).collect();
        assert!(values.len() >= 2 && values.iter().all(|value| *value == large));
    }

    consumers.extend((0..4).flat_map(|_| open()));
    join_all(consumers.iter_mut().map(Consumer::cursor)).await;
    let before_kib = cluster.node(1).memory_peak_kib();
    for key in 0..ROWS {
        write(key, 512 << 10).await;
    }

    // While two catch up, the node has the time to read ahead for the other eight, which lack 512 MiB in all.
    catch_up(&mut consumers[..2]).await;
    let grown_mib = cluster.node(1).memory_peak_kib().saturating_sub(before_kib) >> 10;
    assert!(grown_mib < 320, "the node has grown by {grown_mib} MiB");
    for consumer in &consumers[..2] {
        let keys = consumer.events.iter().map(|event| event.change.row().unwrap().get::<i32>("k").unwrap());
        assert_eq!(BTreeSet::from_iter(keys), BTreeSet::from_iter(0..=ROWS));
    }
}

fn blobs(change: &Change) -> Vec<Bytes> {
    match change {
        Change::Row { row, .. } => vec![row.get("a").unwrap(), row.get("b").unwrap()],
        Change::Write { cells, .. } => cells.iter().filter_map(|cell| cell.get::<Option<Bytes>>().unwrap()).collect(),
        _ => panic!("neither a row nor a write"),
    }
}
