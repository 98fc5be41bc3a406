//! Drops the data of foreign vnodes, as the least urgent kind of compaction.
//!
//! An SSTable with only foreign data is deleted at once. One that also has other data is copied block by block without
//! the foreign vnodes, but not while vnodes are still moving, so that it is rewritten once per plan. No snapshot is
//! kept: the new holders have the data. Nothing records the progress; the files themselves show what is left.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use trefoil_model::{Error, Result, Vnode};

use super::Compactor;
use super::compacting::{Busy, Job, Running};
use super::merge::Merger;
use crate::compaction::{Action, Pace, Proceed};
use crate::store::files::NewFiles;
use crate::store::manifest::vnode_runs;
use crate::store::replication::ownership::Marks;
use crate::store::replication::stream::token_ranges;
use crate::store::replication::withdraw::holds_any;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::store::write::load::Loader;
use crate::store::{Content, Store};

impl Store {
    /// Sets whether vnodes are still moving. That is assumed when the store opens.
    pub fn set_moving(&self, is_moving: bool) {
        self.is_moving.store(is_moving, Ordering::Relaxed);
    }
}

impl Merger<'_> {
    /// Replaces each input of a claimed job with a copy that omits some vnodes.
    pub(in crate::store) fn rewrite_without(
        &self,
        running: &Running,
        is_left_out: impl Fn(Vnode) -> bool,
        now_s: i64,
        pace: &dyn Pace,
    ) -> Result<()> {
        for file in &running.inputs {
            let copied = self.copy_without(&running.table, file, &is_left_out, pace);
            let (new, outputs) = copied.inspect_err(|error| self.set_aside(running, error, now_s))?;
            self.replace_files(&running.table, std::slice::from_ref(file), new, outputs, None)?;
        }
        Ok(())
    }

    /// Copies a file without some vnodes. The result is empty if nothing else is in it.
    fn copy_without(
        &self,
        table: &Arc<Table>,
        file: &Arc<LiveFile>,
        is_left_out: impl Fn(Vnode) -> bool,
        pace: &dyn Pace,
    ) -> Result<(NewFiles, Vec<Arc<LiveFile>>)> {
        let mut new = self.files.begin();
        if file.sstable.held_vnodes().iter().all(&is_left_out) {
            return Ok((new, Vec::new()));
        }

        let bits = self.memory.vnode_bits;
        let tokens = token_ranges(bits, (0..bits.count()).map(Vnode).filter(|vnode| !is_left_out(*vnode)));
        let read = |range: std::ops::Range<u64>| -> Result<Bytes> {
            match pace.spend(range.end - range.start) {
                Proceed::On => file.sstable.read_stored(range),
                Proceed::Stop => Err(Error::Stopped),
            }
        };

        let loader = Loader::new(self.manifest, self.files, bits, table.clone());
        let copy = loader.copy(&file.sstable, &tokens, |ranges| Ok(ranges.into_iter().map(read)))?;
        let Some(meta) = copy else { return Ok((new, Vec::new())) };
        new.adopt([meta.id]);
        let outputs = self.files.open_new([meta])?;
        self.indexer.index_new(table, std::slice::from_ref(file), &outputs, pace)?;
        Ok((new, outputs))
    }
}

impl Compactor<'_> {
    /// Drops the foreign data of one file. Returns whether there was such a file.
    pub(super) fn drop_foreign(&self, now_s: i64, pace: &dyn Pace) -> Result<bool> {
        if self.memory.marks.load_full().foreign.0.is_empty() {
            return Ok(false);
        }

        let is_moving = self.is_moving.load(Ordering::Relaxed);
        self.remove_foreign_quarantined()?;
        if !is_moving {
            self.flush_foreign()?;
        }

        let Some(claim) = self.compacting.claim(now_s, |busy| self.next_foreign(busy, is_moving)) else {
            return Ok(false);
        };

        // Read after the claim: a vnode that is foreign now has had no valid data since before this file was written.
        let marks = self.memory.marks.load_full();
        let keyspace = claim.running.table.spec().keyspace;
        self.merger.rewrite_without(&claim.running, |vnode| marks.is_foreign((keyspace, vnode)), now_s, pace)?;
        Ok(true)
    }

    /// Chooses a file that can be deleted, or else one to rewrite.
    fn next_foreign(&self, busy: &Busy, is_moving: bool) -> Option<Job> {
        let marks = self.memory.marks.load_full();
        let mut mixed = None;
        for table in self.memory.tables.load().values() {
            let spec = table.spec();
            let foreign = marks.foreign.runs(spec.keyspace);
            // A restore lists the files that it has loaded.
            if foreign.is_empty() || spec.content == Content::Loading || !self.needs_cleanup(table, &marks, is_moving) {
                continue;
            }

            for file in table.view().files.iter().filter(|file| !busy.files.contains(&file.meta.id)) {
                let held = file.sstable.held_vnodes();
                let count = held.iter().filter(|vnode| vnode_runs::covers(foreign, *vnode, *vnode)).count();
                let job = || (Action::Merge, table.clone(), vec![file.clone()]);
                match count {
                    0 => {}
                    all if all == held.count() => return Some(job()),
                    _ => mixed = mixed.or_else(|| Some(job())),
                }
            }
        }
        mixed.filter(|_| !is_moving)
    }

    /// Whether the table has a file to delete or rewrite. Idle nodes ask this every second.
    fn needs_cleanup(&self, table: &Table, marks: &Marks, is_moving: bool) -> bool {
        let view = table.view();
        let keyspace = table.spec().keyspace;
        table.needs_cleanup.get((view.files.version(), marks.foreign.shared(keyspace), is_moving), |_| {
            let vnodes = (0..self.memory.vnode_bits.count()).map(Vnode);
            let (foreign, own): (BTreeSet<_>, BTreeSet<_>) =
                vnodes.partition(|vnode| marks.is_foreign((keyspace, *vnode)));
            view.files.iter().any(|file| holds_any(file, &foreign) && !(is_moving && holds_any(file, &own)))
        })
    }

    /// Flushes the keyspaces whose memtables may have foreign data, which also releases their commit log.
    fn flush_foreign(&self) -> Result<()> {
        let keyspaces = self.memory.mutation_ids.lock().take_unflushed_foreign();
        if keyspaces.is_empty() {
            return Ok(());
        }
        let tables = self.memory.tables.load_full();
        let mut tables = tables.values().filter(|table| keyspaces.contains(&table.spec().keyspace));
        let flushed =
            tables.try_for_each(|table| self.flusher.flush_table(table)).and_then(|()| self.log_releaser.release_log());
        flushed.inspect_err(|_| self.memory.mutation_ids.lock().add_unflushed_foreign(keyspaces.iter().copied()))
    }

    /// A damaged file with only foreign data is no loss.
    fn remove_foreign_quarantined(&self) -> Result<()> {
        for table in self.memory.tables.load_full().values() {
            let keyspace = table.spec().keyspace;
            for file in &table.view().quarantined {
                let marks = self.memory.marks.load_full();
                let runs = &file.quarantine.vnodes;
                if runs.iter().all(|(first, last)| vnode_runs::covers(marks.foreign.runs(keyspace), *first, *last)) {
                    self.quarantines.remove_quarantined(table, |other| other.meta.id == file.meta.id, |_| true)?;
                }
            }
        }
        Ok(())
    }
}
