//! Deletes objects that no retained backup needs. One run marks them for deletion, and a later run deletes them.
//!
//! ```text
//!   take the lease ─► read intents, holds, manifests and parts ─► remove expired backups from the index
//!     ─► sweep: manifests and parts, then log chunks, then SSTables ─► delete the lists that were due
//! ```
//!
//! A dry run reads the same and writes nothing. A run may stop after any step, and the next one continues. Objects are
//! checked again before deletion, so a concurrent backup either is complete or has failed (tests `b080_*`). Nothing is
//! deleted after the lease has expired; a run that was suspended for that long starts over.

pub(super) mod lease;
pub(super) mod pruned;
pub(super) mod report;
pub(super) mod sweep;

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures_util::StreamExt;
use trefoil_backup::objects::damage::object_of;
use trefoil_backup::objects::formats::log_summary::SUMMARIES;
use trefoil_backup::objects::formats::maintenance::MAINTENANCE;
use trefoil_backup::objects::formats::origin::{HoldObject, LoadMarker};
use trefoil_backup::objects::mark::{Facts, Marks, Retention, Seen};
use trefoil_backup::objects::needed::Needed;
use trefoil_backup::objects::{IndexEntry, Intent, LASTS_MAX_US, Manifest, Part};
use trefoil_model::Stamp;
use uuid::Uuid;

use self::lease::{Clock, LeaseGuard};
use self::pruned::record_pruned;
use self::report::Report;
use self::sweep::{Sweep, seen};
use super::buckets::{BUCKET_LIST, BucketList};
use super::layout::{self, Key};
use super::logs::summaries;
use super::origins::markers::Markers;
use super::{AT_ONCE, JobOptions, Repository};
use crate::concurrent::{concurrently, try_all};
use crate::{Class, Error, Result, UnfinishedUpload};

/// How long an object stays marked for deletion, in microseconds: the longest that a backup may run, plus an hour for
/// clock skew.
pub const DELETION_DELAY_US: i64 = LASTS_MAX_US + 3_600 * 1_000_000;

/// The parameters of a prune.
#[derive(Debug, Clone)]
pub struct Prune {
    /// The run's ID, a version 7 UUID.
    pub id: Uuid,
    /// Which backups are retained.
    pub retention: Retention,
    /// No backup or object that was uploaded less than this long ago is removed, in microseconds.
    pub grace_us: i64,
}

/// The result of a prune.
#[derive(Debug, Clone, Default)]
pub struct Pruned {
    /// The expired backups.
    pub backups: Vec<Uuid>,
    /// Which objects are needed and which are not.
    pub marks: Marks,
    /// The number of objects that are marked for deletion and must still wait, and the bytes of those that still exist.
    pub waiting: (u64, u64),
    /// The objects that may be deleted: they have waited long enough, and are still unneeded.
    pub due: Vec<Seen>,
    /// The number of objects that were deleted, and their bytes.
    pub removed: (u64, u64),
    /// The unfinished multipart uploads that are older than the grace period.
    pub uploads: Vec<UnfinishedUpload>,
}

/// The limits on a run's memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Whether the run reports every unneeded object, which takes unbounded memory.
    pub(super) lists_objects: bool,
    /// The maximum number of needed SSTables in one pass. Each takes about 16 bytes.
    pub(super) files_max: usize,
    /// The maximum number of keys in one list of log chunks or SSTables.
    pub(super) list_keys_max: usize,
}

pub(super) const COUNTING: Bounds = Bounds { lists_objects: false, files_max: 1 << 24, list_keys_max: 10_000 };
pub(super) const LISTING: Bounds = Bounds { lists_objects: true, ..COUNTING };

/// One prune, or a dry run of one.
pub(super) struct Pruner<'a> {
    pub(super) repository: &'a Repository,
    pub(super) prune: &'a Prune,
    pub(super) options: JobOptions,
    pub(super) bounds: Bounds,
}

