//! `trefoil upgrade`: shows and finishes a rolling upgrade.

use clap::Subcommand;
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{FinishUpgradeResponse, NodeBuild, NodeUpgrade, UpgradeStatus};

use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align};

/// The subcommands of `trefoil upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the cluster level, and which nodes are upgraded
    #[command(after_help = "\
`supports` is the highest cluster level of a node's build. `needs` is the level that a build must
support to open the node's data directory.

Examples:
  trefoil upgrade status
  trefoil upgrade status --json")]
    Status,
    /// Raise the cluster level once all nodes are upgraded; no node can be rolled back afterwards
    #[command(after_help = "\
Changes nothing while a node runs an older build or does not answer. If it is interrupted, run it
again. docs/upgrading.md describes the procedure.

Examples:
  trefoil upgrade finish")]
    Finish {
        /// Finish without these dead nodes; each must be upgraded before it can rejoin
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        down: Vec<u32>,
    },
}

impl UpgradeCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let text = match self {
            UpgradeCommand::Status => {
                let status = global.connect_for_status().await?.upgrade_status().await?;
                if global.json { as_json(&status).to_string() } else { show(&status) }
            }
            UpgradeCommand::Finish { down } => {
                let done = global.connect().await?.finish_upgrade(&down).await?;
                let as_json = json!({ "level": done.level, "raised": done.raised, "left_out": done.left_out });
                if global.json { as_json.to_string() } else { finished(&done) }
            }
        };
        output::line(&text)
    }
}

fn show(status: &UpgradeStatus) -> String {
    let columns =
        [("node", Align::Right), ("version", Align::Left), ("supports", Align::Right), ("needs", Align::Right)];
    let row = |node: &NodeUpgrade| match &node.build {
        Some(NodeBuild { version, level_max, level_pinned }) => {
            vec![node.node.to_string(), version.clone(), level_max.to_string(), level_pinned.to_string()]
        }
        None => vec![node.node.to_string(), "no answer".to_owned(), "-".to_owned(), "-".to_owned()],
    };
    let table = output::table(&columns, status.nodes.iter().map(row).collect());
    format!("cluster level {}\n\n{table}\n\n{}", status.level, next_steps(status).join("\n"))
}

/// The nodes whose build meets the condition. The build is `None` for a node that did not answer.
fn nodes_where(status: &UpgradeStatus, condition: impl Fn(Option<&NodeBuild>) -> bool) -> Vec<u32> {
    status.nodes.iter().filter(|node| condition(node.build.as_ref())).map(|node| node.node).collect()
}

fn next_steps(status: &UpgradeStatus) -> Vec<String> {
    if status.level >= status.level_max {
        return vec!["no upgrade is in progress".to_owned()];
    }

    let old = nodes_where(status, |build| build.is_some_and(|build| build.level_max < status.level_max));
    let silent = nodes_where(status, |build| build.is_none());
    let pinned = nodes_where(status, |build| build.is_some_and(|build| build.level_pinned > status.level));

    let mut lines = Vec::new();
    if !old.is_empty() {
        lines.push(format!("still to upgrade: {}", output::nodes(&old)));
    }
    if !silent.is_empty() {
        lines.push(format!("no answer from {}", output::nodes(&silent)));
    }
    if lines.is_empty() {
        lines.push(format!("all nodes support level {}; run `trefoil upgrade finish`", status.level_max));
    }
    if !pinned.is_empty() {
        lines.push(format!("`trefoil upgrade finish` has begun, so {} cannot be rolled back", output::nodes(&pinned)));
    }
    lines
}

fn as_json(status: &UpgradeStatus) -> Json {
    let node = |NodeUpgrade { node, build }: &NodeUpgrade| {
        json!({
            "node": node,
            "version": build.as_ref().map(|build| &build.version),
            "level_max": build.as_ref().map(|build| build.level_max),
            "level_pinned": build.as_ref().map(|build| build.level_pinned),
        })
    };
    let nodes: Vec<Json> = status.nodes.iter().map(node).collect();
    json!({ "level": status.level, "level_max": status.level_max, "nodes": nodes })
}

fn finished(FinishUpgradeResponse { level, raised, left_out }: &FinishUpgradeResponse) -> String {
    let mut text = format!("the cluster is {} at level {level}", if *raised { "now" } else { "already" });
    if !left_out.is_empty() {
        text += &format!("\nleft out, and refused until upgraded: {}", output::nodes(left_out));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice at `level` for nodes with these highest and pinned levels.
    fn steps(level: u32, builds: &[Option<(u32, u32)>]) -> Vec<String> {
        let build = |(level_max, level_pinned)| NodeBuild { version: "0.1.0".into(), level_max, level_pinned };
        let nodes = builds.iter().zip(1..).map(|(levels, node)| NodeUpgrade { node, build: levels.map(build) });
        next_steps(&UpgradeStatus { level, level_max: 2, nodes: nodes.collect() })
    }

    #[test]
    fn the_next_step_follows_from_the_nodes() {
        assert_eq!(
            steps(1, &[Some((2, 1)), Some((1, 1)), None]),
            ["still to upgrade: node 2", "no answer from node 3"]
        );
        let interrupted = [
            "all nodes support level 2; run `trefoil upgrade finish`",
            "`trefoil upgrade finish` has begun, so node 1 cannot be rolled back",
        ];
        assert_eq!(steps(1, &[Some((2, 2)), Some((2, 1))]), interrupted);
        assert_eq!(steps(2, &[Some((2, 2)), None]), ["no upgrade is in progress"]);
    }
}
