//! Programs on the released `scylla` driver: the driver test, and the load generator of the benchmark.

mod check;
mod load;

use std::process::ExitCode;
use std::time::Duration;

use scylla::client::execution_profile::{ExecutionProfile, ExecutionProfileBuilder};
use scylla::client::session_builder::SessionBuilder;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A stalled machine must not look like a failed request.
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["check", host, port, name] => check::run(host, port, name).await,
        ["load", host, port] => load::run(host, port, None).await,
        ["load", host, port, from] => load::run(host, port, Some(from)).await,
        _ => Err("usage: trefoil-drivers check HOST PORT NAME | trefoil-drivers load HOST PORT [FROM]".into()),
    };
    result.map_or_else(
        |error| {
            eprintln!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// A token-aware session in the data center `local`. `configure` adds to its execution profile.
fn session(
    host: &str,
    port: &str,
    configure: impl FnOnce(ExecutionProfileBuilder) -> ExecutionProfileBuilder,
) -> SessionBuilder {
    let profile = configure(ExecutionProfile::builder().request_timeout(Some(TIMEOUT))).build();
    SessionBuilder::new()
        .known_node(format!("{host}:{port}"))
        .prefer_datacenter("local".to_owned())
        .connection_timeout(TIMEOUT)
        .default_execution_profile_handle(profile.into_handle())
}
