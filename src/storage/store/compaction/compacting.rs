//! Tracks running compactions, and the SSTables temporarily excluded from compaction.
//!
//! **Invariant:** an SSTable is an input of at most one compaction. Claims are taken and released under one lock, and
//! released only after the view no longer lists the replaced files.
//!
//! A failed compaction excludes the file that its error names, or else all its inputs, so that it neither starves other
//! compactions nor retries in a loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Error, invariant};
use uuid::Uuid;

use crate::compaction::{Action, Cut};
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

/// How long files are excluded after their compaction has failed, in seconds.
const ASIDE_S: i64 = 30;

/// How long an expired file that is still needed is not checked again, in seconds.
const NEEDED_S: i64 = 60;

/// How long a failure is reported if its files are not compacted meanwhile, in seconds.
const FAILURE_REPORTED_S: i64 = 3_600;

#[derive(Default)]
pub(in crate::store) struct Compacting {
    /// Held during a choice, which may wait for the disk. Locked before `state`.
    choosing: Mutex<()>,
    state: Mutex<State>,
    /// The latest error of each input, and the second until which it is reported. Health checks read it.
    failures: Mutex<BTreeMap<Uuid, (i64, Error)>>,
}

#[derive(Default)]
struct State {
    next: u64,
    /// The latest time that a caller has given, in seconds.
    latest_s: i64,
    running: BTreeMap<u64, Arc<Running>>,
    /// The files that are excluded from compaction, each until the given second.
    aside: BTreeMap<Uuid, i64>,
    /// The files that must not be dropped, each until the given second.
    needed: BTreeMap<Uuid, i64>,
    reserved: Vec<Weak<Mutex<BTreeSet<Uuid>>>>,
}

/// The files that a major compaction has yet to merge. Other compactions skip them until it is dropped; a rebuild does
/// not. No other lock is taken while it is locked.
pub(in crate::store) type Reservation = Arc<Mutex<BTreeSet<Uuid>>>;

/// A compaction in progress.
pub(in crate::store) struct Running {
    number: u64,
    pub(in crate::store) action: Action,
    pub(in crate::store) table: Arc<Table>,
    pub(in crate::store) inputs: Vec<Arc<LiveFile>>,
    /// Bytes of the inputs that were read so far.
    pub(in crate::store) read: Arc<AtomicU64>,
    /// Set when a rebuild needs the inputs.
    pub(super) is_cancelled: AtomicBool,
    /// Set if a major compaction will merge the outputs again: where to split them, and the reservation that they join.
    pub(super) intermediate: OnceLock<(Cut, Reservation)>,
}

impl Running {
    pub(in crate::store) fn bytes(&self) -> u64 {
        self.inputs.iter().map(|file| file.meta.bytes).sum()
    }

    pub(in crate::store) fn bytes_read(&self) -> u64 {
        self.read.load(Ordering::Relaxed).min(self.bytes())
    }

    pub(in crate::store) fn ids(&self) -> impl Iterator<Item = Uuid> {
        self.inputs.iter().map(|file| file.meta.id)
    }
}

/// The files that are unavailable when a compaction is chosen.
pub(in crate::store) struct Busy {
    /// The files that are claimed, set aside, or reserved.
    pub(in crate::store) files: BTreeSet<Uuid>,
    /// The inputs of running compactions.
    pub(in crate::store) claimed: BTreeSet<Uuid>,
    /// Expired files that were recently found to be still needed.
    pub(in crate::store) needed: BTreeSet<Uuid>,
    /// The files that are excluded after a failure or a cancellation.
    pub(in crate::store) aside: BTreeSet<Uuid>,
    /// The files that are in a [`Reservation`].
    pub(super) reserved: BTreeSet<Uuid>,
}

impl Busy {
    /// The unavailable files, as the holder of a [`Reservation`] sees them.
    pub(super) fn without_reserved(&self) -> Busy {
        let claimed = self.claimed.clone();
        let aside = self.aside.clone();
        Busy { files: &claimed | &aside, claimed, needed: self.needed.clone(), aside, reserved: BTreeSet::new() }
    }
}

/// An action, and the table and files to apply it to.
pub(in crate::store) type Job = (Action, Arc<Table>, Vec<Arc<LiveFile>>);

/// A compaction's exclusive hold on its inputs, which ends when the claim is dropped.
pub(in crate::store) struct Claim<'a> {
    all: &'a Compacting,
    pub(in crate::store) running: Arc<Running>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.all.between_choices().running.remove(&self.running.number);
    }
}

impl Compacting {
    /// Claims the job that `choose` returns. No other claim is taken or released meanwhile.
    pub(in crate::store) fn claim(&self, now_s: i64, choose: impl FnOnce(&Busy) -> Option<Job>) -> Option<Claim<'_>> {
        let _choosing = self.choosing.lock();
        let busy = self.snapshot(now_s).1;
        let (action, table, inputs) = choose(&busy)?;
        for file in &inputs {
            invariant!(!busy.claimed.contains(&file.meta.id), "SSTable {} is in two compactions", file.meta.id);
        }

