//! `trefoil repair`: starts, shows and controls repair jobs.

mod night;
mod report;
mod schedule;
#[cfg(test)]
mod tests;
pub mod verifications;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use futures_util::TryStreamExt;
use serde_json::json;
use trefoil_driver::Client;
use trefoil_proto::v1::{RepairJob, RepairMode, StartRepairRequest};

use crate::args::table_name::TableName;
use crate::args::time_span::seconds;
use crate::connection::global::Global;
use crate::connection::polling::PollRetry;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::progress::Progress;
use night::Night;

/// The pause before a broken progress stream is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// The subcommands of `trefoil repair`.
#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Start a job that proves that all replicas are equal, and heals differences
    Start(Start),
    /// List the open jobs and the recent ones
    List,
    /// Show the progress or the report of a job
    Status(Newest),
    /// Follow a job to its end; exit with 0 only if all that it checked is proven equal
    Watch(Newest),
    /// Pause a job, keeping its progress
    Pause(Named),
    /// Resume a paused job
    Resume(Named),
    /// End a job early
    Cancel(Named),
    /// Show or change the nightly job and its alarm
    Schedule(schedule::Schedule),
}

/// Arguments of `trefoil repair start`.
#[derive(Debug, Args)]
#[command(after_help = "\
The job runs in the cluster, and continues if this command is interrupted. With --wait, the exit code
is 0 only if all replicas were proven equal. Differences that the job has healed count as equal, and
the report lists them; with --dry-run, any difference gives exit code 1. See docs/repair.md.

Examples:
  trefoil repair start --mode reconcile --wait
  trefoil repair start --table demo.flights --dry-run --wait --json
  trefoil repair list
  trefoil repair status")]
pub struct Start {
    /// Only the tables of this keyspace
    #[arg(long, value_name = "KS", conflicts_with = "table", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    keyspace: Option<String>,
    /// Only this table
    #[arg(long, value_name = "KS.TABLE")]
    table: Option<TableName>,
    /// Only the replicas in these regions, separated by commas
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    /// How to prove equality
    #[arg(long, value_enum, default_value = "audit")]
    mode: Mode,
    /// Compare only the rows written or deleted since each vnode's last proof
    #[arg(long)]
    incremental: bool,
    /// Find differences without healing them
    #[arg(long)]
    dry_run: bool,
    /// Wait for the job to end, and print its report
    #[arg(long)]
    wait: bool,
    /// An idempotency key: if a listed job has it, that job is used instead of a new one
    #[arg(long = "job-key", value_name = "KEY")]
    job_key: Option<String>,
    /// How long to wait for a replica that is down, failing or behind [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    give_up_after: Option<u32>,
}

/// A job that may be left out.
#[derive(Debug, Args)]
pub struct Newest {
    /// The job's ID [default: the newest job, with the other jobs of its night if the schedule started it]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    job: Option<u64>,
}

/// A job.
#[derive(Debug, Args)]
pub struct Named {
    /// The job's ID
    job: u64,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Mode {
    /// Check by mutation IDs that every replica has every write; reads no data
    Reconcile,
    /// Compare the data by hash trees, and heal the rows that differ
    Audit,
}

impl Mode {
    fn number(self) -> i32 {
        match self {
            Mode::Reconcile => RepairMode::Reconcile.into(),
            Mode::Audit => RepairMode::Audit.into(),
        }
    }
}

impl RepairCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let job = match self {
            RepairCommand::Start(start) => return start.run(global).await,
            RepairCommand::Schedule(schedule) => return schedule.run(global).await,
            RepairCommand::List => {
                let jobs = global.connect_for_status().await?.list_repairs().await?;
                let as_json = || json!({ "jobs": jobs.iter().map(report::as_json).collect::<Vec<_>>() }).to_string();
                return output::line(&if global.json { as_json() } else { report::list(&jobs) });
            }
            RepairCommand::Watch(Newest { job: id }) => {
                let client = global.connect().await?;
                let job = client.repair_status(id.unwrap_or(0)).await?;
                if id.is_none() && job.scheduled {
                    return follow_night(&client, Night::fetch(&client, job).await?, global).await;
                }
                return follow(&client, job, true, global).await;
            }
            RepairCommand::Status(Newest { job: id }) => {
                let client = global.connect_for_status().await?;
                let job = client.repair_status(id.unwrap_or(0)).await?;
                if id.is_none() && job.scheduled {
                    return show_night(&Night::fetch(&client, job).await?, global);
                }
                job
            }
            RepairCommand::Pause(Named { job }) => global.connect().await?.pause_repair(job).await?,
            RepairCommand::Resume(Named { job }) => global.connect().await?.resume_repair(job).await?,
            RepairCommand::Cancel(Named { job }) => global.connect().await?.cancel_repair(job).await?,
        };
        show(&job, global)
    }
}

