//! `trefoil restore`: bring tables back from a backup.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value as Json, json};
use tokio::time::Instant;
use trefoil::model::Stamp;
use trefoil_client::{Client, Schema};
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{
    BackupPlace, NodeRestore, RestorePlan, RestoreProgress, RestoreRegion, RestoreRequest, RestoreShareState,
    RestoreStatusResponse, TableRef,
};
use uuid::Uuid;

use super::backup::patience::Patience;
use super::error::{Error, Result};
use super::output::{Align, bytes};
use super::progress::Progress;
use super::table_name::TableName;
use super::{Global, moment, output};

/// From one look at a restore to the next.
const LOOK: Duration = Duration::from_millis(500);

/// So many questions in a row must find no such restore under way: each goes to the next node, and one may have yet to
/// hear of it.
const ASKED: usize = 3;

/// A node has heard by then of what was decided, or is not seen alive.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// Brings tables back from a backup. They are open once all nodes that are up have loaded them, and at least a quorum.
#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Show what a restore would do; nothing is made
    Plan(Asked),
    /// Restore, and wait until it is done
    Run(Run),
    /// Show how far restores are
    Status(Status),
    /// Give a restore up: what it has made goes
    Cancel(Cancel),
}

/// What is to be restored.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true), group = ArgGroup::new("when"))]
pub struct Asked {
    /// Everything, into a cluster without keyspaces
    #[arg(long, group = "what")]
    all: bool,
    /// One keyspace; if there is one of the name here it keeps its replication, and must have none of the tables
    #[arg(long, group = "what", value_name = "KEYSPACE")]
    keyspace: Option<String>,
    /// One table
    #[arg(long, group = "what", value_name = "KEYSPACE.TABLE")]
    table: Option<TableName>,
    /// The name that the table gets, in the same keyspace; without it the one that it had
    #[arg(long = "as", requires = "table", value_name = "NAME")]
    table_as: Option<String>,
    /// As of this moment, inclusive, the whole millisecond unless it is finer: 2026-03-01T12:00:00.250Z, or microseconds since 1970
    #[arg(long, group = "when", value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// As of the last moment that the archived logs reach
    #[arg(long, group = "when")]
    latest: bool,
    /// Begin with this backup; without it the newest that fits. Without --at or --latest: as of its cut
    #[arg(long, value_name = "ID")]
    backup: Option<Uuid>,
    /// The cluster that was backed up, if it is another than this one
    #[arg(long, env = "TREFOIL_BACKUP_CLUSTER", value_name = "ID")]
    cluster: Option<Uuid>,
    /// A region that has another name here, and perhaps another number of copies; may be given more than once
    #[arg(long, value_name = "OLD=NEW[:COPIES]", value_parser = parse_region)]
    region: Vec<RestoreRegion>,
    /// Each node fetches at most so much
    #[arg(long, value_name = "MIB_PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    place: Place,
}

/// A bucket, where it is not the one that the cluster backs up to.
#[derive(Debug, Args)]
struct Place {
    /// The bucket, if it is another than the one that the cluster backs up to
    #[arg(long, env = "TREFOIL_BACKUP_BUCKET")]
    bucket: Option<String>,
    /// What all its keys begin with
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_PREFIX", default_value = "")]
    prefix: String,
    /// Where it is reached, if not at AWS
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_ENDPOINT", value_name = "URL", id = "s3_endpoint")]
    s3_endpoint: Option<String>,
    /// The region that its requests are signed for
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_REGION", default_value = "us-east-1", id = "s3_region")]
    s3_region: String,
    /// The bucket stands in the path, not in the host
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_PATH_STYLE")]
    path_style: bool,
}

/// What is to be restored, and whether anybody is asked.
#[derive(Debug, Args)]
pub struct Run {
    #[command(flatten)]
    asked: Asked,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Begin, and do not wait
    #[arg(long)]
    no_wait: bool,
}

/// Which restore.
#[derive(Debug, Args)]
pub struct Status {
    /// The restore; without it all that are under way
    restore: Option<Uuid>,
}

/// Which restore.
#[derive(Debug, Args)]
pub struct Cancel {
    /// The restore
    restore: Uuid,
}

