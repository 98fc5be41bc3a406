//! The client for a bucket in any S3-compatible store.
//!
//! ```text
//!   call ─► limits (concurrency, bandwidth) ─► attempt, with a deadline scaled to its size ─► response, length checked
//!             ▲                                   │ transient failure
//!             └────────── growing backoff ◄───────┘
//! ```
//!
//! This module owns retries, backoff and deadlines. The SDK's retries are disabled, so each attempt is counted once and
//! a delay requested by the store is honoured (tests `b083_*`). All requests share a retry budget, which limits retries
//! when many fail. Long jobs slow down instead (`patience`).

mod as_of;
mod attempt;
mod call;
mod conditional;
mod credentials;
mod delete;
mod environment;
mod failure;
mod list;
mod object_lock;
mod patience;
mod put;
mod streamed;
mod traffic;
mod unknown_length;
mod upload;
mod versions;
mod write_limit;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, IdentityCache, ProvideCredentials, Region, RequestChecksumCalculation, ResponseChecksumValidation,
    SharedHttpClient, StalledStreamProtectionConfig,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;

use self::attempt::Request;
use self::call::Head;
use self::conditional::Probe;
use self::credentials::CachedCredentials;
use self::environment::{Environment, direct_client, proxied_client};
use self::patience::Patience;
use self::put::Condition;
use self::traffic::Budget;
pub use self::traffic::{Asked, Traffic};
pub use self::versions::Destruction;
use self::write_limit::WriteLimit;
use crate::limits::Gate;
use crate::{
    Class, Creation, Encryption, Error, KeyPage, Limits, Location, Object, ObjectLock, ObjectMeta, ObjectStore, Result,
    Source, Tag, UnfinishedUpload,
};

/// A client for one location in an S3-compatible store.
pub struct S3 {
    client: Client,
    location: Location,
    limits: Limits,
    gate: Gate,
    credentials: CachedCredentials,
    budget: Budget,
    patience: Patience,
    write_limit: WriteLimit,
    traffic: Arc<Traffic>,
    encryption: Encryption,
    /// The state of the probe for conditional writes, or `None` if the store is not probed.
    probe: Option<Probe>,
    /// Whether the store requires the ETag in `If-Match` without its quotes.
    unquotes_tags: AtomicBool,
    /// Whether the store has rejected `x-amz-checksum-sha256` and accepted `Content-MD5` instead.
    needs_md5: AtomicBool,
    /// Whether the store has refused DeleteObjects.
    refuses_batches: AtomicBool,
}

impl S3 {
    /// Opens the bucket as the AWS tools would: credentials from the standard chain (environment, profile with
    /// `credential_process` or SSO, web identity, container or instance role), proxies from the environment, and the
    /// configured AWS endpoint if `location` names none. No request is made. Before the first write, the store is probed
    /// for conditional writes.
    ///
    /// With a `profile`, credentials come from that profile of the AWS configuration files alone, even if the
    /// environment holds keys.
    pub async fn connect(mut location: Location, limits: Limits, profile: Option<&str>) -> Result<S3> {
        let environment = Environment::new(&location, profile);
        if location.endpoint.is_none() {
            location.endpoint = environment.endpoint(&location).await?;
        }
        Ok(S3::open(location, limits, CachedCredentials::new(environment), proxied_client())?.with_probe())
    }

    /// Creates a client with credentials from `provider`, which is called when they are first needed and again before
    /// they expire (B086). No request is made. The environment is not read, and the store is not probed.
    pub fn new(location: Location, limits: Limits, provider: impl ProvideCredentials + 'static) -> Result<S3> {
        S3::open(location, limits, CachedCredentials::new(provider), direct_client())
    }

    /// Requests this server-side encryption for every object that is written.
    #[must_use]
    pub fn with_encryption(self, encryption: Encryption) -> S3 {
        S3 { encryption, ..self }
    }

    /// Another client like one from [`S3::connect`], whose requests never wait for this one's: it has its own
    /// connections, permits and retry budget. Its bytes also count against this one's rate, and in its traffic.
    pub fn overtaking(&self) -> Result<S3> {
        let opened = S3::open(self.location.clone(), self.limits.clone(), self.credentials.clone(), proxied_client())?;
        let gate = self.gate.overtaking(&self.limits);
        let traffic = self.traffic.clone();
        Ok(S3 { gate, traffic, encryption: self.encryption.clone(), ..opened }.with_probe())
    }

    /// Replaces [`Limits::bytes_per_s`], also for requests that wait.
    pub fn set_rate(&self, bytes_per_s: Option<std::num::NonZeroU64>) {
        self.gate.set_rate(bytes_per_s);
    }

    /// Probes the store for conditional writes before the first write.
    pub(crate) fn with_probe(self) -> S3 {
        S3 { probe: Some(Probe::default()), ..self }
    }

