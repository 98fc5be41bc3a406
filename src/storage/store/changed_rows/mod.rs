//! Records which rows have reached this replica since a repair job last proved their vnode, so that an incremental
//! audit can compare just those.
//!
//! ```text
//!   a job begins to read a table ─► flush ─► mark = the number of the next key file
//!   each later flush ─► a key file ─► the manifest edit
//!   the job proves a vnode ─► its changes now begin at the mark ─► key files that no vnode needs are removed
//! ```
//!
//! The record does not depend on timestamps or on compaction. A table that no job has read has none, and costs nothing.
//!
//! **Invariant:** if the file `PROOFS` has a proof of a vnode, every row that has reached its SSTables since is listed
//! in a key file. So a key file is durable before its flush is, and a proof is durably removed before data arrives in
//! any other way. Losing a proof or a key file is safe: the vnode is then compared in full.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{Error, Result, Stamp, TableId, VnodeBits};
use uuid::Uuid;

use super::Store;
use super::tables::table::Table;
use super::tables::view::{Frozen, LiveFile};
use crate::vfs::{self, Vfs};
pub use key_file::decode_key_file;
pub use proofs::Mark;
use proofs::Tracked;
pub use proofs::decode_proofs;
pub use reader::ChangedRowsReader;
pub use slices::Slices;

mod key_file;
mod proofs;
mod reader;
mod slices;

/// The directory, within the store's.
pub(super) const CHANGED_DIRECTORY: &str = "changed";

/// The name of the file with the proofs, and the ending of the key files.
pub(super) const PROOFS: &str = "PROOFS";
pub(super) const KEYS_SUFFIX: &str = ".keys";

/// The key files and the proofs of all tables.
pub struct ChangedRows {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    vnode_bits: VnodeBits,
    /// Held while the directory is changed. No other lock is taken inside it.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tables: BTreeMap<TableId, Tracked>,
    /// Whether `PROOFS` may hold proofs that `tables` has given up.
    is_file_stale: bool,
    last_serial: u64,
}

impl ChangedRows {
    /// Reads the record of the store in `store_directory`, and removes the files that it does not need.
    pub(super) fn open(vfs: Arc<dyn Vfs>, store_directory: &Path, vnode_bits: VnodeBits) -> Result<ChangedRows> {
        let directory = store_directory.join(CHANGED_DIRECTORY);
        let changed = ChangedRows { vfs, directory, vnode_bits, state: Mutex::default() };
        if changed.vfs.exists(&changed.directory)? {
            let mut state = changed.state.lock();
            if let Err(error) = changed.recover(&mut state) {
                tracing::warn!(%error, "cannot read the changed rows; the next incremental audit compares everything");
                *state = State { is_file_stale: true, ..State::default() };
            }
        }
        Ok(changed)
    }

    fn recover(&self, state: &mut State) -> Result<()> {
        // The last run may have ended between a rename and its sync.
        self.vfs.sync_dir(&self.directory)?;

        let path = self.directory.join(PROOFS);
        match vfs::read_if_present(&*self.vfs, &path)?.map(|file| proofs::decode(&file)) {
            Some(Ok(tables)) => state.tables = tables,
            Some(Err(error)) => {
                tracing::warn!(file = %path.display(), %error, "the next incremental audit compares whole vnodes");
                state.is_file_stale = true;
            }
            None => {}
        }

        for name in self.vfs.list(&self.directory)? {
            let owner = parse_key_file(&name).and_then(|(id, number)| Some((state.tables.get_mut(&id)?, number)));
            match owner {
                Some((table, number)) => {
                    table.files.insert(number, self.vfs.open(&self.directory.join(&name))?.len()?);
                    table.next_file = table.next_file.max(number.saturating_add(1));
                }
                None if name.ends_with(KEYS_SUFFIX) || name.ends_with(".new") => self.remove_file(&name),
                None => {}
            }
        }
        self.remove_unneeded(state);
        self.remove_stale_proofs(state)
    }

