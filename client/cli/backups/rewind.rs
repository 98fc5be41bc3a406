//! `trefoil rewind`: returns live tables or partitions to an earlier time.

mod partitions;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::v1::{RewindInfo, RewindPlan, RewindRequest, RewindState, TableRef};
use uuid::Uuid;

use super::live_load::{LoadOptions, show_download};
use super::restore::follow::{Found, catching_up, wait};
use super::restore::instant::{self, InstantOptions};
use super::restore::{lost_ranges, parse_time, plan_json};
use super::waiting::once_archived;
use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes, count};

/// Subcommands of `trefoil rewind`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Tables serve requests while the nodes load their earlier contents, and then switch together. The
nodes continue if this command is interrupted. `trefoil restore status` and `trefoil restore cancel`
take the ID of a rewind. See docs/restore.md.

The commands wait up to five minutes for the archive to reach their time or event.
`list` shows up to 64 running and recent rewinds, and only these can be undone.

Examples:
  trefoil rewind list")]
pub enum RewindCommand {
    /// Replace the contents of tables with those of an earlier time
    Table(Tables),
    /// Put single partitions back as they were, after a wrong DELETE or UPDATE
    Partitions(Box<partitions::RewindPartitions>),
    /// Give the tables of a rewind the contents that it replaced
    Undo(Undo),
    /// List running and recent rewinds
    List,
}

/// The arguments of `trefoil rewind table`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("when").required(true))]
pub struct Tables {
    /// The tables; they switch together
    #[arg(required = true, value_name = "KEYSPACE.TABLE")]
    tables: Vec<TableName>,
    /// Rewind to this time, inclusive: RFC 3339 (2026-03-01T12:00:00.250Z), microseconds since 1970, or '10m ago'
    #[arg(long, group = "when", value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// Rewind to just before this entry of `trefoil events`, such as a TRUNCATE
    #[arg(long, group = "when", value_name = "EVENT_ID", value_parser = NonEmptyStringValueParser::new())]
    before_event: Option<String>,
    /// Rewind to the cut of this backup
    #[arg(long, group = "when", value_name = "ID")]
    backup: Option<Uuid>,
    #[command(flatten)]
    options: RunOptions,
}

/// The arguments of `trefoil rewind undo`.
#[derive(Debug, Args)]
pub struct Undo {
    /// The rewind ID
    rewind: Uuid,
    #[command(flatten)]
    options: RunOptions,
}

/// How a rewind or an undo is run.
#[derive(Debug, Args)]
struct RunOptions {
    #[command(flatten)]
    load: LoadOptions,
    /// Require only these regions; writes that other regions acknowledge, before or after the time, may be lost
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// Run even if the archive lacks the present contents; this cannot be undone
    #[arg(long)]
    no_undo: bool,
    /// Begin without checking the bucket's objects; unknown damage may then prevent an undo, or fail reads
    #[arg(long)]
    no_check: bool,
    /// Last resort: skip the unreadable blocks of damaged objects, and report the token ranges that lose data
    #[arg(long, conflicts_with = "instant")]
    skip_damaged: bool,
    #[command(flatten)]
    opening: InstantOptions,
}

impl RewindCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            RewindCommand::Partitions(partitions) => partitions.run(global).await,
            RewindCommand::Table(Tables { tables, at, before_event, backup, options }) => {
                let table = |it: TableName| TableRef { keyspace: it.keyspace, name: it.table, ..TableRef::default() };
                let request = RewindRequest {
                    tables: tables.into_iter().map(table).collect(),
                    at_us: at,
                    before_event: before_event.unwrap_or_default(),
                    backup: backup.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default(),
                    ..RewindRequest::default()
                };
                options.run(request, global).await
            }
            RewindCommand::Undo(Undo { rewind, options }) => {
                let request = RewindRequest { undo: rewind.as_bytes().to_vec().into(), ..RewindRequest::default() };
                options.run(request, global).await
            }
            RewindCommand::List => list(&global.connect_for_status().await?.rewinds().await?, global),
        }
    }
}

impl RunOptions {
    async fn run(self, request: RewindRequest, global: &Global) -> Result<()> {
        let InstantOptions { instant, no_hold } = self.opening;
        let request = RewindRequest {
            no_undo: self.no_undo,
            no_check: self.no_check,
            from_regions: self.from_regions,
            skip_damaged: self.skip_damaged,
            bytes_per_s: self.load.bytes_per_s(),
            instant,
            no_hold,
            ..request
        };

        let client = global.connect().await?;
        if !self.load.yes {
            show_plan(once_archived(|| client.plan_rewind(request.clone())).await?, &request.before_event, global)?;
            if self.load.plan {
                return Ok(());
            }
            output::confirm("Rewind?")?;
        }

        let began = once_archived(|| client.run_rewind(request.clone())).await?;
        let rewind = uuid(&began.rewind).unwrap_or_default();
        let load = began.plan.unwrap_or_default().load.unwrap_or_default();
        self.load.warn(&load.warnings);

        let (state, text) = if self.load.no_wait {
            ("loading", format!("started; follow it with `trefoil restore status {rewind}`"))
        } else {
            let mut awaited = Vec::new();
            wait(rewind, async || poll_rewind(&client, rewind, &mut awaited).await).await?;
            catching_up(&client, rewind).await;
            let undo = if self.no_undo { String::new() } else { format!("; to undo: `trefoil rewind undo {rewind}`") };
            let tables = count(load.tables.len(), "table");
            (
                "complete",
                format!("is complete: {tables} switched to the data of {}{undo}", Stamp(load.at_us).pasteable()),
            )
        };

        output::line(&if global.json {
            json!({
                "rewind": rewind.to_string(), "state": state, "at_us": load.at_us, "warnings": load.warnings,
                "cluster": id_json(uuid(&load.cluster)), "instant": load.instant, "lost_ranges": lost_ranges::to_json(&load),
            })
            .to_string()
        } else {
            format!("rewind {rewind} {text}")
        })
    }
}

