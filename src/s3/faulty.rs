//! An object store wrapper that injects faults, for tests.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::{
    Class, Creation, Error, KeyPage, Object, ObjectLock, ObjectMeta, ObjectStore, Result, Source, Tag, UnfinishedUpload,
};

/// The kind of a request to an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// GET
    Get,
    /// HEAD
    Head,
    /// PUT that creates an object
    Create,
    /// PUT that replaces an object
    Replace,
    /// A listing
    List,
    /// DELETE
    Delete,
}

impl Call {
    fn name(self) -> &'static str {
        match self {
            Call::Get => "GET",
            Call::Head => "HEAD",
            Call::Create | Call::Replace => "PUT",
            Call::List => "LIST",
            Call::Delete => "DELETE",
        }
    }
}

/// How a call fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call has no effect, as when the last attempt to reach an endpoint gets no response.
    Unreachable,
    /// The call takes effect, but its response is lost.
    AnswerLost,
    /// The credentials lack the permission.
    Denied,
    /// The call never returns.
    Stalls,
}

/// Chooses the fault of a call, if any, from its kind and key.
type Plan = dyn FnMut(Call, &str) -> Option<Fault> + Send;

/// A store that forwards calls to another store, except those for which a plan injects a fault.
pub struct Faulty {
    store: Arc<dyn ObjectStore>,
    plan: Mutex<Box<Plan>>,
    calls: Mutex<VecDeque<(Call, String)>>,
}

impl Faulty {
    /// Wraps `store`, and injects the faults that `plan` returns.
    pub fn new(store: Arc<dyn ObjectStore>, plan: impl FnMut(Call, &str) -> Option<Fault> + Send + 'static) -> Faulty {
        Faulty { store, plan: Mutex::new(Box::new(plan)), calls: Mutex::default() }
    }

    /// Returns the recorded calls in order, and clears the record.
    pub fn take_calls(&self) -> Vec<(Call, String)> {
        self.calls.lock().drain(..).collect()
    }

    async fn run<T>(&self, call: Call, key: &str, done: BoxFuture<'_, Result<T>>) -> Result<T> {
        self.calls.lock().push_back((call, key.to_owned()));
        let fault = (self.plan.lock())(call, key);

        let fail = |class, reason: &str| Err(Error::new(class, call.name(), format!("faulty://{key}"), reason));
        match fault {
            None => done.await,
            Some(Fault::Unreachable) => fail(Class::Retry, "the endpoint does not respond"),
            Some(Fault::AnswerLost) => done.await.and_then(|_| fail(Class::Retry, "the response was lost")),
            Some(Fault::Denied) => fail(Class::Denied, "403 AccessDenied"),
            Some(Fault::Stalls) => std::future::pending().await,
        }
    }
}

impl ObjectStore for Faulty {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.run(Call::Get, key, self.store.get(key, range)))
    }

    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.run(Call::Get, key, self.store.first(key, bytes)))
    }

    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(self.run(Call::Head, key, self.store.head(key)))
    }

    fn head_readable<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(self.run(Call::Head, key, self.store.head_readable(key)))
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(self.run(Call::Create, key, self.store.create(key, body)))
    }

    fn upload<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(self.run(Call::Create, key, self.store.upload(key, source)))
    }

    fn replace<'a>(&'a self, key: &'a str, body: Bytes, expected: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>> {
        Box::pin(self.run(Call::Replace, key, self.store.replace(key, body, expected)))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>> {
        Box::pin(self.run(Call::List, prefix, self.store.list(prefix, after)))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(Call::Delete, key, self.store.delete(key)))
    }

    /// A batch counts as one call, recorded under its first key.
    fn delete_many<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(Call::Delete, keys.first().map_or("", String::as_str), self.store.delete_many(keys)))
    }

    fn lock_of<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectLock>>> {
        Box::pin(self.run(Call::Head, key, self.store.lock_of(key)))
    }

    fn extend_lock<'a>(&'a self, key: &'a str, lock: ObjectLock) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(Call::Replace, key, self.store.extend_lock(key, lock)))
    }

    fn check_lock_visible<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(Call::Get, key, self.store.check_lock_visible(key)))
    }

    fn unfinished_uploads<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>> {
        Box::pin(self.run(Call::List, prefix, self.store.unfinished_uploads(prefix)))
    }

    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(Call::Delete, &upload.key, self.store.give_up_upload(upload)))
    }
}
