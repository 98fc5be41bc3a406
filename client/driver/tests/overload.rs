//! More requests than the cluster takes: their cost, their deadlines and their reported outcomes.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

use futures_util::future::{join_all, poll_immediate};

use super::*;
use crate::ClientBuilder;
use crate::schema::FETCHES_MAX;

/// Longer than any test takes.
const PATIENT: Duration = Duration::from_secs(300);

fn patient(cluster: &Cluster) -> ClientBuilder {
    Client::builder([cluster.address()]).zone("b").timeout(PATIENT).attempt_timeout(PATIENT)
}

/// A client that is connected to all nodes and has the table's schema.
async fn warm(builder: ClientBuilder) -> Client {
    let client = builder.connect().await.unwrap();
    all_up(&client).await;
    client.table("ks.t").await.unwrap();
    client
}

fn mismatch() -> v1::Error {
    v1::Error::schema_mismatch(SchemaMismatchDetail::default())
}

/// A request is polled to start, when it has its turn, and when it has its answer.
#[tokio::test]
async fn polls_per_request_do_not_depend_on_how_many_one_task_drives() {
    let cluster = start(|_, _, _| written()).await;
    for (depth, in_flight_max) in [(100, 1_024), (8_000, 1_024), (8_000, 8_000)] {
        let client = warm(patient(&cluster).in_flight_max(in_flight_max)).await;
        let polls = Cell::new(0);
        let counted = async |c| {
            let mut write = pin!(insert(&client, c).send());
            let poll = poll_fn(|context| {
                polls.set(polls.get() + 1);
                write.as_mut().poll(context)
            });
            poll.await.unwrap();
        };
        join_all((0..depth).map(counted)).await;
        assert!(polls.get() <= 4 * depth, "{} polls for {depth} requests", polls.get());
    }
    assert_eq!(cluster.seen().len(), 16_100, "each was sent once");
}

#[tokio::test]
async fn concurrent_requests_share_schema_fetches() {
    let cluster = start(|_, _, _| written()).await;
    let client = patient(&cluster).connect().await.unwrap();
    assert!(join_all((0..500).map(|c| insert(&client, c).send())).await.iter().all(Result::is_ok));
    assert_eq!(cluster.describes.load(Ordering::Relaxed), FETCHES_MAX as u64 + 1);
    let missing = join_all((0..500).map(|_| client.insert("ks.none").send())).await;
    assert!(missing.into_iter().all(|result| result.unwrap_err().code() == Code::NotFound));
    assert_eq!(cluster.describes.load(Ordering::Relaxed), 2 * (FETCHES_MAX as u64 + 1));
}

#[tokio::test]
async fn a_schema_fetch_that_loses_its_connection_is_retried_a_few_times() {
    let cluster = start(|_, _, _| written()).await;
    let client = patient(&cluster).connect().await.unwrap();
    cluster.describes_lost.store(7, Ordering::Relaxed);
    assert_eq!(insert(&client, 1).send().await.unwrap_err().code(), Code::Cancelled);
    insert(&client, 1).send().await.unwrap();
    assert_eq!(cluster.describes.load(Ordering::Relaxed), 8);
}

#[tokio::test]
async fn the_deadline_of_a_write_covers_its_schema_fetch() {
    let cluster = start(|_, _, _| written()).await;
    let client = patient(&cluster).connect().await.unwrap();
    let write = client.insert("ks.hung").timeout(Duration::from_millis(50)).send();
    let error = tokio::time::timeout(Duration::from_secs(20), write).await.unwrap().unwrap_err();
    assert_eq!((error.code(), error.outcome()), (Code::DeadlineExceeded, Outcome::NotApplied));
    assert!(error.to_string().contains("the schema of ks.hung"), "{error}");
}

#[tokio::test]
async fn a_request_that_times_out_in_the_queue_is_neither_sent_nor_retried() {
    let cluster = start(|_, _, _| Reply::Silence).await;
    let client = warm(patient(&cluster).in_flight_max(1)).await;
    let mut blocker = pin!(insert(&client, 1).send());
    assert!(poll_immediate(&mut blocker).await.is_none());
    let error = insert(&client, 2).timeout(Duration::from_millis(400)).send().await.unwrap_err();
    assert!(matches!(error, Error::NoAnswer { outcome: Outcome::NotApplied, attempts: 0, .. }), "{error}");
    assert!(error.to_string().contains("queue"), "{error}");
    assert_eq!(client.retries(), 0);
}

#[tokio::test]
async fn a_request_leaves_the_queue_of_a_hung_node_for_another() {
    let cluster = start(|node, _, _| if node == 2 { Reply::Silence } else { written() }).await;
    let client = warm(patient(&cluster).in_flight_max(1).attempt_timeout(Duration::from_millis(500))).await;
    let results = join_all((0..2).map(|c| insert(&client, c).send())).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[tokio::test]
async fn requests_beyond_the_limit_fail_at_once_until_others_end() {
    let cluster = start(|_, _, _| written()).await;
    let client = warm(patient(&cluster).in_flight_max(2).requests_max(5)).await;
    let results = join_all((0..8).map(|c| insert(&client, c).send())).await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).map(|it| (it.code(), it.outcome())).collect();
    assert_eq!(errors, [(Code::ResourceExhausted, Outcome::NotApplied); 3]);
    assert_eq!(cluster.seen().len(), 5);
    insert(&client, 9).send().await.unwrap();
}

#[tokio::test]
async fn a_loop_of_refused_requests_does_not_starve_the_connection() {
    let cluster = start(|_, _, _| written()).await;
    let client = warm(patient(&cluster).requests_max(1)).await;
    let mut admitted = pin!(insert(&client, 1).send());
    assert!(poll_immediate(&mut admitted).await.is_none());
    for _ in 0..100_000 {
        assert!(matches!(insert(&client, 2).send().await, Err(Error::Overloaded { requests_max: 1 })));
        if !cluster.seen().is_empty() {
            return;
        }
    }
    panic!("the admitted request was never sent");
}

#[tokio::test]
async fn a_batch_is_not_retried_when_the_delay_would_pass_its_deadline() {
    let cluster = start(|_, op, _| {
        items(batch_of(op).mutations.iter().map(|_| Some(v1::Error::overloaded("bytes", 2 * PATIENT))))
    })
    .await;
    let client = warm(patient(&cluster)).await;
    let results = client.batch().with(insert(&client, 1)).send().await.unwrap();
    let error = results[0].as_ref().unwrap_err();
    assert_eq!((error.code(), error.outcome()), (Code::ResourceExhausted, Outcome::NotApplied));
    assert_eq!(cluster.seen().len(), 1);
}

#[tokio::test]
async fn a_partly_applied_batch_is_reported_per_write_when_a_schema_fetch_fails() {
    let cluster = start(|_, _, nth| items([(nth > 0).then(mismatch), Some(mismatch())])).await;
    let (first, second) = (warm(patient(&cluster)).await, warm(patient(&cluster)).await);
    cluster.store.lock().tables.clear();
    let send = |client: &Client| client.batch().with(insert(client, 1)).with(insert(client, 2)).send();
    assert_eq!(send(&first).await.unwrap().iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false]);
    assert_eq!(send(&second).await.unwrap_err().code(), Code::NotFound, "nothing of this one was applied");
}

#[test]
fn no_local_error_hides_an_earlier_unknown_outcome() {
    for error in [Error::Overloaded { requests_max: 1 }, Error::Invalid(v1::InvalidDetail::new("no such column"))] {
        assert_eq!(error.with_unknown_outcome().outcome(), Outcome::Unknown);
    }
}
