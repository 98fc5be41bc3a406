//! Behaviour of real stores, each emulated on loopback: Object Lock, conditional writes, archives and encryption.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_smithy_types::base64;
use bytes::Bytes;
use md5::Md5;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;

use super::emulated::{Emulated, is_write};
use super::{Real, SECRET, behaves, limits, noise};
use crate::local::{Credentials, Exchange, LocalS3, OnStored};
use crate::{Below, Class, Creation, Encryption, Faulty, Limits, ObjectStore, Source};

/// A source whose hash is known, like an SSTable.
struct Hashed(Bytes);

impl Source for Hashed {
    fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&self, range: std::ops::Range<u64>) -> trefoil_model::Result<Bytes> {
        self.0.read(range)
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        Some(Sha256::digest(&self.0).into())
    }
}

/// Writes in each way: create, replace, a streamed upload and a multipart upload.
async fn write_in_every_way(store: &dyn ObjectStore) {
    store.create("created", noise(10)).await.unwrap();
    let tag = store.replace("replaced", noise(11), None).await.unwrap();
    store.replace("replaced", noise(12), Some(&tag)).await.unwrap();
    for (key, bytes) in [("streamed", 1_000), ("multipart", (6 << 20) + 1)] {
        let body = noise(bytes);
        assert_eq!(store.upload(key, Arc::new(Hashed(body.clone()))).await.unwrap(), Creation::New);
        assert!(store.get(key, None).await.unwrap().bytes == body, "{key}");
    }
}

fn require_checksum(exchange: &mut Exchange) {
    let is_checksum = |name: &String| name == "content-md5" || name.starts_with("x-amz-checksum-");
    if exchange.request.method == "PUT" && !exchange.headers.keys().any(is_checksum) {
        exchange.refuse(400, "InvalidRequest");
    }
}

#[tokio::test]
async fn a_bucket_with_object_lock_accepts_every_kind_of_upload() {
    let bucket = Emulated::serve(require_checksum).await;
    write_in_every_way(&bucket.store()).await;
    // The local server verifies the checksums of objects, but not those of parts.
    let last_part = bucket.seen(|exchange| exchange.request.query.contains("partNumber=2"));
    let md5 = base64::encode(Md5::digest(noise((6 << 20) + 1).slice(5 << 20..)));
    assert_eq!(last_part[0].headers["content-md5"], md5);
    assert!(bucket.seen(|exchange| exchange.headers.contains_key("x-amz-trailer")).is_empty());
}

#[tokio::test]
async fn a_store_that_rejects_sha256_checksums_gets_md5() {
    for (status, code) in [(400, "InvalidArgument"), (501, "NotImplemented")] {
        let bucket = Emulated::serve(move |exchange| {
            require_checksum(exchange);
            if exchange.headers.contains_key("x-amz-checksum-sha256") {
                exchange.refuse(status, code);
            }
        })
        .await;
        let store = bucket.store();
        for key in ["a", "b"] {
            assert_eq!(store.upload(key, Arc::new(Hashed(noise(100)))).await.unwrap(), Creation::New);
            assert_eq!(store.get(key, None).await.unwrap().bytes, noise(100));
        }
        assert_eq!(bucket.seen(|exchange| exchange.reply.is_some()).len(), 1, "the rejection is remembered");
        let rotten = store.upload("c", Arc::new(super::Rotten(noise(100)))).await.unwrap_err();
        assert_eq!((rotten.class, store.head("c").await.unwrap()), (Class::Damaged, None));
    }
}

/// The signature needs the SHA-256, so an MD5 would be a second pass over every log chunk.
#[tokio::test]
async fn a_large_body_gets_an_md5_only_if_the_store_rejects_sha256() {
    for rejects in [false, true] {
        let bucket = Emulated::serve(move |exchange| {
            require_checksum(exchange);
            if rejects && exchange.headers.contains_key("x-amz-checksum-sha256") {
                exchange.refuse(400, "InvalidArgument");
            }
        })
        .await;
        let (store, body) = (bucket.store(), noise(300 << 10));
        for key in ["large-a", "large-b"] {
            assert_eq!(store.create(key, body.clone()).await.unwrap(), Creation::New);
            assert!(store.get(key, None).await.unwrap().bytes == body, "{key}");
        }
        let with = |header: &str| {
            bucket.seen(|exchange| exchange.request.path.contains("large-") && exchange.headers.contains_key(header))
        };
        let (sha256, md5) = (with("x-amz-checksum-sha256"), with("content-md5"));
        assert_eq!((sha256.len(), md5.len()), if rejects { (1, 2) } else { (2, 0) });
        assert_eq!(sha256[0].headers["x-amz-checksum-sha256"], base64::encode(Sha256::digest(&body)));
    }
}

