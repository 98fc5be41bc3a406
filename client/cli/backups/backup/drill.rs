//! `trefoil backup drill`: plans or runs a restore drill, or shows the latest results.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_driver::{Client, SnapshotOf};
use trefoil_proto::v1::{DrillReport, DrillStatusRequest, DrillVerdict, NodeDrill, TableDrill};
use uuid::Uuid;

use crate::args::table_name::TableName;
use crate::cluster::status::drills;
use crate::connection::global::Global;
use crate::connection::polling::PollRetry;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, bytes, count};
use crate::terminal::progress::Progress;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The command waits for a node that has started the drill until this many polls in a row got no answer from it.
const SILENT_POLLS_MAX: u32 = 30;

/// Arguments of `trefoil backup drill`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each node restores a sample of its data from the newest full backup or checkpoint and the archived
logs into scratch space, and compares it with its replica. That takes a few minutes, and continues
if this command is interrupted. The exit code is 0 only if every table is equal on every node.")]
pub struct Drill {
    /// Only the tables of this keyspace
    #[arg(long, value_name = "KS", conflicts_with = "table")]
    keyspace: Option<String>,
    /// Only this table
    #[arg(long, value_name = "KS.TABLE")]
    table: Option<TableName>,
    /// Show the samples and the budgets, and start nothing
    #[arg(long, visible_alias = "dry-run")]
    plan: bool,
    /// Show running drills and the latest results, and start nothing
    #[arg(long, conflicts_with_all = ["plan", "keyspace", "table"])]
    status: bool,
}

impl Drill {
    pub(super) async fn run(self, global: &Global) -> Result<()> {
        if self.status {
            let client = global.connect_for_status().await?;
            return show(&client.drill_status(DrillStatusRequest::default()).await?, global);
        }

        let table = self.table.map(|table| table.to_string());
        let of = match (&self.keyspace, &table) {
            (Some(keyspace), _) => SnapshotOf::Keyspace(keyspace),
            (None, Some(table)) => SnapshotOf::Table(table),
            (None, None) => SnapshotOf::All,
        };
        let client = global.connect().await?;

        if self.plan {
            return show_plan(&client.plan_drill(of).await?, global);
        }

        let report = wait(&client, client.start_drill(of).await?).await?;
        show(&report, global)?;
        let failed = report.nodes.iter().filter(|node| !node.error.is_empty() || !node.failure.is_empty()).count();
        let unproven = report.tables.iter().filter(|table| table.verdict() != DrillVerdict::Equal).count();

        let reason = match (unproven, failed) {
            (0, 0) if report.tables.is_empty() => {
                "no table was drilled: there is none, an undo is loading it, or it was dropped, truncated or \
                 rewound meanwhile"
                    .to_owned()
            }
            (0, 0) => return Ok(()),
            (0, _) => return Err(Error::Nodes { failed, asked: report.nodes.len() }),
            _ => format!("the drill did not prove {unproven} of {}", count(report.tables.len(), "table")),
        };
        Err(Error::Backup { backup: id(&report.backup).unwrap_or_default(), reason })
    }
}

fn id(bytes: &[u8]) -> Option<Uuid> {
    Uuid::from_slice(bytes).ok()
}

