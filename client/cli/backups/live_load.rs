//! Options and output shared by the commands that load into live tables: `undo`, `rewind table` and `rewind undo`.

use clap::Args;
use trefoil_proto::v1::RestorePlan;

use crate::terminal::error::Result;
use crate::terminal::output::{self, bytes, count};

/// How a load is run.
#[derive(Debug, Args)]
pub(super) struct LoadOptions {
    /// Show what would change, without changing anything
    #[arg(long, visible_alias = "dry-run", conflicts_with_all = ["yes", "no_wait"])]
    pub(super) plan: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Print the ID for `trefoil restore status` and exit without waiting
    #[arg(long)]
    pub(super) no_wait: bool,
    /// Download limit per node
    #[arg(long, value_name = "MIB_PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
}

impl LoadOptions {
    pub(super) fn bytes_per_s(&self) -> u64 {
        u64::from(self.rate.unwrap_or(0)) << 20
    }

    /// Prints the warnings of a load that has begun, unless its plan has shown them.
    pub(super) fn warn(&self, warnings: &[String]) {
        if self.yes {
            for warning in warnings {
                output::note(&format!("warning: {warning}"));
            }
        }
    }
}

/// The line of a plan that estimates the download.
pub(super) fn show_download(plan: &RestorePlan) -> Result<()> {
    let fetched = bytes(plan.fetched_bytes);
    let nodes = count(plan.nodes, "node");
    output::line(&format!("download   about {fetched} to {nodes}; at least {} s", plan.estimated_s))
}
