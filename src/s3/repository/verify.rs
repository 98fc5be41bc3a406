//! Verifies a backup: every object exists with the right length and hash, the logs have no gaps, every vnode has a
//! quorum, and the origins of the tables that were being loaded are intact too.

use std::collections::BTreeSet;
use std::iter::from_fn;

use futures_util::StreamExt;
use trefoil_backup::objects::{Listed, ListedChunk, ListedPart, Manifest, Part, Scope};
use trefoil_backup::restore::Resolved;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{NodeId, TableId};
use uuid::Uuid;

use super::file_pass::{FilePass, PassFile};
use super::point_in_time::refused;
use super::{AT_ONCE, Origin, Repository, decoded, layout, off_runtime};
use crate::concurrent::concurrently;
use crate::{Class, Result};

/// How much of an object is read with one request.
const WINDOW_BYTES: u64 = 8 << 20;

/// How thoroughly a backup is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Thoroughness {
    /// Every byte of every object is read.
    Bytes,
    /// Only the lengths of SSTables are checked. All other objects are read.
    Lengths,
}

/// The result of verifying a backup.
#[derive(Debug, Clone, Default)]
pub struct Verified {
    /// The number of objects that were checked.
    pub objects: u64,
    /// Their expected total size in bytes.
    pub bytes: u64,
    /// The key of each faulty object, with the reason. It is empty if the backup is intact.
    pub faults: Vec<(String, String)>,
}

