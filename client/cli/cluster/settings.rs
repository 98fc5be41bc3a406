//! `trefoil settings`: shows the effective settings of all nodes, and changes the live ones.

use clap::{Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{ChangeSettingsRequest, ReportedSetting, SettingValue, SettingsReport};

use super::asked;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::output::Align::Left;

/// Arguments of `trefoil settings`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without a command, shows each value with its source: default, derived, file, environment, flag or
cluster, each of which overrides those before it. `set` accepts the settings marked `live`.

`set` and `reset` change up to 16 settings, all or none, and name the nodes that have not confirmed
the change. The values of auth.superusers and backup.kms_key_id are numbered instead of shown.

Examples:
  trefoil settings
  trefoil settings --diff
  trefoil settings set compaction.mib_per_s=32 log.slow_ms=100
  trefoil settings compaction --node 1
  trefoil settings reset compaction.mib_per_s log.slow_ms")]
pub struct Settings {
    #[command(subcommand)]
    command: Option<SettingsCommand>,
    /// Show only the settings whose names contain this text
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// Show only the settings that differ between nodes, apart from addresses and paths
    #[arg(long)]
    diff: bool,
    /// Ask only these nodes, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node: Vec<u32>,
}

#[derive(Debug, Subcommand)]
enum SettingsCommand {
    /// Override live settings on all nodes, until they are reset
    Set {
        /// A setting and its new value, such as log.level=debug
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = assignment)]
        settings: Vec<(String, String)>,
    },
    /// Return live settings to each node's own value
    Reset {
        /// A setting, such as log.level
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as compaction.mib_per_s=32")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

impl Settings {
    /// Runs the command.
    pub async fn run(mut self, global: &Global) -> Result<()> {
        let Some(command) = self.command.take() else { return self.show(global).await };
        if self.text.is_some() || self.diff || !self.node.is_empty() {
            return Err(Error::Usage(
                "a change applies to all nodes; a text, --diff and --node only select what is shown",
            ));
        }

        let mut request = ChangeSettingsRequest::default();
        match command {
            SettingsCommand::Reset { names } => request.reset = names,
            SettingsCommand::Set { settings } => {
                for (name, value) in settings {
                    if request.set.insert(name.clone(), value).is_some() {
                        return Err(Error::Arguments(format!("{name} is named twice")));
                    }
                }
            }
        }

        change(request, global).await
    }

    async fn show(&self, global: &Global) -> Result<()> {
        let mut report = global.connect_for_status().await?.node_settings(&self.node).await?;
        if let Some(text) = self.text.as_deref().filter(|_| !report.nodes.is_empty()) {
            report.settings.retain(|setting| setting.name.contains(text));
            if report.settings.is_empty() {
                return Err(Error::Arguments(format!("no setting's name contains {text:?}; see `trefoil settings`")));
            }
        }

        report.settings.retain(|setting| setting.differs || !self.diff);
        let failed = report.missing.len();
        let answered = if report.nodes.is_empty() { Err(Error::Nodes { failed, asked: failed }) } else { Ok(()) };
        if global.json {
            return output::line(&as_json(&report).to_string()).and(answered);
        }

        asked::warn_that(report.missing.iter().map(|(node, error)| (*node, error.as_str())), "settings", "missing");
        answered?;
        if report.settings.is_empty() {
            let which = self.text.as_ref().map(|text| format!(" with {text:?} in its name")).unwrap_or_default();
            let nodes = output::count(report.nodes.len(), "node");
            return output::line(&format!("no setting{which} differs among {nodes}"));
        }

        let columns = [("setting", Left), ("value", Left), ("source", Left), ("nodes", Left), ("notes", Left)];
        let is_whole = report.missing.is_empty() && self.node.is_empty();
        let rows = report.settings.iter().flat_map(|setting| rows(setting, is_whole.then_some(report.nodes.len())));
        output::line(&output::table(&columns, rows.collect()))
    }
}

async fn change(request: ChangeSettingsRequest, global: &Global) -> Result<()> {
    let set = request.set.iter().map(|(name, value)| format!("{name} = {value} on all nodes"));
    let reset = request.reset.iter().map(|name| format!("{name}: each node uses its own value"));
    let lines: Vec<String> = set.chain(reset).collect();

    let changed = global.connect().await?.change_settings(request).await?;
    for warning in &changed.warnings {
        output::note(&format!("warning: {warning}"));
    }

    if global.json {
        return output::line(&json!({ "applied": changed.applied, "nodes_behind": changed.nodes_behind }).to_string());
    }
    if !changed.nodes_behind.is_empty() {
        let nodes = output::nodes(&changed.nodes_behind);
        output::note(&format!(
            "warning: not confirmed by {nodes}; a node applies the change when it is reachable again"
        ));
    }
    let remark = if changed.applied { "" } else { " (unchanged)" };
    lines.iter().try_for_each(|line| output::line(&format!("{line}{remark}")))
}

/// One row for each value of a setting. `all` is the number of nodes, if the whole cluster has reported.
fn rows(setting: &ReportedSetting, all: Option<usize>) -> Vec<Vec<String>> {
    let conflicts = !setting.conflict.is_empty();
    let notes = [(conflicts, "MUST AGREE"), (setting.differs && !conflicts, "differs"), (setting.live, "live")];
    let notes: Vec<&str> = notes.into_iter().filter(|(holds, _)| *holds).map(|(_, note)| note).collect();

    let row = |SettingValue { value, source, origin, nodes }: &SettingValue| {
        vec![
            setting.name.clone(),
            if value.is_empty() { "(unset)".to_owned() } else { value.clone() },
            if origin.is_empty() { source.clone() } else { format!("{source} ({origin})") },
            if all == Some(nodes.len()) { "all".to_owned() } else { ranges(nodes) },
            notes.join(", "),
        ]
    };
    setting.values.iter().map(row).collect()
}

/// Formats ascending IDs as ranges, such as "1-3,7".
fn ranges(nodes: &[u32]) -> String {
    let range = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u32::to_string).collect(),
    };
    nodes.chunk_by(|one, next| one.checked_add(1) == Some(*next)).map(range).collect::<Vec<_>>().join(",")
}

/// The output of `--json`.
pub fn as_json(report: &SettingsReport) -> Json {
    let value = |SettingValue { value, source, origin, nodes }: &SettingValue| {
        json!({
            "value": value, "source": source, "origin": origin, "nodes": nodes,
        })
    };
    let setting = |ReportedSetting { name, live, values, differs, conflict }: &ReportedSetting| {
        json!({
            "name": name, "live": live, "differs": differs, "conflict": (!conflict.is_empty()).then_some(conflict),
            "values": values.iter().map(value).collect::<Vec<_>>(),
        })
    };
    let settings: Vec<Json> = report.settings.iter().map(setting).collect();
    let missing: Vec<Json> = report.missing.iter().map(|(node, why)| json!({ "node": node, "reason": why })).collect();
    json!({ "settings": settings, "nodes": report.nodes, "missing": missing })
}
