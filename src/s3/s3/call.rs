//! A single attempt at each kind of request.

use std::ops::Range;

use aws_sdk_s3::types::{ObjectLockMode, ServerSideEncryption, StorageClass};
use bytes::BytesMut;
use tokio::time::timeout;

use super::S3;
use super::failure::{Attempted, Failure};
use crate::{Class, Error, Object, ObjectLock, ObjectMeta, Result, Tag};

/// The maximum number of bytes that are allocated for a response body before they arrive.
const PREALLOCATED_BYTES_MAX: u64 = 64 << 20;

/// The response to a HEAD request.
pub(super) struct Head {
    pub meta: ObjectMeta,
    /// Whether the object is in a storage class or tier that can be read only after RestoreObject.
    pub is_in_archive: bool,
    /// The object's lock. It is shown only to credentials with `s3:GetObjectRetention`.
    pub lock: Option<ObjectLock>,
    pub is_kms_encrypted: bool,
}

impl S3 {
    pub(super) async fn get_once(&self, key: &str, range: Range<u64>) -> Attempted<Object> {
        self.get_version_once(key, None, range).await
    }

    pub(super) async fn get_version_once(
        &self,
        key: &str,
        version: Option<&str>,
        range: Range<u64>,
    ) -> Attempted<Object> {
        let fail = |reason: String| Failure::from(Error::new(Class::Retry, "GET", self.place(key), reason));

        let request = self.client.get_object().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.set_version_id(version.map(str::to_owned));
        let request = request.range(format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        let answer = request.send().await.map_err(|failed| self.failed("GET", key, &failed))?;

        let tag = Tag(answer.e_tag.unwrap_or_default());
        let whole = whole_bytes(&range, answer.content_range.as_deref(), answer.content_length)
            .map_err(|mismatch| fail(mismatch.to_string()))?;
        let expected = whole.map(|whole| range.end.min(whole).saturating_sub(range.start));
        let bytes_max = expected.unwrap_or(range.end);

        let mut body = BytesMut::with_capacity(expected.unwrap_or(0).min(PREALLOCATED_BYTES_MAX) as usize);
        let mut stream = answer.body;
        // An attempt's deadline grows with its size, so a stalled transfer gets this shorter timeout of its own.
        let silent = |_| fail("the download stalled".to_owned());
        while let Some(piece) = timeout(self.limits.attempt, stream.next()).await.map_err(silent)? {
            let piece = piece.map_err(|cause| fail(format!("the download was interrupted: {cause}")))?;
            if (body.len() + piece.len()) as u64 > bytes_max {
                return Err(fail(format!("the store sent more than the {bytes_max} bytes requested")));
            }
            body.extend_from_slice(&piece);
        }

        let came = body.len() as u64;
        if expected.is_some_and(|expected| expected != came) {
            return Err(fail(format!("received {came} of {bytes_max} bytes")));
        }
        Ok(Object { bytes: body.freeze(), whole_bytes: whole.unwrap_or(came), tag })
    }

    pub(super) async fn head_once(&self, key: &str) -> Attempted<Head> {
        self.head_version_once(key, None).await
    }

    pub(super) async fn head_version_once(&self, key: &str, version: Option<&str>) -> Attempted<Head> {
        let request = self.client.head_object().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.set_version_id(version.map(str::to_owned));
        let answer = request.send().await.map_err(|failed| self.failed("HEAD", key, &failed))?;

        let no_length = || Error::new(Class::Retry, "HEAD", self.place(key), "the store sent no valid Content-Length");
        let is_glacier = matches!(answer.storage_class, Some(StorageClass::Glacier | StorageClass::DeepArchive));
        let meta = ObjectMeta {
            bytes: answer.content_length.and_then(|length| u64::try_from(length).ok()).ok_or_else(no_length)?,
            tag: Tag(answer.e_tag.unwrap_or_default()),
            modified_at_s: answer.last_modified.map_or(0, |at| at.secs()),
        };

        let is_compliance = answer.object_lock_mode == Some(ObjectLockMode::Compliance);
        let lock = answer.object_lock_retain_until_date.map(|until| {
            // Rounded up, so that a lock which ends at this second or later is never a shorter one.
            ObjectLock { until_s: until.secs().saturating_add(i64::from(until.has_subsec_nanos())), is_compliance }
        });

        let is_kms_encrypted = matches!(
            answer.server_side_encryption,
            Some(ServerSideEncryption::AwsKms | ServerSideEncryption::AwsKmsDsse)
        );
        Ok(Head { meta, is_in_archive: is_glacier || answer.archive_status.is_some(), lock, is_kms_encrypted })
    }

    pub(super) async fn delete_once(&self, key: &str) -> Attempted<()> {
        let request = self.client.delete_object().bucket(&self.location.bucket).key(self.location.key(key));
        request.send().await.map(drop).map_err(|failed| self.failed("DELETE", key, &failed))
    }

    pub(super) async fn abort_upload_once(&self, key: &str, id: &str) -> Attempted<()> {
        let request = self.client.abort_multipart_upload().bucket(&self.location.bucket);
        let request = request.key(self.location.key(key)).upload_id(id);
        request.send().await.map(drop).map_err(|failed| self.failed("DELETE", key, &failed))
    }
}

/// The headers of a GET response do not describe the range that was requested.
#[derive(Debug, thiserror::Error)]
#[error(
    "bytes {}..{} were requested, but the response has Content-Range {:.80}, Content-Length {}",
    .asked.start,
    .asked.end,
    .content_range.as_deref().unwrap_or("none"),
    .length.map_or("none".to_owned(), |length| length.to_string())
)]
struct RangeMismatch {
    asked: Range<u64>,
    content_range: Option<String>,
    length: Option<i64>,
}

/// The length of the whole object according to the headers of a GET response, if they state it.
fn whole_bytes(
    asked: &Range<u64>,
    content_range: Option<&str>,
    length: Option<i64>,
) -> Result<Option<u64>, RangeMismatch> {
    let mismatch = || RangeMismatch { asked: asked.clone(), content_range: content_range.map(str::to_owned), length };

    let length = length.map(u64::try_from).transpose().map_err(|_| mismatch())?;
    let (start, whole) = match content_range {
        Some(text) => parse_content_range(text).map(|(start, whole)| (start, Some(whole))).ok_or_else(mismatch)?,
        // The store ignored the range and sends the whole object.
        None => (0, length),
    };

    let expected = whole.map(|whole| asked.end.min(whole).saturating_sub(asked.start));
    if start != asked.start || (length.is_some() && length != expected) {
        return Err(mismatch());
    }
    Ok(whole)
}

/// The first position and the total of `bytes 0-99/1000`.
fn parse_content_range(text: &str) -> Option<(u64, u64)> {
    let (range, whole) = text.trim_start_matches("bytes").trim_start_matches([' ', '=']).split_once('/')?;
    Some((range.split_once('-')?.0.parse().ok()?, whole.parse().ok()?))
}
