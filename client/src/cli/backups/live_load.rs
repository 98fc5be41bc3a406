//! What the commands that load into live tables share: `undo`, `rewind table` and `rewind undo`.

use std::time::Duration;

use clap::Args;
use tokio::time::Instant;
use tonic::Code;
use trefoil_client::Error as ClientError;
use trefoil_proto::v1::{Outcome, RestorePlan};

use super::restore::planning;
use crate::cli::terminal::error::Result;
use crate::cli::terminal::output::{self, bytes, count};

/// How long a command waits for the archived commit logs to reach an event, and how often it asks.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(300);
pub(super) const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) const WAITING: &str = "waiting for the archive to reach that time";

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
            warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
        }
    }
}

/// Repeats a call that is refused because the archive has not reached its time or event, or for another passing cause.
pub(super) async fn once_archived<T, F: Future<Output = trefoil_client::Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    let may_pass = |error: &ClientError| error.code() == Code::Unavailable && error.outcome() == Outcome::NotApplied;
    repeat_while(|error| archive_lags(error) || may_pass(error), call).await
}

/// Repeats a call for some minutes, while its error `may_pass`.
pub(super) async fn repeat_while<T, F: Future<Output = trefoil_client::Result<T>>>(
    may_pass: impl Fn(&ClientError) -> bool,
    call: impl Fn() -> F,
) -> Result<T> {
    let (give_up, mut noted) = (Instant::now() + ARCHIVE_WAIT_MAX, String::new());
    loop {
        match planning(call()).await {
            Err(error) if may_pass(&error) && Instant::now() < give_up => {
                let note = if archive_lags(&error) { WAITING.to_owned() } else { format!("retrying: {error}") };
                if note != noted {
                    output::note(&note);
                    noted = note;
                }
            }
            answer => return Ok(answer?),
        }
        tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
    }
}

/// Whether the archived commit logs will reach the time of a refused call, if their cluster is running.
pub(super) fn archive_lags(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { error, .. } if error.detail.as_ref().is_some_and(|it| it.archive_lags))
}

/// The line of a plan that estimates the download.
pub(super) fn show_download(plan: &RestorePlan) -> Result<()> {
    let (fetched, nodes) = (bytes(plan.fetched_bytes), count(plan.nodes, "node"));
    output::line(&format!("download   about {fetched} to {nodes}; at least {} s", plan.estimated_s))
}
