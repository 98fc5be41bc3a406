//! Opens the locations that a reader meets: the bucket that it is given, the cluster's other buckets, and origins.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use uuid::Uuid;

use super::{ListedBucket, Repository};
use crate::{Class, Encryption, Error, Limits, Location, ObjectStore, Result, S3};

/// A location, and the encryption that writes to it need, if the caller knows that.
type Target = (Location, Option<Encryption>);

type Open = dyn Fn(Target) -> BoxFuture<'static, Result<Arc<dyn ObjectStore>>> + Send + Sync;

type Opened = Vec<(Target, Arc<dyn ObjectStore>)>;

/// Opens locations.
#[derive(Clone)]
pub struct Connect(Arc<Open>);

impl Connect {
    /// Opens locations with `open`, which requests no particular encryption.
    pub fn new<F>(open: impl Fn(Location) -> F + Send + Sync + 'static) -> Connect
    where
        F: Future<Output = Result<Arc<dyn ObjectStore>>> + Send + 'static,
    {
        Connect::of_targets(move |(location, _)| open(location))
    }

    fn of_targets<F>(open: impl Fn(Target) -> F + Send + Sync + 'static) -> Connect
    where
        F: Future<Output = Result<Arc<dyn ObjectStore>>> + Send + 'static,
    {
        Connect(Arc::new(move |target| Box::pin(open(target))))
    }

    /// Opens locations with the credentials of this process, for a job that retries for minutes. Writes to the bucket
    /// of `own` request its encryption.
    pub fn s3(limits: Limits, own: Option<(Location, Encryption)>) -> Connect {
        Connect::s3_as(limits, own, |client| Arc::new(client.patient()))
    }

    /// As [`Connect::s3`], but `finish` chooses how each client retries, and what it shows.
    pub fn s3_as(
        limits: Limits,
        own: Option<(Location, Encryption)>,
        finish: impl Fn(S3) -> Arc<dyn ObjectStore> + Send + Sync + 'static,
    ) -> Connect {
        let finish = Arc::new(finish);
        Connect::of_targets(move |(location, encryption)| {
            let limits = limits.clone();
            let own = own.clone();
            let finish = finish.clone();
            async move {
                let client = S3::connect(location, limits, None).await?;
                let Location { endpoint, bucket, .. } = client.location();
                let own = own.filter(|(own, _)| (&own.endpoint, &own.bucket) == (endpoint, bucket));
                let encryption = encryption.or(own.map(|(_, encryption)| encryption)).unwrap_or_default();
                Ok(finish(client.with_encryption(encryption)))
            }
        })
    }

    /// Refuses any location that `check` rejects, without making a request to it.
    #[must_use]
    pub fn guarded<E>(self, check: impl Fn(&Location) -> Result<(), E> + Send + Sync + 'static) -> Connect
    where
        E: ToString + 'static,
    {
        Connect::of_targets(move |target: Target| {
            let denied = check(&target.0)
                .map_err(|why| Error::new(Class::Denied, "open", target.0.to_string(), why.to_string()));
            let inner = self.clone();
            async move {
                denied?;
                (inner.0)(target).await
            }
        })
    }

    /// Passes every store that it opens through `wrap`.
    #[must_use]
    pub fn wrapped(
        self,
        wrap: impl Fn(Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> + Send + Sync + 'static,
    ) -> Connect {
        let wrap = Arc::new(wrap);
        Connect::of_targets(move |target| {
            let opening = (self.0)(target);
            let wrap = wrap.clone();
            async move { Ok(wrap(opening.await?)) }
        })
    }

    /// Opens each location only once, so that its connections and credentials are reused.
    #[must_use]
    pub fn cached(self) -> Connect {
        let opened: Arc<Mutex<Opened>> = Arc::default();
        Connect::of_targets(move |target: Target| {
            let known = opened.lock().iter().find(|(known, _)| *known == target).map(|(_, store)| store.clone());
            let inner = self.clone();
            let opened = opened.clone();
            async move {
                if let Some(store) = known {
                    return Ok(store);
                }
                let store = (inner.0)(target.clone()).await?;
                opened.lock().push((target, store.clone()));
                Ok(store)
            }
        })
    }

    /// Opens one location. No request is made.
    pub async fn open(&self, location: Location) -> Result<Arc<dyn ObjectStore>> {
        (self.0)((location, None)).await
    }

    /// Opens one location, whose writes request `encryption`.
    pub async fn open_with(&self, location: Location, encryption: Encryption) -> Result<Arc<dyn ObjectStore>> {
        (self.0)((location, Some(encryption))).await
    }

    pub(super) async fn open_encrypted(&self, listed: &ListedBucket) -> Result<Arc<dyn ObjectStore>> {
        self.open_with(listed.location.clone(), listed.encryption.clone()).await
    }

    /// The backups of `cluster` at `location` and in its other buckets.
    pub async fn repository(&self, location: Location, cluster: Uuid) -> Result<Repository> {
        Repository::new(self.open(location).await?, cluster).spanning(self).await
    }
}
