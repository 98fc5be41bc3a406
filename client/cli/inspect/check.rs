//! `trefoil check`: checks a stopped node's data directory for corruption.

mod node_files;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_storage::store::CheckReport;

use super::offline;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};
use node_files::NodeFiles;

/// Arguments of `trefoil check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Verifies the manifest, every SSTable (including snapshots), the commit log, hints and unarchived
cluster states, and that they are consistent with each other. For metadata, clock and restore files
it verifies only checksums. It writes nothing and refuses the directory of a running node.

Each problem is printed with its file and offset. A `note` is a harmless leftover of a crash that
the next start cleans up. `not checked` names a file that was not fully verified. The exit code is 1
if there are problems, or if the directory cannot be checked.

A damaged hint file that a node has set aside counts as a problem until `trefoil hints drop`.

Examples:
  # Stop the cluster first.
  trefoil check --dir trefoil-dev/node-1/data")]
pub struct Check {
    /// The node's data directory (`node.data_dir`), or its `store` subdirectory to check only that
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

impl Check {
    /// Runs the command.
    pub fn run(self, global: &Global) -> Result<()> {
        let is_node = offline::is_node(&self.dir)?;
        // The store stays locked until everything is checked, so that no node starts meanwhile.
        let store = offline::store(&self.dir)?;
        let mut report = store.check();
        let files = if is_node { Some(node_files::check(&self.dir, &mut report)) } else { None };
        let unchecked = unchecked(&self.dir, &report, files.as_ref());

        if global.json {
            output::line(&as_json(&report, files.as_ref(), &unchecked).to_string())?;
        } else {
            print(&report, files.as_ref(), &unchecked)?;
        }
        if report.findings.is_empty() { Ok(()) } else { Err(Error::Faults(report.findings.len())) }
    }
}

/// The files that were not fully checked, so that they are not mistaken for verified ones.
fn unchecked(directory: &Path, report: &CheckReport, files: Option<&NodeFiles>) -> Vec<String> {
    let framed = files.into_iter().flat_map(|files| &files.framed);
    let framed = framed.map(|path| format!("{}: checksum is valid, contents not verified", path.display()));
    let unknown = report.unknown.iter().map(|path| format!("{}: not a Trefoil file", path.display()));
    let alone = format!("{}: hints and metadata; pass the node's data directory to check them", directory.display());
    framed.chain(unknown).chain(files.is_none().then_some(alone)).collect()
}

fn print(report: &CheckReport, files: Option<&NodeFiles>, unchecked: &[String]) -> Result<()> {
    report.findings.iter().try_for_each(|finding| output::line(&finding.to_string()))?;
    report.notes.iter().try_for_each(|note| output::line(&format!("note: {note}")))?;
    unchecked.iter().try_for_each(|unchecked| output::line(&format!("not checked: {unchecked}")))?;

    let owner = report.identity.map_or("unknown node".to_owned(), |identity| {
        format!("node {} of cluster {}", identity.node.0, identity.cluster)
    });
    let hints = files.map(|files| &files.hints);
    let hints = hints.map(|hints| format!("{}, {}; ", count(hints.hints, "hint"), output::bytes(hints.bytes)));

    output::line(&format!(
        "{owner}: {}, {}; {}; {}, {}, {}; {}{}",
        count(report.sstables, "SSTable"),
        output::bytes(report.sstable_bytes),
        count(report.snapshots, "snapshot"),
        count(report.log_segments, "log segment"),
        output::bytes(report.log_bytes),
        count(report.log_records, "record"),
        hints.unwrap_or_default(),
        if report.findings.is_empty() { "no problems found" } else { "problems found" }
    ))
}

fn as_json(report: &CheckReport, files: Option<&NodeFiles>, unchecked: &[String]) -> Json {
    let hints = files.map(|files| &files.hints);
    json!({
        "cluster": report.identity.map(|identity| identity.cluster.to_string()),
        "node": report.identity.map(|identity| identity.node.0),
        "sstables": report.sstables,
        "sstable_bytes": report.sstable_bytes,
        "snapshots": report.snapshots,
        "log_segments": report.log_segments,
        "log_bytes": report.log_bytes,
        "log_records": report.log_records,
        "hint_segments": hints.map(|hints| hints.segments),
        "hint_bytes": hints.map(|hints| hints.bytes),
        "hints": hints.map(|hints| hints.hints),
        "findings": report.findings.iter().map(offline::fault).collect::<Vec<_>>(),
        "notes": report.notes,
        "not_checked": unchecked,
    })
}
