//! The options that every command accepts.

use std::process::ExitCode;

use clap::Args;
use trefoil_driver::Consistency;

use super::credentials::Credentials;
use super::locality::Locality;
use crate::args::consistency;
use crate::terminal::error::Error;
use crate::terminal::output;

/// The first node of `trefoild dev`.
pub const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:9440";

/// Options that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Nodes to contact first, separated by commas; the others are discovered from them
    #[arg(
        long,
        global = true,
        env = "TREFOIL_ENDPOINT",
        default_value = DEFAULT_ENDPOINT,
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub endpoint: Vec<String>,
    /// Send every request to this node, to see the cluster as it does
    #[arg(long, global = true, value_name = "ID")]
    pub coordinator: Option<u32>,
    /// How long to wait for a node to start listening [default: 0 for commands that only show status, else 15]
    #[arg(long, global = true, env = "TREFOIL_CONNECT_WAIT", value_name = "SECONDS")]
    pub connect_wait: Option<u32>,
    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Consistency level: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM or EACH_QUORUM
    #[arg(
        long,
        global = true,
        default_value = "LOCAL_QUORUM",
        value_parser = consistency::parse,
        value_name = "LEVEL"
    )]
    pub consistency: Consistency,
    #[command(flatten)]
    pub locality: Locality,
    #[command(flatten)]
    pub credentials: Credentials,
}

impl Global {
    /// Prints an error, as JSON with `--json`, and returns its exit code.
    pub fn report(&self, error: &Error) -> ExitCode {
        let text = if self.json {
            let code = error.code_name();
            let mut report =
                serde_json::json!({ "error": error.to_string(), "code": code, "exit_code": error.exit_code() });
            if let Some(hazard) = error.hazard_name() {
                report["hazard"] = hazard.into();
            }
            report.to_string()
        } else {
            format!("error: {error}")
        };
        output::note(&text);
        ExitCode::from(error.exit_code())
    }
}
