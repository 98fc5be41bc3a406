//! Mirrors all backups to another bucket: data objects first, then manifests, then the index.
//!
//! Existing objects are not copied again, so a run resumes where the previous one stopped. Each object is checked
//! against its hash in transit, and its upload is not completed on a mismatch.
//!
//! Log chunks are keyed by number. If the source bucket was lost and the nodes started a new one, numbering restarts at
//! 1 and the mirror's chunks belong to another history. Existing objects are therefore compared by their trailing hash:
//! every part, and for each log the last chunk that both buckets have.
//!
//! The origins that the backups need follow, each under its own cluster's ID. A load's marker is copied after them.
//!
//! A run holds the target's prune lease, so the objects that it saw there still exist when it lists them in a manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil::backup::{IndexEntry, Manifest};
use trefoil::model::{NodeId, Stamp};
use trefoil::unstable::archive::EMPTY_BACKUP;
use trefoil::unstable::cold::CollectMap;
use trefoil::unstable::damage::check_object;
use trefoil::unstable::origins::LoadMarker;
use uuid::Uuid;

use super::layout::{self, Key};
use super::lease::LeaseGuard;
use super::mirror_damage::{Losses, repair_each_other, suspects};
use super::origin_plan::OriginPlan;
use super::{AT_ONCE, Repository, core_error, decoded};
use crate::{Class, Creation, Error, ObjectStore, Result, Source};

/// The hash at the end of each of our own objects.
const HASH_BYTES: u64 = 32;

/// SSTables up to this size, and all other objects, are copied in one piece.
const WHOLE_BYTES: u64 = 8 << 20;

/// What is fetched of a larger one at once, however little is asked for.
const PART_BYTES: u64 = 16 << 20;

/// What a run of mirror has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mirrored {
    /// Objects that were copied, and their bytes.
    pub copied: (u64, u64),
    /// Objects that were there already, and their bytes.
    pub there: (u64, u64),
    /// Backups that the copy holds by now.
    pub backups: u64,
}

/// A run of mirror.
pub struct Mirror<'a> {
    /// This run: a uuid of version 7.
    pub id: Uuid,
    /// Tells the time.
    pub clock: &'a (dyn Fn() -> Stamp + Sync),
    /// Is told of the objects done and those there are.
    pub progress: &'a (dyn Fn(u64, u64) + Sync),
}

/// The objects that a run copies.
struct Objects {
    /// All of them, with their lengths, or 0 if they are missing.
    wanted: BTreeMap<String, u64>,
    /// The log chunks among them that only a salvage reads, because their node has no part in some backup.
    salvageable: BTreeSet<String>,
}

impl Repository {
    /// Copies all complete backups, the logs after them and their origins to `to`, which is of the same cluster.
    pub async fn mirror(&self, to: &Repository, run: &Mirror<'_>) -> Result<Mirrored> {
        let right = to.right_to_prune(run.id, run.clock).await?;
        let outcome = tokio::select! {
            outcome = self.copy_with_origins(to, &right, run) => outcome,
            lost = right.keep() => Err(lost),
        };
        let back = right.end().await;
        outcome.and_then(|done| back.map(|()| done))
    }

