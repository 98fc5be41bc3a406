//! The objects that a prune must keep, accumulated from one manifest and one part at a time.
//!
//! Log chunks are held as ranges. An SSTable is held as 64 bits of its hash, so a collision can only keep an object too
//! long. If there are too many SSTables, the last partitions are deferred to another pass over the parts.
//!
//! **Invariant:** an SSTable outside the partitions of the current pass counts as needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::NodeState;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::empty::EMPTY_BACKUP;
use super::formats::index::IndexEntry;
use super::formats::maintenance::PruneRecord;
use super::formats::manifest::Manifest;
use super::formats::part::Part;
use super::layout::Key;
use super::mark::{Facts, Kept, Retention, Seen};
use super::thinning::thin;

/// SSTables are partitioned by the first hex digit of their hash.
pub const FILE_PARTITIONS: u8 = 16;

/// The verdict on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The object does not belong to Trefoil.
    Stranger,
    /// A backup or a restore needs the object.
    Needed,
    /// The object is within the grace period.
    Young,
    /// The object may be marked for deletion.
    Unneeded,
}

/// The needed objects.
pub struct Needed {
    now: Stamp,
    grace_us: i64,
    kept: BTreeMap<Uuid, Kept>,
    /// The backups in `kept` that are kept only as origins.
    origins: BTreeSet<Uuid>,
    horizon: Option<Stamp>,
    /// The backup with the latest cut, which is always kept.
    newest: Option<Uuid>,
    /// Running backups, whose parts may appear at any time.
    under_way: BTreeSet<Uuid>,
    holds: BTreeSet<Uuid>,
    /// Whether restores start from the empty backup: it is held, or there is no other.
    needs_whole_logs: bool,
    /// The parts that kept manifests list.
    parts: BTreeSet<(Uuid, NodeId)>,
    /// The chunks that kept manifests list.
    chunks: BTreeMap<NodeId, Vec<RangeInclusive<u64>>>,
    /// The first chunk of each log that may be restored from. A node that is not listed keeps its whole log.
    logs: BTreeMap<NodeId, u64>,
    /// The first needed chunk of each node that held no vnodes at the newest backup, unless `logs` has the node. A
    /// spare keeps its last chunk, from which it continues the numbering, and a retired node keeps none.
    logs_without_data: BTreeMap<NodeId, u64>,
    /// The fingerprints of the needed SSTables in `pass`.
    files: BTreeSet<u64>,
    files_max: usize,
    pass: Range<u8>,
}

impl Needed {
    /// Decides which backups are kept. It needs neither the parts of `facts`, nor its logs and SSTables, nor the states
    /// and chunks of its manifests. A pass holds at most `files_max` SSTables, or one partition.
    pub fn new(facts: &Facts, retention: &Retention, now: Stamp, grace_us: i64, files_max: usize) -> Needed {
        let running = facts.intents.iter().filter(|intent| intent.may_complete(now));
        let newest = facts.manifests.iter().map(|manifest| (manifest.cut, manifest.backup)).max();
        let holds_empty = facts.holds.iter().any(|hold| hold.backup == EMPTY_BACKUP && hold.until > now);

        Needed {
            now,
            grace_us,
            kept: facts.kept(retention, now, grace_us),
            origins: BTreeSet::new(),
            horizon: None,
            newest: newest.map(|(_, backup)| backup),
            under_way: running.map(|intent| intent.backup).collect(),
            holds: facts.holds.iter().filter(|hold| hold.until > now).map(|hold| hold.restore).collect(),
            needs_whole_logs: holds_empty || facts.manifests.is_empty(),
            parts: BTreeSet::new(),
            chunks: BTreeMap::new(),
            logs: BTreeMap::new(),
            logs_without_data: BTreeMap::new(),
            files: BTreeSet::new(),
            files_max,
            pass: 0..FILE_PARTITIONS,
        }
    }

    /// Keeps only weekly backups, without their logs, beyond `log_days`. Call it before anything is added.
    pub fn thin(&mut self, facts: &Facts, retention: &Retention, log_days: u32, damaged: &BTreeSet<Uuid>) {
        self.horizon = thin(&mut self.kept, facts, retention, log_days, damaged, self.now, self.grace_us);
    }