/// Ceph RGW compares `If-Match` with the ETag without its quotes.
fn ceph(exchange: &mut Exchange) {
    match exchange.headers.get_mut("if-match") {
        Some(tag) if tag.starts_with('"') => exchange.refuse(412, "PreconditionFailed"),
        Some(tag) => *tag = format!("\"{tag}\""),
        None => {}
    }
}

#[tokio::test]
async fn a_store_that_wants_unquoted_etags_behaves() {
    let bucket = Emulated::serve(ceph).await;
    behaves(&bucket.store()).await;
    assert_eq!(bucket.seen(|exchange| exchange.reply.is_some()).len(), 1, "the form is remembered");
}

#[tokio::test]
async fn a_store_without_conditional_writes_is_refused_by_name_and_can_be_read() {
    let ignores = |header: &'static str| move |exchange: &mut Exchange| drop(exchange.headers.remove(header));
    let answers = |header: &'static str, status, code: &'static str| {
        move |exchange: &mut Exchange| {
            if exchange.headers.contains_key(header) {
                exchange.refuse(status, code);
            }
        }
    };
    let buckets = [
        (Emulated::serve(answers("if-none-match", 501, "NotImplemented")).await, "501 NotImplemented"),
        (Emulated::serve(answers("if-match", 501, "NotImplemented")).await, "501 NotImplemented"),
        (Emulated::serve(answers("if-match", 412, "PreconditionFailed")).await, "both quoted and unquoted"),
        (Emulated::serve(ignores("if-none-match")).await, "ignores If-None-Match"),
        (Emulated::serve(ignores("if-match")).await, "ignores If-Match"),
    ];
    for (bucket, cause) in buckets {
        bucket.put("index", b"old");
        let store = bucket.store();
        let errors = [
            store.create("index", noise(1)).await.unwrap_err(),
            store.upload("index", Arc::new(Hashed(noise(1)))).await.unwrap_err(),
            store.replace("index", noise(1), None).await.unwrap_err(),
        ];
        for error in errors {
            let text = error.to_string();
            assert_eq!(error.class, Class::Invalid, "{text}");
            assert!(text.contains(&format!("{} does not support conditional writes", bucket.endpoint())), "{text}");
            assert!(text.contains(cause), "{text}");
        }
        assert_eq!(store.get("index", None).await.unwrap().bytes, &b"old"[..]);
        assert!(bucket.seen(|exchange| is_write(exchange) && exchange.request.path.ends_with("index")).is_empty());
    }
}

fn is_probe(exchange: &Exchange) -> bool {
    exchange.request.path.ends_with("/trefoil-probe")
}

#[tokio::test]
async fn concurrent_writes_share_one_probe_that_deletes_nothing() {
    let bucket = Emulated::serve(|_| {}).await;
    let store = bucket.store();
    let keys: Vec<String> = (0..8).map(|number| number.to_string()).collect();
    futures_util::future::try_join_all(keys.iter().map(|key| store.create(key, noise(1)))).await.unwrap();
    store.create("later", noise(1)).await.unwrap();
    assert_eq!(bucket.seen(is_probe).len(), 5);
    assert!(bucket.seen(|exchange| exchange.request.method == "DELETE").is_empty());
    // Another node finds the probe object in place.
    assert_eq!(bucket.store().create("other", noise(1)).await.unwrap(), Creation::New);
}

/// Cloudflare R2 accepts one write a second to a key.
fn r2() -> impl Fn(&mut Exchange) + Send + Sync {
    let written_at = Mutex::new(BTreeMap::<String, Instant>::new());
    move |exchange| {
        let mut written_at = written_at.lock();
        match written_at.get(&exchange.request.path) {
            _ if !is_write(exchange) => {}
            Some(at) if at.elapsed() < Duration::from_secs(1) => exchange.refuse(429, "TooManyRequests"),
            _ => drop(written_at.insert(exchange.request.path.clone(), Instant::now())),
        }
    }
}

#[tokio::test]
async fn many_nodes_write_to_a_store_that_accepts_one_write_a_second_to_a_key() {
    let bucket = Emulated::serve(r2()).await;
    let nodes = (0..12).map(|node| {
        let store = bucket.store();
        async move {
            let key = format!("node-{node}");
            let tag = store.replace(&key, noise(1), None).await.unwrap();
            store.replace(&key, noise(2), Some(&tag)).await.unwrap();
            assert_eq!(store.get(&key, None).await.unwrap().bytes, noise(2));
        }
    });
    futures_util::future::join_all(nodes).await;

    let refused = bucket.seen(|exchange| is_probe(exchange) && exchange.reply.is_some());
    assert!(refused.len() <= 12, "{} refusals: the nodes queued for the shared probe object", refused.len());
}