/// Waits for the nodes that have started the drill, and returns its results.
async fn wait(client: &Client, begun: DrillReport) -> Result<DrillReport> {
    let asked = |without_tables| DrillStatusRequest { drill: begun.drill.clone(), without_tables };
    let started: BTreeSet<u32> =
        begun.nodes.iter().filter(|node| node.error.is_empty()).map(|node| node.node).collect();
    let progress = Progress::steps();
    let mut retry = PollRetry::default();
    let mut noted = BTreeSet::new();
    let mut silent = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let answered = client.drill_status(asked(true)).await;
        let note = |reason: &str| progress.note(&format!("cannot get the progress of the drill, retrying: {reason}"));
        let Some(report) = retry.answer(answered, note).inspect_err(|_| progress.clear())? else { continue };

        let own = || report.nodes.iter().filter(|node| started.contains(&node.node));
        let running: Vec<&NodeDrill> =
            own().filter(|node| node.drill == begun.drill && !node.activity.is_empty()).collect();
        silent = if own().any(|node| !node.error.is_empty()) { silent + 1 } else { 0 };
        if running.is_empty() && !(1..SILENT_POLLS_MAX).contains(&silent) {
            break;
        }

        for node in running.iter().filter(|node| noted.insert(node.activity.clone())) {
            progress.note(&format!("drill: {}", node.activity));
        }
        let sum = |of: fn(&NodeDrill) -> u64| running.iter().copied().map(of).sum::<u64>();
        progress.steps_done(sum(|node| node.steps_done), sum(|node| node.steps));
    }

    progress.clear();
    let mut report = client.drill_status(asked(false)).await?;

    for node in &mut report.nodes {
        let refused = begun.nodes.iter().find(|first| first.node == node.node && !first.error.is_empty());
        if let Some(refused) = refused {
            *node = refused.clone();
        } else if node.error.is_empty() && (node.drill != begun.drill || !node.activity.is_empty()) {
            let error = "it has no result of this drill".to_owned();
            *node = NodeDrill { node: node.node, error, ..NodeDrill::default() };
        }
    }
    Ok(DrillReport { drill: begun.drill.clone(), backup: begun.backup.clone(), ..report })
}

fn show_plan(plan: &DrillReport, global: &Global) -> Result<()> {
    if global.json {
        return output::line(&as_json(plan).to_string());
    }

    let most = |of: fn(&NodeDrill) -> u64| bytes(plan.nodes.iter().map(of).max().unwrap_or(0));
    output::line(&format!(
        "A drill restores these samples of backup {} and its logs, and changes no data.\n\
         Each node uses up to {} of scratch space, and downloads up to {} a second.\n",
        id(&plan.backup).unwrap_or_default(),
        most(|node| node.disk_bytes),
        most(|node| node.bytes_per_s),
    ))?;

    let cells = |table: &TableDrill| vec![format!("{}.{}", table.keyspace, table.table), drills::sample(table)];
    let columns = [("table", Align::Left), ("sample", Align::Left)];
    output::line(&output::table(&columns, plan.tables.iter().map(cells).collect()))?;
    plan.nodes.iter().filter_map(node_line).try_for_each(|line| output::line(&line))
}

fn show(report: &DrillReport, global: &Global) -> Result<()> {
    if global.json {
        return output::line(&as_json(report).to_string());
    }
    if report.tables.is_empty() {
        output::line("no table has been drilled")?;
    }
    drills::show(report, usize::MAX)?;
    report.nodes.iter().filter_map(node_line).try_for_each(|line| output::line(&line))
}

/// A line for a node that is drilling or has a problem.
fn node_line(node: &NodeDrill) -> Option<String> {
    let texts = [("", &node.error), ("the drill ended early: ", &node.failure), ("drilling: ", &node.activity)];
    let (prefix, text) = texts.into_iter().find(|(_, text)| !text.is_empty())?;
    Some(format!("node {}: {prefix}{text}", node.node))
}

fn as_json(report: &DrillReport) -> Json {
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let named = |bytes: &[u8]| id(bytes).map(|id| id.to_string());
    let node = |node: &NodeDrill| {
        json!({
            "node": node.node,
            "error": text(&node.error),
            "drill": named(&node.drill),
            "activity": text(&node.activity),
            "steps": node.steps,
            "steps_done": node.steps_done,
            "started_at_us": (node.started_at_us != 0).then_some(node.started_at_us),
            "backup": named(&node.backup),
            "failure": text(&node.failure),
            "fetched_bytes": node.fetched_bytes,
            "estimated_restore_s": node.estimated_restore_s,
            "disk_bytes": (node.disk_bytes != 0).then_some(node.disk_bytes),
            "bytes_per_s": (node.bytes_per_s != 0).then_some(node.bytes_per_s),
        })
    };

    let mut json = drills::as_json(report);
    json["drill"] = json!(named(&report.drill));
    json["backup"] = json!(named(&report.backup));
    json["nodes"] = report.nodes.iter().map(node).collect();
    json
}
