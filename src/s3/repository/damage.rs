//! Confirms, records and repairs damage to objects, and finds the backups that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use trefoil_backup::objects::Manifest;
use trefoil_backup::objects::damage::{CLOSED, RECORDS, check_object, object_of, record_of};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use uuid::Uuid;

use super::layout::{self, Key};
use super::locker::extend_repaired;
use super::verify::Verifier;
use super::{AT_ONCE, Repository, Thoroughness, damaged, off_runtime};
use crate::concurrent::{concurrently, try_all};
pub(super) use crate::read_error::is_damage;
use crate::{Class, Error, Listed, Result, Source};

/// Objects that are read concurrently. Each takes up to one log chunk of memory.
const CHECKS_AT_ONCE: usize = 8;

const MISSING: &str = "the object is missing";

/// The damage records of a repository.
#[derive(Clone, Copy)]
pub struct DamageRecords<'a>(&'a Repository);

impl Repository {
    /// The repository's damage records.
    pub fn damage(&self) -> DamageRecords<'_> {
        DamageRecords(self)
    }
}

impl DamageRecords<'_> {
    /// The keys of the objects that have an open record.
    pub async fn known(self) -> Result<BTreeSet<String>> {
        let records = match self.0.store.list_all(RECORDS).await {
            // A restore to a given time needs no other listing.
            Err(error) if error.class == Class::Denied => Vec::new(),
            listed => listed?,
        };
        Ok(records.iter().filter_map(open_object).map(str::to_owned).collect())
    }

    /// Reads an object in full, and returns what is wrong with it.
    pub async fn check(self, key: &str) -> Result<Option<String>> {
        match self.read(key).await {
            Err(error) if error.is_not_found() => match self.0.unknown_for_now(key) {
                Some(unknown) if !self.0.has_bucket_of(key) => Err(unknown),
                _ => Ok(self.should_exist(key).await?.then(|| MISSING.to_owned())),
            },
            Err(error) if is_damage(&error) => Ok(Some(error.reason)),
            other => other,
        }
    }

    async fn read(self, key: &str) -> Result<Option<String>> {
        let Some(Key::File(hash, _)) = Key::parse(key) else {
            let owned = key.to_owned();
            let bytes = self.0.get(key).await?;
            return off_runtime(key, move || check_object(&owned, &bytes).err().map(|error| error.to_string())).await;
        };
        match self.0.store.head_readable(key).await? {
            Some(meta) => {
                Verifier { repository: self.0, how: Thoroughness::Bytes }.verify_file(key, meta.bytes, &hash).await
            }
            None => Err(Error::new(Class::NotFound, "HEAD", key, MISSING)),
        }
    }

    /// Whether the absence of the object is damage. A mistyped backup ID is not, and neither is a chunk past the end of
    /// a log.
    async fn should_exist(self, key: &str) -> Result<bool> {
        Ok(match Key::parse(key) {
            Some(Key::Manifest(backup)) => self.0.index().await?.entries.iter().any(|entry| entry.backup == backup),
            Some(Key::LogChunk(node, number)) => self.0.last_chunk(node, number).await?.is_some(),
            _ => true,
        })
    }

    /// Reads the objects, and returns the damaged ones with the reason for each.
    pub async fn confirm(self, keys: Vec<String>) -> Result<BTreeMap<String, String>> {
        let checks = keys.into_iter().map(|key| async move { Ok(self.check(&key).await?.map(|reason| (key, reason))) });
        let checks = try_all(CHECKS_AT_ONCE, checks);
        Ok(checks.await?.into_iter().flatten().collect_map())
    }

    /// Opens the record of an object.
    pub async fn record(self, key: &str, reason: &str) -> Result<()> {
        self.write(key, format!("{key}: {reason}\n").into()).await
    }

    /// Reads a suspect object, and opens or closes its record. Returns whether it is damaged.
    pub async fn update(self, key: &str) -> Result<bool> {
        match self.check(key).await? {
            Some(reason) => self.record(key, &reason).await.map(|()| true),
            None => self.write(key, Bytes::from_static(CLOSED)).await.map(|()| false),
        }
    }

    async fn write(self, key: &str, body: Bytes) -> Result<()> {
        let record = record_of(key);
        let found = self.0.store.find(&record).await?;
        let is_open = found.as_ref().is_some_and(|found| found.bytes.len() > CLOSED.len());
        if is_open == (body.len() > CLOSED.len()) {
            return Ok(());
        }

        match self.0.store.replace(&record, body, found.map(|found| found.tag).as_ref()).await {
            // Another node has just made the same change.
            Err(error) if error.is_conflict() => Ok(()),
            written => written.map(drop),
        }
    }

    /// Overwrites a damaged object with its original bytes, reads it back, and closes its record.
    pub async fn repair(self, key: &str, original: Arc<dyn Source>) -> Result<()> {
        self.0.store.overwrite(key, original).await?;
        if let Err(error) = extend_repaired(&*self.0.store, key).await {
            tracing::warn!(%error, "cannot extend the lock of a repaired object");
        }

        match self.update(key).await? {
            true => Err(damaged(key, "the object is still damaged after it was uploaded again; check the store")),
            false => Ok(()),
        }
    }

    /// Deletes the closed records, and those of objects that were pruned.
    pub async fn remove_obsolete(self) -> Result<()> {
        let mut obsolete = Vec::new();
        let mut missing = BTreeSet::new();
        for record in self.0.store.list_all(RECORDS).await? {
            match open_object(&record) {
                Some(key) => missing.extend(self.0.store.head(key).await?.is_none().then(|| key.to_owned())),
                None => obsolete.extend(object_of(&record.key).map(record_of)),
            }
        }

        let affected = self.affected_in_index(&missing).await?;
        missing.retain(|key| !affected.values().any(|keys| keys.contains(key)));
        obsolete.extend(missing.iter().map(|key| record_of(key)));
        self.0.store.delete_many(&obsolete).await
    }

    /// As [`DamageRecords::affected`], for all backups.
    pub async fn affected_in_index(self, keys: &BTreeSet<String>) -> Result<BTreeMap<Uuid, BTreeSet<String>>> {
        let backups: Vec<Uuid> = self.0.index().await?.entries.iter().map(|entry| entry.backup).collect();
        self.affected(keys, &backups).await
    }

    /// Returns those of `backups` (given oldest first) that need any of the objects, each with the keys that it needs.
    /// A log chunk counts for the backups that list it, and for the last backup before it.
    pub async fn affected(self, keys: &BTreeSet<String>, backups: &[Uuid]) -> Result<BTreeMap<Uuid, BTreeSet<String>>> {
        let mut affected = BTreeMap::new();
        if keys.is_empty() {
            return Ok(affected);
        }

        let mut search = Search { repository: self.0, keys, writers: BTreeMap::new(), chunks: BTreeSet::new() };
        for backup in backups.iter().rev() {
            let found = match self.0.manifest(*backup).await {
                Ok(manifest) => search.in_backup(&manifest).await?,
                Err(error) if is_damage(&error) => BTreeSet::from([layout::backup(*backup)]),
                Err(error) => return Err(error),
            };
            if !found.is_empty() {
                affected.insert(*backup, found);
            }
        }
        Ok(affected)
    }
}