impl Verified {
    fn count(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn fault(&mut self, key: impl Into<String>, reason: impl Into<String>) {
        self.faults.push((key.into(), reason.into()));
    }

    /// Returns the value, or records a fault if the object is missing or damaged. Any other error is passed on.
    fn unless_faulty<T>(&mut self, key: String, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.class == Class::NotFound => {
                self.fault(key, "the object is missing");
                Ok(None)
            }
            Err(error) if error.class == Class::Damaged => {
                self.fault(key, error.reason);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Verifies the objects of one repository.
pub(super) struct Verifier<'a> {
    pub(super) repository: &'a Repository,
    pub(super) how: Thoroughness,
}

impl Verifier<'_> {
    /// Verifies a backup. Its faults are in the result; an error means that the bucket could not be read.
    pub(super) async fn run(self, backup: Uuid, progress: &(dyn Fn(u64, u64) + Sync)) -> Result<Verified> {
        let mut found = Verified::default();
        found.count(0);
        let Some(manifest) = found.unless_faulty(layout::backup(backup), self.repository.manifest(backup).await)?
        else {
            return Ok(found);
        };

        for listed in &manifest.parts {
            found.count(listed.object.bytes);
        }
        for chunk in &manifest.chunks {
            self.verify_chunk(&mut found, chunk).await?;
        }
        self.verify_files(&mut found, &manifest, None, progress).await?;

        // Check the logs and the quorums with the same code that a restore uses.
        let reached = self.repository.summarizing().reach(backup, None).await;
        match reached
            .and_then(|reached| reached.check_cut().map(|()| reached).map_err(|reason| refused(backup, reason)))
        {
            Ok(reached) => {
                for table in reached.unloaded_tables() {
                    let reason =
                        format!("table {table} was being restored, so its data is missing; use a later backup");
                    found.fault(layout::backup(backup), reason);
                }
                self.verify_origins(&mut found, &reached.resolve()).await?;
            }
            Err(error) if error.class == Class::Retry || error.class == Class::Denied => return Err(error),
            Err(error) if found.faults.is_empty() => {
                let error = self.repository.naming_unavailable(error);
                found.fault(error.place, error.reason);
            }
            Err(_) => {}
        }

        found.faults.sort();
        Ok(found)
    }

    async fn verify_origins(&self, found: &mut Verified, resolved: &Resolved) -> Result<()> {
        let Resolved { manifest, state, findings, .. } = resolved;
        let mut tables: BTreeSet<TableId> = findings.loads.recoverable.clone();
        tables.retain(|id| {
            manifest.scope.covers(Scope::Table(*id), state)
                && state.schema().table(*id).is_some_and(|table| !table.is_staged())
        });

        let repository = self.repository.summarizing();
        match repository.origins(findings, &tables).await {
            Ok(origins) => {
                for origin in &origins {
                    Verifier { repository: &origin.repository, how: self.how }.verify_origin(found, origin).await?;
                }
            }
            Err(error) if error.class == Class::Retry || error.class == Class::Denied => return Err(error),
            Err(error) => found.fault(error.place, error.reason),
        }
        Ok(())
    }

    /// Checks the SSTables and log chunks of an origin in this repository. Faults have its cluster's ID in their keys.
    async fn verify_origin(&self, found: &mut Verified, origin: &Origin) -> Result<()> {
        let known_faults = found.faults.len();
        let tables: Vec<TableId> = origin.tables.iter().map(|table| table.source).collect();
        self.verify_files(found, &origin.moment.manifest, Some(tables.as_slice()), &|_, _| {}).await?;

        let mut runs: BTreeSet<(NodeId, u64, u64)> = BTreeSet::new();
        runs.extend(origin.plan.salvage.iter().map(|run| (run.node, run.first, run.last)));
        for (node, source) in &origin.moment.sources {
            runs.extend(source.chunks.last().map(|last| (*node, source.part.first_chunk, last.number)));
        }

        // Runs may overlap.
        let mut highest: Option<(NodeId, u64)> = None;
        for (node, first, last) in runs {
            for number in first..=last {
                if Some((node, number)) > highest {
                    highest = Some((node, number));
                    let chunk = self.repository.chunk(node, number).await;
                    let chunk = found.unless_faulty(layout::chunk(node, number), chunk)?;
                    found.count(chunk.map_or(0, |chunk| chunk.bytes()));
                }
            }
        }

        for (key, _) in &mut found.faults[known_faults..] {
            *key = format!("{}/{key}", layout::cluster_prefix(self.repository.cluster));
        }
        Ok(())
    }

    /// Checks the parts of a backup and their files, each once; only the SSTables of `tables`, if these are given.
    async fn verify_files(
        &self,
        found: &mut Verified,
        manifest: &Manifest,
        tables: Option<&[TableId]>,
        progress: &(dyn Fn(u64, u64) + Sync),
    ) -> Result<()> {
        let mut intact = manifest.parts.clone();
        let mut pass = FilePass::new(self.repository.files_max);
        loop {
            let listed = std::mem::take(&mut intact);
            let mut parts = concurrently(AT_ONCE, listed.into_iter().map(|it| self.listed_part(manifest.backup, it)));
            while let Some((listed, part)) = parts.next().await {
                let Some(mut part) = found.unless_faulty(layout::part(manifest.backup, listed.node), part)? else {
                    continue;
                };
                part.files.retain(|file| tables.is_none_or(|tables| tables.contains(&file.meta.table)));
                pass.add(&part);
                intact.push(listed);
            }

            let all = found.objects + pass.count();
            progress(found.objects, all);
            let mut checks = concurrently(AT_ONCE, from_fn(|| pass.pop()).map(|file| self.verify_stored(file)));
            while let Some(checked) = checks.next().await {
                let (file, fault) = checked?;
                found.count(file.bytes);
                found.faults.extend(fault.map(|reason| (file.key, reason)));
                progress(found.objects, all);
            }
            drop(checks);

            if !pass.advance() {
                return Ok(());
            }
        }
    }

    async fn listed_part(&self, backup: Uuid, listed: ListedPart) -> (ListedPart, Result<Part>) {
        let part = self.repository.part(backup, &listed).await;
        (listed, part)
    }

    async fn verify_stored(&self, file: PassFile) -> Result<(PassFile, Option<String>)> {
        let fault = self.verify_file(&file.key, file.bytes, &file.hash).await?;
        Ok((file, fault))
    }

    async fn verify_chunk(&self, found: &mut Verified, listed: &ListedChunk) -> Result<()> {
        let key = layout::chunk(listed.node, listed.number);
        found.count(listed.object.bytes);
        let Some(bytes) = found.unless_faulty(key.clone(), self.repository.get(&key).await)? else { return Ok(()) };
        if Listed::of(&bytes) != listed.object {
            found.fault(key, "the log chunk does not match the manifest");
            return Ok(());
        }

        let chunk = decoded(&key, trefoil_backup::objects::LogChunk::decode(&key, &bytes));
        let whole =
            chunk.and_then(|chunk| decoded(&key, chunk.for_each(|logged| logged.record.mutation()?.check().map(drop))));
        found.unless_faulty(key, whole)?;
        Ok(())
    }

    /// Checks one SSTable or index file, and returns its fault, if any.
    pub(super) async fn verify_file(&self, key: &str, bytes: u64, hash: &[u8; 32]) -> Result<Option<String>> {
        let meta = match self.repository.store.head_readable(key).await {
            Err(error) if error.is_archived() => return Ok(Some(error.reason)),
            meta => meta?,
        };
        let Some(meta) = meta else { return Ok(Some("the object is missing".to_owned())) };
        if meta.bytes != bytes {
            return Ok(Some(format!("size is {} bytes, expected {bytes}", meta.bytes)));
        }

        if self.how == Thoroughness::Lengths {
            return Ok(None);
        }

        let mut hasher = Sha256::new();
        let mut at = 0;
        while at < bytes {
            let window = at..(at + WINDOW_BYTES).min(bytes);
            at = window.end;
            let read = self.repository.store.get(key, Some(window)).await?.bytes;
            let update = move || {
                hasher.update(&read);
                hasher
            };
            hasher = off_runtime(key, update).await?;
        }

        let fits = hasher.finish()[..] == hash[..];
        Ok((!fits).then(|| "SHA-256 mismatch: the object is damaged".to_owned()))
    }
}