impl Start {
    async fn run(self, global: &Global) -> Result<()> {
        let (keyspace, table) = match self.table {
            Some(TableName { keyspace, table }) => (keyspace, table),
            None => (self.keyspace.unwrap_or_default(), String::new()),
        };

        let parameters = StartRepairRequest {
            key: self.job_key.unwrap_or_default(),
            keyspace,
            table,
            regions: self.regions,
            mode: self.mode.number(),
            dry_run: self.dry_run,
            incremental: self.incremental,
            give_up_after_s: self.give_up_after.unwrap_or(0),
        };

        let client = global.connect().await?;
        let started = client.start_repair(parameters).await?;
        let job = started.job.unwrap_or_default();
        let id = job.id;
        let verb = if started.created { "started" } else { "this key belongs to" };
        match (self.wait, global.json) {
            (false, true) => show(&job, global),
            (false, false) => {
                output::line(&format!("{verb} repair job {id}; follow it with `trefoil repair watch {id}`"))
            }
            (true, is_json) => {
                if !is_json {
                    output::note(&format!("{verb} repair job {id}"));
                }
                follow(&client, job, false, global).await
            }
        }
    }
}

fn show(job: &RepairJob, global: &Global) -> Result<()> {
    output::line(&if global.json { report::as_json(job).to_string() } else { report::as_text(job) })
}

fn show_night(night: &Night, global: &Global) -> Result<()> {
    output::line(&if global.json { night.as_json().to_string() } else { night.as_text() })
}

/// Waits for the end of a job, and prints its report. Fails unless it is proven.
async fn follow(client: &Client, job: RepairJob, prints_updates: bool, global: &Global) -> Result<()> {
    let job = await_end(client, job, prints_updates, global).await?;
    let shown = show(&job, global);
    if report::is_proven(&job) { shown } else { Err(not_proven(&job)) }
}

/// Like `follow`, but for all jobs of a night.
async fn follow_night(client: &Client, mut night: Night, global: &Global) -> Result<()> {
    for job in night.earlier.iter_mut().chain([&mut night.newest]) {
        if job.ended_at_us.is_none() && !global.json {
            output::note(&format!("following repair job {}", job.id));
        }
        *job = await_end(client, job.clone(), true, global).await?;
    }

    let shown = show_night(&night, global);
    night.unproven().map_or(shown, |job| Err(not_proven(job)))
}

/// Waits for the end of a job, across failures of nodes. With `prints_updates`, each update is a line of output.
async fn await_end(client: &Client, mut job: RepairJob, prints_updates: bool, global: &Global) -> Result<RepairJob> {
    let bar = Progress::vnodes();
    let mut retry = PollRetry::of_known_job();
    let mut noted = String::new();
    let reconnecting = |reason: &str| bar.note(&format!("cannot watch the job; retrying: {reason}"));

    while job.ended_at_us.is_none() {
        let mut updates = retry.answer(client.watch_repair(job.id).await, reconnecting)?;
        while let Some(stream) = &mut updates
            && let Some(Some(update)) = retry.answer(stream.try_next().await, reconnecting)?
        {
            job = update;
            bar.steps_done(job.vnodes_checked, job.vnodes);
            if job.ended_at_us.is_some() {
                break;
            }

            let waiting = report::waiting(&job);
            if prints_updates {
                let line = if global.json { report::as_json(&job).to_string() } else { report::progress(&job) };
                // A closed pipe must not turn into exit code 0.
                bar.suspend(|| output::line(&line)).map_err(|_| not_proven(&job))?;
            } else if !global.json && !waiting.is_empty() && waiting != noted {
                bar.note(&waiting);
            }
            noted = waiting;
        }

        if job.ended_at_us.is_none() {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    bar.clear();
    Ok(job)
}

fn not_proven(job: &RepairJob) -> Error {
    Error::Repair { job: job.id, reason: report::verdict(job) }
}
