//! Restore drills. Every node drills its own vnodes by itself, on a thread of low priority. The decisions are in the
//! core (`src/backup/drill`); this module has the schedule, the waits and the I/O.
//!
//! ```text
//!   run       copy the samples ─► wait for replicas and archive ─► restore the samples ─► compare
//!   budget    throttles a drill, and stops it at its disk budget or when the node stops
//!   results   the ledger as alarms and as messages
//! ```
//!
//! **Invariants:** a drill changes neither the metadata nor the node's store, and in the bucket only damage records.
//! Its scratch directory is removed when it ends, and at every start of the node.

mod budget;
pub(crate) mod results;
mod run;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_backup::drill::{DrillLedger, Outcome, Plan, Scratch, Summary};
use trefoil_backup::objects::Scope;
use trefoil_model::Stamp;
use trefoil_storage::vfs::{self, Vfs};
use uuid::Uuid;

use crate::archive::Archive;
use crate::clock;
use crate::cluster::Cluster;
use crate::disk_space::DiskSpace;
use crate::features::restore::job::task::RestoreTasks;
use crate::priority::{Behind, step_back};
use crate::runtime::erased::spawn_blocking;

/// The ledger's file and the scratch directory, in the data directory.
const LEDGER: &str = "drills";
const SCRATCH: &str = "drill-scratch";

/// No drill is scheduled this soon after a start: the node may be catching up, or part of a rolling restart.
const WARM_UP: Duration = Duration::from_secs(3_600);

/// How often the schedule is checked. That makes no request.
const CHECK_EVERY: Duration = Duration::from_secs(60);

/// A drill takes at most the free disk space divided by this.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Why a node cannot plan, start or report a drill. The messages follow the node's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DrillError {
    #[error("it has no [backup] section in its settings")]
    NoBackupSettings,
    #[error("it is starting")]
    Starting,
    #[error("it is stopping")]
    Stopping,
    #[error("it is running a drill already; see `trefoil backup drill --status`")]
    AlreadyRunning,
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// This node's drills.
pub(crate) struct Drills {
    cluster: Arc<Cluster>,
    tasks: Arc<RestoreTasks>,
    /// Set once the ledger is read, and the leftovers of a crash are removed.
    disk: OnceLock<Disk>,
    running: Mutex<Option<Running>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    is_stopping: AtomicBool,
}

/// The data directory.
struct Disk {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
}

/// The progress of the running drill.
#[derive(Clone, Copy)]
struct Running {
    id: Uuid,
    started: Stamp,
    activity: &'static str,
    steps: u64,
    steps_done: u64,
}

