//! Lists the versions and delete markers of a versioned bucket, and finds when backups were destroyed.

use std::collections::BTreeMap;

use aws_sdk_s3::primitives::DateTime;
use trefoil_backup::objects::layout::Key;
use trefoil_model::Stamp;
use trefoil_model::cold::ColdSort;

use super::S3;
use super::attempt::Request;
use crate::store::KEYS_PER_PAGE;
use crate::{Class, Result};

/// Deletions in the same or in adjacent periods of this many microseconds are reported together.
const PERIOD_US: i64 = 300_000_000;

/// A version of an object, or a delete marker.
#[derive(Debug, Clone)]
pub(super) struct Version {
    pub(super) key: String,
    pub(super) id: String,
    pub(super) at: Stamp,
    /// `None` for a delete marker.
    pub(super) bytes: Option<u64>,
}

/// A listing by ascending key. The versions of a key come newest first.
pub(super) struct VersionWalk<'a> {
    store: &'a S3,
    prefix: &'a str,
    /// The key and version after which the next page begins.
    marker: (Option<String>, Option<String>),
    has_ended: bool,
}

/// A period in which SSTables, log chunks, parts or manifests were deleted or overwritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destruction {
    /// The first such change, by the store's clock.
    pub first: Stamp,
    /// The last.
    pub last: Stamp,
    /// Delete markers.
    pub deleted: u64,
    /// Versions that are not the first of their key.
    pub overwritten: u64,
}

impl Destruction {
    fn add(&mut self, other: Destruction) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.deleted += other.deleted;
        self.overwritten += other.overwritten;
    }
}

impl<'a> VersionWalk<'a> {
    pub(super) fn new(store: &'a S3, prefix: &'a str, after: Option<&str>) -> VersionWalk<'a> {
        VersionWalk { store, prefix, marker: (after.map(|key| store.location.key(key)), None), has_ended: false }
    }

    /// `None` after the last page. A page may be empty, and may end among the versions of a key.
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<Version>>> {
        if self.has_ended {
            return Ok(None);
        }

        let VersionWalk { store, prefix, .. } = *self;
        let request = store.client.list_object_versions().bucket(&store.location.bucket);
        let request = request.prefix(store.location.key(prefix)).max_keys(KEYS_PER_PAGE as i32);
        let request = request.set_key_marker(self.marker.0.clone()).set_version_id_marker(self.marker.1.clone());
        let send = || async { request.clone().send().await.map_err(|failed| store.failed("LIST", prefix, &failed)) };
        let answer = store.attempts(Request { call: "LIST", key: prefix, bytes: 0 }, |_| send()).await;
        let answer = answer.map_err(|mut error| {
            if error.class == Class::Denied {
                error.reason.push_str("; earlier versions need s3:ListBucketVersions and s3:GetObjectVersion");
            }
            error
        })?;

        let next = (answer.next_key_marker, answer.next_version_id_marker.filter(|id| !id.is_empty()));
        self.has_ended = answer.is_truncated != Some(true);
        if !self.has_ended && (next.0.is_none() || next == self.marker) {
            return Err(store.bad_listing(prefix, "the store truncated the listing without a new marker"));
        }
        self.marker = next;

        let mut page = Vec::new();
        for it in answer.versions.unwrap_or_default() {
            let bytes = it.size.and_then(|size| u64::try_from(size).ok());
            let bytes =
                bytes.ok_or_else(|| store.bad_listing(prefix, "the store listed a version without its size"))?;
            page.extend(self.version(it.key, it.version_id, it.last_modified, Some(bytes))?);
        }
        for it in answer.delete_markers.unwrap_or_default() {
            page.extend(self.version(it.key, it.version_id, it.last_modified, None)?);
        }

        // Dates have whole seconds. Within one, versions keep their order and precede markers, so no data is hidden.
        let mut numbered: Vec<(usize, Version)> = page.into_iter().enumerate().collect();
        numbered.cold_sort_by(|(i, a), (j, b)| a.key.cmp(&b.key).then(b.at.cmp(&a.at)).then(i.cmp(j)));
        Ok(Some(numbered.into_iter().map(|(_, version)| version).collect()))
    }

    /// An entry of a listing; none if it is not below the prefix.
    fn version(
        &self,
        key: Option<String>,
        id: Option<String>,
        date: Option<DateTime>,
        bytes: Option<u64>,
    ) -> Result<Option<Version>> {
        let (Some(key), Some(id), Some(date)) = (key, id, date) else {
            return Err(self.store.bad_listing(self.prefix, "the store listed a version without its key, ID or date"));
        };
        let at = Stamp(date.secs().saturating_mul(1_000_000).saturating_add(i64::from(date.subsec_nanos() / 1_000)));
        Ok(self.store.relative(self.prefix, &key).map(|key| Version { key, id, at, bytes }))
    }
}

/// Whether a key, below any prefix and cluster, holds data that Trefoil writes only once.
fn is_backup_data(key: &str) -> bool {
    let mut tails = key.match_indices('/').filter_map(|(at, _)| Key::parse(&key[at + 1..]));
    tails.any(|key| matches!(key, Key::File(..) | Key::LogChunk(..) | Key::Part(..) | Key::Manifest(_)))
}

impl S3 {
    /// The periods in which backups below `prefix` were destroyed, ascending. Lists every version.
    pub async fn destructions(&self, prefix: &str) -> Result<Vec<Destruction>> {
        let mut periods: BTreeMap<i64, Destruction> = BTreeMap::new();
        let mut record = |at: Stamp, is_deletion: bool| {
            let one =
                Destruction { first: at, last: at, deleted: is_deletion.into(), overwritten: (!is_deletion).into() };
            periods.entry(at.0.div_euclid(PERIOD_US)).and_modify(|sum| sum.add(one)).or_insert(one);
        };

        let mut walk = VersionWalk::new(self, prefix, None);
        let mut newer: Option<Version> = None;
        while let Some(page) = walk.next_page().await? {
            for version in page.into_iter().filter(|version| is_backup_data(&version.key)) {
                if version.bytes.is_none() {
                    record(version.at, true);
                    continue;
                }
                if let Some(newer) = newer.filter(|newer| newer.key == version.key) {
                    record(newer.at, false);
                }
                newer = Some(version);
            }
        }

        let mut joined: Vec<Destruction> = Vec::new();
        for (period, one) in periods {
            match joined.last_mut() {
                Some(last) if last.last.0.div_euclid(PERIOD_US) + 1 == period => last.add(one),
                _ => joined.push(one),
            }
        }
        Ok(joined)
    }
}
