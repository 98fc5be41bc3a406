//! The kind of a failure survives the way through the core's readers and through uploads.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::mirroring::mirror;
use super::*;
use crate::tests::emulated::Emulated;
use crate::{Damage, Limits, ObjectFiles, Whereabouts};

#[test]
fn a_mirror_reports_why_it_cannot_read_a_large_sstable() {
    let mut world = world(21, 40);
    let file = listed_keys(&world).into_iter().find(|key| key.starts_with(layout::OBJECTS)).unwrap();
    let refusal = Arc::new(Mutex::new(None));
    let (planned, path) = (refusal.clone(), file.clone());
    let source = world.runtime.block_on(Emulated::serve(move |exchange| {
        let is_read = exchange.request.method == "GET" && exchange.request.path.ends_with(&path);
        if let Some((status, code)) = planned.lock().filter(|_| is_read) {
            exchange.refuse(status, code);
        }
    }));
    let repository = Repository::new(Arc::new(source.store()), CLUSTER);
    mirror(&world, &repository).unwrap();
    world.runtime.block_on(repository.store().delete(layout::LEASE)).unwrap();
    source.put(&format!("{CLUSTER}/{file}"), &vec![0; 9 << 20]);
    world.repository = repository;

    let target = world.runtime.block_on(Emulated::serve(|_| {}));
    let copy = Repository::new(Arc::new(target.store_with(Limits::default())), CLUSTER);
    let cases = [
        (503, "SlowDown", Class::Retry),
        (403, "AccessDenied", Class::Denied),
        (403, "InvalidObjectState", Class::Damaged),
    ];
    for (status, code, class) in cases {
        *refusal.lock() = Some((status, code));
        let error = mirror(&world, &copy).unwrap_err();
        assert_eq!((error.class, error.is_archived()), (class, class == Class::Damaged), "{error}");
    }

    let throttled = source.seen(|exchange| exchange.reply.as_ref().is_some_and(|(status, _)| *status == 503));
    assert_eq!(throttled.len() as u32, crate::tests::limits().attempts, "the upload does not multiply the retries");
}

#[test]
fn a_missing_target_bucket_is_no_damage_to_the_source() {
    let world = world(22, 40);
    let target = world.runtime.block_on(Emulated::serve(|exchange| {
        if exchange.request.method == "PUT" && exchange.request.path.contains("/obj/") {
            exchange.refuse(404, "NoSuchBucket");
        }
    }));

    let error = mirror(&world, &Repository::new(Arc::new(target.store()), CLUSTER)).unwrap_err();
    assert!(error.is_not_found(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_sstable_is_not_corrupt() {
    let bucket = Emulated::serve(|exchange| exchange.refuse(403, "InvalidObjectState")).await;
    let key = layout::file(&[7; 32], None);
    let objects = [(PathBuf::from(&key), Whereabouts { key: key.clone(), bytes: 100 })];
    let files = ObjectFiles::new(Arc::new(bucket.store()), tokio::runtime::Handle::current(), objects);

    let error = tokio::task::block_in_place(|| files.open(key.as_ref()).unwrap().map(0, 10)).unwrap_err();
    assert!(error.damage().is_none(), "{error}");
    assert!(Error::behind(&error).is_some_and(Error::is_archived) && Damage::of_read(&error).is_none());
}

/// A source whose reader was stopped.
#[derive(Default)]
struct Stopped(AtomicBool);

impl crate::Source for Stopped {
    fn bytes(&self) -> u64 {
        10
    }

    fn read(&self, _: Range<u64>) -> trefoil_model::Result<Bytes> {
        assert!(!self.0.swap(true, Ordering::Relaxed), "it is read again");
        Err(trefoil_model::Error::Stopped)
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        Some([0; 32])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_upload_ends_at_once_and_may_be_repeated() {
    let bucket = Emulated::serve(|_| {}).await;
    let error = bucket.store().upload("a", Arc::new(Stopped::default())).await.unwrap_err();
    assert_eq!(error.class, Class::Retry, "{error}");
    assert!(error.to_string().ends_with("stopped before it finished"), "{error}");
}