/// Cleans up after a crash, then starts the scheduled drills until the node stops.
pub(crate) async fn run(drills: Arc<Drills>, vfs: Arc<dyn Vfs>, directory: PathBuf) {
    let opening = drills.clone();
    if spawn_blocking(move || opening.open(Disk { vfs, directory })).await.is_err() {
        return;
    }

    tokio::time::sleep(WARM_UP).await;
    loop {
        let drills = drills.clone();
        if let Ok(Err(error)) = spawn_blocking(move || drills.start_if_due()).await {
            tracing::warn!(reason = error.to_string(), "cannot start the scheduled restore drill");
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

impl Drills {
    pub(crate) fn new(cluster: Arc<Cluster>, tasks: Arc<RestoreTasks>) -> Drills {
        let running = Mutex::default();
        let thread = Mutex::default();
        Drills { cluster, tasks, disk: OnceLock::new(), running, thread, is_stopping: AtomicBool::new(false) }
    }

    fn open(&self, disk: Disk) {
        disk.remove_scratch();
        if let Some(archive) = &self.cluster.shared.archive {
            match disk.read() {
                Ok(ledger) => *archive.drills.lock() = ledger,
                Err(error) => tracing::warn!(%error, "cannot read the file {LEDGER}; earlier drills are forgotten"),
            }
        }
        let _ = self.disk.set(disk); // Set once, here.
    }

    fn start_if_due(self: &Arc<Self>) -> Result<(), DrillError> {
        let Ok((archive, _)) = self.ready() else { return Ok(()) };
        let (Some(every_us), Some(cut)) = (archive.settings.drill.every_us(), archive.newest_cut()) else {
            return Ok(());
        };
        let is_idle = self.running.lock().is_none();
        let is_due = archive.drills.lock().is_due(Stamp(clock::wall_us()), cut, every_us);
        if is_idle && is_due { self.start(Uuid::new_v4(), Scope::All) } else { Ok(()) }
    }

    /// The archive and the directory that a drill needs, or why this node runs none.
    fn ready(&self) -> Result<(&Archive, &Disk), DrillError> {
        let archive = self.cluster.shared.archive.as_deref().ok_or(DrillError::NoBackupSettings)?;
        Ok((archive, self.disk.get().ok_or(DrillError::Starting)?))
    }

    /// The samples that a drill would take now. Blocks briefly.
    fn plan(&self, scope: Scope) -> Result<Plan, DrillError> {
        let (archive, disk) = self.ready()?;
        let room = DiskSpace::of(&disk.directory).map_or(u64::MAX, |space| space.free_bytes / FREE_SPACE_DIVISOR);
        let disk_bytes = room.min(archive.settings.drill.disk_mib << 20);
        let store = self.cluster.shared.replica.store().as_ref();
        let ledger = archive.drills.lock().clone();
        Ok(Plan::new((self.cluster.node(), store), &self.cluster.state(), &ledger, scope, disk_bytes))
    }

    /// Starts a drill, unless one is running. Blocks briefly.
    pub(crate) fn start(self: &Arc<Self>, id: Uuid, scope: Scope) -> Result<(), DrillError> {
        let mut thread = self.thread.lock();
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err(DrillError::Stopping);
        }
        if self.running.lock().is_some() {
            return Err(DrillError::AlreadyRunning);
        }

        let plan = self.plan(scope)?;
        let started = Stamp(clock::wall_us());
        let drills = self.clone();
        *self.running.lock() = Some(Running { id, started, activity: "starting", steps: 0, steps_done: 0 });
        let spawned = std::thread::Builder::new().name("drill".to_owned()).spawn(move || {
            step_back(Behind::Long);
            let _running = RunningGuard(&drills);
            drills.carry_out(&plan, Summary { id, started, ..Summary::default() });
        });

        let spawned = spawned.inspect_err(|_| *self.running.lock() = None);
        *thread = Some(spawned.map_err(DrillError::Thread)?);
        Ok(())
    }

    fn carry_out(&self, plan: &Plan, summary: Summary) {
        let Ok((archive, disk)) = self.ready() else { return };
        let recorded = |outcome: &Outcome| {
            let mut ledger = archive.drills.lock().clone();
            ledger.record(&self.cluster.state(), plan, outcome);
            disk.save(&ledger);
            ledger
        };

        // Saved first, so that a drill which crashes is not repeated at once.
        let interrupted = Summary { failure: Some(run::INTERRUPTED.to_owned()), ..summary.clone() };
        let last_full = recorded(&Outcome { summary: interrupted, ..Outcome::default() }).last_full;
        archive.drills.lock().last_full = last_full;

        disk.remove_scratch();
        let outcome = run::drill(self, archive, plan, &disk.directory.join(SCRATCH), summary);
        disk.remove_scratch();

        results::log(&self.cluster.state(), &outcome);
        let ledger = recorded(&outcome);
        *archive.drills.lock() = ledger;
    }

    fn show(&self, activity: &'static str, steps_done: u64, steps: u64) {
        if let Some(running) = self.running.lock().as_mut() {
            *running = Running { activity, steps, steps_done, ..*running };
        }
    }

    /// Ends a running drill, and refuses further ones. Blocks until its thread has ended.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        if let Some(archive) = &self.cluster.shared.archive {
            archive.rates.stop_drill();
        }
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread of a restore drill panicked");
        }
    }
}

/// Ends the progress of a drill, also if its thread panics.
struct RunningGuard<'a>(&'a Drills);

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        *self.0.running.lock() = None;
    }
}

impl Disk {
    fn read(&self) -> trefoil_model::Result<DrillLedger> {
        let bytes = vfs::read_if_present(&*self.vfs, &self.directory.join(LEDGER))?;
        Ok(bytes.map(DrillLedger::decode).transpose()?.unwrap_or_default())
    }

    fn save(&self, ledger: &DrillLedger) {
        if let Err(error) = vfs::replace(&*self.vfs, &self.directory, LEDGER, &ledger.encode()) {
            tracing::warn!(%error, "cannot write the file {LEDGER}; a restart will forget this drill");
        }
    }

    fn remove_scratch(&self) {
        if let Err(error) = Scratch::remove(&*self.vfs, &self.directory.join(SCRATCH)) {
            tracing::error!(%error, "cannot remove the directory {SCRATCH}; delete it while no drill runs");
        }
    }
}
