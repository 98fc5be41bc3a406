//! The steps that all commands which change the ring share: show the plan, confirm it, start it, wait.

use std::time::Duration;

use clap::Args;
use tonic::Code;
use trefoil_driver::Client;
use trefoil_proto::v1::{RingGoal, RingPlan, RingStatus};

use super::follow::{self, Awaited};
use super::report;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// The maximum number of attempts of a call that fails because its node or the metadata log is unavailable.
const ATTEMPTS_MAX: u32 = 4;

/// The pause between these attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The options of every command that changes the ring.
#[derive(Debug, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Wait for the end, and show the progress
    #[arg(long)]
    pub wait: bool,
}

/// Prints the plan for `goal`.
pub async fn preview(global: &Global, goal: RingGoal) -> Result<()> {
    let client = global.connect().await?;
    show(global, &retried(|| client.plan_ring(goal.clone())).await?)
}

/// Shows and starts the plan for `goal`, which must be `expected` if that is given.
pub async fn apply(
    global: &Global,
    goal: RingGoal,
    expected: Option<String>,
    confirmation: &Confirmation,
) -> Result<()> {
    apply_after(global, goal, expected, confirmation, async { Ok(()) }).await
}

/// The same, with work that must succeed between the confirmation and the start.
pub async fn apply_after(
    global: &Global,
    goal: RingGoal,
    expected: Option<String>,
    confirmation: &Confirmation,
    first: impl Future<Output = Result<()>>,
) -> Result<()> {
    let client = global.connect().await?;
    if goal.skip_backup
        && goal.change.is_none()
        && let Some(running) = client.ring_status().await?.running
    {
        let id = expected.unwrap_or(running.id);
        let status = retried(|| client.apply_ring(goal.clone(), &id)).await?;
        let awaited = Awaited::Change { plan: Some(id), retired: Vec::new() };
        return match confirmation.wait {
            true => follow::wait(&client, global, status, awaited).await,
            false => report::show(global, &status),
        };
    }

    let plan = retried(|| client.plan_ring(goal.clone())).await?;
    let id = expected.unwrap_or_else(|| plan.id.clone());
    // The cluster refuses any other ID, and explains why.
    if id == plan.id {
        show(global, &plan)?;
        if !confirmation.yes {
            output::confirm("Apply this plan?")?;
        }
        first.await?;
    }

    let status = retried(|| client.apply_ring(goal.clone(), &id)).await?;
    if confirmation.wait { wait(&client, global, status, plan).await } else { started(global, &status) }
}

fn show(global: &Global, plan: &RingPlan) -> Result<()> {
    output::line(&if global.json { report::plan_json(plan).to_string() } else { report::plan_text(plan) })
}

fn started(global: &Global, status: &RingStatus) -> Result<()> {
    match global.json {
        true => report::show(global, status),
        false => output::line("\nstarted; follow it with `trefoil ring status --wait`"),
    }
}

async fn wait(client: &Client, global: &Global, status: RingStatus, plan: RingPlan) -> Result<()> {
    let retired = plan.nodes.iter().filter(|node| node.retires).map(|node| node.node).collect();
    let is_plan = plan.declared_lost == 0;
    if !global.json {
        output::line("")?;
    }
    follow::wait(client, global, status, Awaited::Change { plan: is_plan.then_some(plan.id), retired }).await
}

/// Waits for the end of the plan that is running in `status`.
pub async fn follow_plan(client: &Client, global: &Global, status: RingStatus, plan: String) -> Result<()> {
    follow::wait(client, global, status, Awaited::Change { plan: Some(plan), retired: Vec::new() }).await
}

/// Repeats an idempotent call. Successive calls go to different nodes.
pub async fn retried<T, F: Future<Output = trefoil_driver::Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    retry(call, |_| ()).await
}

/// Like [`retried`], but prints each failure. It is for changes that no plan precedes: without a quorum, each of their
/// attempts takes ten seconds.
pub async fn retried_with_notes<T, F>(global: &Global, call: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = trefoil_driver::Result<T>>,
{
    let note = |error: &trefoil_driver::Error| {
        if !global.json {
            output::note(&format!("cannot make the change; retrying: {error}"));
        }
    };
    retry(call, note).await
}

async fn retry<T, F>(call: impl Fn() -> F, on_failure: impl Fn(&trefoil_driver::Error)) -> Result<T>
where
    F: Future<Output = trefoil_driver::Result<T>>,
{
    let is_transient =
        |code| matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown);
    for _ in 1..ATTEMPTS_MAX {
        match call().await {
            Err(error) if is_transient(error.code()) => on_failure(&error),
            result => return Ok(result?),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(call().await?)
}
