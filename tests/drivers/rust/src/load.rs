//! The load generator. It reads one job per line of its input, and prints one line of results for each, all in JSON.
//!
//! Its connections last across jobs, so that the servers' CPU time during a job is that of the job's requests.

mod pace;
mod script;
mod tally;
mod texts;
mod wide;
mod workload;

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use scylla::policies::retry::FallthroughRetryPolicy;
use scylla::statement::{Consistency, SerialConsistency};
use serde::Deserialize;
use tokio::task::LocalSet;

use crate::{Result, session};
use pace::Pace;
use script::{Script, Source};
use workload::{Kind, Table, Workload};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Job {
    /// Counts the nodes that the driver is connected to.
    CountNodes {},
    /// Sets the consistency level of all later jobs, instead of QUORUM.
    Consistency(Level),
    /// Runs one statement, and waits for schema agreement.
    Execute(String),
    /// Writes every key once.
    Fill { table: Table, in_flight: usize },
    /// Times operations of one kind.
    Measure { table: Table, kind: Kind, pace: Pace, seconds: f64 },
    /// Times operations at a fixed rate until the next line of input, which is no job.
    Sustain { table: Table, kind: Kind, rate: u32 },
    /// Sends the requests of a file: repeatedly for `seconds`, or else each once.
    Script { source: Source, in_flight: usize, seconds: Option<f64> },
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Level {
    All,
    LocalQuorum,
}

/// Connects from the address `from`. Without authentication, each address is a tenant.
pub(crate) async fn run(host: &str, port: &str, from: Option<&str>) -> Result<()> {
    // Without retries, every failed request is counted.
    let no_retries = Arc::new(FallthroughRetryPolicy);
    let builder = session(host, port, |profile| {
        profile
            .consistency(Consistency::Quorum)
            .serial_consistency(Some(SerialConsistency::Serial))
            .retry_policy(no_retries)
    });
    let from = from.map(str::parse::<IpAddr>).transpose()?;
    let session = Rc::new(builder.local_ip_address(from).build().await?);
    while let Some(line) = next_line().await? {
        let answer = match serde_json::from_str(&line)? {
            Job::CountNodes {} => {
                session.refresh_metadata().await?;
                session.get_cluster_state().get_nodes_info().iter().filter(|node| node.is_connected()).count().into()
            }
            Job::Consistency(level) => {
                let consistency = match level {
                    Level::All => Consistency::All,
                    Level::LocalQuorum => Consistency::LocalQuorum,
                };
                let mut handle = session.get_default_execution_profile_handle().clone();
                let profile = handle.pointee_to_builder().consistency(consistency).build();
                handle.map_to_another_profile(profile);
                serde_json::json!({})
            }
            Job::Execute(text) => {
                session.query_unpaged(text, ()).await?;
                serde_json::json!({})
            }
            Job::Fill { table, in_flight } => {
                let workload = Workload::prepare(session.clone(), table, Kind::Write).await?;
                LocalSet::new().run_until(pace::fill(workload, in_flight)).await?.into_json()
            }
            Job::Measure { table, kind, pace, seconds } => {
                let workload = Workload::prepare(session.clone(), table, kind).await?;
                let duration = Duration::try_from_secs_f64(seconds)?;
                LocalSet::new().run_until(pace.measure(workload, duration)).await?.into_json()
            }
            Job::Sustain { table, kind, rate } => {
                let workload = Workload::prepare(session.clone(), table, kind).await?;
                let line = tokio::task::spawn_blocking(|| io::stdin().lines().next());
                let load = pace::open_loop(workload, rate, Duration::MAX, || line.is_finished());
                LocalSet::new().run_until(load).await?.into_json()
            }
            Job::Script { source, in_flight, seconds } => {
                let script = Script::prepare(session.clone(), source).await?;
                let tasks = LocalSet::new();
                let tally = match seconds.map(Duration::try_from_secs_f64).transpose()? {
                    Some(time) => tasks.run_until(Pace::InFlight(in_flight).measure(script.clone(), time)).await?,
                    None => tasks.run_until(pace::fill(script.clone(), in_flight)).await?,
                };

                let mut answer = tally.into_json();
                answer["recall"] = script.recall().into();
                answer
            }
        };
        println!("{answer}");
    }
    Ok(())
}

/// Reads on another thread, so that the driver can answer events and send keepalives meanwhile.
async fn next_line() -> Result<Option<String>> {
    Ok(tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?)
}
