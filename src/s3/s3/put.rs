//! PUT of an in-memory object, with its condition, checksum and encryption.

use std::sync::atomic::Ordering;

use aws_sdk_s3::operation::put_object::builders::PutObjectFluentBuilder;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::ServerSideEncryption;
use aws_smithy_types::base64;
use bytes::Bytes;
use md5::{Digest, Md5};
use trefoil_model::codec::sha256::Sha256;

use super::S3;
use super::attempt::Request;
use super::failure::Attempted;
use super::streamed::SignedAs;
use crate::{Class, Encryption, Error, Result, Tag};

/// Larger bodies are hashed on a blocking thread, and only once if the store accepts SHA-256 checksums.
const HASHED_INLINE_BYTES_MAX: usize = 256 << 10;

/// The condition under which the store is to accept a PUT.
#[derive(Clone, Copy)]
pub(super) enum Condition<'a> {
    Always,
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match` with this value.
    Matches(&'a str),
}

/// The checksum header of a body.
#[derive(Clone, Copy)]
enum Checksum<'a> {
    Md5(&'a str),
    /// A SHA-256 checksum. The signature needs this hash anyway.
    Sha256([u8; 32]),
}

impl S3 {
    /// Writes the object, with retries. A condition that does not hold is [`Class::Conflict`].
    pub(super) async fn put(&self, key: &str, body: &Bytes, condition: Condition<'_>) -> Result<Tag> {
        let ask = Request { call: "PUT", key, bytes: body.len() as u64 };
        let mut rejection = None;
        if body.len() > HASHED_INLINE_BYTES_MAX && !self.needs_md5.load(Ordering::Relaxed) {
            let hashed = body.clone();
            let sha256 = self.off_runtime(key, move || Ok(Sha256::of(hashed))).await?;
            let put = |_| self.put_once(key, body.clone(), Checksum::Sha256(sha256), condition);
            match self.try_attempts(ask, put).await {
                Err(failure) if failure.may_reject_checksum() => rejection = Some(failure.error),
                done => return Ok(done?),
            }
        }

        let md5 = self.content_md5(key, body).await?;
        let tag = self.attempts(ask, |_| self.put_once(key, body.clone(), Checksum::Md5(&md5), condition)).await?;
        if let Some(rejection) = rejection {
            self.fall_back_to_md5(&rejection);
        }
        Ok(tag)
    }

    /// Remembers that the store has accepted with `Content-MD5` what it rejected with a SHA-256 checksum.
    pub(super) fn fall_back_to_md5(&self, error: &Error) {
        if !self.needs_md5.swap(true, Ordering::Relaxed) {
            tracing::info!(%error, "the store rejected a SHA-256 checksum; uploads use Content-MD5 from now on");
        }
    }

    async fn put_once(
        &self,
        key: &str,
        body: Bytes,
        checksum: Checksum<'_>,
        condition: Condition<'_>,
    ) -> Attempted<Tag> {
        let request = self.put_request(key, condition).body(ByteStream::from(body));
        let request = match checksum {
            Checksum::Md5(md5) => request.content_md5(md5).customize(),
            Checksum::Sha256(sha256) => {
                request.checksum_sha256(base64::encode(sha256)).customize().interceptor(SignedAs(sha256))
            }
        };

        let answer = request.send().await.map_err(|failed| {
            let mut failure = self.failed("PUT", key, &failed);
            // The object to be replaced was deleted, which is a conflict like any other change.
            if matches!(condition, Condition::Matches(_)) && failure.has_code("NoSuchKey") {
                failure.error.class = Class::Conflict;
            }
            failure
        })?;

        if self.encryption != Encryption::BucketDefault && answer.server_side_encryption != self.encryption_header() {
            let reason = format!(
                "the store did not confirm the server-side encryption {}; enable it in the store, or use bucket-default",
                self.encryption.mode()
            );
            return Err(Error::new(Class::Invalid, "PUT", self.place(key), reason).into());
        }
        Ok(Tag(answer.e_tag.unwrap_or_default()))
    }

    /// A PutObject request that still lacks its body and checksum.
    pub(super) fn put_request(&self, key: &str, condition: Condition<'_>) -> PutObjectFluentBuilder {
        let request = self.client.put_object().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.set_server_side_encryption(self.encryption_header());
        let request = request.set_ssekms_key_id(self.encryption.kms_key_id().map(str::to_owned));
        match condition {
            Condition::Always => request,
            Condition::Absent => request.if_none_match("*"),
            Condition::Matches(tag) => request.if_match(tag),
        }
    }

    pub(super) fn encryption_header(&self) -> Option<ServerSideEncryption> {
        match self.encryption {
            Encryption::BucketDefault => None,
            Encryption::S3 => Some(ServerSideEncryption::Aes256),
            Encryption::Kms(_) => Some(ServerSideEncryption::AwsKms),
        }
    }

    /// The `Content-MD5` header of a body. Buckets with Object Lock require a checksum, and every store accepts this one.
    pub(super) async fn content_md5(&self, key: &str, body: &Bytes) -> Result<String> {
        let hash = |body: &[u8]| base64::encode(Md5::digest(body));
        if body.len() <= HASHED_INLINE_BYTES_MAX {
            return Ok(hash(body));
        }
        let body = body.clone();
        self.off_runtime(key, move || Ok(hash(&body))).await
    }
}
