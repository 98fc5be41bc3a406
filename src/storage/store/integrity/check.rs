//! Checks the files of a stopped store, with one function per invariant and without writing anything:
//!
//! - The identity file and the manifest are readable and match.
//! - Every listed SSTable exists, matches its listing, and passes its checksums and hash.
//! - So does every file of every snapshot, according to the snapshot's manifest.
//! - Every commit log segment is readable, none is missing after the replay position, and each record is well-formed.
//! - Every record before the replay position is in an SSTable, and its mutation ID is in the received sets.
//! - The log does not end before any table's flushed position, so positions are never reused.
//!
//! Crash leftovers that the next start cleans up are reported as notes, separately from the findings. So are foreign
//! files, which are not inspected. Other parts of a node's directory are out of scope; hints have their own check.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Corrupt, Error, Identity, KeyspaceId, Result, TableId, Vnode};

use super::stopped::Stopped;
use crate::commitlog::{CommitLog, Position, Replayed};
use crate::snapshot::{self, Directory, Found};
use crate::sstable::{BlockCache, Sstable, SstableMeta};
use crate::store::changed_rows::{self, CHANGED_DIRECTORY, KEYS_SUFFIX, PROOFS};
use crate::store::files::{INDEX_SUFFIX, SSTABLE_SUFFIX, SstableDirectory};
use crate::store::manifest::change::State;
use crate::store::manifest::{self, Manifest, Reading};
use crate::store::{DATA_DIRECTORY, LOG_DIRECTORY, SNAPSHOTS_DIRECTORY, identity};

/// The check bypasses the block cache, which serves only static rows that are stored in another block.
const CACHE_BYTES: u64 = 1 << 20;

/// The file names and suffixes that belong in each directory of a store.
const OWN: [(&str, &[&str]); 4] = [
    (
        "",
        &[
            "LOCK",
            "IDENTITY",
            "MANIFEST",
            DATA_DIRECTORY,
            LOG_DIRECTORY,
            SNAPSHOTS_DIRECTORY,
            CHANGED_DIRECTORY,
            ".new",
        ],
    ),
    (CHANGED_DIRECTORY, &[PROOFS, KEYS_SUFFIX, ".new"]),
    (DATA_DIRECTORY, &[SSTABLE_SUFFIX, INDEX_SUFFIX]),
    (LOG_DIRECTORY, &[".log", ".spare", ".new"]),
];

/// The statistics and findings of [`Stopped::check`].
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The owner of the data, if the identity file is readable.
    pub identity: Option<Identity>,
    /// The number of SSTables that the manifest lists.
    pub sstables: u64,
    /// Their total size, according to the manifest.
    pub sstable_bytes: u64,
    /// The number of snapshots read.
    pub snapshots: u64,
    /// The number of commit log segments.
    pub log_segments: u64,
    /// Their total size in bytes.
    pub log_bytes: u64,
    /// The number of log records read.
    pub log_records: u64,
    /// The problems found, each with its file and offset.
    pub findings: Vec<Error>,
    /// Harmless leftovers of an interrupted run, which the next start cleans up.
    pub notes: Vec<String>,
    /// Files and directories that do not belong to the store. They were not examined.
    pub unknown: Vec<PathBuf>,
}

impl CheckReport {
    fn fault(&mut self, what: &'static str, reason: impl Into<String>, file: PathBuf) {
        self.findings.push(Corrupt { file: Some(file), ..Corrupt::new(what, reason) }.into());
    }

    fn note(&mut self, file: &Path, text: impl Display) {
        self.notes.push(format!("{}: {text}", file.display()));
    }
}

impl Stopped {
    /// Runs all checks. They read every file, so the disk's speed determines the duration. A fault hides only later
    /// faults in the same file.
    pub fn check(&self) -> CheckReport {
        let mut report = CheckReport::default();
        let state = self.check_manifest(&mut report);
        self.check_identity(state.as_ref(), &mut report);

        match &state {
            Some(state) => {
                for meta in state.files.values() {
                    self.check_listed(meta, &mut report);
                }
            }
            None => report.note(self.sstables().root(), "not checked, because there is no readable manifest"),
        }
        if let Err(error) = self.check_snapshots(&mut report) {
            report.findings.push(error);
        }

        if let Err(error) = self.note_leftovers(state.as_ref(), &mut report) {
            report.findings.push(error);
        }
        match changed_rows::damaged_files(&*self.vfs, &self.directory) {
            Ok(damaged) => {
                for (path, error) in &damaged {
                    report.note(path, format!("{error}; the next incremental audit compares whole vnodes"));
                }
            }
            Err(error) => report.findings.push(error),
        }
        if let Err(error) = self.note_unknown(&mut report) {
            report.findings.push(error);
        }

        match report.identity {
            Some(owner) => self.check_log(owner, state.as_ref(), &mut report),
            None => report.note(&self.log_directory(), "not checked, because there is no readable identity file"),
        }
        report
    }

