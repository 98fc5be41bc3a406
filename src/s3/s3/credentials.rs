//! Caches credentials. They are validated before use (tests `b086_*`), kept while valid, and refreshed as soon as the
//! store reports that they have expired.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::future;
use aws_sdk_s3::config::{Credentials, ProvideCredentials, SharedCredentialsProvider};
use tokio::sync::Mutex;

/// Credentials are refreshed this long before they expire.
const REFRESH_MARGIN: Duration = Duration::from_secs(5 * 60);

/// Credentials without an expiry time are refreshed after this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// A provider that caches the credentials of another provider while they are valid.
#[derive(Debug, Clone)]
pub(super) struct CachedCredentials(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    provider: SharedCredentialsProvider,
    /// The last credentials, and when to refresh them. It is locked during a refresh, so that concurrent requests share
    /// one.
    last: Mutex<Option<(Credentials, SystemTime)>>,
    /// Whether a store has refused the cached credentials.
    is_refused: AtomicBool,
}

impl CachedCredentials {
    pub(super) fn new(provider: impl ProvideCredentials + 'static) -> CachedCredentials {
        let provider = SharedCredentialsProvider::new(provider);
        CachedCredentials(Arc::new(Inner { provider, last: Mutex::default(), is_refused: AtomicBool::new(false) }))
    }

    /// Makes the next request refresh the credentials, because a store has reported them expired, whatever their own
    /// expiry time says.
    pub(super) fn forget(&self) {
        self.0.is_refused.store(true, Ordering::Relaxed);
    }

    async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        let Inner { provider, last, is_refused } = &*self.0;
        let mut last = last.lock().await;
        let now = SystemTime::now();

        if is_refused.swap(false, Ordering::Relaxed) {
            *last = None;
        }
        if let Some((credentials, until)) = &*last
            && now < *until
        {
            return Ok(credentials.clone());
        }

        let reported = provider.provide_credentials().await.and_then(|reported| checked(reported, now));
        match (reported, &*last) {
            (Ok(reported), _) => {
                let left = reported.expiry().map(|expiry| expiry.duration_since(now).unwrap_or_default());
                // Short-lived credentials are held for half their life, or every request would ask the provider.
                let held = left.map_or(REFRESH_INTERVAL, |left| left.saturating_sub(REFRESH_MARGIN).max(left / 2));
                *last = Some((reported.clone(), now + held));
                Ok(reported)
            }
            // The refresh starts before the old credentials expire, so they can be used while the provider fails.
            (Err(_), Some((before, _))) if before.expiry().is_none_or(|expiry| now < expiry) => Ok(before.clone()),
            (Err(error), _) => Err(error),
        }
    }
}

/// Refuses credentials that are empty or have expired. The request is then retried as after any other error.
fn checked(credentials: Credentials, now: SystemTime) -> Result<Credentials, CredentialsError> {
    let refuse = |reason: &str| Err(CredentialsError::invalid_configuration(format!("the credentials {reason}")));
    if credentials.access_key_id().is_empty() || credentials.secret_access_key().is_empty() {
        return refuse("that were provided are empty");
    }
    if credentials.expiry().is_some_and(|expiry| expiry <= now) {
        return refuse("that were provided have expired");
    }
    Ok(credentials)
}

impl ProvideCredentials for CachedCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.credentials())
    }
}
