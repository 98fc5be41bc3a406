//! Compares the two buckets of a mirror run, and then copies the parts, log chunks and SSTables that the target lacks.
//!
//! **Invariant:** nothing is copied or repaired before all parts and logs are compared. SSTables cannot conflict,
//! because their keys are their hashes.

use std::collections::BTreeSet;
use std::mem::take;
use std::ops::RangeInclusive;

use futures_util::StreamExt;
use trefoil_backup::objects::Manifest;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_model::NodeId;
use uuid::Uuid;

use super::damage::{Losses, repair_each_other};
use super::logs::{Entry, LogWalk};
use super::object::{self as mirror_object, CopyError, check_same, different_object_error};
use super::plan::{MirrorPlan, Need};
use crate::Result;
use crate::concurrent::{concurrently, try_all};
use crate::repository::layout::{self, Key};
use crate::repository::listing::Listing;
use crate::repository::logs::summaries;
use crate::repository::{AT_ONCE, Mirrored, Repository};

/// The maximum number of objects that are queued for copying.
const QUEUE_MAX: usize = 1_000;

/// The result of comparing a log.
struct ComparedLog {
    node: NodeId,
    /// The number of chunks that the target is to have.
    chunks: u64,
    /// The range from the first chunk that the target lacks to the end of the log. Later chunks were not compared, and
    /// are left to the next run.
    left: Option<RangeInclusive<u64>>,
    /// The number of chunks before that range, and their bytes.
    there: (u64, u64),
    suspects: Vec<String>,
}

/// The progress of a run.
pub(in crate::repository) struct Copier<'a> {
    source: &'a Repository,
    target: &'a Repository,
    progress: &'a (dyn Fn(u64, u64) + Sync),
    /// The objects that have a damage record in either bucket.
    recorded: BTreeSet<String>,
    queue: Vec<Entry>,
    /// The number of objects that are known so far.
    all: u64,
    pub(in crate::repository) done: Mirrored,
    pub(in crate::repository) losses: Losses,
}