/// Polls the state of a rewind. `awaited` holds the unconfirmed nodes that were last reported to the user.
async fn poll_rewind(client: &Client, rewind: Uuid, awaited: &mut Vec<u32>) -> trefoil_driver::Result<Found> {
    let listed = client.rewinds().await?.into_iter().find(|info| uuid(&info.rewind) == Some(rewind));
    if let Some(nodes) = listed.as_ref().map(|info| &info.unconfirmed_nodes).filter(|nodes| !nodes.is_empty()) {
        if nodes != awaited {
            awaited.clone_from(nodes);
            let nodes = output::nodes(nodes);
            output::note(&format!("waiting for {nodes} to confirm the switch; writes there are discarded until then"));
        }
        return Ok(Found::UnderWay(Default::default()));
    }

    Ok(match listed.map(|info| info.state()) {
        Some(RewindState::Complete) => Found::Made,
        Some(RewindState::Loading) => Found::UnderWay(client.restores(Some(rewind)).await?.pop().unwrap_or_default()),
        // The node that has listed the rewinds may lag.
        _ => match client.latest_restore_report(rewind).await?.restores.pop() {
            Some(found) => Found::UnderWay(found),
            None => Found::Missing("the earlier contents".to_owned()),
        },
    })
}

fn show_plan(plan: RewindPlan, before_event: &str, global: &Global) -> Result<()> {
    let undoes = uuid(&plan.undoes);
    let undo_backup = uuid(&plan.undo_backup);
    let load = plan.load.unwrap_or_default();
    if global.json {
        let mut all = plan_json(&load);
        all["undoes"] = id_json(undoes);
        all["undo_backup"] = id_json(undo_backup);
        return output::line(&all.to_string());
    }

    let since = match undoes {
        Some(id) => format!("just before rewind {id}"),
        None if before_event.is_empty() => Stamp(load.at_us).pasteable(),
        None => format!("just before event {before_event}"),
    };
    output::line(&format!("as of      {since}"))?;
    let backup = uuid(&load.backup).unwrap_or_default();
    output::line(&format!("backup     {backup}, cut at {}", Stamp(load.cut_us)))?;

    load.absent.iter().try_for_each(|absent| output::line(&format!("left out   {absent}")))?;
    load.warnings.iter().try_for_each(|warning| output::line(&format!("warning    {warning}")))?;

    let rows = load
        .tables
        .iter()
        .map(|table| vec![format!("{}.{}", table.keyspace, table.name), table.files.to_string(), bytes(table.bytes)]);
    let columns = [("table", Align::Left), ("files", Align::Right), ("size", Align::Right)];
    output::line(&output::table(&columns, rows.collect()))?;

    show_download(&load)?;
    instant::show_plan(&load)?;
    output::line("discards   every later write to these tables, up to the switch; released locks may reappear")?;
    output::line("keeps      the present columns, options, indexes, grants and quotas")?;
    output::line(&match undo_backup {
        Some(backup) => format!("undo       possible for seven days, from backup {backup}"),
        None => "undo       not possible".to_owned(),
    })
}

fn list(rewinds: &[RewindInfo], global: &Global) -> Result<()> {
    if global.json {
        return rewinds.iter().try_for_each(|info| output::line(&info_json(info).to_string()));
    }
    if rewinds.is_empty() {
        return output::line("no table has been rewound recently");
    }

    let rows = rewinds.iter().map(|info| {
        vec![
            uuid(&info.rewind).unwrap_or_default().to_string(),
            state(info).to_owned(),
            Stamp(info.began_us).to_string(),
            uuid(&info.undoes).map_or_else(|| Stamp(info.at_us).to_string(), |id| format!("before {id}")),
            info.undo_until_us.map_or_else(|| "-".to_owned(), |until| Stamp(until).to_string()),
            info.tables.join(", "),
        ]
    });
    let columns = ["rewind", "state", "started", "as of", "undo until", "tables"].map(|name| (name, Align::Left));
    output::line(&output::table(&columns, rows.collect()))
}

fn info_json(info: &RewindInfo) -> Json {
    json!({
        "rewind": id_json(uuid(&info.rewind)), "state": state(info), "tables": info.tables, "began_us": info.began_us,
        "at_us": info.at_us, "undoes": id_json(uuid(&info.undoes)), "undo_until_us": info.undo_until_us,
        "unconfirmed_nodes": info.unconfirmed_nodes,
    })
}

fn state(info: &RewindInfo) -> &'static str {
    match info.state() {
        RewindState::Unspecified => "unknown",
        RewindState::Loading => "loading",
        RewindState::Complete => "complete",
        RewindState::Cancelled => "cancelled",
    }
}

fn uuid(id: &[u8]) -> Option<Uuid> {
    Uuid::from_slice(id).ok()
}

fn id_json(id: Option<Uuid>) -> Json {
    id.map_or(Json::Null, |id| Json::String(id.to_string()))
}
