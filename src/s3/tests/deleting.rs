//! Batched deletion against the local server, and against emulations of stores that refuse it or fail single keys.

use std::sync::Arc;

use super::emulated::Emulated;
use crate::local::Exchange;
use crate::{Below, Class, Faulty, ObjectStore};

fn is_batch(exchange: &Exchange) -> bool {
    exchange.request.method == "POST" && exchange.request.query.contains("delete")
}

fn is_single(exchange: &Exchange) -> bool {
    exchange.request.method == "DELETE"
}

/// Stores the objects `c/0` to `c/{count - 1}`.
fn fill(bucket: &Emulated, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("c/{number}")).collect();
    keys.iter().for_each(|key| bucket.put(key, b"x"));
    keys
}

async fn remaining(bucket: &Emulated) -> Vec<String> {
    bucket.store().list("", None).await.unwrap().objects.into_iter().map(|listed| listed.key).collect()
}

#[tokio::test]
async fn a_thousand_keys_are_deleted_with_one_request_through_every_wrapper() {
    let bucket = Emulated::serve(|_| {}).await;
    fill(&bucket, 1_003);
    let store = Below::new(Arc::new(Faulty::new(Arc::new(bucket.store()), |_, _| None)), "c");
    let keys: Vec<String> = (1..1_003).map(|number| number.to_string()).collect();
    store.delete_many(&keys).await.unwrap();
    assert_eq!(remaining(&bucket).await, ["c/0"]);
    let batches = bucket.seen(is_batch);
    assert_eq!((batches.len(), bucket.seen(is_single).len()), (2, 0));
    assert!(batches.iter().all(|batch| batch.headers.contains_key("content-md5")));
}

#[tokio::test]
async fn a_store_that_refuses_batches_is_asked_once_and_then_key_by_key() {
    for (status, code) in [(501, "NotImplemented"), (405, "MethodNotAllowed"), (403, "AccessDenied")] {
        let bucket = Emulated::serve(move |exchange| {
            if is_batch(exchange) {
                exchange.refuse(status, code);
            }
        })
        .await;
        let (keys, store) = (fill(&bucket, 6), bucket.store());
        for batch in keys.chunks(3) {
            store.delete_many(batch).await.unwrap();
        }
        assert_eq!(remaining(&bucket).await, Vec::<String>::new());
        assert_eq!((bucket.seen(is_batch).len(), bucket.seen(is_single).len()), (1, 6), "{code}");
    }
}

/// S3 reports the errors of single keys in a response with status 200. This one does not mention `c/2` at all.
#[tokio::test]
async fn keys_that_a_batch_does_not_confirm_are_retried_and_a_lasting_error_names_its_key() {
    const RESULT: &str = "<DeleteResult><Deleted><Key>p/c/0</Key></Deleted><Error><Key>p/c/1</Key>\
        <Code>InternalError</Code><Message>emulated</Message></Error></DeleteResult>";
    for is_denied in [false, true] {
        let bucket = Emulated::serve(move |exchange| {
            if is_batch(exchange) {
                exchange.reply = Some((200, RESULT.to_owned()));
            } else if is_denied && is_single(exchange) && exchange.request.path.ends_with("/c/1") {
                exchange.refuse(403, "AccessDenied");
            }
        })
        .await;
        let keys = fill(&bucket, 3);
        let outcome = bucket.store().delete_many(&keys).await;
        if is_denied {
            let error = outcome.unwrap_err();
            assert!(error.class == Class::Denied && error.place.ends_with("/c/1"), "{error}");
        } else {
            outcome.unwrap();
            assert_eq!(remaining(&bucket).await, ["c/0"], "the emulated batch deletes nothing");
        }
    }
}