    /// Lists the rows of a memtable that is being flushed. If that is impossible, gives up the table's proofs.
    pub(super) fn record_flush(&self, table: &Table, frozen: &Frozen) -> Result<()> {
        let id = table.spec().id;
        let is_tracked = self.state.lock().tables.contains_key(&id);
        let file = is_tracked.then(|| key_file::encode(&frozen.memtable, self.vnode_bits)).transpose()?;

        // A table that was marked in between needs no file: these rows precede its mark.
        let mut state = self.state.lock();
        self.remove_stale_proofs(&mut state)?;
        let Some((tracked, file)) = state.tables.get_mut(&id).zip(file) else { return Ok(()) };

        let number = tracked.next_file;
        let name = key_file_of(id, number);
        if let Err(error) = vfs::replace(&*self.vfs, &self.directory, &name, &file) {
            tracing::warn!(%error, table = %id, "cannot list changed rows; the next audit compares the whole table");
            self.remove_file(&format!("{name}.new"));
            return self.untrack(&mut state, id);
        }

        tracked.next_file = number.saturating_add(1);
        tracked.files.insert(number, file.len() as u64);
        if tracked.limit(table.view().files.bytes()) { self.save(&mut state) } else { Ok(()) }
    }

    /// Gives up the proofs of the vnodes in SSTables that are about to be added by a restore, a move or a rebuild.
    pub(super) fn record_import<'a>(
        &self,
        imports: impl IntoIterator<Item = (&'a Table, &'a [Arc<LiveFile>])>,
    ) -> Result<()> {
        let mut state = self.state.lock();
        let mut has_changed = state.is_file_stale;
        for (table, files) in imports {
            let serial = state.next_serial();
            let Some(tracked) = state.tables.get_mut(&table.spec().id) else { continue };

            let vnodes: VnodeSet = files.iter().flat_map(|file| file.sstable.held_vnodes().iter()).collect();
            has_changed |= tracked.forget(&vnodes);
            tracked.mark = tracked.mark.map(|mark| Mark { serial, ..mark });
        }
        if has_changed { self.save(&mut state) } else { Ok(()) }
    }

    /// Removes the record of a table whose data is about to be removed.
    pub(super) fn record_drop(&self, table: TableId) -> Result<()> {
        self.untrack(&mut self.state.lock(), table)
    }

    /// Records that a job has proven these vnodes equal on all replicas. It has read them after taking their marks.
    pub fn record_proofs(&self, proven: &[(TableId, Mark, VnodeSet)]) -> Result<()> {
        let mut state = self.state.lock();
        let mut has_changed = false;
        for (table, mark, vnodes) in proven {
            if let Some(tracked) = state.tables.get_mut(table).filter(|tracked| tracked.mark == Some(*mark)) {
                tracked.prove(*mark, vnodes);
                has_changed = true;
            }
        }
        if has_changed { self.save(&mut state) } else { Ok(()) }
    }

    /// A reader of the changes that precede a mark.
    pub fn reader(&self, table: TableId, mark: Mark) -> ChangedRowsReader {
        let state = self.state.lock();
        let tracked = state.tables.get(&table).filter(|tracked| tracked.mark == Some(mark));
        ChangedRowsReader::new(table, tracked.map(|tracked| tracked.proofs().to_vec()).unwrap_or_default(), mark)
    }

    fn untrack(&self, state: &mut State, table: TableId) -> Result<()> {
        let Some(tracked) = state.tables.get_mut(&table) else { return Ok(()) };
        tracked.give_up();
        self.save(state)
    }

    /// Makes the proofs durable, or else gives them all up, which needs no free space.
    fn save(&self, state: &mut State) -> Result<()> {
        state.is_file_stale = false;
        if let Err(error) = vfs::replace(&*self.vfs, &self.directory, PROOFS, &proofs::encode(&state.tables)) {
            tracing::warn!(%error, "cannot save the proofs of audits; the next incremental audit compares everything");
            state.is_file_stale = true;
            state.tables.values_mut().for_each(Tracked::give_up);
        }

        // Key files must outlive the proofs on disk: a missing last file would go unnoticed.
        self.remove_stale_proofs(state)?;
        self.remove_unneeded(state);
        Ok(())
    }

    fn remove_stale_proofs(&self, state: &mut State) -> Result<()> {
        if state.is_file_stale {
            let path = self.directory.join(PROOFS);
            if self.vfs.exists(&path)? {
                self.vfs.remove(&path)?;
            }
            self.vfs.sync_dir(&self.directory)?;
            state.is_file_stale = false;
        }
        Ok(())
    }

    /// Removes the key files that no proof or mark needs, and stops tracking the tables that have neither.
    fn remove_unneeded(&self, state: &mut State) {
        state.tables.retain(|id, table| {
            let first_needed = table.first_needed();
            let needed = table.files.split_off(&first_needed.unwrap_or(u64::MAX));
            for number in std::mem::replace(&mut table.files, needed).into_keys() {
                self.remove_file(&key_file_of(*id, number));
            }
            first_needed.is_some()
        });
    }

    fn remove_file(&self, name: &str) {
        let path = self.directory.join(name);
        let removed = self.vfs.exists(&path).and_then(|exists| if exists { self.vfs.remove(&path) } else { Ok(()) });
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove an unused list of changed rows; the next start will remove it");
        }
    }
}

