//! Responses that cannot be taken at their word: listings, ranges and lengths.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use super::emulated::Emulated;
use super::{limits, noise};
use crate::local::Exchange;
use crate::store::list_all;
use crate::{Class, Limits, ObjectStore, Result};

/// Bounds a test that would otherwise hang.
const PATIENCE: Duration = Duration::from_secs(30);

const DATE: &str = "2026-01-01T00:00:00.000Z";

fn parameter<'a>(exchange: &'a Exchange, name: &str) -> Option<&'a str> {
    exchange.request.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// A page of ListObjectsV2, truncated if it has a token.
fn page(keys: &[&str], token: Option<&str>) -> Option<(u16, String)> {
    let entry = |key| format!("<Contents><Key>{key}</Key><Size>1</Size><LastModified>{DATE}</LastModified></Contents>");
    let (entries, is_truncated) = (keys.iter().map(entry).collect::<String>(), token.is_some());
    let token = format!("<NextContinuationToken>{}</NextContinuationToken>", token.unwrap_or_default());
    Some((
        200,
        format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{token}{entries}</ListBucketResult>"),
    ))
}

async fn keys_listed(emulation: impl Fn(&mut Exchange) + Send + Sync + 'static) -> Result<Vec<String>> {
    let bucket = Emulated::serve(emulation).await;
    let listed = timeout(PATIENCE, list_all(&bucket.store(), "")).await.expect("the listing ends")?;
    Ok(listed.into_iter().map(|listed| listed.key).collect())
}

#[tokio::test]
async fn empty_truncated_pages_neither_end_a_listing_nor_make_it_loop() {
    let keys = keys_listed(|exchange| {
        exchange.reply = match (parameter(exchange, "continuation-token"), parameter(exchange, "start-after")) {
            (None, None) => page(&[], Some("1")),
            (Some("1"), _) => page(&["p/a"], Some("2")),
            (Some("2"), _) | (None, Some(_)) => page(&[], Some("3")),
            (Some("3"), _) => page(&[], Some("4")),
            _ => page(&["p/b"], None),
        };
    });
    assert_eq!(keys.await.unwrap(), ["a", "b"]);
}

#[tokio::test]
async fn a_store_that_ignores_start_after_order_or_prefix_is_listed_completely() {
    let cases: [[&[&str]; 2]; 3] =
        [[&["p/a", "p/b"], &["p/c"]], [&["p/c", "p/b"], &["p/a"]], [&["o/x", "p/a", "p/b"], &["p/c", "q/y"]]];
    for [first, second] in cases {
        let keys = keys_listed(move |exchange| {
            let is_first = parameter(exchange, "continuation-token").is_none();
            exchange.reply = if is_first { page(first, Some("1")) } else { page(second, None) };
        });
        assert_eq!(keys.await.unwrap(), ["a", "b", "c"], "{first:?}");
    }
}