impl RestoreCommand {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            RestoreCommand::Plan(asked) => {
                let plan = global.connect().await?.plan_restore(asked.request()).await?;
                if global.json { output::line(&plan_json(&plan).to_string()) } else { show_plan(&plan) }
            }
            RestoreCommand::Run(run) => run.run(global).await,
            RestoreCommand::Status(status) => {
                show(&global.connect().await?.restore_report(status.restore).await?, global)
            }
            RestoreCommand::Cancel(cancel) => {
                global.connect().await?.cancel_restore(cancel.restore).await?;
                output::line(&if global.json {
                    json!({ "restore": cancel.restore.to_string(), "state": "given up" }).to_string()
                } else {
                    format!("restore {} is given up; what it had made goes", cancel.restore)
                })
            }
        }
    }
}

impl Asked {
    fn request(&self) -> RestoreRequest {
        let what = match (&self.keyspace, &self.table) {
            (Some(keyspace), _) => What::Keyspace(keyspace.clone()),
            (None, Some(table)) => {
                let (keyspace, name) = (table.keyspace.clone(), table.table.clone());
                What::Table(TableRef { keyspace, name, ..TableRef::default() })
            }
            (None, None) => What::All(true),
        };
        let when = match (self.at, self.latest) {
            (Some(at), _) => When::AtUs(at),
            (None, true) => When::Latest(true),
            (None, false) => When::Cut(true),
        };
        let id = |id: Option<Uuid>| id.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default();
        RestoreRequest {
            place: self.place.told(),
            cluster: id(self.cluster),
            backup: id(self.backup),
            when: Some(when),
            what: Some(what),
            table_as: self.table_as.clone().unwrap_or_default(),
            regions: self.region.clone(),
            bytes_per_s: u64::from(self.rate.unwrap_or(0)) << 20,
        }
    }
}

impl Place {
    fn told(&self) -> Option<BackupPlace> {
        Some(BackupPlace {
            bucket: self.bucket.clone()?,
            prefix: self.prefix.clone(),
            endpoint: self.s3_endpoint.clone().unwrap_or_default(),
            region: self.s3_region.clone(),
            path_style: self.path_style,
        })
    }
}

impl Run {
    async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        if !self.yes {
            let plan = client.plan_restore(self.asked.request()).await?;
            show_plan(&plan)?;
            output::confirm("Restore?", "nobody can be asked here; look at `trefoil restore plan`, then add --yes")?;
        }
        let began = client.run_restore(self.asked.request()).await?;
        let restore = Uuid::from_slice(&began.restore).unwrap_or_default();
        let plan = began.plan.unwrap_or_default();
        if self.yes {
            plan.warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
        }
        if self.no_wait {
            return output::line(&if global.json {
                json!({ "restore": restore.to_string(), "state": "running" }).to_string()
            } else {
                format!("restore {restore} has begun; `trefoil restore status {restore}` says how far it is")
            });
        }
        wait(restore, async || look(&client, restore, &plan).await).await?;
        let tables = plan.tables.len();
        // The restore is done whether or not this is answered.
        let open = client.restore_report(Some(restore)).await.unwrap_or_default().catching_up;
        let pending: Vec<u32> = open.iter().flat_map(|open| &open.nodes).map(|node| node.node).collect();
        if !pending.is_empty() {
            output::note(&format!("{} will load the tables later; see `trefoil restore status`", nodes(&pending)));
        }
        output::line(&if global.json {
            json!({ "restore": restore.to_string(), "state": "done", "tables": tables, "catching_up": pending })
                .to_string()
        } else {
            format!("restore {restore} is done; tables that are open: {tables}")
        })
    }
}

/// What a look at a restore finds.
#[derive(Debug)]
enum Found {
    /// It is under way.
    UnderWay(RestoreProgress),
    /// It is not, and what it was to make is there.
    Made,
    /// It is not, and this is not there.
    Missing(String),
}

