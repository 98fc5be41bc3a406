//! Change streams against nodes that follow a script.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use futures_util::{FutureExt, TryStreamExt};
use tonic::{Code, Status};
use trefoil_proto::convert::types::result_column;
use trefoil_proto::convert::value;
use trefoil_proto::v1;
use trefoil_proto::v1::change_event::Kind;

use super::fake_cluster::Cluster;
use super::{all_up, connect, insert, start, written};
use crate::changes::follower::Follower;
use crate::changes::{Change, ChangeBatch, ChangeBatches};
use crate::{Client, Type, Value};

fn int(number: i32) -> v1::Value {
    value::raw(number.to_be_bytes().to_vec().into())
}

/// An empty batch of the table `(p int, c int, m map<int, text>, PRIMARY KEY (p, c))`.
fn batch(cursor: &'static str) -> v1::ChangeBatch {
    let map = Type::Map { key: Arc::new(Type::Int), value: Arc::new(Type::Text), frozen: false };
    let schema = v1::ChangeSchema {
        columns: vec![result_column("p", &Type::Int), result_column("c", &Type::Int), result_column("m", &map)],
        partition_columns: 1,
        clustering_columns: 1,
        descending: vec![false],
        ..v1::ChangeSchema::default()
    };
    v1::ChangeBatch { schema: Some(schema), cursor: cursor.into(), ..v1::ChangeBatch::default() }
}

/// Each call gets the next of these answers, and then silence.
async fn scripted(calls: Vec<Vec<Result<v1::ChangeBatch, Status>>>) -> (Arc<Cluster>, Client) {
    let cluster = start(|_, _, _| written()).await;
    for answers in calls {
        cluster.feeds.lock().push_back(Box::pin(stream::iter(answers).chain(stream::pending())));
    }
    let client = connect(&cluster).await;
    all_up(&client).await;
    (cluster, client)
}

fn called(cluster: &Cluster) -> Vec<u32> {
    cluster.feed_requests.lock().iter().map(|(node, _)| *node).collect()
}

async fn next(batches: &mut ChangeBatches) -> ChangeBatch {
    batches.try_next().await.unwrap().unwrap()
}

#[tokio::test]
async fn another_node_continues_from_the_last_cursor_although_waits_are_cancelled() {
    let first = vec![Ok(batch("one")), Ok(batch("")), Err(Status::unavailable("stopping"))];
    let (cluster, client) = scripted(vec![first, vec![Ok(batch("two"))]]).await;
    let mut batches = client.changes("ks.t").cursor("a").cursor("").cursor("b").batches();

    let mut found = Vec::new();
    while found.len() < 4 {
        found.extend(next(&mut batches).now_or_never());
        tokio::task::yield_now().await;
    }
    let cursors: Vec<Bytes> = found.iter().map(|batch| batch.cursor.clone().unwrap_or_default()).collect();
    assert_eq!(cursors, ["one", "", "", "two"]);
    assert_eq!(found[2].waiting_for.as_deref(), Some("reconnecting after an error: stopping"));

    assert!(matches!(called(&cluster)[..], [2, 1 | 3]), "the own zone comes first");
    let requests = cluster.feed_requests.lock();
    assert_eq!(requests[0].1.cursors, ["a", "b"]);
    assert_eq!(requests[1].1.cursors, ["one"]);
}

#[tokio::test]
async fn a_silent_gateway_is_abandoned() {
    let (cluster, client) = scripted(vec![vec![Ok(batch("one"))], vec![Ok(batch("two"))]]).await;
    let follower = Follower::new(client, v1::ChangesRequest::default(), None);
    let (_, mut follower) = follower.next().await.unwrap().unwrap();

    // Only the wait that must fail is short. A paused clock would outrun the pings of the connections.
    let usual = std::mem::replace(&mut follower.silence_max, Duration::from_millis(1));
    let (notice, mut follower) = follower.next().await.unwrap().unwrap();
    let reason = notice.waiting_for.unwrap();
    assert!(reason.ends_with("the node is silent"), "{reason}");

    follower.silence_max = usual;
    let (continued, _) = follower.next().await.unwrap().unwrap();
    assert_eq!(continued.cursor.unwrap(), "two");
    assert!(matches!(called(&cluster)[..], [2, 1 | 3]));
}

#[tokio::test]
async fn errors_that_do_not_pass_end_a_change_stream() {
    let cases = [
        (Code::OutOfRange, Duration::MAX, 1),
        (Code::PermissionDenied, Duration::MAX, 1),
        (Code::Internal, Duration::MAX, 8),
        (Code::Unavailable, Duration::ZERO, 1),
    ];
    for (code, limit, calls) in cases {
        let (cluster, client) = scripted(vec![vec![Ok(batch("one")), Err(Status::new(code, "no"))]; 9]).await;
        let mut items: Vec<_> = client.changes("ks.t").retry_for(limit).batches().collect().await;
        assert_eq!((items.pop().unwrap().unwrap_err().code(), called(&cluster).len()), (code, calls));
    }
}

#[tokio::test]
async fn parts_are_spread_and_unread_ones_block_no_request() {
    // The five parts on each node have more unread bytes than the window of one connection.
    let large = v1::ChangeBatch { cursor: vec![0_u8; 1 << 20].into(), ..batch("") };
    let (cluster, client) = scripted(vec![vec![Ok(large); 6]; 15]).await;
    let mut parts: Vec<_> = (0..15).map(|part| client.changes("ks.t").part(part, 15).batches()).collect();
    for part in &mut parts {
        next(part).await;
    }

    let nodes = called(&cluster);
    assert_eq!([1, 2, 3].map(|id| nodes.iter().filter(|node| **node == id).count()), [5; 3]);
    insert(&client, 1).send().await.unwrap();
}

#[test]
fn change_events_are_typed_and_malformed_ones_are_errors() {
    let convert = |event| ChangeBatch::from_wire(v1::ChangeBatch { events: vec![event], ..batch("") }, None);
    let text = Some(value::raw("x".into()));
    let cell = v1::ChangedCell { column: Some(2), path: Some(int(3)), value: text, ..v1::ChangedCell::default() };
    let values = vec![int(1), int(2)];
    let write = v1::ChangeEvent { kind: Kind::Write.into(), values, cells: vec![cell], ..v1::ChangeEvent::default() };

    let change = convert(write.clone()).unwrap().events.remove(0).change;
    let Change::Write { key, cells } = change else { panic!("not a write") };
    assert_eq!(key.get::<i32>("c").unwrap(), 2);
    assert_eq!((cells[0].column.as_deref(), &cells[0].path), (Some("m"), &Some(Value::Integer(3))));
    assert_eq!(cells[0].get::<String>().unwrap(), "x");

    let faults: [fn(&mut v1::ChangeEvent); 5] = [
        |event| event.kind = 99,
        |event| event.kind = Kind::Row.into(),
        |event| event.kind = Kind::DeleteRange.into(),
        |event| event.cells[0].column = Some(3),
        |event| event.cells[0].path = Some(value::raw("x".into())),
    ];
    for fault in faults {
        let mut event = write.clone();
        fault(&mut event);
        assert!(convert(event).is_err());
    }

    let mut wrong = batch("");
    wrong.schema.as_mut().unwrap().partition_columns = u32::MAX;
    assert!(ChangeBatch::from_wire(wrong, None).is_err());
    assert!(ChangeBatch::from_wire(v1::ChangeBatch::default(), None).is_err());
}
