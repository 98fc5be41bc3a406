//! Workers on `app.kv` that several tests share. Their clients must use QUORUM.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use trefoil_client::Client;

use super::{Fate, KV, Load};

pub fn noise(step: i64) -> i64 {
    (step.wrapping_mul(0x1e37_79b9_7f4a_7c15) >> 33).abs()
}

/// Reads a key. Panics if its value contradicts the ledger.
pub async fn read(load: &Load, client: &Client, key: i64) -> trefoil_client::Result<()> {
    let row = client.select(KV).key("k", key).one().await?;
    load.ledger(KV).check(key, row.map(|row| row.get("v").unwrap())).unwrap();
    Ok(())
}

/// Inserts new keys and reads some of them back. No request may fail.
pub async fn insert(load: Arc<Load>, client: Client, reads_one_in: i64) {
    while load.is_running() {
        let key = load.next_number();
        client.insert(KV).key("k", key).value("v", key + 1).send().await.unwrap();
        load.ledger(KV).record(key, Some(key + 1), Fate::Acknowledged);

        if key % reads_one_in == 0 {
            read(&load, &client, key).await.unwrap();
        }
        load.count();
    }
}

/// Each step reads one of `keys`, then overwrites or deletes it. Failed requests are recorded and repeated.
pub async fn overwrite(load: Arc<Load>, client: Client, keys: Range<i64>, deletes_one_in: i64, pause: Duration) {
    let key_count = keys.end - keys.start;
    let mut step = 0;
    while load.is_running_after(pause).await {
        step += 1;
        let key = keys.start + noise(step) % key_count;
        load.repeat(|| read(&load, &client, key)).await;

        let value = (noise(step) / key_count % deletes_one_in != 0).then_some(step);
        let change = || value.map_or_else(|| client.delete(KV), |value| client.insert(KV).value("v", value));
        load.repeat(|| change().key("k", key).send()).await;
        load.ledger(KV).record(key, value, Fate::Acknowledged);
    }
}