async fn look(client: &Client, restore: Uuid, plan: &RestorePlan) -> trefoil_client::Result<Found> {
    for _ in 0..ASKED {
        if let Some(found) = client.restores(Some(restore)).await?.pop() {
            return Ok(Found::UnderWay(found));
        }
    }
    Ok(missing(plan, &client.schema().await?).map_or(Found::Made, Found::Missing))
}

/// The first thing that a plan makes and the schema does not have.
fn missing(plan: &RestorePlan, schema: &Schema) -> Option<String> {
    let keyspaces: BTreeSet<&str> = schema.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    let tables: BTreeSet<(&str, &str)> =
        schema.tables.iter().map(|(keyspace, table)| (keyspace.as_str(), table.name.as_str())).collect();
    let keyspace = plan.keyspaces.iter().find(|name| !keyspaces.contains(name.as_str()));
    let table = plan.tables.iter().find(|table| !tables.contains(&(table.keyspace.as_str(), table.name_here.as_str())));
    let table = table.map(|table| format!("table {}.{}", table.keyspace, table.name_here));
    keyspace.map(|name| format!("keyspace {name}")).or(table)
}

/// Until all that it makes is there. A restore that was given up is an error: it is not under way any more either.
async fn wait(restore: Uuid, mut look: impl AsyncFnMut() -> trefoil_client::Result<Found>) -> Result<()> {
    let progress = Progress::steps();
    let (mut patience, mut told) = (Patience::default(), String::new());
    let mut missing_since: Option<Instant> = None;
    let ended = loop {
        let looked = look().await;
        let note = |reason: &str| progress.note(&format!("the cluster does not say how far it is: {reason}"));
        match patience.answer(looked, note) {
            Ok(Some(Found::UnderWay(found))) => {
                missing_since = None;
                let (done, all) = steps(&found);
                progress.steps_done(done, all);
                let stopped = obstacles(&found).join("\n");
                if !stopped.is_empty() && stopped != told {
                    progress.note(&stopped);
                    told = stopped;
                }
            }
            Ok(Some(Found::Made)) => break Ok(()),
            Ok(Some(Found::Missing(what))) => {
                if missing_since.get_or_insert_with(Instant::now).elapsed() >= HEARD_WITHIN {
                    let reason =
                        format!("restore {restore} is under way no more: it was given up, or what it made was dropped");
                    break Err(Error::io("restore", what, io::Error::other(reason)));
                }
            }
            Ok(None) => {}
            Err(error) => break Err(Error::io("follow", format!("restore {restore}"), io::Error::other(error))),
        }
        tokio::time::sleep(LOOK).await;
    };
    progress.clear();
    ended
}

fn show_plan(plan: &RestorePlan) -> Result<()> {
    output::line(&format!("backup     {}, cut at {}", id(&plan.backup), Stamp(plan.cut_us)))?;
    output::line(&format!("as of      {}", Stamp(plan.at_us)))?;
    output::line(&format!("cluster    {}", id(&plan.cluster)))?;
    let made = if plan.keyspaces.is_empty() { "none".to_owned() } else { plan.keyspaces.join(", ") };
    output::line(&format!("keyspaces  to be made: {made}"))?;
    for absent in &plan.absent {
        output::line(&format!("absent     {absent}"))?;
    }
    for warning in &plan.warnings {
        output::line(&format!("warning    {warning}"))?;
    }
    let columns = [("table", Align::Left), ("becomes", Align::Left), ("files", Align::Right), ("size", Align::Right)];
    let rows = plan.tables.iter().map(|table| {
        vec![
            format!("{}.{}", table.keyspace, table.name),
            format!("{}.{}", table.keyspace, table.name_here),
            table.files.to_string(),
            bytes(table.bytes),
        ]
    });
    output::line(&output::table(&columns, rows.collect()))?;
    output::line(&format!(
        "{} nodes fetch about {} in {} requests, from {} objects; one copy suffices for {} of {} vnodes; about {} s",
        plan.nodes,
        bytes(plan.fetched_bytes),
        plan.requests,
        plan.objects,
        plan.vnodes_by_one_copy,
        plan.vnodes,
        plan.estimated_s
    ))?;
    output::line("nothing that is there is overwritten")
}