#[tokio::test]
async fn a_listing_that_cannot_be_completed_is_an_error() {
    let undated = "<ListBucketResult><Contents><Key>p/a</Key><Size>1</Size></Contents></ListBucketResult>";
    let cases = [
        (page(&[], Some("same")), "repeated a continuation token"),
        (page(&["p/a"], Some("same")), "repeated a continuation token"),
        (page(&[], Some("")), "without a continuation token"),
        (Some((200, undated.to_owned())), "without its key, size or date"),
        (Some((200, "<html>Please log in</html>".to_owned())), "malformed"),
        (Some((200, String::new())), "malformed"),
    ];
    for (reply, cause) in cases {
        let error = keys_listed(move |exchange| exchange.reply.clone_from(&reply)).await.unwrap_err();
        assert!(error.class == Class::Retry && error.reason.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn all_pages_of_unfinished_uploads_are_listed_except_undated_ones() {
    let bucket = Emulated::serve(|exchange| {
        let upload = |id| format!("<Upload><Key>p/a</Key><UploadId>{id}</UploadId><Initiated>{DATE}</Initiated></Upload>");
        let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>p/a</NextKeyMarker><NextUploadIdMarker>1</NextUploadIdMarker>";
        let body = match parameter(exchange, "upload-id-marker") {
            None => upload(1) + more,
            Some(_) => upload(2) + "<Upload><Key>p/b</Key><UploadId>3</UploadId></Upload>",
        };
        exchange.reply = Some((200, format!("<ListMultipartUploadsResult>{body}</ListMultipartUploadsResult>")));
    })
    .await;
    let uploads = bucket.store().unfinished_uploads("").await.unwrap();
    assert_eq!(uploads.iter().map(|upload| upload.id.as_str()).collect::<Vec<_>>(), ["1", "2"]);
}

/// The rate limit was charged with the false length, and every later request waited for that to be paid.
#[tokio::test]
async fn a_false_content_range_fails_only_its_own_request() {
    let ranges = [
        "bytes 0-1048575/9000000000000000",
        "bytes 0-1048575/18446744073709551615",
        "bytes 0-1048575/4000000000",
        "bytes 0-1048575/*",
        "bytes 0-1048575/7",
        "bytes 5-1048580/2097152",
        "nonsense",
    ];
    for range in ranges {
        let bucket = Emulated::serve(move |exchange| {
            if exchange.request.path.ends_with("bad") {
                exchange.response_headers.push(("content-range", range.to_owned()));
            }
        })
        .await;
        bucket.put("bad", &vec![1; 2 << 20]);
        bucket.put("good", b"good");
        let store = bucket.store_with(Limits { bytes_per_s: NonZeroU64::new(64 << 20), attempts: 1, ..limits() });
        let error = timeout(PATIENCE, store.get("bad", None)).await.expect(range).map(drop).expect_err(range);
        assert_eq!(error.class, Class::Retry, "{error}");
        assert_eq!(timeout(PATIENCE, store.get("good", None)).await.expect(range).unwrap().bytes, &b"good"[..]);
    }
}

#[tokio::test]
async fn bytes_of_another_range_are_not_returned() {
    let other_range = Emulated::serve(|exchange| drop(exchange.headers.insert("range".into(), "bytes=0-9".into())));
    let whole_object = Emulated::serve(|exchange| drop(exchange.headers.remove("range")));
    for bucket in [other_range.await, whole_object.await] {
        bucket.put("a", &noise(100));
        let error = bucket.store().get("a", Some(10..20)).await.unwrap_err();
        assert!(error.reason.contains("bytes 10..20 were requested"), "{error}");
    }
}

#[tokio::test]
async fn a_false_content_length_fails_only_its_own_request() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    // An HTTP library would refuse to send these.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let location = super::emulated::location(Some(format!("http://{}", listener.local_addr().unwrap())));
    let server = tokio::spawn(async move {
        for length in ["9000000000000000", "4"] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            let response = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\ngood");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let limits = Limits { bytes_per_s: NonZeroU64::new(64 << 20), attempts: 1, ..limits() };
    let store = crate::S3::new(location, limits, super::Keys::new("key", "secret", None, None, "tests")).unwrap();
    let error = store.get("a", None).await.unwrap_err();
    assert!(error.reason.contains("Content-Length 9000000000000000"), "{error}");
    assert_eq!(timeout(PATIENCE, store.get("a", None)).await.unwrap().unwrap().bytes, &b"good"[..]);
    server.await.unwrap();
}

#[tokio::test]
async fn the_error_of_the_first_attempt_is_reported_too() {
    let count = AtomicU32::new(0);
    let bucket = Emulated::serve(move |exchange| match count.fetch_add(1, Ordering::Relaxed) {
        0 => exchange.refuse(400, "RequestTimeTooSkewed"),
        _ => exchange.refuse(503, "SlowDown"),
    })
    .await;
    let store = bucket.store();
    let error = store.get("a", None).await.unwrap_err().to_string();
    assert!(error.contains("503 SlowDown") && error.contains("first attempt failed with: 400 RequestTime"), "{error}");
    let error = store.get("a", None).await.unwrap_err().to_string();
    assert!(!error.contains("first attempt"), "{error}");
}