    fn check_manifest(&self, report: &mut CheckReport) -> Option<State> {
        let path = Manifest::path(&self.directory);
        match self.manifest() {
            Ok(Some(reading)) => {
                if let Some(offset) = reading.torn_at {
                    report.note(&path, format!("the last edit is torn and will be truncated at byte {offset}"));
                }
                Some(reading.state)
            }
            Ok(None) => {
                report.fault("manifest", "this file is missing; it lists the directory's SSTables", path);
                None
            }
            Err(error) => {
                report.findings.push(error.in_file(&path, 0));
                None
            }
        }
    }

    fn check_identity(&self, state: Option<&State>, report: &mut CheckReport) {
        let path = identity::path(&self.directory);
        match identity::read(&*self.vfs, &self.directory) {
            Ok(Some(found)) => report.identity = Some(found),
            // The identity file is written last. If nothing is stored yet, the directory's creation was interrupted.
            Ok(None) if state.is_some_and(|state| state.files.is_empty()) => {
                report.note(&path, "missing; the directory was never used");
            }
            Ok(None) => report.fault("identity", "this file is missing, but the directory holds data", path),
            Err(error) => report.findings.push(error.in_file(&path, 0)),
        }
    }

    fn check_listed(&self, meta: &SstableMeta, report: &mut CheckReport) {
        report.sstables += 1;
        report.sstable_bytes += meta.bytes;
        self.check_file(&self.sstables(), meta, report);
    }

    fn check_file(&self, directory: &SstableDirectory, meta: &SstableMeta, report: &mut CheckReport) {
        let outcome = directory.open_listed(meta.id, &Arc::new(BlockCache::new(CACHE_BYTES))).and_then(|sstable| {
            check_label(&sstable, meta, report.identity)?;
            sstable.verify(&meta.hash)
        });
        report.findings.extend(outcome.err().map(|error| error.in_file(&directory.path(meta.id), 0)));
    }

    /// Checks every file of every snapshot, even if it is also live: the two paths may be different files.
    fn check_snapshots(&self, report: &mut CheckReport) -> Result<()> {
        let directory = Directory::new(self.vfs.clone(), self.directory.join(SNAPSHOTS_DIRECTORY));
        let Found { whole, damaged, unfinished } = directory.find()?;

        for snapshot in whole {
            report.snapshots += 1;
            if report.identity.is_some_and(|owner| owner != snapshot.owner) {
                let reason = format!("the snapshot belongs to node {}", snapshot.owner.node);
                report.fault("snapshot", reason, snapshot::path(&directory.of(snapshot.id)));
            }
            let sstables = self.sstables().at(directory.of(snapshot.id));
            for meta in &snapshot.files {
                self.check_file(&sstables, meta, report);
            }
        }

        report.findings.extend(damaged.into_iter().map(|damaged| damaged.error));
        for id in unfinished {
            report.note(&directory.of(id), "incomplete snapshot without a manifest; it will be removed");
        }
        Ok(())
    }

    /// Notes the files that a crash left unfinished or unremoved, and damaged index files, which lose no data.
    fn note_leftovers(&self, state: Option<&State>, report: &mut CheckReport) -> Result<()> {
        let new = self.vfs.list(&self.directory)?.into_iter().filter(|name| name.ends_with(".new"));
        for name in new {
            report.note(&self.directory.join(name), "incomplete; it will be rewritten");
        }

        let (data, Some(state)) = (self.sstables(), state) else { return Ok(()) };
        if !self.vfs.exists(data.root())? {
            return Ok(());
        }

        let unlisted = data.unlisted(state.files.keys().copied())?;
        for path in &unlisted {
            report.note(path, "not listed in the manifest; it will be removed");
        }

        let unusable = data.check_index_files(&state.files, &Arc::new(BlockCache::new(CACHE_BYTES)))?;
        for (path, reason) in &unusable {
            report.note(path, reason);
        }
        Ok(())
    }

    fn note_unknown(&self, report: &mut CheckReport) -> Result<()> {
        for (folder, own) in OWN {
            let directory = self.directory.join(folder);
            if !self.vfs.exists(&directory)? {
                continue;
            }

            let is_own = |name: &String| {
                own.iter().any(|own| if own.starts_with('.') { name.ends_with(own) } else { name == own })
            };
            let others = self.vfs.list(&directory)?.into_iter().filter(|name| !is_own(name));
            report.unknown.extend(others.map(|name| directory.join(name)));
        }
        Ok(())
    }

    fn check_log(&self, owner: Identity, state: Option<&State>, report: &mut CheckReport) {
        let from = state.map(|state| state.replay_from).unwrap_or_default();
        let keyspaces = state.iter().flat_map(|state| state.tables.values()).map(|table| table.keyspace).collect();
        let (early, unsaved) = Default::default();
        let mut logged = Logged { owner, state, keyspaces, records: 0, early, unsaved };

        let examined =
            CommitLog::examine(&*self.vfs, &self.log_directory(), owner, from, &mut |replayed| logged.record(replayed));
        report.log_records = logged.records;
        let examined = match examined {
            Ok(examined) => examined,
            Err(error) => return report.findings.push(error),
        };

        report.log_segments = examined.segments;
        report.log_bytes = examined.bytes;
        report.findings.extend(examined.faults);

        if let (Some(state), Some(end)) = (state, examined.end) {
            self.check_flushed(state, end, report);
        }
        self.report_lost(&logged, report);
    }

