//! `trefoil doctor`: checks this host and a running cluster, and says what to correct.

mod cluster;
mod finding;
mod host;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::cli::connection::global::Global;
use crate::cli::terminal::error::{Error, Result};
use crate::cli::terminal::output::{self, Align};
use finding::{Finding, Severity};

/// The directories that the package uses.
const DATA_DIRECTORY: &str = "/var/lib/trefoil";
const TLS_DIRECTORY: &str = "/etc/trefoil/tls";

/// Arguments of `trefoil doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
On this host it checks clock synchronization, the limit on open files, the disk and certificates. In
the cluster it checks each node's state, version, clock, limit on open files, disk and certificate,
and the backup bucket. The exit code is 1 if a check failed; warnings do not change it.

Examples:
  trefoil doctor
  trefoil doctor --host-only --data-dir .")]
pub struct Doctor {
    /// Check only this host, for example before its node first starts
    #[arg(long)]
    host_only: bool,
    /// Check only the cluster
    #[arg(long, conflicts_with_all = ["host_only", "data_dir", "node_tls_dir"])]
    cluster_only: bool,
    /// The data directory of this host's node [default: /var/lib/trefoil, if it exists]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The directory with the certificates of this host's node [default: /etc/trefoil/tls, if it has any]
    #[arg(long, value_name = "DIR")]
    node_tls_dir: Option<PathBuf>,
}

impl Doctor {
    /// Runs the checks and prints a line for each.
    pub async fn run(self, global: &Global) -> Result<()> {
        let mut findings = Vec::new();
        if !self.cluster_only {
            findings.extend(self.check_host(global));
        }
        if !self.host_only {
            findings.extend(cluster::check(global).await);
        }
        show(&findings, global)?;
        match findings.iter().filter(|finding| finding.severity == Severity::Failed).count() {
            0 => Ok(()),
            failed => Err(Error::Faults(failed)),
        }
    }

    fn check_host(&self, global: &Global) -> Vec<Finding> {
        let (data, tls) = (Path::new(DATA_DIRECTORY), Path::new(TLS_DIRECTORY));
        let data = self.data_dir.as_deref().or(data.exists().then_some(data));
        let tls = self.node_tls_dir.as_deref().or(tls.join("tls.crt").exists().then_some(tls));
        let mut findings = vec![host::clock(), host::descriptors()];
        findings.extend(data.into_iter().flat_map(host::disk));
        findings
            .extend([tls, global.credentials.tls_dir.as_deref()].into_iter().flatten().flat_map(host::certificates));
        findings
    }
}

fn show(findings: &[Finding], global: &Global) -> Result<()> {
    if global.json {
        let as_json = |Finding { check, subject, severity, message }: &Finding| json!({ "check": check, "subject": subject, "result": severity.name(), "message": message });
        return output::line(&json!({ "findings": findings.iter().map(as_json).collect::<Vec<_>>() }).to_string());
    }
    let row = |Finding { check, subject, severity, message }: &Finding| {
        vec![severity.name().to_owned(), subject.clone(), (*check).to_owned(), message.clone()]
    };
    let columns = ["result", "where", "check", "finding"].map(|name| (name, Align::Left));
    output::line(&output::table(&columns, findings.iter().map(row).collect()))
}