fn plan_json(plan: &RestorePlan) -> Json {
    let tables = plan.tables.iter().map(|table| {
        json!({
            "keyspace": table.keyspace, "table": table.name, "as": table.name_here,
            "files": table.files, "bytes": table.bytes,
        })
    });
    json!({
        "backup": id(&plan.backup), "cut_us": plan.cut_us, "at_us": plan.at_us, "cluster": id(&plan.cluster),
        "tables": tables.collect::<Vec<_>>(), "keyspaces": plan.keyspaces, "absent": plan.absent,
        "fetched_bytes": plan.fetched_bytes, "requests": plan.requests, "objects": plan.objects,
        "vnodes": plan.vnodes, "vnodes_by_one_copy": plan.vnodes_by_one_copy,
        "nodes": plan.nodes, "estimated_s": plan.estimated_s, "warnings": plan.warnings,
    })
}

fn show(report: &RestoreStatusResponse, global: &Global) -> Result<()> {
    let loading = report.restores.iter().map(|restore| (restore, "loading"));
    let mut restores = loading.chain(report.catching_up.iter().map(|restore| (restore, "catching up")));
    if global.json {
        return restores.try_for_each(|(restore, state)| output::line(&progress_json(restore, state).to_string()));
    }
    if report.restores.is_empty() {
        output::line("no restore is under way")?;
    }
    if !report.catching_up.is_empty() {
        output::line("the tables of a restore that is catching up are open; the nodes listed have yet to load them")?;
    }
    for (restore, state) in restores {
        let (done, all) = steps(restore);
        let began = Stamp(restore.began_us).to_string();
        output::line(&format!("restore {}, begun {began}, {done} of {all} steps, {state}", id(&restore.restore)))?;
        output::line(&format!("tables  {}", restore.tables.join(", ")))?;
        let columns = [
            ("node", Align::Right),
            ("state", Align::Left),
            ("steps", Align::Right),
            ("fetched", Align::Right),
            ("loaded", Align::Right),
            ("records", Align::Right),
        ];
        output::line(&output::table(&columns, restore.nodes.iter().map(cells).collect()))?;
        obstacles(restore).iter().try_for_each(|line| output::line(line))?;
    }
    Ok(())
}

fn cells(node: &NodeRestore) -> Vec<String> {
    let share = node.share.clone().unwrap_or_default();
    vec![
        node.node.to_string(),
        state(node).to_owned(),
        format!("{}/{}", share.steps_done, share.steps),
        bytes(share.bytes_fetched),
        bytes(share.bytes_loaded),
        share.records.to_string(),
    ]
}

fn progress_json(restore: &RestoreProgress, phase: &str) -> Json {
    let nodes = restore.nodes.iter().map(|node| {
        let share = node.share.clone().unwrap_or_default();
        json!({
            "node": node.node, "state": state(node), "steps": share.steps, "steps_done": share.steps_done,
            "bytes_fetched": share.bytes_fetched, "requests": share.requests, "bytes_loaded": share.bytes_loaded,
            "records": share.records, "error": stopped(node),
        })
    });
    json!({
        "restore": id(&restore.restore), "tables": restore.tables, "began_us": restore.began_us,
        "nodes": nodes.collect::<Vec<_>>(), "state": phase, "waits_for": restore.waits_for,
    })
}

fn steps(restore: &RestoreProgress) -> (u64, u64) {
    let shares = restore.nodes.iter().filter_map(|node| node.share.as_ref());
    shares.fold((0, 0), |(done, all), share| (done + share.steps_done, all + share.steps))
}

fn state(node: &NodeRestore) -> &'static str {
    match node.share.as_ref().map(|share| share.state()) {
        None => "silent",
        Some(RestoreShareState::Unspecified) => "waiting",
        Some(RestoreShareState::Running) => "loading",
        Some(RestoreShareState::Done) => "done",
        Some(RestoreShareState::Stopped) => "stopped",
    }
}

