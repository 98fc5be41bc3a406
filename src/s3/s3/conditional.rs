//! Conditional writes, and the differences between stores.
//!
//! ```text
//!   If-Match works only without quotes (Ceph RGW)       `replace` detects this and uses that form from then on
//!   the headers are rejected (Backblaze B2) or ignored  a probe detects this, and all writes are rejected
//!   a key accepts one write a second (Cloudflare R2)    the probe moves to one of 256 other keys
//! ```
//!
//! The probe runs before the first write, never before a read, and needs no permission to delete: it leaves its small
//! object below the prefix.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::put::Condition;
use super::{S3, created};
use crate::{Class, Creation, Error, ObjectStore, Result, Tag};

pub(super) const SHARED_PROBE_KEY: &str = "trefoil-probe";

const PROBE_BODY: Bytes = Bytes::from_static(b"Trefoil tests conditional writes on this object. It may be deleted.\n");

/// An ETag that the probe object does not have.
const WRONG_TAG: &str = "\"00000000000000000000000000000000\"";

/// A refused or denied probe is repeated after this time, so that an upgraded store or policy needs no restart.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// The outcome of the last probe, and when it ended. Locked during a probe, so that concurrent writes share one.
pub(super) type Probe = Mutex<Option<(Result<()>, Instant)>>;

impl S3 {
    /// Compare-and-swap: writes `body` if the object has the tag `expected`, or is absent if none is expected.
    pub(super) async fn swap(&self, key: &str, body: &Bytes, expected: Option<&Tag>) -> Result<Tag> {
        let refuse = |reason: &str| Err(Error::new(Class::Invalid, "PUT", self.place(key), reason));
        if expected.is_some_and(|tag| tag.0.is_empty()) {
            return refuse("the store returns no ETag to use in If-Match");
        }

        let usual = self.unquotes_tags.load(Ordering::Relaxed);
        for unquoted in [usual, !usual] {
            let condition = expected.map_or(Condition::Absent, |tag| if_match(&tag.0, unquoted));
            let conflict = match self.put(key, body, condition).await {
                Err(error) if error.is_conflict() => error,
                Ok(tag) if unquoted != usual => {
                    self.unquotes_tags.store(unquoted, Ordering::Relaxed);
                    tracing::info!(bucket = %self.location, unquoted, "adapted the form of If-Match to the store");
                    return Ok(tag);
                }
                done => return done,
            };

            match self.get(key, None).await {
                // The store rejected a tag that matches.
                Ok(found) if Some(&found.tag) == expected => {}
                // An earlier attempt succeeded, and its response was lost.
                Ok(found) if found.bytes == body => return Ok(found.tag),
                Err(error) if !error.is_not_found() => return Err(error),
                _ => return Err(conflict),
            }
        }

        refuse("the store answers 412 to If-Match with the current ETag, both quoted and unquoted")
    }

    /// Fails the write of `key` if the store is found not to enforce conditions.
    pub(super) async fn check_conditional_writes(&self, key: &str) -> Result<()> {
        let Some(probe) = &self.probe else { return Ok(()) };
        let asked_at = Instant::now();
        let mut last = probe.lock().await;
        let outcome = match &*last {
            Some((outcome, at)) if is_current(outcome, *at, asked_at) => outcome.clone(),
            _ => last.insert((self.run_probe().await, Instant::now())).0.clone(),
        };

        match outcome {
            // The policy may cover only the cluster's own keys. If it denies those too, the write reports that.
            Err(error) if error.class == Class::Denied => Ok(()),
            outcome => outcome.map_err(|error| Error { place: self.place(key), ..error }),
        }
    }

    async fn run_probe(&self) -> Result<()> {
        let outcome = self.probe_key(SHARED_PROBE_KEY).await;
        if outcome.is_ok() || !self.write_limit.was_hit() {
            return outcome;
        }
        self.probe_key(&format!("{SHARED_PROBE_KEY}-{:02x}", rand::random::<u8>())).await
    }

    async fn probe_key(&self, key: &str) -> Result<()> {
        match self.try_conditions(key).await {
            Err(error) if error.class == Class::Invalid => {
                // If this fails too, the cause is another one: the encryption or the region, for example.
                self.put(key, &PROBE_BODY, Condition::Always).await?;
                let store = self.location.endpoint.as_deref().unwrap_or("AWS");
                let reason = format!(
                    "{store} does not support conditional writes, which keep backups from being overwritten ({}); \
                     upgrade the store, or use one that enforces If-None-Match and If-Match on PUT",
                    error.reason
                );
                Err(Error { reason, ..error })
            }
            // The probe object changed meanwhile, which says nothing about the caller's object.
            Err(error) if error.is_conflict() => Err(Error { class: Class::Retry, ..error }),
            outcome => outcome,
        }
    }

    async fn try_conditions(&self, key: &str) -> Result<()> {
        let fail = |class, reason: &str| Err(Error::new(class, "PUT", self.place(key), reason));
        let body = PROBE_BODY;
        let create = || async { created(self.put(key, &body, Condition::Absent).await.map(drop)) };

        if create().await? == Creation::New && create().await? == Creation::New {
            return fail(Class::Invalid, "it ignores If-None-Match");
        }

        let Some(meta) = self.head(key).await? else {
            return fail(Class::Retry, "the probe object was not found after it was written");
        };
        self.swap(key, &body, Some(&meta.tag)).await?;
        match self.put(key, &body, if_match(WRONG_TAG, self.unquotes_tags.load(Ordering::Relaxed))).await {
            Ok(_) => fail(Class::Invalid, "it ignores If-Match"),
            Err(error) if error.is_conflict() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn if_match(tag: &str, unquoted: bool) -> Condition<'_> {
    Condition::Matches(if unquoted { tag.trim_matches('"') } else { tag })
}

/// Whether a probe that ended `at` decides a write that was requested at `asked_at`.
fn is_current(outcome: &Result<()>, at: Instant, asked_at: Instant) -> bool {
    match outcome {
        Ok(()) => true,
        Err(error) if matches!(error.class, Class::Invalid | Class::Denied) => asked_at < at + PROBE_INTERVAL,
        // An outage fails only the writes that waited for that probe.
        Err(_) => asked_at < at,
    }
}
