//! Deletes objects in batches, with DeleteObjects.
//!
//! A key counts as deleted only if the store confirms it. Every other key gets a DELETE of its own, which has the usual
//! retries and an error that names the object. That covers errors of single keys, and stores that lack or refuse batches.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use aws_sdk_s3::error::BuildError;
use aws_sdk_s3::types::{Delete, ObjectIdentifier};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_types::base64;
use md5::{Digest, Md5};

use super::S3;
use super::attempt::Request;
use super::failure::Attempted;
use crate::store::{KEYS_PER_DELETE, delete_each};
use crate::{Class, Error, Result};

impl S3 {
    pub(super) async fn delete_in_batches(&self, keys: &[String]) -> Result<()> {
        for batch in keys.chunks(KEYS_PER_DELETE) {
            let deleted = self.delete_batch(batch).await;
            let left: Vec<String> =
                batch.iter().filter(|key| !deleted.contains(&self.location.key(key))).cloned().collect();
            delete_each(self, &left).await?;
        }
        Ok(())
    }

    /// Returns the full keys whose deletion the store has confirmed.
    async fn delete_batch(&self, keys: &[String]) -> BTreeSet<String> {
        if keys.len() < 2 || self.refuses_batches.load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        let ask = Request { call: "DELETE", key: &keys[0], bytes: 0 };
        self.attempts(ask, |_| self.delete_batch_once(keys)).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "DeleteObjects failed; deleting key by key");
            self.refuses_batches.fetch_or(error.class != Class::Retry, Ordering::Relaxed);
            BTreeSet::new()
        })
    }

    async fn delete_batch_once(&self, keys: &[String]) -> Attempted<BTreeSet<String>> {
        let first = keys.first().map_or("", String::as_str);
        let invalid = |error: BuildError| Error::new(Class::Invalid, "DELETE", self.place(first), error.to_string());
        let body = self.batch_body(keys).map_err(invalid)?;
        let request = self.client.delete_objects().bucket(&self.location.bucket).delete(body);
        let answer = request.customize().mutate_request(add_content_md5).send().await;
        let deleted = answer.map_err(|failed| self.failed("DELETE", first, &failed))?.deleted;
        Ok(deleted.unwrap_or_default().into_iter().filter_map(|object| object.key).collect())
    }

    fn batch_body(&self, keys: &[String]) -> Result<Delete, BuildError> {
        let mut body = Delete::builder();
        for key in keys {
            body = body.objects(ObjectIdentifier::builder().key(self.location.key(key)).build()?);
        }
        body.build()
    }
}

/// The SDK sends a CRC32 of the body, but older stores require this header.
pub(super) fn add_content_md5(request: &mut HttpRequest) {
    if let Some(md5) = request.body().bytes().map(|body| base64::encode(Md5::digest(body))) {
        request.headers_mut().insert("content-md5", md5);
    }
}
