//! A consumer that keeps its events, and the copy of the ledger that follows from them in either view.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;
use trefoil_client::changes::{
    Change, ChangeBatch, ChangeBatches, ChangeEvent, ChangeGap, ChangeView, Changes, RangeBound, ResetReason,
};
use trefoil_client::{Client, Row, Value};

use crate::accidents::ledger::{Key, TABLE, now_us};
use crate::wait::{PATIENCE, until};

pub struct Consumer {
    batches: ChangeBatches,
    pub events: Vec<ChangeEvent>,
    pub gaps: Vec<ChangeGap>,
    /// The last cursor, unless an event has followed it.
    cursor: Option<Bytes>,
}

impl Consumer {
    pub fn new(changes: Changes) -> Consumer {
        Consumer { batches: changes.batches(), events: Vec::new(), gaps: Vec::new(), cursor: None }
    }

    /// Consumers with the names `rows` and `mutations`.
    pub fn of_both_views(changes: Changes) -> [Consumer; 2] {
        [changes.clone().consumer("rows"), changes.view(ChangeView::Mutations).consumer("mutations")].map(Consumer::new)
    }

    /// Reads up to the first batch that meets a condition.
    pub async fn read_until(&mut self, what: &str, holds: impl Fn(&ChangeBatch) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        let mut waiting_for = None;
        while let Ok(next) = timeout_at(deadline, self.batches.try_next()).await {
            let batch = next.unwrap().unwrap();
            assert!(batch.complete_through_us <= Some(now_us()), "the watermark is in the future");
            let is_done = holds(&batch);

            if batch.cursor.is_some() || !batch.events.is_empty() {
                self.cursor = batch.cursor;
            }
            self.events.extend(batch.events);
            self.gaps.extend(batch.gaps);
            if is_done {
                return;
            }
            waiting_for = batch.waiting_for;
        }
        panic!("waited {PATIENCE:?} until {what}; the stream waits for {waiting_for:?}");
    }

    /// A cursor after all events so far.
    pub async fn cursor(&mut self) -> Bytes {
        if self.cursor.is_none() {
            self.read_until("a cursor arrives", |batch| batch.cursor.is_some()).await;
        }
        self.cursor.clone().unwrap()
    }

    /// Reads up to a cursor, and returns the number of events so far.
    pub async fn pause(&mut self) -> usize {
        self.cursor().await;
        self.events.len()
    }

    /// Reads up to the error that ends the stream, and returns its message.
    pub async fn ends_with(&mut self, code: Code) -> String {
        let read = async {
            loop {
                match self.batches.next().await.unwrap() {
                    Ok(batch) => self.events.extend(batch.events),
                    Err(error) => break error,
                }
            }
        };
        let error = timeout(PATIENCE, read).await.unwrap_or_else(|_| panic!("the stream goes on without {code:?}"));
        assert_eq!(error.code(), code, "{error}");
        error.to_string()
    }
}

/// The message with which a stream is refused before any event.
pub async fn refusal(changes: Changes, code: Code) -> String {
    let mut consumer = Consumer::new(changes);
    let message = consumer.ends_with(code).await;
    assert!(consumer.events.is_empty(), "{:?}", consumer.events);
    message
}

/// Reads no further than the batch whose watermark passes this moment, so that every check also tests the watermark.
pub async fn catch_up(consumers: &mut [Consumer]) {
    let goal = Some(now_us());
    let has_passed = move |batch: &ChangeBatch| batch.complete_through_us >= goal;
    join_all(consumers.iter_mut().map(|consumer| consumer.read_until("the watermark passes", has_passed))).await;
}

/// After catching up, the copy of each consumer equals the ledger, which has so many rows.
pub async fn expect_copies(client: &Client, consumers: &mut [Consumer], rows: usize) {
    catch_up(consumers).await;
    let expected = stored(client).await;
    assert_eq!(expected.len(), rows);
    for (number, consumer) in consumers.iter().enumerate() {
        assert_eq!(copy(&consumer.events), expected, "consumer {number}");
    }
}

pub async fn stored(client: &Client) -> BTreeMap<Key, i64> {
    let rows = until("the ledger is read", async || client.select(TABLE).all().await).await;
    rows.iter().map(|row| (key_of(row), row.get("amount").unwrap())).collect()
}

/// The vnode and the reason of each reset, sorted.
pub fn resets(events: &[ChangeEvent]) -> Vec<(u32, ResetReason)> {
    let reset = |event: &ChangeEvent| match event.change {
        Change::Reset { reason, .. } => Some((event.vnode, reason)),
        _ => None,
    };
    let mut found: Vec<_> = events.iter().filter_map(reset).collect();
    found.sort_unstable();
    found
}

/// The amounts that the events write, sorted.
pub fn amounts(events: &[ChangeEvent]) -> Vec<i64> {
    let mut found: Vec<i64> = events.iter().filter_map(written).map(|(_, amount)| amount).collect();
    found.sort_unstable();
    found
}

/// The ledger according to these events. The view of rows has no timestamps, so there the later event wins.
pub fn copy(events: &[ChangeEvent]) -> BTreeMap<Key, i64> {
    let mut newest = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let Some((timestamp, amount)) = written(event) else { continue };
        let key = key_of(event.change.row().unwrap());
        let is_removed = events.iter().enumerate().any(|(other_at, other)| match other.change {
            Change::Reset { .. } => other.vnode == event.vnode && other_at > at,
            _ => deletion(&other.change, key).is_some_and(|up_to| timestamp.map_or(other_at > at, |us| us <= up_to)),
        });
        if !is_removed {
            let version = (timestamp, at, amount);
            let kept = newest.entry(key).or_insert(version);
            *kept = version.max(*kept);
        }
    }
    newest.into_iter().map(|(key, (_, _, amount))| (key, amount)).collect()
}

fn key_of(row: &Row) -> Key {
    (row.get("account").unwrap(), row.get("entry").unwrap())
}

/// The timestamp, if the view has one, and the amount.
fn written(event: &ChangeEvent) -> Option<(Option<i64>, i64)> {
    match &event.change {
        Change::Row { row, .. } => Some((None, row.get("amount").unwrap())),
        Change::Write { cells, .. } => {
            let cell = cells.iter().find(|cell| cell.column.as_deref() == Some("amount"))?;
            Some((Some(cell.timestamp_us), cell.get().unwrap()))
        }
        _ => None,
    }
}

/// The timestamp of a change that deletes this row.
fn deletion(change: &Change, (account, entry): Key) -> Option<i64> {
    let (covers, timestamp_us) = match change {
        Change::DeleteRow { key, timestamp_us, .. } => (key_of(key).1 == entry, timestamp_us),
        Change::DeleteRange { from, to, timestamp_us, .. } => ((bound(from), bound(to)).contains(&entry), timestamp_us),
        Change::DeletePartition { timestamp_us, .. } => (true, timestamp_us),
        _ => return None,
    };
    (covers && change.row()?.get::<i64>("account").unwrap() == account).then_some(*timestamp_us)
}

pub fn bound(end: &RangeBound) -> Bound<i64> {
    match end.prefix[..] {
        [] => Bound::Unbounded,
        [Some(Value::Integer(entry))] if end.exclusive => Bound::Excluded(entry),
        [Some(Value::Integer(entry))] => Bound::Included(entry),
        _ => panic!("{end:?}"),
    }
}
