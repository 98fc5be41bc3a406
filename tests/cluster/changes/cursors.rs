//! Cursors that are divided anew, and those that are refused.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use tonic::Code;
use trefoil_client::changes::{ChangeEvent, ChangeView, Changes};

use super::consumer::{Consumer, amounts, catch_up, copy, refusal, resets, stored};
use super::{CREATE_LEDGER, VNODES, fill, run, start};
use crate::accidents::ledger::{TABLE, now_us};

const CREATE_BRIEF: &str = "CREATE TABLE shop.brief (k int PRIMARY KEY) WITH changes_kept_s = 5";

#[tokio::test(flavor = "multi_thread")]
async fn cursors_are_divided_anew_and_unusable_ones_are_refused() {
    // Nodes 1 and 4 also serve vnodes of which they have no replica.
    let (_cluster, client) = start(&["a", "b", "c", "a"], &[CREATE_LEDGER, CREATE_BRIEF]).await;
    let brief = || client.changes("shop.brief").view(ChangeView::Mutations);
    let mut first = [Consumer::new(brief())];
    catch_up(&mut first).await;
    let old = first[0].cursor().await;
    let expired_at = Some(now_us() + 6_000_000);
    drop(first);

    let ledger = || client.changes(TABLE).view(ChangeView::Mutations);
    let mut cursors: Vec<Bytes> = Vec::new();
    let mut events: Vec<ChangeEvent> = Vec::new();
    for (parts, written) in [(2_u32, 0..30_i64), (3, 30..70), (1, 70..90)] {
        fill(&client, written.clone()).await;
        let resumed = cursors.iter().cloned().fold(ledger(), Changes::cursor);
        let mut consumers: Vec<_> = (0..parts).map(|part| Consumer::new(resumed.clone().part(part, parts))).collect();
        catch_up(&mut consumers).await;
        cursors = join_all(consumers.iter_mut().map(Consumer::cursor)).await;

        let mut owners = BTreeMap::new();
        let before = events.len();
        for (part, consumer) in consumers.into_iter().enumerate() {
            assert!(consumer.events.iter().all(|event| *owners.entry(event.vnode).or_insert(part) == part));
            events.extend(consumer.events);
        }
        assert_eq!(BTreeSet::from_iter(owners.into_values()).len(), parts as usize, "every part has events");

        let mut delivered = amounts(&events[before..]);
        if before == 0 {
            // A write that one replica still lacked may follow the snapshot that has it.
            delivered.dedup();
        }
        assert_eq!(delivered, Vec::from_iter(written), "{parts} parts");
    }
    assert_eq!(resets(&events).len(), VNODES as usize);
    assert_eq!(copy(&events), stored(&client).await);

    let cursor = cursors.remove(0);
    let mut flipped = cursor.to_vec();
    flipped[cursor.len() / 2] ^= 1;
    let half = Consumer::new(ledger().cursor(cursor.clone()).part(0, 2)).cursor().await;
    let cases = [
        (ledger().cursor(flipped), "damaged"),
        (ledger().cursor(cursor.slice(..cursor.len() - 1)), "damaged"),
        (ledger().cursor("not a cursor"), "cursor"),
        (brief().cursor(cursor.clone()), "table"),
        (client.changes(TABLE).cursor(cursor.clone()), "view"),
        (ledger().cursor(half), "vnode"),
        (ledger().part(2, 2), "part"),
    ];
    for (changes, cause) in cases {
        let message = refusal(changes, Code::InvalidArgument).await;
        assert!(message.contains(cause), "{message}");
    }

    let mut clock = Consumer::new(ledger().cursor(cursor.clone()));
    clock.read_until("the retention has passed", |batch| batch.complete_through_us > expired_at).await;
    assert!(clock.events.is_empty(), "{:?}", clock.events);
    refusal(brief().cursor(old), Code::OutOfRange).await;

    run(&client, "DROP TABLE shop.ledger").await;
    refusal(ledger().cursor(cursor.clone()), Code::NotFound).await;
    run(&client, CREATE_LEDGER).await;
    refusal(ledger().cursor(cursor), Code::InvalidArgument).await;
}