fn open_object(record: &Listed) -> Option<&str> {
    object_of(&record.key).filter(|_| record.bytes > CLOSED.len() as u64)
}

/// Looks for objects in one backup after the other, the newest first.
struct Search<'a> {
    repository: &'a Repository,
    keys: &'a BTreeSet<String>,
    /// The node that wrote each SSTable found so far. No part lists an SSTable unless that node's does.
    writers: BTreeMap<String, NodeId>,
    /// The log chunks found so far.
    chunks: BTreeSet<(NodeId, u64)>,
}

impl Search<'_> {
    async fn in_backup(&mut self, manifest: &Manifest) -> Result<BTreeSet<String>> {
        let all: BTreeSet<NodeId> = manifest.parts.iter().map(|part| part.node).collect();
        let mut found = BTreeSet::new();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        for key in self.keys {
            match Key::parse(key) {
                Some(Key::File(..)) => match self.writers.get(key).filter(|node| all.contains(node)) {
                    Some(node) => nodes.extend([node]),
                    None => nodes.extend(&all),
                },
                Some(Key::LogChunk(node, number)) if self.needs_chunk(manifest, node, number) => {
                    found.extend([key.clone()])
                }
                Some(Key::Part(backup, node)) if backup == manifest.backup => nodes.extend([node]),
                _ => {}
            }
        }

        let repository = self.repository;
        let mut reads = Vec::new();
        for listed in manifest.parts.iter().filter(|listed| nodes.contains(&listed.node)) {
            reads.push(async move { (listed.node, repository.files_of_part(manifest, listed).await) });
        }
        let mut reads = concurrently(AT_ONCE, reads.into_iter());
        while let Some((node, files)) = reads.next().await {
            if files.as_ref().is_err_and(is_damage) {
                found.insert(layout::part(manifest.backup, node));
                continue;
            }
            for file in files?.into_iter().filter(|file| self.keys.contains(&file.key)) {
                self.writers.insert(file.key.clone(), file.node);
                found.insert(file.key);
            }
        }
        Ok(found)
    }

    fn needs_chunk(&mut self, manifest: &Manifest, node: NodeId, number: u64) -> bool {
        let listed = manifest.chunks.iter().filter(|chunk| chunk.node == node && chunk.number <= number);
        listed.map(|chunk| chunk.number).max().is_some_and(|last| self.chunks.insert((node, number)) || last == number)
    }
}
