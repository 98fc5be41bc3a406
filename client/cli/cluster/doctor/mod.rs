//! `trefoil doctor`: checks this host and a running cluster, and says what to correct.

mod bundle;
mod cluster;
mod finding;
mod host;
mod redact;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};
use bundle::{Bundle, Missing};
use finding::{Finding, Severity};

/// The directories that the package uses.
const DATA_DIRECTORY: &str = "/var/lib/trefoil";
const TLS_DIRECTORY: &str = "/etc/trefoil/tls";

/// Arguments of `trefoil doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
On this host it checks clock synchronization, the limit on open files, the disk and certificates. In
the cluster it checks each node's state, version, clock, limit on open files, disk and certificate,
the backup bucket, and the settings that must agree. The exit code is 1 if a check failed; warnings
do not change it. A bundle is written in either case.

Examples:
  trefoil doctor
  trefoil doctor --bundle support.jsonl.gz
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
    /// Also write the findings and all nodes' status, settings, events and metrics to this file, without secrets or
    /// row data: JSON Lines, compressed if the name ends in .gz
    #[arg(long, value_name = "FILE", conflicts_with = "host_only")]
    bundle: Option<PathBuf>,
}

impl Doctor {
    /// Runs the checks and prints a line for each.
    pub async fn run(self, global: &Global) -> Result<()> {
        let bundle = self.bundle.as_deref().map(Bundle::create).transpose()?;

        let mut findings = Vec::new();
        if !self.cluster_only {
            findings.extend(self.check_host(global));
        }
        if !self.host_only {
            findings.extend(cluster::check(global).await);
        }

        let is_shown = bundle.as_ref().is_none_or(Bundle::is_file);
        let mut missing = None;
        if let Some(bundle) = bundle {
            missing = Some(bundle.collect(as_json(&findings), global).await?);
        }
        if is_shown {
            show(&findings, missing.as_deref(), global)?;
        }

        match findings.iter().filter(|finding| finding.severity == Severity::Failed).count() {
            0 => Ok(()),
            failed => Err(Error::Faults(failed)),
        }
    }

    fn check_host(&self, global: &Global) -> Vec<Finding> {
        let data = Path::new(DATA_DIRECTORY);
        let tls = Path::new(TLS_DIRECTORY);
        let data = self.data_dir.as_deref().or(data.exists().then_some(data));
        let tls = self.node_tls_dir.as_deref().or(tls.join("tls.crt").exists().then_some(tls));

        let mut findings = vec![host::clock(), host::descriptors()];
        findings.extend(data.into_iter().flat_map(host::disk));
        findings
            .extend([tls, global.credentials.tls_dir.as_deref()].into_iter().flatten().flat_map(host::certificates));
        findings
    }
}

fn as_json(findings: &[Finding]) -> Json {
    let one = |Finding { check, subject, severity, message }: &Finding| {
        json!({
            "check": check, "subject": subject, "result": severity.name(), "message": message,
        })
    };
    findings.iter().map(one).collect()
}

/// Prints the findings. `missing` lists the parts that the bundle lacks, if one was written.
fn show(findings: &[Finding], missing: Option<&[Missing]>, global: &Global) -> Result<()> {
    if global.json {
        let mut json = json!({ "findings": as_json(findings) });
        if let Some(missing) = missing {
            json["bundle_missing"] = missing.iter().map(Missing::as_json).collect();
        }
        return output::line(&json.to_string());
    }

    let row = |Finding { check, subject, severity, message }: &Finding| {
        vec![severity.name().to_owned(), subject.clone(), (*check).to_owned(), message.clone()]
    };
    let columns = ["result", "where", "check", "finding"].map(|name| (name, Align::Left));
    output::line(&output::table(&columns, findings.iter().map(row).collect()))?;

    if let Some(missing) = missing {
        for missing in missing {
            output::note(&missing.describe());
        }
        output::note("wrote the bundle; it names keyspaces, tables, roles and addresses");
    }
    Ok(())
}