    async fn copy_with_origins(&self, to: &Repository, right: &LeaseGuard<'_>, run: &Mirror<'_>) -> Result<Mirrored> {
        let (mut done, failure) = self.copy_all(to, right, run.progress, None).await?;

        for marker in to.unpruned_markers(self.listed_markers().await?).await? {
            let is_copied = to.store.head(&marker.key()).await?.is_some();
            for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
                let outcome = match is_copied {
                    true => to.hold_origin(&marker, &plan, (run.clock)()).await.map(|()| Mirrored::default()),
                    false => self.copy_origin(to, right, run, &marker, &plan).await,
                };
                let Mirrored { copied, there, .. } = outcome.map_err(|error| plan.explain(error))?;
                done.copied = (done.copied.0 + copied.0, done.copied.1.saturating_add(copied.1));
                done.there = (done.there.0 + there.0, done.there.1.saturating_add(there.1));
            }

            right.check()?;
            to.store.create(&marker.key(), marker.encode()).await?;
        }
        failure.map_or(Ok(done), Err)
    }

    /// Copies what a load has read. A lease protects the copy until the marker does, or in another cluster a hold.
    async fn copy_origin(
        &self,
        to: &Repository,
        right: &LeaseGuard<'_>,
        run: &Mirror<'_>,
        marker: &LoadMarker,
        plan: &OriginPlan,
    ) -> Result<Mirrored> {
        let (origin, _) = self.locate(plan).await?;
        let target = to.beside(plan.cluster);
        if plan.cluster == to.cluster {
            let (done, failure) = origin.copy_all(&target, right, run.progress, Some(plan)).await?;
            return failure.map_or(Ok(done), Err);
        }

        let right = target.right_to_prune(run.id, run.clock).await?;
        let outcome = tokio::select! {
            outcome = origin.copy_all(&target, &right, run.progress, Some(plan)) => outcome,
            lost = right.keep() => Err(lost),
        };
        let outcome = match outcome {
            Ok((done, None)) => to.hold_origin(marker, plan, (run.clock)()).await.map(|()| done),
            Ok((_, Some(error))) | Err(error) => Err(error),
        };
        let back = right.end().await;
        outcome.and_then(|done| back.map(|()| done))
    }

    async fn copy_all(
        &self,
        to: &Repository,
        right: &LeaseGuard<'_>,
        progress: &(dyn Fn(u64, u64) + Sync),
        origin: Option<&OriginPlan>,
    ) -> Result<(Mirrored, Option<Error>)> {
        // The lease identifies the place, whichever host name or path style leads to it.
        if self.is_leased_by(right.run).await {
            if origin.is_some() {
                return Ok((Mirrored::default(), None)); // The table was restored from this mirror.
            }
            let reason = "the target is the source itself; choose another bucket or prefix";
            return Err(Error::new(Class::Invalid, "mirror", format!("cluster {}", self.cluster), reason));
        }
        let mut losses = Losses::default();
        let listed = if origin.is_some() { Vec::new() } else { self.index().await?.entries };
        let backups: Vec<Uuid> = listed.iter().map(|entry| entry.backup).collect();
        let mut manifests = match origin {
            Some(plan) => vec![self.planned_manifest(plan.backup, &plan.logs).await?],
            None => self.mirrored_backups(&listed, &mut losses).await?,
        };
        let Objects { wanted, salvageable } = self.wanted(&mut manifests, origin, &mut losses).await?;
        manifests.retain(|manifest| manifest.backup != EMPTY_BACKUP);
        let there: BTreeMap<String, u64> =
            to.store.list_all("").await?.into_iter().map(|listed| (listed.key, listed.bytes)).collect();
        let suspects = suspects(self, to, &backups, &wanted, &there).await?;
        self.compare(to, &wanted, &there, &suspects).await?;
        repair_each_other(self, to, &suspects, &mut losses).await?;

        let mut done = Mirrored::default();
        let all = (wanted.len() + manifests.len()) as u64;
        let copies = wanted.iter().map(|(key, bytes)| async {
            let is_new = !there.contains_key(key);
            let copied = if is_new { self.copy(to, key, *bytes).await } else { Ok(()) };
            (key.clone(), copied.map(|()| (*bytes, is_new)))
        });
        let mut copies = stream::iter(copies).buffer_unordered(AT_ONCE);
        while let Some((key, outcome)) = copies.next().await {
            // A prune of the source may have removed it since the listing.
            if salvageable.contains(&key) && outcome.as_ref().is_err_and(Error::is_not_found) {
                continue;
            }

            let Some((bytes, is_new)) = losses.unless_damaged(key, outcome)? else { continue };
            let count = if is_new { &mut done.copied } else { &mut done.there };
            *count = (count.0 + 1, count.1.saturating_add(bytes));
            progress(done.copied.0 + done.there.0, all);
        }
        drop(copies);

        let failure = losses.leave_out(self, &mut manifests).await?;
        for manifest in &manifests {
            let (key, body) = (manifest.key(), manifest.encode());
            let bytes = body.len() as u64;
            right.check()?;
            if to.store.create(&key, body).await? == Creation::AlreadyThere {
                self.is_same(to, &key, bytes).await?;
            }
            done.backups += 1;
            progress(done.copied.0 + done.there.0 + done.backups, all);
        }
        right.check()?;
        to.change_index(|index| manifests.iter().for_each(|manifest| index.add(IndexEntry::of(manifest)))).await?;
        Ok((done, failure))
    }

    /// The listed backups and, until one of them is a full one, the empty backup.
    async fn mirrored_backups(&self, listed: &[IndexEntry], losses: &mut Losses) -> Result<Vec<Manifest>> {
        let mut manifests = Vec::new();
        for entry in listed {
            manifests.extend(losses.unless_damaged(layout::backup(entry.backup), self.manifest(entry.backup).await)?);
        }
        if !listed.iter().any(IndexEntry::is_full) {
            manifests.extend(self.empty_backup().await?);
        }
        Ok(manifests)
    }

    /// Refuses where the copy has other objects under the same keys.
    async fn compare(
        &self,
        to: &Repository,
        wanted: &BTreeMap<String, u64>,
        there: &BTreeMap<String, u64>,
        suspects: &BTreeSet<String>,
    ) -> Result<()> {
        let mut last: BTreeMap<NodeId, (&String, u64)> = BTreeMap::new();
        let mut both = Vec::new();
        for (key, bytes) in wanted.iter().filter(|(key, _)| there.contains_key(*key) && !suspects.contains(*key)) {
            match Key::parse(key) {
                _ if there.get(key) != Some(bytes) => return Err(another(key)),
                // In ascending order.
                Some(Key::Piece(node, _)) => drop(last.insert(node, (key, *bytes))),
                // Its key is its hash.
                Some(Key::File(..)) => {}
                _ => both.push((key, *bytes)),
            }
        }
        both.extend(last.into_values());
        let compared = both.into_iter().map(|(key, bytes)| self.is_same(to, key, bytes));
        let mut compared = stream::iter(compared).buffer_unordered(AT_ONCE);
        while let Some(outcome) = compared.next().await {
            outcome?;
        }
        Ok(())
    }

    /// Refuses an object of the copy that is another one than here. `bytes`: its length here.
    async fn is_same(&self, to: &Repository, key: &str, bytes: u64) -> Result<()> {
        let found = to.store.head(key).await?.map(|found| found.bytes);
        let end = bytes.saturating_sub(HASH_BYTES)..bytes;
        let is_same = found == Some(bytes)
            && (matches!(Key::parse(key), Some(Key::File(..)))
                || self.store.get(key, Some(end.clone())).await?.bytes == to.store.get(key, Some(end)).await?.bytes);
        if is_same { Ok(()) } else { Err(another(key)) }
    }

    /// Every object that the manifests need, and the logs after them. Removes the manifests whose parts are damaged.
    async fn wanted(
        &self,
        manifests: &mut Vec<Manifest>,
        origin: Option<&OriginPlan>,
        losses: &mut Losses,
    ) -> Result<Objects> {
        let listed: BTreeMap<String, u64> =
            self.store.list_all("").await?.into_iter().map(|listed| (listed.key, listed.bytes)).collect();
        let mut keys = BTreeSet::new();
        let mut first: BTreeMap<_, u64> = BTreeMap::new();
        for manifest in take(manifests) {
            let Some(parts) = losses.unless_damaged(manifest.key(), self.parts(&manifest).await)? else { continue };
            keys.extend(manifest.pieces.iter().map(|piece| layout::piece(piece.node, piece.number)));
            for part in parts {
                keys.extend((part.backup != EMPTY_BACKUP).then(|| part.key()));
                keys.extend(part.files.iter().map(|file| file.key()));
                losses.note_index_files(&part);
                let number = first.entry(part.node).or_insert(part.first_piece);
                *number = (*number).min(part.first_piece);
            }
            manifests.push(manifest);
        }
        let is_read = |node: NodeId, number: u64| match origin {
            Some(plan) => plan.reads(node, number, first.get(&node).copied()),
            None => first.get(&node).is_some_and(|first| number >= *first),
        };
        let lacks_part = |node: NodeId| manifests.iter().any(|it| it.parts.iter().all(|part| part.node != node));
        let mut salvageable = BTreeSet::new();
        for key in listed.keys() {
            let Some(Key::Piece(node, number)) = Key::parse(key) else { continue };
            if is_read(node, number) {
                keys.insert(key.clone());
            } else if origin.is_none() && lacks_part(node) && keys.insert(key.clone()) {
                salvageable.insert(key.clone());
            }
        }

        let with_length = keys.into_iter().map(|key| {
            let bytes = listed.get(&key).copied().unwrap_or(0);
            (key, bytes)
        });
        Ok(Objects { wanted: with_length.collect_map(), salvageable })
    }

    async fn copy(&self, to: &Repository, key: &str, bytes: u64) -> Result<()> {
        let creation = match self.large_file(key, bytes) {
            Some(source) => to.store.upload(key, source).await?,
            None => to.store.create(key, self.checked(key).await?).await?,
        };
        match creation {
            Creation::New => Ok(()),
            // An attempt whose answer was lost, or somebody else's.
            Creation::AlreadyThere => self.is_same(to, key, bytes).await,
        }
    }

    /// An SSTable that is too large to be copied in one piece. Its upload checks its hash.
    pub(super) fn large_file(&self, key: &str, bytes: u64) -> Option<Arc<dyn Source>> {
        let Key::File(hash, _) = Key::parse(key).filter(|_| bytes > WHOLE_BYTES)? else { return None };
        let (store, runtime) = (self.store.clone(), Handle::current());
        Some(Arc::new(Copied { store, runtime, key: key.to_owned(), bytes, hash, part: Mutex::default() }))
    }

    /// A whole object, if it is intact.
    pub(super) async fn checked(&self, key: &str) -> Result<Bytes> {
        let object = self.get(key).await?;
        decoded(key, check_object(key, &object)).map(|()| object)
    }
}

fn another(key: &str) -> Error {
    let reason = "the target holds a different object under this key, from before this cluster's log archive was \
        restarted; mirror to a new prefix";
    Error::new(Class::Conflict, "PUT", key, reason)
}

/// A large object on its way.
struct Copied {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    key: String,
    bytes: u64,
    hash: [u8; 32],
    /// Where the part begins that was fetched last, and its bytes.
    part: Mutex<(u64, Bytes)>,
}

impl Source for Copied {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, range: Range<u64>) -> trefoil::Result<Bytes> {
        let mut part = self.part.lock();
        if range.start < part.0 || range.end > part.0 + part.1.len() as u64 {
            let wanted = range.start..(range.start + PART_BYTES).min(self.bytes).max(range.end);
            let got = self.runtime.block_on(self.store.get(&self.key, Some(wanted)));
            *part = (range.start, got.map_err(|error| core_error(&error))?.bytes);
        }
        let (begin, bytes) = &*part;
        Ok(bytes.slice((range.start - begin) as usize..(range.end - begin) as usize))
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        Some(self.hash)
    }
}
