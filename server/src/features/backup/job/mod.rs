//! Backups of a running cluster. The commit log is uploaded continuously, and so are SSTables unless one zone uploads
//! them for each backup. A backup is a manifest that lists a consistent cut of them.
//!
//! ```text
//!   admission       every node   lets one copy of each node write, and reports the others
//!   buckets         every node   lists and probes the buckets of all regions, if they have their own
//!   upload          every node   new SSTables and log chunks ─► bucket
//!   scheduler       every node   starts backups that are due, takes over those whose driver is gone
//!   checkpoints     every node   starts a short-lived backup when its log has grown
//!   driver          one node     intent ─► parts ─► cut ─► logs archived through the cut ─► manifest ─► index
//!   part            every node   snapshot ─► its files uploaded ─► the list of them
//!   sharing         every node   delays its snapshot, so that it can supply or borrow SSTables
//!   moves           every node   starts the backups that a change of the ring needs
//!   after_restore   every node   starts backups until one holds the restored tables
//!   after_gap       every node   starts backups until one covers a gap in its archived log
//!   emptied         every node   raises an alarm and records a gap when the bucket has lost everything
//!   index_repair    every node   writes a missing or damaged index again
//!   origins         every node   starts a first backup when a load begins; renews the holds on what was loaded
//!   damage          every node   uploads damaged SSTables again, or starts a backup that does without them
//!   locks           one node     extends Object Lock on the objects that backups reuse
//!   overdue         one node     records the settings for prune and mirror; raises an alarm when one has stopped
//!   drain           one node     advances the drained watermark, which log chunks may claim
//!   recovery_point  every node   the restorable time of each keyspace; one node reads the bucket for all
//! ```
//!
//! All of it runs on the control runtime and its blocking threads, off the request path. The state and the bucket
//! operations are in [`crate::archive`].
//!
//! **Invariants:** a part is written only after all its files. The manifest is written last (B035).

mod activity;
mod admission;
mod after_gap;
mod after_restore;
pub(crate) mod alarms;
mod backoff;
mod buckets;
mod calls;
mod checkpoints;
mod damage;
mod drain;
mod driver;
mod early_close;
mod emptied;
mod index_files;
mod index_repair;
mod locks;
mod moves;
mod origins;
mod overdue;
pub(crate) mod part;
mod recovery_point;
mod restorable;
mod scheduler;
mod sharing;
#[cfg(test)]
mod tests;
mod turns;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;
use trefoil_backup::objects::damage::DAMAGE_TAG;
use trefoil_backup::objects::formats::origin::ORIGIN_TAG;
use trefoil_backup::objects::gap::GAP_TAG;
use trefoil_backup::objects::{Intent, RESTORED_TAG, SCHEDULED_TAG};
use trefoil_meta::events::Topic;
use trefoil_model::NodeId;
use uuid::Uuid;

use crate::archive::{Archive, JobError, NewJob};
use crate::coordinate::Shared;
use crate::event_queue::EventQueue;
use crate::net::rpc::PeerRpc;
use driver::{Destinations, drive};

pub(crate) use calls::phase_to_proto;
pub(crate) use early_close::EarlyClose;

/// Handles shared by this node's backup tasks.
pub struct BackupContext {
    shared: Arc<Shared>,
    rpc: Arc<dyn PeerRpc>,
    archive: Arc<Archive>,
    /// The backups that this node drives, each with the time at which its current wait ends, if that is known.
    driving: Mutex<BTreeMap<Uuid, Option<Instant>>>,
    /// Closes cuts on demand. Without it, every backup waits out the lag of the closed timestamps.
    early_close: Option<EarlyClose>,
    /// Since when a backup has been due without any node starting it.
    due_since: Mutex<Option<Instant>>,
    /// The consecutive checks that have found the index missing or damaged.
    index_faults: AtomicU32,
    followed: Mutex<recovery_point::Followed>,
    activity: activity::Activity,
    /// The backups that this node has started or ended.
    pub(crate) events: Arc<EventQueue>,
}

/// Starts the uploads, the scheduler and the tracking of the recovery point, which run until [`Archive::stop`]. The
/// uploads run on `files` and `log`, because their hashing and copying take whole cores for seconds.
pub(crate) fn run(context: &Arc<BackupContext>, files: &Handle, log: &Handle) {
    let archive = &context.archive;
    let store = context.shared.replica.store();
    let entered = archive.upload_runtime.get_or_init(|| files.clone()).enter();
    archive.start_as_writer(upload::files(archive.clone(), store.clone()));
    drop(entered);

    let entered = log.enter();
    archive.start_as_writer(upload::commit_log(archive.clone(), store.clone()));
    drop(entered);

    archive.start(admission::run(context.clone()));
    archive.start_as_writer(buckets::run(context.clone()));
    archive.start_as_writer(admission::watch_reports(context.clone()));
    archive.start_as_writer(scheduler::run(context.clone()));
    archive.start_as_writer(after_restore::run(context.clone()));
    archive.start_as_writer(after_gap::run(context.clone()));
    archive.start_as_writer(origins::ensure_base(context.clone()));
    archive.start_as_writer(origins::renew_holds(context.clone()));
    archive.start_as_writer(moves::run(context.clone()));
    archive.start_as_writer(damage::run(context.clone()));
    archive.start_as_writer(locks::run(context.clone()));
    archive.start_as_writer(overdue::run(context.clone()));
    archive.start(drain::run(context.clone()));
    archive.start(recovery_point::run(context.clone()));
}

impl BackupContext {
    /// The context of a node.
    pub fn new(shared: Arc<Shared>, rpc: Arc<dyn PeerRpc>, archive: Arc<Archive>) -> BackupContext {
        BackupContext {
            shared,
            rpc,
            archive,
            events: Arc::default(),
            driving: Mutex::default(),
            early_close: None,
            due_since: Mutex::default(),
            index_faults: AtomicU32::default(),
            followed: Mutex::default(),
            activity: activity::Activity::default(),
        }
    }

    /// Makes the context close the cuts of backups on demand.
    pub(crate) fn closing_early(self, early_close: EarlyClose) -> BackupContext {
        BackupContext { early_close: Some(early_close), ..self }
    }

    /// This node's archive.
    pub fn archive(&self) -> &Arc<Archive> {
        &self.archive
    }

    fn own(&self) -> NodeId {
        self.archive.identity.node
    }

    /// Starts a backup, which this node drives.
    pub async fn begin(self: &Arc<Self>, job: NewJob) -> Result<Intent, JobError> {
        self.wait_out_restore().await;
        let intent = self.archive.announce(job).await?;
        // The caller may ask a node of another region for the status next.
        Destinations::with_copies_of(self, &intent).await;

        let cause = match intent.tag.as_str() {
            DAMAGE_TAG => "a damaged backup",
            SCHEDULED_TAG => "the backup schedule",
            RESTORED_TAG => "a completed restore",
            GAP_TAG => "a gap in the archived commit log",
            ORIGIN_TAG => "a running restore",
            _ => "a command",
        };

        self.events.record(Topic::Backup, &format!("backup {} started", intent.backup), cause);
        self.drive(intent.backup);
        Ok(intent)
    }

    /// Starts driving a backup, unless this node already does.
    fn drive(self: &Arc<Self>, backup: Uuid) {
        if self.driving.lock().insert(backup, None).is_some() {
            return;
        }
        let context = self.clone();
        self.archive.start(async move {
            drive(context.clone(), backup).await;
            context.driving.lock().remove(&backup);
        });
    }
}
