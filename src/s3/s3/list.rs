//! Listings of objects and of multipart uploads.
//!
//! A store may end a page anywhere, even before its first key: S3 does so in a long run of delete markers.
//!
//! **Invariant:** a [`KeyPage`] is sorted, holds only requested keys, and is empty only at the end of the listing.

use std::collections::BTreeSet;

use aws_sdk_s3::types::Object;
use trefoil_model::cold::ColdSort;

use super::S3;
use super::attempt::Request;
use crate::store::KEYS_PER_PAGE;
use crate::{Class, Error, KeyPage, Listed, Result, UnfinishedUpload};

/// The number of requests after which one call assumes that the store is looping.
const REQUESTS_MAX: usize = 10_000;

/// The continuation markers of one listing.
#[derive(Default)]
struct Markers<T>(BTreeSet<T>);

impl<T: Ord + Clone> Markers<T> {
    /// The marker for the request after a truncated page, or why the listing cannot continue.
    fn follow(&mut self, marker: Option<T>) -> Result<T, &'static str> {
        let marker = marker.ok_or("the store truncated the listing without a continuation token")?;
        if !self.0.insert(marker.clone()) {
            return Err("the store repeated a continuation token");
        }
        if self.0.len() >= REQUESTS_MAX {
            return Err("the store keeps sending continuation tokens without ending the listing");
        }
        Ok(marker)
    }
}

impl S3 {
    pub(super) async fn list_page(&self, prefix: &str, after: Option<&str>) -> Result<KeyPage> {
        let ask = Request { call: "LIST", key: prefix, bytes: 0 };
        let request = self.client.list_objects_v2().bucket(&self.location.bucket).prefix(self.location.key(prefix));
        let request = request.max_keys(KEYS_PER_PAGE as i32).set_start_after(after.map(|key| self.location.key(key)));

        let mut objects = Vec::<Listed>::new();
        let mut token = None;
        let mut markers = Markers::<String>::default();
        let mut ascends = true;
        loop {
            let request = request.clone().set_continuation_token(token);
            let send = || async { request.clone().send().await.map_err(|failed| self.failed("LIST", prefix, &failed)) };
            let answer = self.attempts(ask, |_| send()).await?;

            for object in answer.contents.unwrap_or_default() {
                let Some(listed) = self.listed(prefix, object)? else { continue };
                // Some stores ignore start-after.
                if after.is_none_or(|after| listed.key.as_str() > after) {
                    ascends &= objects.last().is_none_or(|last| last.key < listed.key);
                    objects.push(listed);
                }
            }

            let next = answer.next_continuation_token.filter(|token| !token.is_empty());
            if !answer.is_truncated.unwrap_or(next.is_some()) {
                objects.cold_sort_by(|a, b| a.key.cmp(&b.key));
                objects.dedup_by(|a, b| a.key == b.key);
                return Ok(KeyPage { objects, more: false });
            }
            // The caller continues after the last key, which would skip keys of an unordered listing.
            if ascends && !objects.is_empty() {
                return Ok(KeyPage { objects, more: true });
            }
            token = Some(markers.follow(next).map_err(|reason| self.bad_listing(prefix, reason))?);
        }
    }

    /// Converts an entry of a listing. Returns `None` if it is not under `prefix`.
    fn listed(&self, prefix: &str, object: Object) -> Result<Option<Listed>> {
        // No defaults: prune would take an object without a date for an old one.
        let bytes = object.size.and_then(|size| u64::try_from(size).ok());
        let (Some(key), Some(bytes), Some(modified)) = (object.key, bytes, object.last_modified) else {
            return Err(self.bad_listing(prefix, "the store listed an object without its key, size or date"));
        };
        Ok(self.relative(prefix, &key).map(|key| Listed { key, bytes, modified_at_s: modified.secs() }))
    }

    /// The key without the location's prefix, if it is below `prefix`.
    pub(super) fn relative(&self, prefix: &str, key: &str) -> Option<String> {
        key.strip_prefix(&self.location.key("")).filter(|key| key.starts_with(prefix)).map(str::to_owned)
    }

    pub(super) fn bad_listing(&self, prefix: &str, reason: &str) -> Error {
        Error::new(Class::Retry, "LIST", self.place(prefix), reason)
    }

    pub(super) async fn list_uploads(&self, prefix: &str) -> Result<Vec<UnfinishedUpload>> {
        let ask = Request { call: "LIST", key: prefix, bytes: 0 };
        let first = self.client.list_multipart_uploads().bucket(&self.location.bucket);
        let first = first.prefix(self.location.key(prefix));

        let mut uploads = Vec::new();
        let mut request = first.clone();
        let mut markers = Markers::<(String, Option<String>)>::default();
        loop {
            let send = || async { request.clone().send().await.map_err(|failed| self.failed("LIST", prefix, &failed)) };
            let answer = match self.try_attempts(ask, |_| send()).await {
                // The store has no such listing.
                Err(failure) if failure.status() == Some(501) => return Ok(uploads),
                answer => answer?,
            };

            // An upload without a date is left out: it may be in progress.
            uploads.extend(answer.uploads.unwrap_or_default().into_iter().filter_map(|upload| {
                let key = self.relative(prefix, &upload.key?)?;
                Some(UnfinishedUpload { key, id: upload.upload_id?, begun_at_s: upload.initiated?.secs() })
            }));

            if answer.is_truncated != Some(true) {
                return Ok(uploads);
            }
            let next = answer.next_key_marker.map(|key| (key, answer.next_upload_id_marker));
            let (key, id) = markers.follow(next).map_err(|reason| self.bad_listing(prefix, reason))?;
            request = first.clone().key_marker(key).set_upload_id_marker(id);
        }
    }
}
