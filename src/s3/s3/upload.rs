//! Streaming uploads: a single request if the hash is known and the object is small enough, otherwise a multipart
//! upload.
//!
//! ```text
//!   create ─► part 1, part 2, ... concurrently, each retried separately ─► complete, unless the object exists
//!     └───────────── on any failure: abort, so that the parts are not billed
//! ```
//!
//! Parts are read sequentially and sent concurrently. The last part is sent only if the hash of the whole matches.
//!
//! Every body carries a checksum header, as Object Lock requires. A streamed one carries its known SHA-256, because an
//! MD5 would need a second read. If the store rejects that header, bodies are buffered and carry `Content-MD5`, as
//! parts and small bodies always do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use aws_smithy_types::base64;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::task::{JoinError, spawn_blocking};
use trefoil_model::cold::ColdSort;

use super::attempt::Request;
use super::failure::{Attempted, Failure, Origin};
use super::put::Condition;
use super::streamed::{SignedAs, Streamed, unless_stalled};
use super::{S3, created};
use crate::store::{InOrder, source_read_error};
use crate::{Class, Creation, Error, Result, Source};

/// The number of parts of one object that are uploaded concurrently. Each is held in memory meanwhile.
const PARTS_AT_ONCE: usize = 4;

impl S3 {
    pub(super) async fn upload_source(
        &self,
        key: &str,
        source: Arc<dyn Source>,
        condition: Condition<'_>,
    ) -> Result<Creation> {
        let bytes = source.bytes();
        let is_streamed = bytes <= self.limits.streamed_bytes && !self.needs_md5.load(Ordering::Relaxed);
        let Some(sha256) = source.sha256().filter(|_| is_streamed) else {
            return self.upload_buffered(key, source, condition).await;
        };

        let ask = Request { call: "PUT", key, bytes };
        match self.try_attempts(ask, |_| self.stream_once(key, source.clone(), sha256, condition)).await {
            Err(failure) if failure.may_reject_checksum() => {
                let made = self.upload_buffered(key, source, condition).await?;
                self.fall_back_to_md5(&failure.error);
                Ok(made)
            }
            sent => created(sent.map_err(Error::from)),
        }
    }

    async fn upload_buffered(&self, key: &str, source: Arc<dyn Source>, condition: Condition<'_>) -> Result<Creation> {
        let bytes = source.bytes();
        if bytes <= self.limits.part_bytes(bytes) {
            let body = self.off_runtime(key, move || InOrder::new(source).next(bytes)).await?;
            return created(self.put(key, &body, condition).await.map(drop));
        }

        let ask = Request { call: "PUT", key, bytes: 0 };
        let id = self.attempts(ask, |_| self.begin_once(key)).await?;
        let done = self.send_parts(key, &id, source).await;
        let made = match done {
            Ok(parts) => {
                let complete = |before| self.complete_once(key, &id, parts.clone(), condition, before);
                let completed = self.attempts_within(self.limits.completion_deadline(), ask, complete).await;
                created(completed.map_err(Error::from))
            }
            Err(error) => Err(error),
        };

        let abort = Request { call: "DELETE", ..ask };
        if !matches!(made, Ok(Creation::New))
            && let Err(Failure { error, .. }) =
                self.attempt(self.limits.attempt, abort, 0, self.abort_upload_once(key, &id)).await
            && !error.is_not_found()
        {
            tracing::warn!(%error, "cannot abort a multipart upload; its parts remain until a prune removes them");
        }
        made
    }

    async fn stream_once(
        &self,
        key: &str,
        source: Arc<dyn Source>,
        sha256: [u8; 32],
        condition: Condition<'_>,
    ) -> Attempted<()> {
        let (body, left, unread) = Streamed::begin(source, self.place(key));
        let request = self.put_request(key, condition).checksum_sha256(base64::encode(sha256));
        let request = request.body(ByteStream::from_body_1_x(body));
        let sent = request.customize().interceptor(SignedAs(sha256)).send();

        // An attempt's deadline grows with its size, so a stalled transfer gets this shorter timeout of its own.
        let stopped = || Error::new(Class::Retry, "PUT", self.place(key), "the upload stalled");
        let sent = unless_stalled(sent, &left, self.limits.attempt).await.ok_or_else(stopped)?;
        sent.map(drop).map_err(|failed| match unread.lock().take() {
            Some(error) => Failure { error, origin: Origin::Source },
            None => self.failed("PUT", key, &failed),
        })
    }