        let mut state = self.state.lock();
        state.next += 1;
        let read = Arc::default();
        let is_cancelled = AtomicBool::new(false);
        let intermediate = OnceLock::new();
        let running = Arc::new(Running { number: state.next, action, table, inputs, read, is_cancelled, intermediate });
        state.running.insert(running.number, running.clone());
        Some(Claim { all: self, running })
    }

    /// Reserves those of `files` that are not reserved already.
    pub(in crate::store) fn reserve(&self, files: impl Iterator<Item = Uuid>) -> Reservation {
        let mut state = self.between_choices();
        state.reserved.retain(|reservation| reservation.strong_count() > 0);
        let taken = state.reserved_files();
        let reservation: Reservation = Arc::new(Mutex::new(files.filter(|id| !taken.contains(id)).collect()));
        state.reserved.push(Arc::downgrade(&reservation));
        reservation
    }

    fn between_choices(&self) -> MutexGuard<'_, State> {
        let _choosing = self.choosing.lock();
        self.state.lock()
    }

    /// [`Compacting::running`] and [`Compacting::busy`], without waiting for a choice.
    pub(in crate::store) fn snapshot(&self, now_s: i64) -> (Vec<Arc<Running>>, Busy) {
        let mut state = self.state.lock();
        state.forget(now_s);
        (state.running.values().cloned().collect(), state.busy())
    }

    /// The unavailable files, after any choice in progress has ended.
    pub(in crate::store) fn busy(&self, now_s: i64) -> Busy {
        let mut state = self.between_choices();
        state.forget(now_s);
        state.busy()
    }

    /// The running compactions, in the order in which they started.
    pub(in crate::store) fn running(&self) -> Vec<Arc<Running>> {
        self.between_choices().running.values().cloned().collect()
    }

    pub(in crate::store) fn set_aside(&self, files: impl IntoIterator<Item = Uuid>, now_s: i64) {
        let until = now_s.saturating_add(ASIDE_S);
        self.between_choices().aside.extend(files.into_iter().map(|file| (file, until)));
    }

    /// Excludes a file from compaction for as long as it exists, for example because it is damaged.
    pub(in crate::store) fn exclude_permanently(&self, file: Uuid) {
        self.between_choices().aside.insert(file, i64::MAX);
    }

    /// Stops a compaction, and keeps others off its inputs for a while.
    pub(in crate::store) fn cancel(&self, running: &Running, now_s: i64) {
        // A rebuild knows only the time of its start, which may be hours ago.
        let now_s = now_s.max(self.between_choices().latest_s);
        self.set_aside(running.ids(), now_s);
        running.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Records why a compaction of these files failed at `at_s`; `i64::MAX` if it will not be retried.
    pub(super) fn note_failure(&self, files: impl IntoIterator<Item = Uuid>, error: &Error, at_s: i64) {
        let until = at_s.saturating_add(FAILURE_REPORTED_S);
        self.failures.lock().extend(files.into_iter().map(|file| (file, (until, error.clone()))));
    }

    /// The recent failures by input file, including files that are gone.
    pub(super) fn failures(&self, now_s: i64) -> BTreeMap<Uuid, Error> {
        let mut failures = self.failures.lock();
        failures.retain(|_, (until, _)| *until > now_s);
        failures.iter().map(|(file, (_, error))| (*file, error.clone())).collect_map()
    }

    pub(super) fn mark_needed(&self, files: impl IntoIterator<Item = Uuid>, now_s: i64) {
        let until = now_s.saturating_add(NEEDED_S);
        self.between_choices().needed.extend(files.into_iter().map(|file| (file, until)));
    }
}

impl State {
    fn forget(&mut self, now_s: i64) {
        self.latest_s = self.latest_s.max(now_s);
        self.aside.retain(|_, until| *until > now_s);
        self.needed.retain(|_, until| *until > now_s);
    }

    fn reserved_files(&self) -> BTreeSet<Uuid> {
        let mut files = BTreeSet::new();
        for reservation in self.reserved.iter().filter_map(Weak::upgrade) {
            files.append(&mut reservation.lock().clone());
        }
        files
    }

    fn busy(&self) -> Busy {
        let claimed: BTreeSet<Uuid> = self.running.values().flat_map(|running| running.ids()).collect();
        let reserved = self.reserved_files();
        Busy {
            files: claimed.iter().chain(self.aside.keys()).chain(&reserved).copied().collect(),
            claimed,
            needed: self.needed.keys().copied().collect(),
            aside: self.aside.keys().copied().collect(),
            reserved,
        }
    }
}