    /// The time before which history was [thinned](Needed::thin).
    pub fn horizon(&self) -> Option<Stamp> {
        self.horizon
    }

    /// The record of which of `backups`, and which parts of the logs, are given up. Call it once all parts are added.
    pub fn record(&self, backups: &BTreeSet<Uuid>) -> PruneRecord {
        let mut record = PruneRecord::default();
        for backup in backups {
            let how = self.how_kept(*backup);
            if how.is_none() || self.origins.contains(backup) {
                record.expired.push(*backup);
            }
            if how == Some(Kept::AtItsCut) {
                record.without_logs.insert(*backup);
            }
        }

        if !self.needs_whole_logs {
            record.log_starts.extend(self.logs_without_data.iter().chain(&self.logs));
        }
        record
    }

    /// The backups whose manifests must be [added](Needed::add_manifest).
    pub fn kept(&self) -> BTreeSet<Uuid> {
        self.kept.keys().copied().collect()
    }

    /// How a backup is kept, if it is.
    pub fn how_kept(&self, backup: Uuid) -> Option<Kept> {
        self.kept.get(&backup).copied()
    }

    /// Whether restores may start from the empty backup, which is from before every load.
    pub fn keeps_empty_backup(&self) -> bool {
        self.needs_whole_logs
    }

    /// Keeps the marker of a load.
    pub fn keep_marker(&mut self, id: Uuid) {
        self.holds.insert(id);
    }

    /// Keeps a backup and the log chunks that a load has read. Call it before any manifest is added.
    pub fn keep_origin(&mut self, backup: Uuid, chunks: impl Iterator<Item = (NodeId, RangeInclusive<u64>)>) {
        if backup != EMPTY_BACKUP && self.how_kept(backup).is_none() {
            self.kept.insert(backup, Kept::AtItsCut);
            self.origins.insert(backup);
        }
        for (node, numbers) in chunks {
            self.chunks.entry(node).or_default().push(numbers);
        }
    }

    /// The backups whose parts must be [added](Needed::add_part), in every pass.
    pub fn kept_or_running(&self) -> BTreeSet<Uuid> {
        self.kept.keys().chain(&self.under_way).copied().collect()
    }

    /// Adds the parts and chunks of a manifest, if it is kept.
    pub fn add_manifest(&mut self, manifest: &Manifest) {
        if !self.kept.contains_key(&manifest.backup) {
            return;
        }

        self.parts.extend(manifest.parts.iter().map(|part| (manifest.backup, part.node)));
        for chunk in &manifest.chunks {
            let ranges = self.chunks.entry(chunk.node).or_default();
            match ranges.last_mut() {
                Some(last) if last.end().checked_add(1) == Some(chunk.number) => *last = *last.start()..=chunk.number,
                _ => ranges.push(chunk.number..=chunk.number),
            }
        }

        if self.newest == Some(manifest.backup)
            && let Ok(state) = ClusterState::decode(manifest.state.clone())
        {
            let with_data: BTreeSet<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
            for node in state.ring().nodes().filter(|node| !with_data.contains(&node.id)) {
                self.logs_without_data.insert(node.id, if node.state == NodeState::Gone { u64::MAX } else { 0 });
            }
        }
    }

    /// The nodes whose parts the manifest of a kept backup lists.
    pub fn listed_nodes(&self, backup: Uuid) -> BTreeSet<NodeId> {
        self.parts.range((backup, NodeId(0))..=(backup, NodeId(u32::MAX))).map(|(_, node)| *node).collect()
    }

    /// Adds the SSTables and the log of a part, if its backup is kept or running.
    pub fn add_part(&mut self, part: &Part) {
        let how = self.kept.get(&part.backup).copied();
        let is_under_way = self.under_way.contains(&part.backup);
        if is_under_way || how == Some(Kept::Whole) {
            let first = self.logs.entry(part.node).or_insert(part.first_chunk);
            *first = part.first_chunk.min(*first);
        }
        if !is_under_way && how.is_none() {
            return;
        }

        for file in part.files.iter().filter(|file| self.pass.contains(&(file.meta.hash[0] >> 4))) {
            self.files.insert(fingerprint(&file.meta.hash, file.suffix));
        }
        while self.files.len() > self.files_max && self.pass.len() > 1 {
            self.pass.end -= 1;
            drop(self.files.split_off(&(u64::from(self.pass.end) << 60)));
        }
    }

