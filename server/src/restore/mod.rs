//! Restores: what one will do, who sees it through, and what each node loads.
//!
//! ```text
//!   Restore service ─► plan: moment, tables with new ids, every object there? ─► RestoreBegun in the metadata
//!   driver, on the lowest node alive ─► share, on every node ─► all done ─► Restored: the tables are open
//!   catch_up, on a node that the tables opened without: loads its share later
//!   hold, on the driver's node: the bucket is told what is read, so that no prune removes it
//! ```

mod catch_up;
mod driver;
mod hold;
mod plan;
pub mod share;

use std::sync::Arc;

pub(crate) use catch_up::alarm as catch_up_alarm;
pub(crate) use driver::call;
pub(crate) use plan::{Plan, PlanError, failed, id, invalid, location, place, plan};

use crate::service::Control;

/// Sees to restores for as long as the node runs.
pub(crate) async fn run(control: Arc<Control>) {
    tokio::join!(driver::run(control.clone()), catch_up::run(control.clone()), hold::run(control));
}
