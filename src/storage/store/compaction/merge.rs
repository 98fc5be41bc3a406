//! Runs a compaction and commits its result. `crate::compaction` merges the rows.
//!
//! ```text
//! claim inputs ─► merge, purge, write outputs ─► sync outputs ─► sync the log if anything may be purged
//!              ─► one manifest edit ─► swap the view ─► remove inputs
//! ```
//!
//! Compactions of different files run concurrently, each on one of the caller's threads.
//!
//! **Invariant:** inputs are removed only after the durable edit that replaces them with the outputs. Before that, a
//! failure, stop or crash leaves the inputs live and the outputs as garbage (tests `b010_*`, `b116_*`). Readers that
//! hold the inputs can keep reading them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::{Corrupt, Error, Result, Stamp};
use uuid::Uuid;

use super::compacting::{Busy, Claim, Compacting, Job, Running};
use super::limits::Limits;
use super::lineage::Lineage;
use super::purge_check::{Precision, PurgeCheck};
use super::purge_rules::PurgeRules;
use crate::compaction::{self, Action, Cut, FileFacts, Outputs, Pace, Proceed, Purging, Steps};
use crate::sstable::SstableMeta;
use crate::store::Store;
use crate::store::files::{Age, Files, NewFiles};
use crate::store::indexes::Indexer;
use crate::store::integrity::quarantine::Quarantines;
use crate::store::manifest::Manifest;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::store::write::LogWriter;

/// A compaction leaves a quarter of the free space that it started with to flushes and the commit log, but no more than
/// this many bytes.
pub(in crate::store) const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Merges, rewrites or drops SSTables under a claim, and commits the result.
pub struct Merger<'a> {
    pub(super) memory: &'a Memory,
    pub(super) manifest: &'a Mutex<Manifest>,
    pub(super) files: &'a Files,
    pub(super) compacting: &'a Compacting,
    compactions: &'a AtomicU64,
    log_writer: LogWriter<'a>,
    pub(super) quarantines: Quarantines<'a>,
    pub(super) indexer: Indexer<'a>,
    purge_rules: PurgeRules<'a>,
}

impl Store {
    /// Borrows the store as a [`Merger`].
    pub fn merger(&self) -> Merger<'_> {
        Merger {
            memory: &self.memory,
            manifest: &self.manifest,
            files: &self.files,
            compacting: &self.compacting,
            compactions: &self.compactions,
            log_writer: self.log_writer(),
            quarantines: self.quarantines(),
            indexer: self.indexer(),
            purge_rules: self.purge_rules(),
        }
    }
}