    /// Records that a node has moved here from another bucket at `since`, with its chunk `first`. The older backups in
    /// that bucket need the log from there on, so it is kept for as long as the same rules would keep one of them.
    pub fn add_arrival(&mut self, (facts, retention): (&Facts, &Retention), node: NodeId, first: u64, since: Stamp) {
        let is_full = |manifest: &&Manifest| IndexEntry::of(manifest).is_full();
        let later = facts.manifests.iter().filter(is_full).filter(|manifest| manifest.cut > since).count();
        let is_thinned = self.horizon.is_some_and(|horizon| since < horizon);
        if retention.keeps_full_backup(since, later, self.now) && !is_thinned {
            let kept_from = self.logs.entry(node).or_insert(first);
            *kept_from = first.min(*kept_from);
        }
    }

    /// Records that a node's log continues in another bucket, so that only kept backups need its chunks here. Call it
    /// after the manifests are added.
    pub fn add_departure(&mut self, node: NodeId) {
        self.logs_without_data.insert(node, u64::MAX);
    }

    /// The nodes without vnodes whose last chunk must be [added](Needed::add_chunk).
    pub fn spares(&self) -> BTreeSet<NodeId> {
        self.logs_without_data.iter().filter(|(_, first)| **first < u64::MAX).map(|(node, _)| *node).collect()
    }

    /// Records that a chunk exists. A spare needs no earlier one.
    pub fn add_chunk(&mut self, node: NodeId, number: u64) {
        if let Some(first) = self.logs_without_data.get_mut(&node) {
            *first = number.max(*first);
        }
    }

    /// The nodes whose logs may have unneeded chunks.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.logs.keys().chain(self.logs_without_data.keys()).copied().collect()
    }

    /// The partitions of SSTables that can be judged once all parts are added.
    pub fn pass(&self) -> Range<u8> {
        self.pass.clone()
    }

    /// The number of SSTables that are held.
    pub fn files_held(&self) -> usize {
        self.files.len()
    }

    /// Moves on to the deferred partitions. Returns whether there are any; all parts must then be added again.
    pub fn next_pass(&mut self) -> bool {
        self.files.clear();
        self.pass = self.pass.end..FILE_PARTITIONS;
        self.pass.start < FILE_PARTITIONS
    }

    /// Judges an object.
    pub fn judge(&self, object: &Seen) -> Verdict {
        match Key::parse(&object.key) {
            None => Verdict::Stranger,
            Some(key) if self.needs(key) => Verdict::Needed,
            Some(_) if self.now.0.saturating_sub(object.modified_at.0) < self.grace_us => Verdict::Young,
            Some(_) => Verdict::Unneeded,
        }
    }

    fn needs(&self, key: Key) -> bool {
        match key {
            Key::Index | Key::Lease | Key::DeletionList(_) => true,
            Key::Manifest(backup) => self.kept.contains_key(&backup),
            Key::Intent(backup) => self.kept.contains_key(&backup) || self.under_way.contains(&backup),
            Key::Hold(restore) => self.holds.contains(&restore),
            Key::Part(backup, node) => self.under_way.contains(&backup) || self.parts.contains(&(backup, node)),
            Key::LogChunk(..) if self.needs_whole_logs => true,
            Key::LogChunk(node, number) => {
                let first = self.logs.get(&node).or_else(|| self.logs_without_data.get(&node));
                first.is_none_or(|first| number >= *first)
                    || self.chunks.get(&node).is_some_and(|ranges| ranges.iter().any(|range| range.contains(&number)))
            }
            Key::File(hash, suffix) => {
                !self.pass.contains(&(hash[0] >> 4)) || self.files.contains(&fingerprint(&hash, suffix))
            }
        }
    }
}

/// A 64-bit fingerprint of an SSTable's key. Its first four bits are those of the hash.
fn fingerprint(hash: &[u8; 32], suffix: Option<u32>) -> u64 {
    let start = hash[..8].iter().fold(0_u64, |start, byte| (start << 8) | u64::from(*byte));
    start ^ u64::from(suffix.unwrap_or(0))
}