    async fn begin_once(&self, key: &str) -> Attempted<String> {
        let request = self.client.create_multipart_upload().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.set_server_side_encryption(self.encryption_header());
        let request = request.set_ssekms_key_id(self.encryption.kms_key_id().map(str::to_owned));
        let answer = request.send().await.map_err(|failed| self.failed("PUT", key, &failed))?;

        let none = || {
            Error::new(
                Class::Damaged,
                "PUT",
                self.place(key),
                "the store started a multipart upload without an upload ID",
            )
        };
        Ok(answer.upload_id.ok_or_else(none)?)
    }

    async fn send_parts(&self, key: &str, id: &str, source: Arc<dyn Source>) -> Result<Vec<CompletedPart>> {
        let size = self.limits.part_bytes(source.bytes());
        let count = source.bytes().div_ceil(size);
        let reading = Arc::new(Mutex::new(InOrder::new(source)));
        let parts = stream::iter(0..count).map(|_| self.send_next(key, id, reading.clone(), size));
        let parts = parts.buffer_unordered(PARTS_AT_ONCE.min(self.limits.requests_at_once.max(1)));
        let mut parts: Vec<CompletedPart> = parts.try_collect().await?;
        parts.cold_sort_by_key(|part| part.part_number);
        Ok(parts)
    }

    /// Reads and uploads the next part. Each task takes whichever part is next when it gets to read, so that no part
    /// waits for another one's upload.
    async fn send_next(&self, key: &str, id: &str, reading: Arc<Mutex<InOrder>>, size: u64) -> Result<CompletedPart> {
        let (number, body) = self.read(key, reading, size).await?;
        let ask = Request { call: "PUT", key, bytes: body.len() as u64 };
        let md5 = self.content_md5(key, &body).await?;
        let tag = self.attempts(ask, |_| self.part_once(key, id, number, body.clone(), &md5)).await?;
        Ok(CompletedPart::builder().part_number(number).e_tag(tag).build())
    }

    async fn part_once(&self, key: &str, id: &str, number: i32, body: Bytes, md5: &str) -> Attempted<String> {
        let request = self.client.upload_part().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.upload_id(id).part_number(number).content_md5(md5).body(ByteStream::from(body));
        let answer = request.send().await.map_err(|failed| self.failed("PUT", key, &failed))?;
        Ok(answer.e_tag.unwrap_or_default())
    }

    async fn complete_once(
        &self,
        key: &str,
        id: &str,
        parts: Vec<CompletedPart>,
        condition: Condition<'_>,
        attempts_before: u32,
    ) -> Attempted<()> {
        let parts = CompletedMultipartUpload::builder().set_parts(Some(parts)).build();
        let request = self.client.complete_multipart_upload().bucket(&self.location.bucket);
        let request = request.key(self.location.key(key)).upload_id(id).multipart_upload(parts);
        let request = request.set_if_none_match(matches!(condition, Condition::Absent).then(|| "*".to_owned()));
        let Err(failed) = request.send().await else { return Ok(()) };
        let mut failure = self.failed("PUT", key, &failed);

        // An earlier attempt may have completed the upload and lost its response. The object then exists and the upload
        // does not, which some stores report as a denial.
        let is_denied_now = failure.error.class == Class::Denied && attempts_before > 0;
        if !failure.error.is_not_found() && !is_denied_now {
            return Err(failure);
        }

        match self.head_once(key).await {
            Ok(_) => failure.error.class = Class::Conflict,
            Err(unseen) if !unseen.error.is_not_found() => return Err(unseen),
            Err(_) if is_denied_now => {}
            // The store has dropped only the parts, so the upload can be repeated.
            Err(_) => failure.error.class = Class::Retry,
        }
        Err(failure)
    }

    /// Reads the next part, and returns it with its number.
    async fn read(&self, key: &str, reading: Arc<Mutex<InOrder>>, bytes: u64) -> Result<(i32, Bytes)> {
        let read = move || {
            let mut reading = reading.lock();
            let body = reading.next(bytes)?;
            Ok((reading.parts(), body))
        };
        self.off_runtime(key, read).await
    }

    /// Runs `read` on a blocking thread.
    pub(super) async fn off_runtime<T: Send + 'static>(
        &self,
        key: &str,
        read: impl FnOnce() -> trefoil_model::Result<T> + Send + 'static,
    ) -> Result<T> {
        let stopped = |error: JoinError| Error::new(Class::Invalid, "PUT", self.place(key), error.to_string());
        spawn_blocking(read).await.map_err(stopped)?.map_err(|failed| source_read_error(self.place(key), &failed))
    }
}
