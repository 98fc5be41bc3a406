//! `trefoil rebuild`: vnodes that await a rebuild, and why it does not proceed.

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{FailingVnodes, NodeRebuild, RebuildAction, VnodeRun, WaitingVnodes};

use super::error::{Error, Result};
use super::{Global, output};

/// Shows vnodes that await a rebuild and why it does not proceed, or rebuilds them from the replicas that are left.
#[derive(Debug, Args)]
pub struct Rebuild {
    /// Only those of this node; may be given more than once
    #[arg(long, value_name = "ID")]
    node: Vec<u32>,
    /// Only those of this keyspace
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
    /// Go on with what is left of them: what only the missing replicas had is lost for good
    #[arg(long)]
    accept_loss: bool,
    /// Do not ask
    #[arg(long, short, requires = "accept_loss")]
    yes: bool,
}

impl Rebuild {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let keyspace = self.keyspace.as_deref().unwrap_or_default();
        let mut nodes = client.rebuild(RebuildAction::Unspecified, &self.node, keyspace).await?;
        let may_go_on = |waiting: &WaitingVnodes| waiting.found > 0 && !waiting.accepted;
        if self.accept_loss && nodes.iter().flat_map(|node| &node.waiting).any(may_go_on) {
            if !self.yes {
                show(&nodes)?;
                output::line(MEANING)?;
                output::confirm(
                    "Accept the loss?",
                    "nobody can be asked here; look at `trefoil rebuild`, then add --yes",
                )?;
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

/// What is accepted.
const MEANING: &str = "
To accept the loss means that these vnodes are rebuilt from the replicas that are left. Writes that only the missing ones had are gone for
good, acknowledged ones too, and what only they knew to be deleted may show again. Do it only if they never come back.";

fn show(nodes: &[NodeRebuild]) -> Result<()> {
    nodes.iter().flat_map(lines).try_for_each(|line| output::line(&line))
}

fn lines(rebuild: &NodeRebuild) -> Vec<String> {
    let NodeRebuild { node, error, waiting, failing, withdrawn } = rebuild;
    if !error.is_empty() {
        return vec![format!("node {node}: {error}")];
    }
    let failed = failing.iter().map(|FailingVnodes { keyspace, vnodes, reason, attempts }| {
        let which = named(*node, keyspace, vnodes);
        format!("{which} are not rebuilt after {attempts} attempts, and are retried: {reason}")
    });
    let lines: Vec<String> = waiting.iter().map(|waiting| shown(*node, waiting)).chain(failed).collect();
    match (lines.is_empty(), withdrawn) {
        (true, 0) => vec![format!("node {node}: nothing waits for other replicas")],
        (true, _) => vec![format!("node {node}: {withdrawn} vnodes are being rebuilt")],
        (false, _) => lines,
    }
}

fn named(node: u32, keyspace: &str, vnodes: &[VnodeRun]) -> String {
    let count: u32 = vnodes.iter().map(|run| run.last - run.first + 1).sum();
    let runs = vnodes.iter().map(|run| match run.last - run.first {
        0 => run.first.to_string(),
        _ => format!("{}-{}", run.first, run.last),
    });
    format!("node {node}: {keyspace}: {count} vnodes ({})", runs.collect::<Vec<_>>().join(", "))
}

fn shown(node: u32, waiting: &WaitingVnodes) -> String {
    let WaitingVnodes { keyspace, vnodes, needed, found, why_not, accepted } = waiting;
    let what = named(node, keyspace, vnodes);
    match (accepted, found) {
        (true, _) => format!("{what} are rebuilt from the {found} other replicas that are left: {why_not}"),
        (false, 0) => format!("{what} cannot be rebuilt, no other replica has them: {why_not}. A backup may"),
        (false, _) => format!("{what} wait: {needed} other replicas are needed and {found} can give them: {why_not}"),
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
    json!({ "node": node.node, "error": null, "waiting": waiting, "failing": failing, "withdrawn": node.withdrawn })
}
