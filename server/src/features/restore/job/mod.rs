//! Restores from a backup. The metadata log records each restore, so any node can take over driving it. The
//! decisions are in the core (`src/backup/restore`); this module does the I/O.
//!
//! ```text
//!   plan       the node that got the request   picks the point in time, checks the objects ─► RestoreBegun
//!   rewind     the node that got the request   the same for tables that replace live ones ─► RewindBegun
//!   precheck   every node                      before that entry, reads the objects that the rewind and its undo need
//!   driver     the lowest live node            starts a task on every node; once enough are done ─► Restored
//!   task       every node                      loads its own vnodes from the bucket
//!   undo_guard every node                      holds back a rewind that its archived log could not undo
//!   catch_up   a node that was down            runs its task after the tables have opened; every node, in an undo
//!   instant    the same nodes                  opens the tables before they are loaded ─► RestoreOpened
//!   hold       the lowest live node            protects the backup from pruning meanwhile
//! ```

mod calls;
mod catch_up;
mod damage_plan;
mod damage_reports;
mod driver;
mod extras;
mod hold;
pub(crate) mod instant;
mod lapsed_undos;
mod lost_keyspace;
mod origins;
pub(crate) mod outage;
mod plan;
mod planned_buckets;
pub(crate) mod precheck;
pub(crate) mod rewind;
mod target;
pub(crate) mod task;
mod undo_guard;

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::features::backup::job::BackupContext;
use task::RestoreTasks;

pub(crate) use calls::call;
pub(crate) use catch_up::alarm as catch_up_alarm;
pub(crate) use damage_reports::report_refusal;
pub(crate) use plan::{Plan, PlanError, failed, id, invalid, location, place, plan};
pub(crate) use target::RewindTarget;

/// The handles that this node's restore jobs share.
pub(crate) struct RestoreContext {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) tasks: Arc<RestoreTasks>,
    /// `None` if the node makes no backups.
    pub(crate) backups: Option<Arc<BackupContext>>,
}

/// Runs the restore jobs until the node stops.
pub(crate) async fn run(context: Arc<RestoreContext>) {
    tokio::join!(
        driver::run(context.clone()),
        catch_up::run(context.clone()),
        damage_reports::run(context.clone()),
        lapsed_undos::run(context.clone()),
        precheck::expire_pins(context.clone()),
        hold::run(context)
    );
}
