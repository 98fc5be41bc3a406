//! A store with a fixed latency and the concurrency limit of a plan. On tokio's paused clock, the elapsed time is the
//! longest chain of dependent requests.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::repository::REQUESTS_AT_ONCE;
use crate::{
    Call, Creation, Faulty, KeyPage, Object, ObjectLock, ObjectMeta, ObjectStore, Result, Source, Tag, UnfinishedUpload,
};

pub(super) struct Slow {
    store: Faulty,
    latency: Duration,
    permits: Semaphore,
    since: Mutex<Instant>,
}

/// What some work has cost.
#[derive(Debug)]
pub(super) struct Cost {
    pub(super) requests: u64,
    pub(super) listings: u64,
    pub(super) deletes: u64,
    /// The longest chain of dependent requests.
    pub(super) chain: u64,
}

impl Slow {
    pub(super) fn new(store: Arc<dyn ObjectStore>, latency: Duration) -> Slow {
        let (permits, since) = (Semaphore::new(REQUESTS_AT_ONCE), Mutex::new(Instant::now()));
        Slow { store: Faulty::new(store, |_, _| None), latency, permits, since }
    }

    /// The cost since the last call.
    pub(super) fn take_cost(&self) -> Cost {
        let calls = self.store.take_calls();
        let count = |kind: Call| calls.iter().filter(|(call, _)| *call == kind).count() as u64;
        let elapsed = std::mem::replace(&mut *self.since.lock(), Instant::now()).elapsed();
        let chain = (elapsed.as_millis() / self.latency.as_millis()) as u64;
        Cost { requests: calls.len() as u64, listings: count(Call::List), deletes: count(Call::Delete), chain }
    }

    fn late<'a, T: 'a>(&'a self, request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        Box::pin(async move {
            let _permit = self.permits.acquire().await;
            tokio::time::sleep(self.latency).await;
            request.await
        })
    }
}

impl ObjectStore for Slow {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>> {
        self.late(self.store.get(key, range))
    }

    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>> {
        self.late(self.store.first(key, bytes))
    }

    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        self.late(self.store.head(key))
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<Creation>> {
        self.late(self.store.create(key, body))
    }

    fn upload<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>> {
        self.late(self.store.upload(key, source))
    }

    fn replace<'a>(&'a self, key: &'a str, body: Bytes, expected: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>> {
        self.late(self.store.replace(key, body, expected))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>> {
        self.late(self.store.list(prefix, after))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        self.late(self.store.delete(key))
    }

    fn delete_many<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Result<()>> {
        self.late(self.store.delete_many(keys))
    }

    fn lock_of<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectLock>>> {
        self.late(self.store.lock_of(key))
    }

    fn extend_lock<'a>(&'a self, key: &'a str, lock: ObjectLock) -> BoxFuture<'a, Result<()>> {
        self.late(self.store.extend_lock(key, lock))
    }

    fn check_lock_visible<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        self.late(self.store.check_lock_visible(key))
    }

    fn unfinished_uploads<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>> {
        self.late(self.store.unfinished_uploads(prefix))
    }

    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>> {
        self.late(self.store.give_up_upload(upload))
    }
}