#[tokio::test]
async fn a_limit_on_the_writes_to_a_key_does_not_hide_an_ignored_condition() {
    let limit = r2();
    let bucket = Emulated::serve(move |exchange| {
        exchange.headers.remove("if-none-match");
        limit(exchange);
    })
    .await;
    let error = bucket.store().create("a", noise(1)).await.unwrap_err();
    assert!(error.class == Class::Invalid && error.reason.contains("ignores If-None-Match"), "{error}");
}

#[tokio::test]
async fn a_probe_during_an_outage_is_repeated() {
    let failures = std::sync::atomic::AtomicU32::new(0);
    let bucket = Emulated::serve(move |exchange| {
        if failures.fetch_add(1, std::sync::atomic::Ordering::Relaxed) < limits().attempts {
            exchange.refuse(503, "SlowDown");
        }
    })
    .await;
    let store = bucket.store();
    assert_eq!(store.create("a", noise(1)).await.unwrap_err().class, Class::Retry);
    assert_eq!(store.create("a", noise(1)).await.unwrap(), Creation::New);
}

#[tokio::test]
async fn read_only_credentials_list_and_read_without_a_probe() {
    let bucket = Emulated::serve(|exchange| {
        if is_write(exchange) {
            exchange.refuse(403, "AccessDenied");
        }
    })
    .await;
    bucket.put("index", b"old");
    let store = bucket.store();
    assert_eq!(store.list("", None).await.unwrap().objects.len(), 1);
    assert_eq!(store.head_readable("index").await.unwrap().unwrap().bytes, 3);
    assert_eq!(store.get("index", None).await.unwrap().bytes, &b"old"[..]);
    assert!(bucket.seen(is_write).is_empty());
    let error = store.create("hold", noise(1)).await.unwrap_err();
    assert!(error.class == Class::Denied && error.place.ends_with("/hold"), "{error}");
}

#[tokio::test]
async fn a_policy_that_denies_only_the_probe_does_not_stop_writes() {
    let bucket = Emulated::serve(|exchange| {
        if is_probe(exchange) {
            exchange.refuse(403, "AccessDenied");
        }
        ceph(exchange);
    })
    .await;
    write_in_every_way(&bucket.store()).await;
    assert_eq!(bucket.seen(is_probe).len(), 1);
}

#[tokio::test]
async fn an_unrelated_409_is_not_taken_for_an_existing_object() {
    let bucket = Emulated::serve(|exchange| {
        if !is_probe(exchange) {
            exchange.refuse(409, "InvalidBucketState");
        }
    })
    .await;
    let error = bucket.store().create("a", noise(1)).await.unwrap_err();
    assert!(error.class == Class::Retry && error.reason.contains("InvalidBucketState"), "{error}");
}

#[tokio::test]
async fn archived_objects_are_errors_for_callers_that_will_read_them() {
    let class = |name| ("x-amz-storage-class", name);
    let cases = [
        (vec![class("GLACIER")], true),
        (vec![class("DEEP_ARCHIVE")], true),
        (vec![class("GLACIER"), ("x-amz-restore", "ongoing-request=\"true\"")], true),
        (vec![class("INTELLIGENT_TIERING"), ("x-amz-archive-status", "ARCHIVE_ACCESS")], true),
        (vec![class("INTELLIGENT_TIERING"), ("x-amz-archive-status", "DEEP_ARCHIVE_ACCESS")], true),
        (vec![class("GLACIER"), ("x-amz-restore", "ongoing-request=\"false\"")], false),
        (vec![class("GLACIER_IR")], false),
        (vec![class("INTELLIGENT_TIERING")], false),
    ];
    for (headers, is_archived) in cases {
        let sent: Vec<_> = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let bucket = Emulated::serve(move |exchange| {
            exchange.response_headers.clone_from(&sent);
            if is_archived && exchange.request.method == "GET" {
                exchange.refuse(403, "InvalidObjectState");
            }
        })
        .await;
        bucket.put("cluster/obj", b"data");
        let store = Below::new(Arc::new(Faulty::new(Arc::new(bucket.store()), |_, _| None)), "cluster");
        assert_eq!(store.head("obj").await.unwrap().unwrap().bytes, 4);
        let (head, get) = (store.head_readable("obj").await, store.get("obj", None).await);
        for error in [head.err(), get.err()] {
            assert_eq!(error.is_some(), is_archived, "{headers:?}: {error:?}");
            assert!(error.is_none_or(|error| error.is_archived() && error.to_string().contains("RestoreObject")));
        }
    }
}

