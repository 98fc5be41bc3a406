//! The options and the output of instant restores and rewinds, and `trefoil restore switch`.

use clap::Args;
use serde_json::json;
use trefoil_proto::v1::{RestorePlan, RestoreProgress, SwitchRestoreRequest};
use uuid::Uuid;

use super::place::Place;
use crate::backups::waiting::planning;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, bytes};

/// Whether the tables open before they are loaded.
#[derive(Debug, Args)]
pub(crate) struct InstantOptions {
    /// Open the tables at once: reads fetch from the bucket until the nodes have loaded everything
    #[arg(long)]
    pub(crate) instant: bool,
    /// With --instant: begin even if the backup cannot be protected from pruning
    #[arg(long, requires = "instant")]
    pub(crate) no_hold: bool,
}

/// The arguments of `trefoil restore switch`.
#[derive(Debug, Args)]
pub struct Switch {
    /// The ID of the instant restore or rewind
    restore: Uuid,
    /// Switch even if the backup cannot be protected from pruning in that bucket
    #[arg(long)]
    no_hold: bool,
    #[command(flatten)]
    place: Place,
}

impl Switch {
    pub(super) async fn run(self, global: &Global) -> Result<()> {
        let restore = self.restore;
        let client = global.connect().await?;
        let request = SwitchRestoreRequest {
            restore: restore.as_bytes().to_vec().into(),
            place: self.place.to_proto(),
            no_hold: self.no_hold,
        };
        planning(client.switch_restore(request)).await?;
        output::line(&if global.json {
            json!({ "restore": restore.to_string(), "state": "switched" }).to_string()
        } else {
            format!("restore {restore} now reads from that bucket; see `trefoil restore status`")
        })
    }
}

/// Prints what an instant plan means.
pub(crate) fn show_plan(plan: &RestorePlan) -> Result<()> {
    if !plan.instant {
        return Ok(());
    }
    output::line("instant    the tables open before the download; it cannot be cancelled after that")
}

/// The state of a restore whose tables are open.
pub(super) fn open_state(restore: &RestoreProgress) -> &'static str {
    if restore.instant { "hydrating" } else { "catching up" }
}

/// Prints how much of its data each attached node has.
pub(super) fn show_local(restore: &RestoreProgress) -> Result<()> {
    for node in &restore.nodes {
        if let Some(share) = node.share.as_ref().filter(|share| share.attached) {
            let local = bytes(share.bytes_local);
            let total = bytes(share.bytes_total);
            output::line(&format!(
                "node {}: about {local} of {total} is local; the rest is read from the bucket",
                node.node
            ))?;
        }
    }
    Ok(())
}
