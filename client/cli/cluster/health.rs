//! `trefoil health`: asks one node's `/healthz`, for probes in images that have no HTTP client.

mod request;

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::transport::Uri;

use crate::connection::global::{DEFAULT_ENDPOINT, Global};
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

use request::{Answer, Failure, Target};

/// The default HTTP port.
const PORT: u16 = 9442;

/// The pause between two attempts of `--wait`.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Arguments of `trefoil health`.
#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 0 if the node serves and meets the conditions, and with 1 otherwise. It detects TLS. A node
on this machine then needs no --tls-dir: it is not verified, and is sent nothing secret.

Examples:
  trefoil health
  trefoil health quorum caught-up --wait 60")]
pub struct Health {
    /// What else the node must be
    #[arg(value_name = "CONDITION")]
    conditions: Vec<Condition>,
    /// The node's HTTP port [default: port 9442 of 127.0.0.1, or else of this host's name]
    #[arg(long, env = "TREFOIL_HEALTH_ADDRESS", value_name = "HOST:PORT", value_parser = target)]
    address: Option<Target>,
    /// Repeat the check until it passes, for at most this long
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    wait: u32,
}

/// The conditions of `/healthz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Condition {
    /// It has all writes and reaches its peers, so the next node may restart
    CaughtUp,
    /// It reaches a majority of its region's zones, so clients can use it
    Quorum,
    /// The cluster does not need it, so its machine may be removed
    Removable,
    /// It is no spare in a zone that is replacing a dead node
    Healed,
}

impl Condition {
    fn query(self) -> &'static str {
        match self {
            Condition::CaughtUp => "caught-up",
            Condition::Quorum => "quorum",
            Condition::Removable => "removable",
            Condition::Healed => "healed",
        }
    }
}

fn target(text: &str) -> Result<Target, &'static str> {
    let uri = text.parse::<Uri>().ok();
    let parsed = uri.as_ref().and_then(|uri| uri.host().zip(uri.port_u16()));
    let (host, port) = parsed.ok_or("expected a host and a port, such as 127.0.0.1:9442")?;
    Ok(Target { host: host.trim_matches(['[', ']']).to_owned(), port })
}

impl Health {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        // With --json, scripts parse stderr.
        if !global.json && self.overlooks(global.endpoints()) {
            output::note(
                "warning: TREFOIL_ENDPOINT does not choose the node that is checked, so this checks the one on this \
                 machine; give another's HTTP port with --address or TREFOIL_HEALTH_ADDRESS",
            );
        }

        let tls = global.credentials.tls()?;
        let query: Vec<&str> = self.conditions.iter().map(|condition| condition.query()).collect();
        let path = format!("/healthz?{}", query.join("&"));

        let deadline = Instant::now() + Duration::from_secs(self.wait.into());
        let outcome = loop {
            let outcome = self.ask(&path, tls.as_ref()).await;
            if outcome.as_ref().is_ok_and(|answer| answer.is_healthy) || Instant::now() >= deadline {
                break outcome;
            }
            sleep(RETRY_PAUSE).await;
        };

        let Answer { is_healthy, text } = outcome.map_err(Error::Health)?;
        let lines: Vec<&str> = text.lines().collect();
        let printed = match global.json {
            true => output::line(&json!({ "healthy": is_healthy, "lines": lines }).to_string()),
            false => lines.iter().try_for_each(|line| output::line(line)),
        };

        // A closed pipe counts as success, so it must not hide the verdict.
        if is_healthy { printed } else { Err(Error::Health("the node fails the check".to_owned())) }
    }

    /// Whether the environment names nodes, but the check goes to its default address.
    fn overlooks<'a>(&self, mut endpoints: impl Iterator<Item = &'a str>) -> bool {
        self.address.is_none() && endpoints.any(|endpoint| endpoint != DEFAULT_ENDPOINT)
    }

    async fn ask(&self, path: &str, tls: Option<&trefoil_driver::Tls>) -> Result<Answer, String> {
        if let Some(target) = &self.address {
            return target.get(path, tls).await.map_err(|failure| failure.explain(target));
        }

        let loopback = Target { host: "127.0.0.1".to_owned(), port: PORT };
        let refusal = match loopback.get(path, tls).await {
            Err(failure @ Failure::Connect(_)) => failure.explain(&loopback),
            outcome => return outcome.map_err(|failure| failure.explain(&loopback)),
        };

        // A node that has joined listens on the address of its host.
        let Ok(name) = std::fs::read_to_string("/proc/sys/kernel/hostname") else { return Err(refusal) };
        let own = Target { host: name.trim().to_owned(), port: PORT };
        own.get(path, tls).await.map_err(|failure| match failure {
            Failure::Connect(_) => refusal,
            failure => failure.explain(&own),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_overlooked_unless_an_address_names_the_node() {
        let overlooks = |address: Option<&str>, endpoint| {
            let address = address.and_then(|text| target(text).ok());
            Health { conditions: Vec::new(), address, wait: 0 }.overlooks([endpoint].into_iter())
        };
        assert!(overlooks(None, "db1:9440"));
        assert!(!overlooks(None, DEFAULT_ENDPOINT));
        assert!(!overlooks(Some("db1:9442"), "db1:9440"));
    }
}
