//! `trefoil rebuild`: vnodes that await a rebuild, and why it does not proceed.

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{FailingVnodes, NodeRebuild, RebuildAction, VnodeRun, WaitingVnodes};

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};

/// Arguments of `trefoil rebuild`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node that has lost data rebuilds it from other replicas automatically. This command shows the
vnodes whose rebuild is blocked by too few replicas, or keeps failing. Read docs/recovery.md before
using --accept-loss.

Examples:
  trefoil rebuild
  trefoil rebuild --accept-loss --node 2 --keyspace demo")]
pub struct Rebuild {
    /// Only this node; may be repeated
    #[arg(long, value_name = "ID")]
    node: Vec<u32>,
    /// Only this keyspace
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
    /// Rebuild from the remaining replicas; writes that only the missing replicas held are lost permanently
    #[arg(long)]
    accept_loss: bool,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "accept_loss")]
    yes: bool,
}

impl Rebuild {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = if self.accept_loss { global.connect().await? } else { global.connect_for_status().await? };
        let keyspace = self.keyspace.as_deref().unwrap_or_default();
        let mut nodes = client.rebuild(RebuildAction::Unspecified, &self.node, keyspace).await?;

        let may_go_on = |waiting: &WaitingVnodes| (waiting.found > 0 || waiting.needed == 0) && !waiting.accepted;
        let is_blocked = nodes.iter().flat_map(|node| &node.waiting).any(may_go_on);
        if self.accept_loss && (is_blocked || nodes.iter().any(|node| !node.losses.is_empty())) {
            if !self.yes {
                show(&nodes)?;
                if is_blocked {
                    output::line(MEANING)?;
                }
                output::confirm("Accept the loss?")?;
            }
            nodes = client.rebuild(RebuildAction::AcceptLoss, &self.node, keyspace).await?;
        }

        if global.json {
            nodes.iter().try_for_each(|node| output::line(&as_json(node).to_string()))?;
        } else {
            show(&nodes)?;
        }

        let failed = nodes.iter().filter(|node| !node.error.is_empty()).count();
        if failed > 0 { Err(Error::Nodes { failed, asked: nodes.len() }) } else { Ok(()) }
    }
}

/// Shown before the confirmation prompt.
const MEANING: &str = "
These vnodes will be rebuilt from the remaining replicas. Writes that only the missing replicas held are lost
permanently, even if acknowledged, and deleted data may reappear. Accept only if those replicas will never return.";

fn show(nodes: &[NodeRebuild]) -> Result<()> {
    nodes.iter().flat_map(lines).try_for_each(|line| output::line(&line))
}

fn lines(rebuild: &NodeRebuild) -> Vec<String> {
    let NodeRebuild { node, error, waiting, failing, withdrawn, losses } = rebuild;
    if !error.is_empty() {
        return vec![format!("node {node}: {error}")];
    }

    let failed = failing.iter().map(|FailingVnodes { keyspace, vnodes, reason, attempts }| {
        let which = describe_vnodes(*node, keyspace, vnodes);
        format!("{which} not rebuilt after {}, retrying: {reason}", count(attempts, "attempt"))
    });
    let lost = losses.iter().map(|loss| format!("node {node}: {loss}"));
    let lines: Vec<String> =
        waiting.iter().map(|waiting| waiting_line(*node, waiting)).chain(failed).chain(lost).collect();

    match (lines.is_empty(), withdrawn) {
        (true, 0) => vec![format!("node {node}: no vnodes await a rebuild")],
        (true, _) => vec![format!("node {node}: rebuilding {}", count(withdrawn, "vnode"))],
        (false, _) => lines,
    }
}

fn describe_vnodes(node: u32, keyspace: &str, vnodes: &[VnodeRun]) -> String {
    let total: u32 = vnodes.iter().map(|run| run.last - run.first + 1).sum();
    let runs = vnodes.iter().map(|run| match run.last - run.first {
        0 => run.first.to_string(),
        _ => format!("{}-{}", run.first, run.last),
    });
    format!("node {node}: {keyspace}: {} ({})", count(total, "vnode"), runs.collect::<Vec<_>>().join(", "))
}

fn waiting_line(node: u32, waiting: &WaitingVnodes) -> String {
    let WaitingVnodes { keyspace, vnodes, needed, found, why_not, accepted } = waiting;
    let what = describe_vnodes(node, keyspace, vnodes);
    match (accepted, found) {
        (false, 0) if *needed == 0 => format!("{what} lost, {why_not}; --accept-loss continues without the data"),
        (true, _) => format!("{what} rebuilding from {}: {why_not}", count(found, "remaining replica")),
        (false, 0) => format!("{what} cannot be rebuilt, no other replica has the data: {why_not}; restore a backup"),
        (false, _) => format!("{what} blocked, {found} of {needed} required replicas available: {why_not}"),
    }
}

fn as_json(node: &NodeRebuild) -> Json {
    if !node.error.is_empty() {
        return json!({ "node": node.node, "error": node.error });
    }

    let waiting = node.waiting.iter().map(|waiting| {
        json!({
            "keyspace": waiting.keyspace,
            "vnodes": waiting.vnodes.iter().map(|run| [run.first, run.last]).collect::<Vec<_>>(),
            "needed": waiting.needed,
            "found": waiting.found,
            "why_not": waiting.why_not,
            "accepted": waiting.accepted,
        })
    });
    let failing = node.failing.iter().map(|failing| {
        json!({
            "keyspace": failing.keyspace,
            "vnodes": failing.vnodes.iter().map(|run| [run.first, run.last]).collect::<Vec<_>>(),
            "reason": failing.reason,
            "attempts": failing.attempts,
        })
    });

    let (waiting, failing): (Vec<_>, Vec<_>) = (waiting.collect(), failing.collect());
    let mut all = json!({ "node": node.node, "error": null, "waiting": waiting, "failing": failing, "withdrawn": node.withdrawn });
    if !node.losses.is_empty() {
        all["losses"] = json!(node.losses);
    }
    all
}
