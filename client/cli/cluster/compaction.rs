//! `trefoil compaction`: compaction progress and SSTable statistics of every node.

use clap::{Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{NodeCompaction, ScrubStatus, TableFiles};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, bytes, count};

/// Arguments of `trefoil compaction`.
#[derive(Debug, Args)]
#[command(after_help = "\
`pending` SSTables await compaction; `failed` ones are excluded because their compaction failed.
`read amp` is the most SSTables that a read of one partition may open. `write amp` is bytes written
per byte flushed since the node started. `space amp` estimates the size relative to a table without
duplicate rows; it does not count expired or deleted data. `scrub` is the background check of
SSTable checksums.

Examples:
  trefoil compaction
  trefoil compaction run demo.flights")]
pub struct Compaction {
    #[command(subcommand)]
    command: Option<CompactionCommand>,
}

#[derive(Debug, Subcommand)]
enum CompactionCommand {
    /// Start a major compaction of a table on every node, without waiting for it
    Run(Run),
}

#[derive(Debug, Args)]
struct Run {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
}

impl Compaction {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self.command {
            None => show(&global.connect_for_status().await?.compaction().await?, global),
            Some(CompactionCommand::Run(run)) => {
                started(&global.connect().await?.compact(&run.table.to_string()).await?, global)
            }
        }
    }
}

fn started(nodes: &[NodeCompaction], global: &Global) -> Result<()> {
    for node in nodes {
        let error = (!node.error.is_empty()).then_some(node.error.as_str());
        output::line(&match global.json {
            true => json!({ "node": node.node, "error": error }).to_string(),
            false => format!("node {}: {}", node.node, error.unwrap_or("started")),
        })?;
    }
    outcome(nodes)
}

fn show(nodes: &[NodeCompaction], global: &Global) -> Result<()> {
    if global.json {
        nodes.iter().try_for_each(|node| output::line(&node_json(node).to_string()))?;
        return outcome(nodes);
    }

    for node in nodes {
        if !node.error.is_empty() {
            output::line(&format!("node {}: {}", node.node, node.error))?;
            continue;
        }
        let files = count(node.backlog_files, "SSTable");
        let size = bytes(node.backlog_bytes);
        output::line(&format!("node {}: {} running, backlog {files}, {size}", node.node, node.running.len()))?;
        for running in &node.running {
            let percent = running.bytes_read.saturating_mul(100) / running.bytes.max(1);
            let keyspace = &running.keyspace;
            let table = &running.table;
            let files = count(running.files, "SSTable");
            output::line(&format!("  {keyspace}.{table}: {files}, {}, {percent} % read", bytes(running.bytes)))?;
        }
        node.scrub.iter().try_for_each(|scrub| output::line(&scrub_line(scrub)))?;
    }

    let columns = [
        ("node", Align::Right),
        ("table", Align::Left),
        ("sstables", Align::Right),
        ("size", Align::Right),
        ("pending", Align::Right),
        ("failed", Align::Right),
        ("read amp", Align::Right),
        ("write amp", Align::Right),
        ("space amp", Align::Right),
    ];
    let rows: Vec<_> = nodes.iter().flat_map(|node| node.tables.iter().map(|table| cells(node.node, table))).collect();
    if !rows.is_empty() {
        output::line(&output::table(&columns, rows))?;
    }
    outcome(nodes)
}

fn scrub_line(scrub: &ScrubStatus) -> String {
    let ScrubStatus { files, damaged, waiting_files, .. } = scrub;
    let read = bytes(scrub.bytes);
    let waiting = bytes(scrub.waiting_bytes);
    let files = count(files, "SSTable");
    format!("  scrub: {files} checked ({read}), {damaged} damaged, {waiting_files} pending ({waiting})")
}

fn scrub_json(scrub: &ScrubStatus) -> Json {
    json!({
        "files": scrub.files,
        "bytes": scrub.bytes,
        "damaged": scrub.damaged,
        "waiting_files": scrub.waiting_files,
        "waiting_bytes": scrub.waiting_bytes,
    })
}

fn cells(node: u32, table: &TableFiles) -> Vec<String> {
    vec![
        node.to_string(),
        format!("{}.{}", table.keyspace, table.table),
        table.files.to_string(),
        bytes(table.bytes),
        table.waiting_files.to_string(),
        table.aside_files.to_string(),
        table.read_amplification.to_string(),
        format!("{:.1}", table.write_amplification),
        format!("{:.1}", table.space_amplification),
    ]
}

fn node_json(node: &NodeCompaction) -> Json {
    if !node.error.is_empty() {
        return json!({ "node": node.node, "error": node.error });
    }
    let running = node.running.iter().map(|running| {
        json!({
            "keyspace": running.keyspace,
            "table": running.table,
            "files": running.files,
            "bytes": running.bytes,
            "bytes_read": running.bytes_read,
        })
    });
    let tables = node.tables.iter().map(|table| {
        json!({
            "keyspace": table.keyspace,
            "table": table.table,
            "files": table.files,
            "bytes": table.bytes,
            "waiting_files": table.waiting_files,
            "waiting_bytes": table.waiting_bytes,
            "aside_files": table.aside_files,
            "read_amplification": table.read_amplification,
            "write_amplification": table.write_amplification,
            "space_amplification": table.space_amplification,
        })
    });
    json!({
        "node": node.node,
        "error": null,
        "backlog_bytes": node.backlog_bytes,
        "backlog_files": node.backlog_files,
        "running": running.collect::<Vec<_>>(),
        "tables": tables.collect::<Vec<_>>(),
        "scrub": node.scrub.as_ref().map(scrub_json),
    })
}

/// An error if a node has not answered.
fn outcome(nodes: &[NodeCompaction]) -> Result<()> {
    let failed = nodes.iter().filter(|node| !node.error.is_empty()).count();
    if failed > 0 { Err(Error::Nodes { failed, asked: nodes.len() }) } else { Ok(()) }
}
