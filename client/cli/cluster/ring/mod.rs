//! `trefoil ring`: shows the ring, and plans, applies, follows and aborts changes of it.

pub mod change;
mod follow;
pub mod report;
mod shares;
mod target;

use clap::{Args, Subcommand};
use trefoil_proto::v1::ring_goal::Change;
use trefoil_proto::v1::{ResizeRing, RingGoal};

use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use change::Confirmation;
use follow::Awaited;

/// Arguments of `trefoil ring`.
#[derive(Debug, Args)]
#[command(after_help = "\
docs/topology.md has the procedures.

With --wait, the commands under `ring` and `node` tolerate ten minutes without an answer from the
cluster, and exit with 1 if the plan is aborted. Those under `region` always wait in this way.

Examples:
  trefoil ring
  trefoil ring status")]
pub struct Ring {
    #[command(subcommand)]
    command: Option<RingCommand>,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    /// Show the vnodes, bytes and time of a change, without making it
    #[command(after_help = "Without --add and --remove, the plan gives vnodes to all live spares.")]
    Plan(Goal),
    /// Show a plan, ask for confirmation, and start it
    #[command(after_help = "\
Without --add and --remove, the plan gives vnodes to all live spares. It runs in the cluster, and
continues if this command is interrupted. If the ring has changed since the plan was shown, nothing
is started.")]
    Apply {
        #[command(flatten)]
        goal: Goal,
        /// Apply only this plan, as `trefoil ring plan` printed it for the same options
        #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        plan: Option<String>,
        /// Do not wait for a backup of the new replicas; without other options, this applies to the running plan
        #[arg(long)]
        no_backup: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Show the progress of plans and replacements, and the node that they wait for
    #[command(after_help = "\
A vnode is `pending`, then `copying` to its new holders, then `switching` while requests use both
the old and the new replicas, and then `done`.

Examples:
  trefoil ring status --json
  trefoil ring status --wait")]
    Status {
        /// Wait until no change is in progress; exit with 1 if the running plan is aborted
        #[arg(long)]
        wait: bool,
    },
    /// Abort the running plan
    #[command(after_help = "\
Vnodes that are still moving return to their old holders, and vnodes that have moved stay. A plan
that changes zones or replication is reversed instead.")]
    Abort(Confirmation),
    /// Declare the size that the ring keeps by itself, or show it
    Target(target::Target),
}

/// The nodes that a plan adds and removes.
#[derive(Debug, Args)]
struct Goal {
    /// Spares that get vnodes, separated by commas
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    add: Vec<u32>,
    /// Live nodes that hand over all their vnodes and retire, separated by commas
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    remove: Vec<u32>,
    /// Zones to remove with all their nodes, separated by commas
    #[arg(long, value_name = "REGION/ZONE", value_delimiter = ',')]
    remove_zone: Vec<String>,
    /// Keep the removed nodes as spares instead of retiring them
    #[arg(long)]
    keep_as_spares: bool,
}

impl From<Goal> for RingGoal {
    fn from(Goal { add, remove, remove_zone: remove_zones, keep_as_spares }: Goal) -> RingGoal {
        let is_default = add.is_empty() && remove.is_empty() && remove_zones.is_empty();
        let resize = ResizeRing { add, remove, remove_zones, keep_as_spares, ..ResizeRing::default() };
        RingGoal { change: (!is_default).then_some(Change::Resize(resize)), ..RingGoal::default() }
    }
}

impl Ring {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self.command {
            None => shares::run(global).await,
            Some(RingCommand::Plan(goal)) => change::preview(global, goal.into()).await,
            Some(RingCommand::Apply { goal, plan, no_backup, confirmation }) => {
                let goal = RingGoal { skip_backup: no_backup, ..goal.into() };
                change::apply(global, goal, plan, &confirmation).await
            }
            Some(RingCommand::Status { wait: false }) => {
                report::show(global, &global.connect_for_status().await?.ring_status().await?)
            }
            Some(RingCommand::Status { wait: true }) => {
                let client = global.connect().await?;
                let mut status = follow::poll(global, || client.ring_status()).await?;
                if status.running.is_none() {
                    // The node may have missed the start of a plan.
                    status = follow::poll(global, || client.latest_ring_status()).await?;
                }

                let plan = status.running.as_ref().map(|plan| plan.id.clone());
                follow::wait(&client, global, status, Awaited::Everything { plan }).await
            }
            Some(RingCommand::Abort(confirmation)) => abort(global, &confirmation).await,
            Some(RingCommand::Target(target)) => target.run(global).await,
        }
    }
}

async fn abort(global: &Global, confirmation: &Confirmation) -> Result<()> {
    let client = global.connect().await?;
    let status = change::retried(|| client.latest_ring_status()).await?;
    let Some(plan) = status.running.as_ref().map(|plan| plan.id.clone()) else { return report::show(global, &status) };

    if !confirmation.yes {
        output::note(&report::status_text(&status));
        output::confirm("Abort this plan?")?;
    }

    let status = change::retried(|| client.abort_ring(&plan)).await?;
    match confirmation.wait {
        true => follow::wait(&client, global, status, Awaited::Abort).await,
        false => report::show(global, &status),
    }
}
