//! The store's compactions. `crate::compaction` has the algorithms that select and merge files; this module applies
//! them.
//!
//! - [`Compactor`] chooses the next job, in this order: expired change logs (`change_log_expiry`), the most urgent
//!   merge (`survey`), foreign data (`cleanup`), expired data (`reclaim`, `ripeness`), and wasted space (`space_goal`).
//! - `compacting` gives each job an exclusive claim on its files.
//! - `merge` runs a claimed job and commits its result, and `major` runs a series of them.
//! - `purge_rules`, `horizon`, `lineage`, `limits` and `purge_check` decide which tombstones may be purged.
//! - `backlog` and `backpressure` measure the work that is left.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use trefoil_model::Result;
use uuid::Uuid;

use super::Store;
use super::files::Files;
use super::integrity::quarantine::Quarantines;
use super::snapshots::Snapshots;
use super::tables::memory::Memory;
use super::tables::table::Table;
use super::tables::view::{LiveFile, View};
use super::write::flush::Flusher;
use super::write::log_release::LogReleaser;
use crate::compaction::{Action, Choice, Pace};
use compacting::{Busy, Compacting, Job};
use limits::Limits;
use merge::Merger;
use purge_rules::PurgeRules;
use reclaim::Reclaimer;
use space_goal::merge_for_space;
use survey::Survey;

pub(super) mod backlog;
pub(super) mod backpressure;
mod change_log_expiry;
mod cleanup;
pub(super) mod compacting;
pub(super) mod horizon;
mod limits;
pub(super) mod lineage;
mod major;
pub(super) mod merge;
mod purge_check;
pub(super) mod purge_rules;
pub(super) mod reclaim;
mod ripeness;
pub(super) mod space_goal;
pub(super) mod survey;

/// Chooses the next compaction, and has the [`Merger`] run it.
pub struct Compactor<'a> {
    memory: &'a Memory,
    files: &'a Files,
    compacting: &'a Compacting,
    reclaimer: &'a Reclaimer,
    is_moving: &'a AtomicBool,
    snapshots: &'a Snapshots,
    log_releaser: LogReleaser<'a>,
    flusher: Flusher<'a>,
    quarantines: Quarantines<'a>,
    purge_rules: PurgeRules<'a>,
    merger: Merger<'a>,
}

impl Store {
    /// Borrows the store as a [`Compactor`].
    pub fn compactor(&self) -> Compactor<'_> {
        Compactor {
            memory: &self.memory,
            files: &self.files,
            compacting: &self.compacting,
            reclaimer: &self.reclaimer,
            is_moving: &self.is_moving,
            snapshots: &self.snapshots,
            log_releaser: self.log_releaser(),
            flusher: self.flusher(),
            quarantines: self.quarantines(),
            purge_rules: self.purge_rules(),
            merger: self.merger(),
        }
    }
}

impl Compactor<'_> {
    /// Runs the most urgent compaction of all tables, and returns whether there was one. Several threads may call this
    /// at once; each takes different files. `now_s` is the current time in seconds, by which data expires.
    ///
    /// # Errors
    /// After an error the inputs stay live, and other files are chosen for a while. If a file is damaged, the error
    /// names it. The error is [`trefoil_model::Error::Stopped`] if `pace` asked to stop, the table was dropped, or a rebuild
    /// needs the files.
    pub fn compact_next(&self, now_s: i64, pace: &dyn Pace) -> Result<bool> {
        if self.expire_change_log(now_s)? {
            return Ok(true);
        }

        while let Some(claim) = self.compacting.claim(now_s, |busy| self.most_urgent(now_s, busy)) {
            if self.merger.run_claimed(&claim, now_s, pace)? {
                return Ok(true);
            }
        }
        Ok(self.drop_foreign(now_s, pace)?
            || self.reclaimer.step(self, now_s, pace)?
            || merge_for_space(self, now_s, pace)?)
    }

    /// Chooses files to drop if any table has some, or else the merge with the most overlap.
    fn most_urgent(&self, now_s: i64, busy: &Busy) -> Option<Job> {
        let tables = self.memory.tables.load_full();
        let mut best: Option<(Choice, &Arc<Table>, Arc<View>)> = None;
        for table in tables.values() {
            let survey = Survey::new(table, self.memory.vnode_bits, now_s);
            let choices = survey.choices(&busy.files, self.droppable_files(table, &survey, now_s, busy));
            let Some(choice) = choices.first() else { continue };
            if choice.action == Action::Drop || best.as_ref().is_none_or(|(best, ..)| choice.overlap > best.overlap) {
                best = Some((choice.clone(), table, survey.view));
            }
            if choice.action == Action::Drop {
                break;
            }
        }

        let (choice, table, view) = best?;
        let inputs = view.files.iter().filter(|file| choice.inputs.binary_search(&file.meta.id).is_ok());
        Some((choice.action, table.clone(), inputs.cloned().collect()))
    }

    /// The files that may be dropped, unless they shadow other data.
    fn droppable_files(&self, table: &Table, survey: &Survey<'_>, now_s: i64, busy: &Busy) -> BTreeSet<Uuid> {
        let mut limits: Option<Limits<'_>> = None;
        let mut is_spent = |file: &LiveFile| {
            file.may_be_spent(now_s)
                && limits.get_or_insert_with(|| Limits::new(&self.purge_rules, table, &[])).is_below_time(file)
        };
        survey
            .expired()
            .filter(|file| !busy.needed.contains(&file.meta.id) && is_spent(file))
            .map(|file| file.meta.id)
            .collect()
    }
}