    fn check_flushed(&self, state: &State, end: Position, report: &mut CheckReport) {
        for (table, flushed) in state.flushed.iter().filter(|(_, flushed)| **flushed > end) {
            let reason = format!(
                "table {table} was flushed up to byte {} of segment {}, but the log ends at byte {} of segment {}",
                flushed.offset, flushed.segment, end.offset, end.segment
            );
            report.fault("commit log", reason, self.log_directory());
        }
    }

    fn report_lost(&self, logged: &Logged<'_>, report: &mut CheckReport) {
        let manifest = Manifest::path(&self.directory);
        for (table, Lost { records, first }) in &logged.early {
            let reason = format!(
                "replay would skip unflushed records of table {table} ({records} in all); the first ends at byte {} \
                 of log segment {}",
                first.offset, first.segment
            );
            report.fault("manifest", reason, manifest.clone());
        }

        for ((keyspace, vnode), Lost { records, first }) in &logged.unsaved {
            let reason = format!(
                "mutation IDs of keyspace {}, vnode {} are not saved ({records} in all); the first record ends at \
                 byte {} of log segment {}",
                keyspace.0, vnode.0, first.offset, first.segment
            );
            report.fault("manifest", reason, manifest.clone());
        }
    }

    fn manifest(&self) -> Result<Option<Reading>> {
        let exists = self.vfs.exists(&Manifest::path(&self.directory))?;
        if exists { manifest::read(&*self.vfs, &self.directory).map(Some) } else { Ok(None) }
    }

    fn sstables(&self) -> SstableDirectory {
        SstableDirectory::of_store(self.vfs.clone(), &self.directory)
    }

    fn log_directory(&self) -> PathBuf {
        self.directory.join(LOG_DIRECTORY)
    }
}

/// Checks that a file is the one that the manifest describes.
fn check_label(sstable: &Sstable, meta: &SstableMeta, owner: Option<Identity>) -> Result<()> {
    let stats = sstable.stats();
    let reason = if sstable.id() != meta.id {
        format!("the header identifies it as file {}", sstable.id())
    } else if sstable.bytes() != meta.bytes {
        format!("size is {} bytes, but the manifest says {}", sstable.bytes(), meta.bytes)
    } else if (stats.table, stats.stamps) != (meta.table, meta.stamps) {
        "the table ID or timestamp range does not match the manifest".to_owned()
    } else if owner.is_some_and(|owner| owner.vnode_bits != sstable.vnodes().bits) {
        "the file was written for a different number of vnodes".to_owned()
    } else {
        return Ok(());
    };
    Err(Corrupt::new("SSTable", reason).into())
}

/// Compares the log's records with the manifest.
struct Logged<'a> {
    owner: Identity,
    state: Option<&'a State>,
    /// The keyspaces that have a table. The mutation IDs of other keyspaces are not needed.
    keyspaces: BTreeSet<KeyspaceId>,
    records: u64,
    /// For each table, the records before the replay position that are not in an SSTable.
    early: BTreeMap<TableId, Lost>,
    /// For each keyspace vnode, the records before the replay position whose mutation IDs the manifest lacks.
    unsaved: BTreeMap<(KeyspaceId, Vnode), Lost>,
}

struct Lost {
    records: u64,
    first: Position,
}

impl Logged<'_> {
    fn record(&mut self, Replayed { end, record }: Replayed) -> Result<()> {
        let (record, _) = CheckedRecord::check(record.bytes().clone())?;
        self.records += 1;
        let Some(state) = self.state.filter(|state| end <= state.replay_from) else { return Ok(()) };

        // A table without a flushed position may have been dropped, so it is not checked.
        let table = record.table();
        if state.flushed.get(&table).is_some_and(|flushed| end > *flushed) && has_effect(&record.mutation()?)? {
            count(&mut self.early, table, end);
        }

        let is_passed_over = |place| {
            state.withdrawn.contains_key(&place)
                || state.marks.is_foreign(place)
                || state.named_from.get(&place).is_some_and(|from| end <= *from)
        };
        if let Some((place, name)) = record.name(self.owner.vnode_bits)
            && self.keyspaces.contains(&place.0)
            && !is_passed_over(place)
            && !state.received.get(&place).is_some_and(|set| set.contains(name))
        {
            count(&mut self.unsaved, place, end);
        }
        Ok(())
    }
}

fn count<K: Ord>(lost: &mut BTreeMap<K, Lost>, key: K, first: Position) {
    lost.entry(key).or_insert(Lost { records: 0, first }).records += 1;
}

/// Whether a mutation changes anything. If not, it never reaches a memtable, and no flush accounts for it.
fn has_effect(mutation: &MutationView<'_>) -> Result<bool> {
    let MutationView { deletion, static_row, rows, .. } = mutation;
    Ok(deletion.is_some() || static_row.is_some() || !rows.is_empty() || !mutation.ranges()?.is_empty())
}