impl Pruner<'_> {
    /// Reports what a run would do at `now`.
    pub(super) async fn dry_run(self, now: Stamp) -> Result<Report> {
        self.all_steps(None, now).await
    }

    /// Prunes under the lease.
    pub(super) async fn run(self, clock: Clock<'_>) -> Result<Report> {
        let lease = LeaseGuard::acquire(self.repository, self.prune.id, clock, self.options.checks_clock).await?;

        let outcome = {
            let mut pruning = pin!(self.all_steps(Some(&lease), lease.since));
            // Check the lease at every poll, because a run that was suspended during a request retries that request.
            let checked = poll_fn(|context| match lease.check() {
                Ok(()) => pruning.as_mut().poll(context),
                Err(lost) => Poll::Ready(Err(lost)),
            });
            lease.renew_during(checked).await
        };

        lease.release(outcome).await
    }

    /// Runs all steps; without a lease, as a dry run. An unreadable manifest or part ends the run before any change,
    /// because the objects that it needs are unknown.
    async fn all_steps(&self, lease: Option<&LeaseGuard<'_>>, now: Stamp) -> Result<Report> {
        let Pruner { repository, prune, options, bounds } = *self;
        let mut report = Report::new(bounds.lists_objects);
        let (facts, markers, buckets) = self.facts(&mut report).await?;
        let mut needed = Needed::new(&facts, &prune.retention, now, prune.grace_us, bounds.files_max);
        if options.keep_log_days > 0 {
            let damaged = self.damaged_backups(&facts.manifests).await?;
            needed.thin(&facts, &prune.retention, options.keep_log_days, &damaged);
        }
        Markers::of(repository).keep_origins(&mut needed, markers, &facts.manifests).await?;

        let kept = needed.kept();
        let mut expired: Vec<Uuid> =
            facts.manifests.iter().map(|manifest| manifest.backup).filter(|backup| !kept.contains(backup)).collect();
        expired.sort_unstable();

        let entries = self.add_manifests(&mut needed).await?;
        self.add_parts(&mut needed).await?;
        if let Some(buckets) = &buckets {
            add_stays(&mut needed, buckets, (&facts, &prune.retention));
        }
        for spare in needed.spares() {
            let last = repository.last_chunk(spare, 0).await?;
            needed.add_chunk(spare, last.unwrap_or(0));
        }

        let mut uploads = repository.store.unfinished_uploads("").await?;
        let age_min_us = prune.grace_us.max(LASTS_MAX_US);
        uploads.retain(|upload| now.0.saturating_sub(upload.begun_at_s.saturating_mul(1_000_000)) >= age_min_us);

        let mut sweep = Sweep::new(repository, lease, (prune.id, now), bounds.list_keys_max, report);
        sweep.find_lists(&facts.objects).await?;
        if let Some(lease) = lease {
            lease.check()?;
            record_pruned(repository, &needed, &facts.manifests).await?;
            self.update_index(&entries, &expired).await?;
        }

        sweep.metadata(&needed, facts.objects).await?;
        sweep.logs(&needed).await?;
        if let Some(lease) = lease {
            let starts = needed.record(&BTreeSet::new()).log_starts;
            let logs = starts.into_iter().map(|(node, first)| summaries::prune(repository, lease, node, first));
            try_all(AT_ONCE, logs).await?;
        }
        sweep.files(&needed).await?;
        while needed.next_pass() {
            self.add_parts(&mut needed).await?;
            sweep.files(&needed).await?;
        }

        let mut report = sweep.finish().await?;
        if lease.is_some() {
            for upload in &uploads {
                repository.store.give_up_upload(upload).await?;
            }
        }
        (report.counts.backups, report.counts.uploads) = (expired, uploads);
        Ok(report)
    }

    /// Gathers the facts that decide which backups are kept. Their list of objects omits log chunks and SSTables.
    async fn facts(&self, report: &mut Report) -> Result<(Facts, Vec<LoadMarker>, Option<BucketList>)> {
        let mut objects = Vec::new();
        let mut buckets = None;
        let mut after = None::<String>;
        loop {
            let page = self.repository.store.list("", after.as_deref()).await?;
            // `0` follows `/`, so this skips the rest of the directory.
            after = page.objects.last().map(|last| match swept_directory(&last.key) {
                Some(directory) => directory.replace('/', "0"),
                None => last.key.clone(),
            });
            for listed in page.objects {
                match (swept_directory(&listed.key), Key::parse(&listed.key)) {
                    (Some(_), _) => {}
                    (None, Some(_)) => objects.push(seen(listed)),
                    (None, None) if listed.key == BUCKET_LIST => buckets = self.repository.stored_list().read().await?,
                    (None, None) if object_of(&listed.key).is_some() || listed.key.starts_with(MAINTENANCE) => {}
                    (None, None) => report.add_foreign_key(&listed.key),
                }
            }
            if !page.more {
                break;
            }
        }

        // Read intents before manifests, so that a backup that completes in between is found by its manifest.
        let intents = self.repository.read_all(layout::INTENTS, Intent::decode).await?;
        let mut holds = Vec::new();
        let mut markers = Vec::new();
        for object in self.repository.read_all(layout::HOLDS, HoldObject::decode).await? {
            match object {
                HoldObject::Hold(hold) => holds.push(hold),
                HoldObject::Marker(marker) => markers.push(marker),
            }
        }

        let manifests = self.repository.read_all(layout::BACKUPS, manifest_outline).await?;
        Ok((Facts { objects, manifests, intents, holds, parts: Vec::new() }, markers, buckets))
    }

    /// Reads the kept manifests in full. Returns their entries for the index.
    async fn add_manifests(&self, needed: &mut Needed) -> Result<Vec<IndexEntry>> {
        let mut manifests =
            concurrently(AT_ONCE, needed.kept().into_iter().map(|backup| self.repository.manifest(backup)));
        let mut entries = Vec::new();
        while let Some(manifest) = manifests.next().await {
            let manifest = manifest?;
            needed.add_manifest(&manifest);
            entries.push(IndexEntry::of(&manifest));
        }
        Ok(entries)
    }

    /// Reads the parts of all kept and running backups.
    async fn add_parts(&self, needed: &mut Needed) -> Result<()> {
        for backup in needed.kept_or_running() {
            let prefix = format!("{}{backup}/", layout::PARTS);
            let keys = self.repository.keys_below(&prefix).await?;
            let mut parts =
                concurrently(AT_ONCE, keys.into_iter().map(|key| self.repository.read_if_present(key, Part::decode)));
            let mut missing = needed.listed_nodes(backup);
            while let Some(part) = parts.next().await {
                let Some(part) = part? else { continue };
                needed.add_part(&part);
                missing.remove(&part.node);
            }

            if let Some(node) = missing.first() {
                let reason =
                    "the object is missing, although a retained backup lists it; verify the backup before pruning";
                return Err(Error::new(Class::Damaged, "read", layout::part(backup, *node), reason));
            }
        }
        Ok(())
    }

    /// The backups among `manifests` that need an object with an open damage record.
    async fn damaged_backups(&self, manifests: &[Manifest]) -> Result<BTreeSet<Uuid>> {
        let mut by_cut: Vec<(Stamp, Uuid)> = manifests.iter().map(|it| (it.cut, it.backup)).collect();
        by_cut.sort_unstable();
        let backups: Vec<Uuid> = by_cut.into_iter().map(|(_, backup)| backup).collect();

        let known = self.repository.damage().known().await?;
        Ok(self.repository.damage().affected(&known, &backups).await?.into_keys().collect())
    }

    /// Takes expired backups out of the index, and adds kept ones that it lacks.
    async fn update_index(&self, kept: &[IndexEntry], expired: &[Uuid]) -> Result<()> {
        self.repository
            .change_index(|index| {
                index.entries.retain(|entry| !expired.contains(&entry.backup));
                for entry in kept {
                    index.add(entry.clone());
                }
            })
            .await
    }
}

/// Adds the nodes whose logs have come to this bucket from another one, or have left it.
fn add_stays(needed: &mut Needed, buckets: &BucketList, rules: (&Facts, &Retention)) {
    for (node, home) in buckets.homes() {
        if home.bucket != buckets.own() {
            needed.add_departure(node);
        }
        for stay in buckets.stays_of(node).skip(1).filter(|stay| stay.bucket == buckets.own()) {
            needed.add_arrival(rules, node, stay.first, stay.since);
        }
    }
}

/// The directory of a key, if it is one of those whose listing is too large to hold in memory.
fn swept_directory(key: &str) -> Option<&'static str> {
    [layout::LOGS, layout::OBJECTS, SUMMARIES].into_iter().find(|directory| key.starts_with(directory))
}

/// A manifest without its state and chunks, which are most of its size.
fn manifest_outline(key: &str, bytes: &Bytes) -> trefoil_model::Result<Manifest> {
    Ok(Manifest { state: Bytes::new(), chunks: Vec::new(), ..Manifest::decode(key, bytes)? })
}
