//! Restores: what one will do, who sees it through, and what each node loads.
//!
//! ```text
//!   Restore service ─► plan: moment, tables with new ids, every object there? ─► RestoreBegun in the metadata
//!   driver, on the lowest node alive ─► share, on every node ─► all done ─► Restored: the tables are open
//!   catch_up, on a node that the tables opened without: loads its share later
//!   hold, on the driver's node: the bucket is told what is read, so that no prune removes it
//! ```

mod calls;
mod catch_up;
mod driver;
mod hold;
mod plan;
pub(crate) mod task;

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::jobs::backup::BackupContext;
use task::RestoreTasks;

pub(crate) use calls::call;
pub(crate) use catch_up::alarm as catch_up_alarm;
pub(crate) use plan::{Plan, PlanError, failed, id, invalid, location, place, plan};

/// The handles that this node's restore jobs share.
pub(crate) struct RestoreContext {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) tasks: Arc<RestoreTasks>,
    /// `None` if the node makes no backups.
    pub(crate) backups: Option<Arc<BackupContext>>,
}

/// Runs the restore jobs until the node stops.
pub(crate) async fn run(context: Arc<RestoreContext>) {
    tokio::join!(driver::run(context.clone()), catch_up::run(context.clone()), hold::run(context));
}