impl Merger<'_> {
    /// Runs a claimed compaction, and returns whether it changed anything.
    pub(in crate::store) fn run_claimed(&self, claim: &Claim<'_>, now_s: i64, pace: &dyn Pace) -> Result<bool> {
        let running = &claim.running;
        match running.action {
            Action::Merge => self.run_merge(running, now_s, pace).map(|_| true),
            Action::Drop => self.drop_files(running, now_s).inspect_err(|error| self.set_aside(running, error, now_s)),
        }
    }

    /// Merges claimed files, or sets them aside if that fails. Returns the size of the outputs.
    pub(super) fn run_merge(&self, running: &Running, now_s: i64, pace: &dyn Pace) -> Result<u64> {
        let supervisor = Supervisor::new(self, running, pace);
        let outputs = self
            .merge_files(running, now_s, &supervisor, Precision::Partitions)
            .map_err(|error| supervisor.explain(error))
            .inspect_err(|error| self.set_aside(running, error, now_s))?;
        Ok(outputs.iter().map(|file| file.meta.bytes).sum())
    }

    /// Keeps a failed compaction from being chosen again at once. If one input is damaged, only that one is excluded.
    pub(super) fn set_aside(&self, running: &Running, error: &Error, now_s: i64) {
        let named = match error {
            Error::Stopped => return,
            Error::Corrupt(Corrupt { file, .. }) => file.clone(),
            Error::Io { path, .. } => Some(path.clone()),
            // The merged data cannot be written, because a row is too large. A retry would fail in the same way.
            Error::Invalid { .. } => {
                self.compacting.note_failure(running.ids(), error, i64::MAX);
                for id in running.ids() {
                    self.compacting.exclude_permanently(id);
                }
                return;
            }
            _ => None,
        };

        let named = named.and_then(|path| running.ids().find(|id| self.files.path(*id) == path));
        let failed: Vec<Uuid> = match named {
            Some(id) if self.quarantines.quarantine_for(&running.table, error) => {
                return self.compacting.exclude_permanently(id);
            }
            Some(id) => vec![id],
            None => running.ids().collect(),
        };

        self.compacting.note_failure(failed.iter().copied(), error, now_s);
        self.compacting.set_aside(failed, now_s);
    }

    /// Merges the claimed files, replaces them with the outputs, and returns the outputs.
    pub(super) fn merge_files(
        &self,
        running: &Running,
        now_s: i64,
        pace: &dyn Pace,
        precision: Precision,
    ) -> Result<Vec<Arc<LiveFile>>> {
        let table = &running.table;
        let inputs = &running.inputs;
        let lineage = Lineage::of(inputs).thinned();

        // Starts over if the purge gate has changed, which happens twice per suspension.
        let outputs = loop {
            let mut new = self.files.begin();
            let (metas, gate) = self.write_merged(running, now_s, pace, precision, &mut new)?;
            let outputs = self.files.open_new(metas)?;
            for output in &outputs {
                output.lineage.get_or_init(|| lineage.clone());
            }
            self.indexer.index_new(table, inputs, &outputs, pace)?;
            if self.replace_files(table, inputs, new, outputs.clone(), gate)? {
                break outputs;
            }
        };

        table.work.compacted(outputs.iter().map(|file| file.meta.bytes).sum());
        self.compactions.fetch_add(1, Ordering::Relaxed);
        Ok(outputs)
    }

    /// Writes the outputs as files of `new`. Also returns the purge gate if anything may have been purged.
    fn write_merged(
        &self,
        running: &Running,
        now_s: i64,
        pace: &dyn Pace,
        precision: Precision,
        new: &mut NewFiles,
    ) -> Result<(Vec<SstableMeta>, Option<Stamp>)> {
        let Running { table, inputs, read, .. } = running;
        let spec = table.spec();
        let Some(stamps) = inputs.iter().map(|file| file.meta.stamps).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
        else {
            return Ok((Vec::new(), None));
        };

        let facts: Vec<FileFacts> = inputs.iter().filter_map(|file| file.facts(false)).collect();
        let bits = self.memory.vnode_bits;
        let cut = Cut::new(bits, compaction::density(&facts, bits), spec.compaction.target_bytes());
        let cut = running.intermediate.get().map_or(cut, |(cut, _)| *cut);
        let age = Age::of_merge(inputs, &table.view().files, &spec.compaction);

        let mut begin = || {
            let builder = new.create(self.manifest, &spec, stamps, age);
            if let Some((_, reservation)) = running.intermediate.get() {
                reservation.lock().extend(new.ids());
            }
            builder
        };

        let sources = inputs.iter().map(|file| file.sstable.clone()).collect();
        let mut steps = Steps::new(read.clone(), pace);
        let mut outputs = Outputs::new(cut, &mut begin);
        if spec.live.is_none() && !inputs.iter().any(|file| file.has_candidates(now_s)) {
            compaction::merge(sources, &mut steps, &mut outputs)?;
            return Ok((outputs.finish()?, None));
        }

        let mut check = PurgeCheck::new(&self.purge_rules, running, now_s, precision);
        let purged = Purging::new(&mut outputs, now_s, spec.live.clone(), &mut check);
        let mut purged = purged.keeping_values(spec.id.is_internal());
        compaction::merge(sources, &mut steps, &mut purged)?;

        let outputs = outputs.finish()?;
        let limits = &check.limits;
        if limits.is_relied_on {
            self.log_writer.sync()?;
        }
        Ok((outputs, limits.is_relied_on.then_some(limits.gate)))
    }

    /// Drops the inputs that shadow no other data, and returns whether there were any.
    fn drop_files(&self, running: &Running, now_s: i64) -> Result<bool> {
        let table = &running.table;
        let inputs = &running.inputs;
        let limits = Limits::new(&self.purge_rules, table, inputs);
        let facts: Vec<FileFacts> = inputs.iter().filter_map(|file| file.facts(true)).collect();

        let mut bounds = BTreeMap::new();
        let mut staying = Vec::new();
        if let Some(view) = limits.view() {
            for file in inputs {
                bounds.insert(file.meta.id, limits.of_file(file, &view)?);
            }
            staying.extend(limits.outside(&view).filter_map(|file| file.facts(false)));
        }

        let limit = |file: &FileFacts| bounds.get(&file.id).copied().flatten();
        let (facts, staying): (Vec<_>, Vec<_>) = (facts.iter().collect(), staying.iter().collect());
        let gone = compaction::gone(&facts, &staying, limit);
        let is_gone = |file: &&Arc<LiveFile>| gone.iter().any(|facts| facts.id == file.meta.id);
        let (gone, needed): (Vec<_>, Vec<_>) = inputs.iter().partition(is_gone);
        self.compacting.mark_needed(needed.iter().map(|file| file.meta.id), now_s);

        if gone.is_empty() {
            return Ok(false);
        }

        let gone: Vec<_> = gone.into_iter().cloned().collect();
        for file in &gone {
            limits.assert_droppable(file, now_s);
        }

        self.log_writer.sync()?;
        let is_done = self.replace_files(table, &gone, self.files.begin(), Vec::new(), Some(limits.gate))?;
        self.compactions.fetch_add(u64::from(is_done), Ordering::Relaxed);
        Ok(is_done)
    }

    /// Publishes `outputs`, the files of `new`, in place of `inputs`. If data was purged, `gate` is the purge gate that
    /// allowed it, and the caller has synced the log since. If the table has another gate by now, removes the outputs
    /// instead and returns false.
    pub(in crate::store) fn replace_files(
        &self,
        table: &Arc<Table>,
        inputs: &[Arc<LiveFile>],
        new: NewFiles,
        outputs: Vec<Arc<LiveFile>>,
        gate: Option<Stamp>,
    ) -> Result<bool> {
        let retired: Vec<Uuid> = inputs.iter().map(|file| file.meta.id).collect();
        let manifest = self.manifest.lock();
        let is_live = self.memory.is_live(table);
        if !is_live || gate.is_some_and(|gate| gate != table.purge_gate()) {
            drop(new);
            return if is_live { Ok(false) } else { Err(Error::Stopped) };
        }

        new.replace(manifest, table, &retired, outputs).map(|()| true)
    }
}