#[tokio::test]
async fn every_object_is_written_with_the_requested_encryption() {
    const MODE: &str = "x-amz-server-side-encryption";
    const KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
    let cases = [
        (Encryption::BucketDefault, None, None),
        (Encryption::S3, Some("AES256"), None),
        (Encryption::Kms(None), Some("aws:kms"), None),
        (Encryption::Kms(Some("alias/backups".to_owned())), Some("aws:kms"), Some("alias/backups")),
    ];
    for (encryption, mode, key) in cases {
        let bucket = Emulated::serve(|exchange| {
            exchange.response_headers.extend(exchange.headers.get(MODE).map(|mode| (MODE, mode.clone())));
        })
        .await;
        write_in_every_way(&bucket.store().with_encryption(encryption)).await;
        for exchange in bucket.seen(|_| true) {
            // S3 rejects the headers on reads and on parts.
            let begins_object = is_write(&exchange) && !exchange.request.query.contains("uploadId=");
            let sent = |name| exchange.headers.get(name).map(String::as_str);
            assert_eq!((sent(MODE), sent(KEY)), if begins_object { (mode, key) } else { (None, None) }, "{exchange:?}");
        }
    }
}

/// With SSE-KMS an ETag is no MD5, and writing the same bytes again changes it.
#[tokio::test]
async fn etags_are_opaque() {
    let version = Mutex::new(0);
    let bucket = Emulated::serve(move |exchange| {
        let mut version = version.lock();
        if exchange.headers.remove("if-match").is_some_and(|tag| tag != format!("\"v{version}\"")) {
            return exchange.refuse(412, "PreconditionFailed");
        }
        *version += u32::from(is_write(exchange));
        exchange.response_headers.push(("etag", format!("\"v{version}\"")));
    })
    .await;
    let store = bucket.store();
    let first = store.replace("index", noise(1), None).await.unwrap();
    let second = store.replace("index", noise(1), Some(&first)).await.unwrap();
    assert!(store.replace("index", noise(2), Some(&first)).await.unwrap_err().is_conflict());
    store.replace("index", noise(2), Some(&second)).await.unwrap();
}

#[tokio::test]
async fn a_store_that_ignores_encryption_receives_no_data() {
    let bucket = Emulated::serve(|_| {}).await;
    let store = bucket.store().with_encryption(Encryption::S3);
    let error = store.upload("a", Arc::new(Hashed(noise(10)))).await.unwrap_err().to_string();
    assert!(error.contains("did not confirm the server-side encryption sse-s3"), "{error}");
    assert!(!error.contains("conditional"), "{error}");
    assert_eq!(store.head("a").await.unwrap(), None);
}

#[tokio::test]
async fn completing_a_multipart_upload_may_take_longer_than_other_requests() {
    let attempt = Duration::from_secs(2);
    let bucket = Emulated::serve(move |exchange| {
        if super::completes(&exchange.request) {
            exchange.delay = attempt + attempt / 2;
        }
    })
    .await;
    let store = bucket.store_with(Limits { attempt, ..limits() });
    assert_eq!(store.upload("large", Arc::new(noise((5 << 20) + 1))).await.unwrap(), Creation::New);
    assert_eq!(Limits::default().completion_deadline(), Duration::from_secs(15 * 60));
}

#[tokio::test]
async fn the_local_server_reports_each_stored_object() {
    let mut real = Real::serve(None).await;
    let paths = Arc::new(Mutex::new(Vec::new()));
    let reported = paths.clone();
    let on_stored: Arc<OnStored> = Arc::new(move |path: &str| reported.lock().push(path.to_owned()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let credentials = Credentials { access_key: "key".to_owned(), secret_key: SECRET.to_owned() };
    let root = real._directory.path().to_owned();
    real.server = LocalS3::serve(listener, &root, &credentials, None, Some(on_stored)).unwrap();
    real.location.endpoint = Some(real.server.endpoint());

    let store = real.door(limits());
    for (key, bytes) in [("streamed", 1_000), ("multipart", (6 << 20) + 1)] {
        store.upload(key, Arc::new(Hashed(noise(bytes)))).await.unwrap();
        let path = format!("backups/some/where/{key}");
        assert!(paths.lock().contains(&path), "{:?}", paths.lock());
        assert_eq!(root.join(path).metadata().unwrap().len(), bytes as u64);
    }
}
