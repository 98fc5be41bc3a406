//! New writes pass a snapshot that a slow consumer holds up.

use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_client::Client;

use super::consumer::{Consumer, amounts};
use super::{INSERT, start};

const CREATE: &str = "CREATE TABLE shop.ledger (account bigint, entry bigint, amount bigint, padding text, \
    PRIMARY KEY (account, entry)) WITH changes_kept_s = 3600";

/// The size of a row.
const ROW_BYTES: usize = 4 << 10;

async fn load(client: &Client, accounts: std::ops::Range<i64>) {
    let padding = "x".repeat(ROW_BYTES);
    let insert = |account: i64| {
        let row = client.insert("shop.ledger").key("account", account).key("entry", 0_i64);
        row.value("amount", 0_i64).value("padding", padding.as_str()).send()
    };
    stream::iter(accounts).map(insert).buffer_unordered(32).try_for_each(async |_| Ok(())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_write_waits_for_few_rows_of_a_large_snapshot() {
    let (_cluster, client) = start(&["a"], &[CREATE]).await;
    load(&client, 0..10_000).await;

    let mut consumer = Consumer::new(client.changes("shop.ledger"));
    consumer.read_until("the snapshot starts", |batch| !amounts(&batch.events).is_empty()).await;

    for amount in 1..=3_i64 {
        client.query(INSERT).bind(-amount).bind(0_i64).bind(amount).send().await.unwrap();
        let seen = consumer.events.len();

        // The sink takes a millisecond for each row.
        while !amounts(&consumer.events[seen..]).contains(&amount) {
            let before = consumer.events.len();
            consumer.read_until("a batch arrives", |_| true).await;
            tokio::time::sleep(std::time::Duration::from_millis((consumer.events.len() - before) as u64)).await;
        }

        let passed = consumer.events.len() - seen;
        assert!(passed < 1_500, "write {amount} came after {passed} rows");
    }
    assert!(consumer.events.len() < 10_000, "the snapshot has ended before the last write");
}