impl<'a> Copier<'a> {
    pub(in crate::repository) async fn new(
        source: &'a Repository,
        target: &'a Repository,
        progress: &'a (dyn Fn(u64, u64) + Sync),
        losses: Losses,
    ) -> Result<Copier<'a>> {
        let recorded = &source.damage().known().await? | &target.damage().known().await?;
        Ok(Copier { source, target, progress, recorded, queue: Vec::new(), all: 0, done: Mirrored::default(), losses })
    }

    /// Copies everything but the manifests. `backups` are those of the source's index, including damaged ones.
    pub(super) async fn copy_objects(&mut self, plan: &mut MirrorPlan<'_>, backups: &[Uuid]) -> Result<()> {
        let mut suspects = self.suspect_metadata(backups).await?;
        let logs = self.compare_logs(plan).await?;
        for manifest in &plan.manifests {
            self.compare_parts(manifest, &suspects).await?;
            if manifest.backup != EMPTY_BACKUP {
                self.all += 1 + manifest.parts.len() as u64;
            }
        }

        self.all += plan.files.count();
        for log in &logs {
            self.all += log.chunks;
            self.done.there = (self.done.there.0 + log.there.0, self.done.there.1.saturating_add(log.there.1));
            suspects.extend(log.suspects.iter().cloned());
        }

        for key in &suspects {
            repair_each_other(self.source, self.target, key, &mut self.losses).await?;
        }
        for log in logs {
            let Some(numbers) = log.left else { continue };
            let mut walk = LogWalk::new((self.source, self.target), plan, log.node, numbers);
            while let Some((_, chunk)) = walk.next_chunk().await? {
                self.add(chunk).await?;
            }
        }

        self.copy_files(plan).await?;
        for manifest in &plan.manifests {
            let parts = self.parts_of(manifest).await?;
            for part in parts {
                self.add(part).await?;
            }
        }

        self.flush().await?;

        let buckets = (self.source, self.target);
        let plan = &*plan;
        let copy = |node: NodeId| summaries::mirror(buckets, node, move |number| plan.need_of(node, number).is_some());
        let copies: Vec<_> = plan.logs.keys().copied().map(copy).collect();
        try_all(AT_ONCE, copies.into_iter()).await.map(drop)
    }

    /// The manifests and parts in the target that have a damage record. What the source has pruned is neither repaired
    /// nor brought back.
    async fn suspect_metadata(&self, backups: &[Uuid]) -> Result<BTreeSet<String>> {
        let mut suspects = BTreeSet::new();
        for key in &self.recorded {
            if let Some(Key::Manifest(backup) | Key::Part(backup, _)) = Key::parse(key)
                && backups.contains(&backup)
                && self.target.store.head(key).await?.is_some()
            {
                suspects.insert(key.clone());
            }
        }
        Ok(suspects)
    }

    async fn compare_logs(&self, plan: &MirrorPlan<'_>) -> Result<Vec<ComparedLog>> {
        let logs = try_all(AT_ONCE, plan.logs.keys().map(|node| self.compare_log(plan, *node)));
        logs.await
    }

    /// Refuses a log of another history, by the lengths of its chunks and the hash of the last one in both buckets.
    async fn compare_log(&self, plan: &MirrorPlan<'_>, node: NodeId) -> Result<ComparedLog> {
        let mut log = ComparedLog { node, chunks: 0, left: None, there: (0, 0), suspects: Vec::new() };
        let mut last_common: Option<Entry> = None;
        let mut walk = LogWalk::new((self.source, self.target), plan, node, 0..=u64::MAX);
        while let Some((number, chunk)) = walk.next_chunk().await? {
            log.chunks += 1;
            match log.left.take() {
                Some(left) => log.left = Some(*left.start()..=number),
                None if chunk.there.is_none() => log.left = Some(number..=number),
                None => log.there = (log.there.0 + 1, log.there.1.saturating_add(chunk.bytes)),
            }

            let Some(there) = chunk.there else { continue };
            if self.recorded.contains(&chunk.key) || chunk.bytes == 0 {
                log.suspects.push(chunk.key);
            } else if there == chunk.bytes {
                last_common = Some(chunk);
            } else {
                return Err(different_object_error(&chunk.key));
            }
        }

        if let Some(chunk) = last_common {
            check_same(self.source, self.target, &chunk.key, chunk.bytes).await?;
        }
        Ok(log)
    }

    async fn compare_parts(&self, manifest: &Manifest, suspects: &BTreeSet<String>) -> Result<()> {
        let mut parts = self.parts_of(manifest).await?;
        parts.retain(|part| part.there.is_some() && !suspects.contains(&part.key));
        let compared = try_all(AT_ONCE, parts.iter().map(|it| check_same(self.source, self.target, &it.key, it.bytes)));
        compared.await?;
        Ok(())
    }

    async fn parts_of(&self, manifest: &Manifest) -> Result<Vec<Entry>> {
        let mut parts = Vec::new();
        if manifest.backup == EMPTY_BACKUP {
            return Ok(parts);
        }

        let mut target = Listing::new(self.target, format!("{}{}/", layout::PARTS, manifest.backup));
        for listed in &manifest.parts {
            let key = layout::part(manifest.backup, listed.node);
            let there = target.length(&key).await?;
            parts.push(Entry { key, bytes: listed.object.bytes, there, need: Need::Restore });
        }
        Ok(parts)
    }

    async fn copy_files(&mut self, plan: &mut MirrorPlan<'_>) -> Result<()> {
        let mut source = Listing::new(self.source, layout::OBJECTS.to_owned());
        let mut target = Listing::new(self.target, layout::OBJECTS.to_owned());
        loop {
            while let Some(file) = plan.files.pop() {
                let bytes = source.length(&file.key).await?.unwrap_or(0);
                let there = target.length(&file.key).await?;
                let need = if file.is_index { Need::Index } else { Need::Restore };
                if there.is_some_and(|there| there != bytes || self.recorded.contains(&file.key)) {
                    repair_each_other(self.source, self.target, &file.key, &mut self.losses).await?;
                }
                self.add(Entry { key: file.key, bytes, there, need }).await?;
            }

            if !plan.files.advance() {
                return Ok(());
            }
            plan.fill_pass(&mut self.losses).await?;
            self.all += plan.files.count();
        }
    }

    /// Queues an object, unless the target has it.
    async fn add(&mut self, entry: Entry) -> Result<()> {
        if entry.there.is_some() {
            return self.count(&entry, Ok(()));
        }

        self.queue.push(entry);
        if self.queue.len() < QUEUE_MAX { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<()> {
        let source = self.source;
        let target = self.target;
        let queue = take(&mut self.queue);
        let mut copies = concurrently(AT_ONCE, queue.into_iter().map(move |entry| copy(source, target, entry)));
        while let Some((entry, outcome)) = copies.next().await {
            self.count(&entry, outcome)?;
        }
        Ok(())
    }

    fn count(&mut self, entry: &Entry, outcome: Result<(), CopyError>) -> Result<()> {
        // A prune of the source may have removed it since the listing.
        if entry.need == Need::Salvage && matches!(&outcome, Err(CopyError::Source(error)) if error.is_not_found()) {
            return Ok(());
        }

        if self.losses.unless_damaged(entry.key.clone(), outcome)?.is_some() {
            let count = if entry.there.is_some() { &mut self.done.there } else { &mut self.done.copied };
            *count = (count.0 + 1, count.1.saturating_add(entry.bytes));
            self.report();
        }
        if entry.need == Need::Index {
            self.losses.tolerate(&entry.key);
        }
        Ok(())
    }

    pub(in crate::repository) fn report(&self) {
        (self.progress)(self.done.copied.0 + self.done.there.0 + self.done.backups, self.all);
    }
}

async fn copy(source: &Repository, target: &Repository, entry: Entry) -> (Entry, Result<(), CopyError>) {
    let outcome = mirror_object::copy(source, target, &entry.key, entry.bytes).await;
    (entry, outcome)
}