/// A merge of those of `files` that are live and idle.
pub(super) fn merge_of(table: &Arc<Table>, busy: &Busy, files: &BTreeSet<Uuid>) -> Option<Job> {
    let is_input = |file: &&Arc<LiveFile>| files.contains(&file.meta.id) && !busy.files.contains(&file.meta.id);
    let inputs: Vec<_> = table.view().files.iter().filter(is_input).cloned().collect();
    (!inputs.is_empty()).then(|| (Action::Merge, table.clone(), inputs))
}

/// Stops a compaction that was cancelled, whose table was dropped, or that is about to fill the disk.
pub(super) struct Supervisor<'a> {
    merger: &'a Merger<'a>,
    running: &'a Running,
    pace: &'a dyn Pace,
    /// The free space that must remain.
    reserve_bytes: u64,
    lacks_space: AtomicBool,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(merger: &'a Merger<'a>, running: &'a Running, pace: &'a dyn Pace) -> Supervisor<'a> {
        let reserve_bytes = RESERVE_BYTES_MAX.min(pace.free_bytes() / 4);
        Supervisor { merger, running, pace, reserve_bytes, lacks_space: AtomicBool::new(false) }
    }

    /// Turns a stop for lack of space into a failure.
    pub(super) fn explain(&self, error: Error) -> Error {
        if !self.lacks_space.load(Ordering::Relaxed) {
            return error;
        }
        let reason = format!("the disk is too full to merge {} bytes of SSTables", self.running.bytes());
        Error::io("write to", self.merger.files.directory(), io::Error::new(io::ErrorKind::StorageFull, reason))
    }
}

impl Pace for Supervisor<'_> {
    fn spend(&self, bytes: u64) -> Proceed {
        if !self.merger.memory.is_live(&self.running.table) || self.running.is_cancelled.load(Ordering::Relaxed) {
            return Proceed::Stop;
        }
        if bytes > 0 && self.pace.free_bytes() < self.reserve_bytes {
            self.lacks_space.store(true, Ordering::Relaxed);
            return Proceed::Stop;
        }
        self.pace.spend(bytes)
    }
}