    fn open(location: Location, limits: Limits, credentials: CachedCredentials, http: SharedHttpClient) -> Result<S3> {
        location.check()?;

        let mut config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .credentials_provider(credentials.clone())
            // `CachedCredentials` is the cache. It discards credentials when a store reports that they have expired.
            .identity_cache(IdentityCache::no_cache())
            .region(Region::new(location.region.clone()))
            .http_client(http)
            .force_path_style(location.path_style)
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::builder().connect_timeout(limits.connect).build())
            // Chunked trailers are refused by some stores; each upload sets a checksum header itself.
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
            // This client's own deadlines scale with the bytes transferred, and do not abort an upload on a busy
            // machine.
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
        if let Some(endpoint) = &location.endpoint {
            config = config.endpoint_url(endpoint);
        }

        let gate = Gate::new(&limits);
        let budget = Budget::full(limits.requests_at_once);
        let client = Client::from_conf(config.build());
        Ok(S3 {
            client,
            location,
            limits,
            gate,
            credentials,
            budget,
            patience: Patience::default(),
            write_limit: WriteLimit::default(),
            traffic: Arc::default(),
            encryption: Encryption::default(),
            probe: None,
            unquotes_tags: AtomicBool::new(false),
            needs_md5: AtomicBool::new(false),
            refuses_batches: AtomicBool::new(false),
        })
    }

    /// The counters of the requests that this client has made.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// The location that this client accesses.
    pub fn location(&self) -> &Location {
        &self.location
    }

    async fn find_head(&self, key: &str) -> Result<Option<Head>> {
        let ask = Request { call: "HEAD", key, bytes: 0 };
        match self.attempts(ask, |_| self.head_once(key)).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn place(&self, key: &str) -> String {
        if key.is_empty() { self.location.to_string() } else { format!("{}/{key}", self.location) }
    }
}

impl ObjectStore for S3 {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>> {
        Box::pin(async move {
            let Some(range) = range else { return self.get_whole(key).await };
            let ask = Request { call: "GET", key, bytes: range.end.saturating_sub(range.start) };
            let object = self.attempts(ask, |_| self.get_once(key, range.clone())).await?;
            if object.whole_bytes < range.end {
                let reason = format!(
                    "bytes {}..{} were requested, but the object size is {}",
                    range.start, range.end, object.whole_bytes
                );
                return Err(Error::new(Class::Damaged, "GET", self.place(key), reason));
            }
            Ok(object)
        })
    }

    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.get_first(key, bytes))
    }

    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(async move { Ok(self.find_head(key).await?.map(|head| head.meta)) })
    }

    fn head_readable<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(async move {
            let Some(head) = self.find_head(key).await? else { return Ok(None) };
            if head.is_in_archive {
                // Only a read decides: there may be a restored copy, and some stores serve these classes at once.
                self.get_first(key, 1).await?;
            }
            Ok(Some(head.meta))
        })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(async move {
            self.check_conditional_writes(key).await?;
            created(self.put(key, &body, Condition::Absent).await.map(drop))
        })
    }

    fn upload<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(async move {
            self.check_conditional_writes(key).await?;
            self.upload_source(key, source, Condition::Absent).await
        })
    }

    fn overwrite<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.upload_source(key, source, Condition::Always).await.map(drop) })
    }

    fn replace<'a>(&'a self, key: &'a str, body: Bytes, expected: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>> {
        Box::pin(async move {
            self.check_conditional_writes(key).await?;
            self.swap(key, &body, expected).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>> {
        Box::pin(self.list_page(prefix, after))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let ask = Request { call: "DELETE", key, bytes: 0 };
            match self.attempts(ask, |_| self.delete_once(key)).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        })
    }

    fn delete_many<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.delete_in_batches(keys))
    }

    fn is_kms_encrypted<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { Ok(self.find_head(key).await?.is_some_and(|head| head.is_kms_encrypted)) })
    }

    fn lock_of<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectLock>>> {
        Box::pin(self.read_lock(key))
    }

    fn extend_lock<'a>(&'a self, key: &'a str, lock: ObjectLock) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.put_retention(key, lock))
    }

    fn check_lock_visible<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.check_retention_readable(key))
    }

    fn unfinished_uploads<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>> {
        Box::pin(self.list_uploads(prefix))
    }

    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let ask = Request { call: "DELETE", key: &upload.key, bytes: 0 };
            match self.attempts(ask, |_| self.abort_upload_once(&upload.key, &upload.id)).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        })
    }
}

/// Maps the result of a conditional PUT to a `Creation`. An existing object is not an error.
fn created(made: Result<()>) -> Result<Creation> {
    match made {
        Ok(()) => Ok(Creation::New),
        Err(error) if error.is_conflict() => Ok(Creation::AlreadyThere),
        Err(error) => Err(error),
    }
}