impl State {
    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }
}

impl Store {
    /// The state that tracks changed rows for incremental repair.
    pub fn changed_rows(&self) -> &ChangedRows {
        &self.changed_rows
    }

    /// The mark of a repair job that is about to read a table. The first call for a job flushes the table, so that all
    /// rows that have arrived so far precede the mark. An older job gets the mark of the latest.
    pub fn mark_for_job(&self, table: TableId, job: u64, started_at: Stamp) -> Result<Mark> {
        let changed = &self.changed_rows;
        let known = changed.state.lock().tables.get(&table).and_then(|tracked| tracked.mark);
        if let Some(mark) = known.filter(|mark| mark.job >= job && mark.started_at >= started_at) {
            return Ok(mark);
        }

        self.flusher().flush(Some(table))?;
        changed.vfs.create_dir(&changed.directory)?;

        let mut state = changed.state.lock();
        changed.remove_stale_proofs(&mut state)?;
        let serial = state.next_serial();
        let tracked = state.tables.entry(table).or_default();
        let mark = *tracked.mark.insert(Mark { job, started_at, next_file: tracked.next_file, serial });

        // Only the previous mark may have needed some files.
        changed.remove_unneeded(&mut state);
        Ok(mark)
    }
}

/// The files of a stopped store's record that cannot be read. They lose no data.
pub(super) fn damaged_files(vfs: &dyn Vfs, store_directory: &Path) -> Result<Vec<(PathBuf, Error)>> {
    let directory = store_directory.join(CHANGED_DIRECTORY);
    let names = if vfs.exists(&directory)? { vfs.list(&directory)? } else { Vec::new() };

    let mut damaged = Vec::new();
    for name in names.iter().filter(|name| *name == PROOFS || name.ends_with(KEYS_SUFFIX)) {
        let path = directory.join(name);
        let decode = if name == PROOFS { decode_proofs } else { decode_key_file };
        if let Err(error) = vfs::read_if_present(vfs, &path).and_then(|file| decode(&file.unwrap_or_default())) {
            damaged.push((path, error));
        }
    }
    Ok(damaged)
}

fn key_file_of(table: TableId, number: u64) -> String {
    format!("{}.{number}{KEYS_SUFFIX}", table.0)
}

fn parse_key_file(name: &str) -> Option<(TableId, u64)> {
    let (table, number) = name.strip_suffix(KEYS_SUFFIX)?.split_once('.')?;
    Some((TableId(Uuid::try_parse(table).ok()?), number.parse().ok()?))
}