/// A line for each node that does not load, and one for those that the restore cannot finish without.
fn obstacles(restore: &RestoreProgress) -> Vec<String> {
    let mut lines: Vec<String> = restore.nodes.iter().filter_map(stopped).collect();
    if !restore.waits_for.is_empty() {
        lines.push(format!(
            "waiting for {}: the other nodes are not a quorum of every vnode; `trefoil restore cancel {}` gives up",
            nodes(&restore.waits_for),
            id(&restore.restore)
        ));
    }
    lines
}

fn nodes(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// What keeps a node from going on.
fn stopped(node: &NodeRestore) -> Option<String> {
    let error = node.share.as_ref().map_or(&node.error, |share| &share.error);
    (!error.is_empty()).then(|| format!("node {}: {error}", node.node))
}

fn id(bytes: &[u8]) -> String {
    Uuid::from_slice(bytes).map_or_else(|_| "unknown".to_owned(), |id| id.to_string())
}

fn parse_time(text: &str) -> std::result::Result<i64, String> {
    moment::time(text).map(|at| at.0)
}

fn parse_region(text: &str) -> std::result::Result<RestoreRegion, String> {
    let wrong = || "it is written OLD=NEW or OLD=NEW:COPIES".to_owned();
    let (old, new) = text.split_once('=').ok_or_else(wrong)?;
    let (new, copies) = match new.split_once(':') {
        Some((new, copies)) => (new, copies.parse().map_err(|_| wrong())?),
        None => (new, 0),
    };
    if old.is_empty() || new.is_empty() {
        return Err(wrong());
    }
    Ok(RestoreRegion { old: old.to_owned(), new: new.to_owned(), copies })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil::model::{Keyspace, KeyspaceId, Table};
    use trefoil_client::Error as ClientError;
    use trefoil_proto::v1::PlannedTable;

    use super::*;
    use crate::cli::json::tests::table;

    const RESTORE: Uuid = Uuid::from_u128(0xe5);

    fn nothing() -> trefoil_client::Result<Found> {
        Ok(Found::Missing("table app.before".to_owned()))
    }

    /// A restore that somebody gave up was said to be done, with 0.
    #[tokio::test(start_paused = true)]
    async fn a_restore_is_done_once_its_tables_are_there_and_not_where_it_was_given_up() {
        let under_way = || Ok(Found::UnderWay(RestoreProgress::default()));
        let silence = Err(ClientError::Unreachable { tried: "a:1".to_owned(), reason: "it restarts".to_owned() });
        // The first node that is asked has yet to hear of it.
        let mut looks = [nothing(), under_way(), silence, under_way(), nothing(), Ok(Found::Made)].into_iter();
        wait(RESTORE, async || looks.next().unwrap()).await.unwrap();
        assert_eq!(looks.len(), 0);

        let mut looks = [under_way(), under_way()].into_iter();
        let error = wait(RESTORE, async || looks.next().unwrap_or_else(nothing)).await.unwrap_err();
        assert_eq!(error.exit_code(), 1);
        assert!(error.to_string().starts_with("cannot restore table app.before: restore "), "{error}");
    }

    #[test]
    fn what_a_plan_makes_is_sought_under_the_names_that_it_gets() {
        let there = |keyspace: &str, name: &str| (keyspace.to_owned(), Table { name: name.to_owned(), ..table() });
        let keyspace = Keyspace { id: KeyspaceId(1), name: "app".to_owned(), replication: Default::default() };
        let tables = vec![there("app", "kv"), there("other", "before")];
        let schema = Schema { keyspaces: vec![keyspace], tables, types: Default::default() };
        let planned = |name_here: &str| {
            let (keyspace, name) = ("app".to_owned(), "kv".to_owned());
            vec![PlannedTable { keyspace, name, name_here: name_here.to_owned(), ..PlannedTable::default() }]
        };
        let plan = |keyspace: &str, tables| {
            let keyspaces = vec![keyspace.to_owned()];
            RestorePlan { keyspaces, tables, ..RestorePlan::default() }
        };
        assert_eq!(missing(&plan("app", planned("kv")), &schema), None);
        assert_eq!(missing(&plan("app", planned("before")), &schema), Some("table app.before".to_owned()));
        assert_eq!(missing(&plan("idle", Vec::new()), &schema), Some("keyspace idle".to_owned()));
    }
}
