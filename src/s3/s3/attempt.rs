//! The retry policy: which failures are transient, and how long to back off.

use std::fmt::Debug;
use std::time::Duration;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_s3::operation::RequestId;
use aws_smithy_runtime_api::client::orchestrator::HttpResponse;
use tokio::time::{Instant, sleep, timeout};

use super::S3;
use super::conditional::SHARED_PROBE_KEY;
use super::failure::{Attempted, Failure, Origin};
use super::patience::BACKOFF_MAX;
use crate::{Class, Error, Result};

/// The longest `Retry-After` delay that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// A description of a request, for limits, counters and error messages.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub call: &'static str,
    pub key: &'a str,
    /// The approximate number of bytes that it transfers.
    pub bytes: u64,
}

impl S3 {
    /// Runs `once` until it succeeds, fails permanently, or has been tried as often as the limits allow. Its argument
    /// is the number of earlier attempts.
    pub(super) async fn attempts<T, F>(&self, ask: Request<'_>, once: impl FnMut(u32) -> F) -> Result<T>
    where
        F: Future<Output = Attempted<T>>,
    {
        Ok(self.try_attempts(ask, once).await?)
    }

    /// As [`S3::attempts`], for a caller that decides by the store's response.
    pub(super) async fn try_attempts<T, F>(&self, ask: Request<'_>, once: impl FnMut(u32) -> F) -> Attempted<T>
    where
        F: Future<Output = Attempted<T>>,
    {
        self.attempts_within(self.limits.deadline(ask.bytes), ask, once).await
    }

    /// As [`S3::try_attempts`], with this deadline for each attempt.
    pub(super) async fn attempts_within<T, F>(
        &self,
        deadline: Duration,
        ask: Request<'_>,
        mut once: impl FnMut(u32) -> F,
    ) -> Attempted<T>
    where
        F: Future<Output = Attempted<T>>,
    {
        let mut attempt = 0;
        let mut first = None;
        let mut failing_since: Option<Instant> = None;
        self.budget.earn();

        loop {
            let done = self.attempt(deadline, ask, attempt, once(attempt)).await;
            self.patience.observe(done.as_ref().err(), self.limits.pause);
            let failure = match done {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };

            attempt += 1;
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            let turn = self.write_limit.pause_after(ask, &failure, failing_for);
            // All nodes would queue for this key, so the probe moves to another one.
            if turn.is_some() && ask.key == SHARED_PROBE_KEY {
                return Err(failure);
            }

            let is_patient = turn.is_some() || self.patience.allows(&failure, failing_for);
            if !is_patient && (!failure.is_transient() || attempt >= self.limits.attempts) {
                return Err(failure.after(first));
            }
            if !is_patient && !self.budget.spend() {
                let mut failure = failure.after(first);
                failure.error.reason.push_str("; not retried, because too many requests are failing");
                return Err(failure);
            }

            tracing::debug!(error = %failure.error, attempt, "retrying a request to the object store");
            let retry_after = failure.error.retry_after;
            first.get_or_insert(failure);

            let chance = rand::random::<f64>();
            let pause = self.limits.pause_before(attempt, chance);
            let pause = if is_patient { pause.min(BACKOFF_MAX.mul_f64(0.5 + chance / 2.0)) } else { pause };
            let pause = turn.unwrap_or(pause);
            sleep(retry_after.map_or(pause, |asked| pause.max(asked.min(RETRY_AFTER_MAX)))).await;
        }
    }

    /// Makes and counts one attempt, after `earlier` others.
    pub(super) async fn attempt<T>(
        &self,
        deadline: Duration,
        ask: Request<'_>,
        earlier: u32,
        once: impl Future<Output = Attempted<T>>,
    ) -> Attempted<T> {
        let _permit = self.gate.enter(ask.bytes).await;
        self.patience.pace().await;

        let done = timeout(deadline, once).await.unwrap_or_else(|_| {
            let reason = format!("no response within {} s", deadline.as_secs_f64());
            Err(Error::new(Class::Retry, ask.call, self.place(ask.key), reason).into())
        });
        self.traffic.record_attempt(ask, earlier, done.as_ref().err().map(|failure| &failure.error));
        done
    }

    /// Converts the SDK's error for a failed request to a `Failure`.
    pub(super) fn failed<E>(&self, call: &'static str, key: &str, failed: &SdkError<E, HttpResponse>) -> Failure
    where
        E: ProvideErrorMetadata + Debug + std::error::Error + 'static,
    {
        let Some(response) = failed.raw_response() else {
            let class = if matches!(failed, SdkError::ConstructionFailure(_)) { Class::Invalid } else { Class::Retry };
            return Error::new(class, call, self.place(key), causes(failed)).into();
        };
        let status = response.status().as_u16();
        let code = failed.code().unwrap_or_default();
        let message = failed.message().unwrap_or_default();
        let other_region = response.headers().get("x-amz-bucket-region").filter(|at| *at != self.location.region);

        // The response to a HEAD has no body, and so no code.
        let may_be_expired = call == "HEAD" && status == 400 && code.is_empty() && other_region.is_none();
        if may_be_expired || matches!(code, "ExpiredToken" | "ExpiredTokenException") {
            self.credentials.forget();
        }

        let mut reason = format!("{status} {code} {message}").trim().to_owned();
        if may_be_expired {
            reason.push_str(", which usually means that the session token has expired; renew the credentials");
        }
        if code.is_empty() && response.status().is_success() {
            reason.push_str(&format!(", but the response is malformed: {}", causes(failed)));
        }
        if let Some(region) = other_region {
            reason.push_str(&format!("; the bucket is in region {region}"));
        }
        if let Some(id) = response.request_id() {
            reason.push_str(&format!(" (request {id})"));
        }

        let origin = Origin::Response { status, code: code.to_owned() };
        if code == "InvalidObjectState" {
            return Failure { error: Error::archived(call, self.place(key), &reason), origin };
        }
        let retry_after = response.headers().get("retry-after").and_then(|value| value.trim().parse().ok());
        let class = if may_be_expired { Class::Retry } else { class_of(status, code) };
        let error = Error::new(class, call, self.place(key), reason);
        Failure { error: Error { retry_after: retry_after.map(Duration::from_secs), ..error }, origin }
    }
}

/// Classifies an HTTP status together with its S3 error code.
fn class_of(status: u16, code: &str) -> Class {
    match (status, code) {
        // The next attempt may succeed: it is signed again, with newer credentials if they had expired.
        (_, "ExpiredToken" | "ExpiredTokenException" | "RequestTimeTooSkewed" | "RequestTimeout") => Class::Retry,
        // The body was corrupted in transit.
        (_, "BadDigest") => Class::Retry,
        (404, _) => Class::NotFound,
        (412, _) => Class::Conflict,
        (409, _) if code.ends_with("AlreadyExists") || code == "PreconditionFailed" => Class::Conflict,
        // Another request for the same key was in progress, perhaps a deletion, so the object's state is unknown.
        (409, _) => Class::Retry,
        (501, _) => Class::Invalid,
        (401 | 403, _) => Class::Denied,
        (416, _) => Class::Damaged,
        (408 | 429 | 500.., _) => Class::Retry,
        (200..300, _) => Class::Retry,
        _ => Class::Invalid,
    }
}

/// Formats an error with its chain of causes, because the SDK's own messages say little more than that a request
/// failed.
pub(super) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        next = cause.source();
    }
    text
}
