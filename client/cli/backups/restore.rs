//! `trefoil restore`: restores tables from a backup.

pub(super) mod follow;
pub(super) mod instant;
pub(super) mod lost_ranges;
mod place;
mod service;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{
    CancelRestoreRequest, NodeRestore, RestorePlan, RestoreProgress, RestoreRegion, RestoreRequest, RestoreShareState,
    RestoreStatusResponse, TableRef,
};
use uuid::Uuid;

use self::follow::{catching_up, look, wait};
use self::instant::{InstantOptions, Switch};
use self::place::Place;
use super::emptied::Emptied;
use super::waiting::{archive_lags, repeat_while};
use crate::args::point_in_time;
use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, bytes, count, nodes};

mod extent;
mod forecast;
mod salvage;

/// Subcommands of `trefoil restore`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
A restore never overwrites a table. The restored tables open once every live node, and at least a
quorum, has loaded them; with --instant, once these have replayed the commit logs. The nodes read the
bucket with their own credentials, and continue if this command is interrupted. See docs/restore.md.

Examples:
  trefoil backup create --wait
  trefoil restore plan --table demo.flights --as flights_copy
  trefoil restore run --table demo.flights --as flights_copy --yes
  trefoil restore status")]
pub enum RestoreCommand {
    /// Show what a restore would do, without changing anything
    Plan(RestoreOptions),
    /// Start a restore and wait for it to finish
    Run(Run),
    /// Show the progress of restores
    Status(Status),
    /// Cancel a restore and drop the tables that it created, or stop an undo
    Cancel(Cancel),
    /// Read the rest of an instant restore from a mirror
    Switch(Switch),
}

/// The options that select the data and the time to restore.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what"), group = ArgGroup::new("when"))]
#[command(group = ArgGroup::new("restored").required(true).multiple(true)
    .args(["all", "keyspace", "table", "with_roles", "with_settings"]))]
pub struct RestoreOptions {
    /// Restore all keyspaces; the cluster must have none
    #[arg(long, group = "what")]
    all: bool,
    /// Restore one keyspace; if it exists, it keeps its replication and must have none of the tables
    #[arg(long, group = "what", value_name = "KEYSPACE")]
    keyspace: Option<String>,
    /// Restore one table
    #[arg(long, group = "what", value_name = "KEYSPACE.TABLE")]
    table: Option<TableName>,
    /// Restore the table under this name, in the same keyspace
    #[arg(long = "as", requires = "table", value_name = "NAME")]
    table_as: Option<String>,
    /// Also create the missing roles with their passwords and grants, and restore the grants on the new tables
    #[arg(long)]
    with_roles: bool,
    /// Also restore quotas, live settings, the adaptive limit and the repair schedule, unless this cluster has set its own
    #[arg(long)]
    with_settings: bool,
    /// Restore to this time, inclusive: RFC 3339 (2026-03-01T12:00:00.250Z), microseconds since 1970, or '10m ago'
    #[arg(long, group = "when", value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// The default: restore to the present, or to the latest time that the archive of --cluster or --bucket covers
    #[arg(long, group = "when")]
    latest: bool,
    /// Restore to just before this entry of `trefoil events`
    #[arg(long, group = "when", value_name = "EVENT_ID", value_parser = NonEmptyStringValueParser::new())]
    before_event: Option<String>,
    /// Restore the latest consistent time and every later write that any node archived, without a consistent cut
    #[arg(long, group = "when")]
    salvage: bool,
    /// Restore the rest even if the plan lists tables that are left out or incomplete
    #[arg(long)]
    accept_incomplete: bool,
    /// Require only these regions of the backup to reach that time; writes acknowledged elsewhere may be missing
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// The base backup [default: the newest suitable one]; without --at or --latest, restore to its cut
    #[arg(long, value_name = "ID")]
    backup: Option<Uuid>,
    /// ID of the cluster that was backed up [default: this cluster]
    #[arg(long, env = "TREFOIL_BACKUP_CLUSTER", value_name = "ID")]
    cluster: Option<Uuid>,
    /// Rename a region, and optionally change its replication factor; may be repeated
    #[arg(long, value_name = "OLD=NEW[:COPIES]", value_parser = parse_region)]
    region: Vec<RestoreRegion>,
    /// Download limit per node
    #[arg(long, value_name = "MIB_PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Last resort: skip the unreadable blocks of damaged objects, and report the token ranges that lose data
    #[arg(long, conflicts_with = "instant")]
    skip_damaged: bool,
    #[command(flatten)]
    opening: InstantOptions,
    #[command(flatten)]
    place: Place,
}

/// The options of a restore, and whether it asks for confirmation.
#[derive(Debug, Args)]
pub struct Run {
    #[command(flatten)]
    options: RestoreOptions,
    /// The same as `trefoil restore plan`
    #[arg(long, visible_alias = "dry-run", conflicts_with_all = ["yes", "no_wait"])]
    plan: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print the restore ID and exit without waiting
    #[arg(long)]
    no_wait: bool,
}

/// Which restore.
#[derive(Debug, Args)]
pub struct Status {
    /// Only the restore with this ID
    restore: Option<Uuid>,
}

/// Which restore.
#[derive(Debug, Args)]
pub struct Cancel {
    /// The restore ID
    restore: Uuid,
    /// For an undo: accept writes with low timestamps at once, although nodes that still load can override them
    #[arg(long)]
    accept_lost_writes: bool,
}

impl RestoreCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            RestoreCommand::Plan(options) | RestoreCommand::Run(Run { options, plan: true, .. }) => {
                options.show_plan(global).await
            }
            RestoreCommand::Run(run) => run.run(global).await,
            RestoreCommand::Switch(switch) => switch.run(global).await,
            RestoreCommand::Status(status) => {
                show(&global.connect_for_status().await?.restore_report(status.restore).await?, global)
            }
            RestoreCommand::Cancel(cancel) => {
                let restore = cancel.restore.as_bytes().to_vec().into();
                let request = CancelRestoreRequest { restore, accept_lost_writes: cancel.accept_lost_writes };
                global.connect().await?.cancel_restore_with(request).await?;
                output::line(&if global.json {
                    json!({ "restore": cancel.restore.to_string(), "state": "given up" }).to_string()
                } else {
                    format!(
                        "restore {} cancelled; the tables that it had not opened are being dropped; if it was an \
                         undo, the loaded rows remain with their timestamps, which later writes must exceed",
                        cancel.restore
                    )
                })
            }
        }
    }
}

impl RestoreOptions {
    /// Plans the restore. Fails if the node is too old for one of the options: one that ignored `--from-regions`, for
    /// example, would restore an earlier time without a warning.
    async fn plan(&self, client: &Client) -> Result<RestorePlan> {
        self.check_not_emptied(client).await?;
        let plan = self.once_archived(|| client.plan_restore(self.request())).await?;

        if self.salvage && plan.salvage.is_none() {
            return Err(Error::Usage("the node is too old for --salvage; upgrade the cluster first"));
        }
        if self.opening.instant && !plan.instant && plan.nodes > 0 {
            return Err(Error::Usage("the node is too old for --instant; upgrade the cluster first"));
        }
        if plan.from_regions != self.from_regions {
            return Err(Error::Usage("the node is too old for --from-regions; upgrade the cluster first"));
        }
        if (self.with_roles || self.with_settings) && plan.service.is_none() {
            return Err(Error::Usage(
                "the node is too old for --with-roles and --with-settings; upgrade the cluster first",
            ));
        }
        Ok(plan)
    }

    /// Fails if the latest time of this cluster would give a truncated or dropped table. The node decides about a
    /// dropped keyspace, which it can restore if that was lost with its region.
    async fn check_not_emptied(&self, client: &Client) -> Result<()> {
        let request = self.request();
        let is_latest = matches!(request.when, Some(When::Latest(_))) && !self.salvage;
        let is_own = self.cluster.is_none() && request.place.is_none();
        let Some(table) = self.table.as_ref().filter(|_| is_latest && is_own) else { return Ok(()) };

        match Emptied::find(client, table).await {
            Some(emptied) if !emptied.lacks_keyspace() => Err(emptied.refusal(table)),
            _ => Ok(()),
        }
    }

    /// Retries `call` while this cluster's archive lags. It does not wait for another cluster's archive, because that
    /// of a lost cluster would never reach the time.
    async fn once_archived<T, F: Future<Output = trefoil_driver::Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        repeat_while(|error| self.cluster.is_none() && archive_lags(error), call).await
    }

    async fn show_plan(&self, global: &Global) -> Result<()> {
        let plan = self.plan(&global.connect().await?).await?;
        if global.json { output::line(&plan_json(&plan).to_string()) } else { show_plan(&plan) }
    }

    fn request(&self) -> RestoreRequest {
        let what = match (&self.keyspace, &self.table) {
            (Some(keyspace), _) => What::Keyspace(keyspace.clone()),
            (None, Some(table)) => {
                let keyspace = table.keyspace.clone();
                let name = table.table.clone();
                What::Table(TableRef { keyspace, name, ..TableRef::default() })
            }
            (None, None) => What::All(true),
        };

        let when = match (self.at, self.latest || self.salvage || self.backup.is_none()) {
            (Some(at), _) => When::AtUs(at),
            // A node that does not know `before_event` must refuse, not restore another time.
            (None, _) if self.before_event.is_some() => When::AtUs(0),
            (None, true) => When::Latest(true),
            (None, false) => When::Cut(true),
        };

        let id = |id: Option<Uuid>| id.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default();
        RestoreRequest {
            place: self.place.to_proto(),
            cluster: id(self.cluster),
            backup: id(self.backup),
            when: Some(when),
            what: (self.all || self.keyspace.is_some() || self.table.is_some()).then_some(what),
            with_roles: self.with_roles,
            with_settings: self.with_settings,
            table_as: self.table_as.clone().unwrap_or_default(),
            regions: self.region.clone(),
            from_regions: self.from_regions.clone(),
            salvage: self.salvage,
            accept_incomplete: self.accept_incomplete,
            skip_damaged: self.skip_damaged,
            bytes_per_s: u64::from(self.rate.unwrap_or(0)) << 20,
            before_event: self.before_event.clone().unwrap_or_default(),
            before_removal: None,
            instant: self.opening.instant,
            no_hold: self.opening.no_hold,
        }
    }
}

impl Run {
    async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        if !self.yes {
            show_plan(&self.options.plan(&client).await?)?;
            output::confirm("Restore?")?;
        } else if self.options.salvage || !self.options.from_regions.is_empty() {
            self.options.plan(&client).await?;
        } else {
            self.options.check_not_emptied(&client).await?;
        }

        let began = self.options.once_archived(|| client.run_restore(self.options.request())).await?;
        let restore = Uuid::from_slice(&began.restore).unwrap_or_default();
        let plan = began.plan.unwrap_or_default();

        if self.yes {
            for warning in plan.warnings.iter().chain(&plan.incomplete) {
                output::note(&format!("warning: {warning}"));
            }
        }

        let service = service::report(&plan, self.options.with_roles || self.options.with_settings, global)?;
        let mut result = json!({
            "cluster": id(&plan.cluster), "at_us": plan.at_us, "later_writes": extent::later_writes_json(&plan),
            "service": service,
        });
        let source = extent::source(&plan);
        let later = extent::after_cut(&plan).map(|later| format!("\nleft out: {later}")).unwrap_or_default();

        let mut print = |more: Json, text: String| {
            if let (Some(result), Json::Object(more)) = (result.as_object_mut(), more) {
                result.extend(more);
            }
            output::line(&if global.json { result.to_string() } else { text + &later })
        };

        if began.restore.is_empty() {
            let text = format!("restore is complete: only roles or settings, and no table, {source}");
            return print(json!({ "state": "done", "tables": 0 }), text);
        }
        if self.no_wait {
            let text = format!("restore {restore} started {source}; follow it with `trefoil restore status {restore}`");
            return print(json!({ "restore": restore.to_string(), "state": "running" }), text);
        }

        wait(restore, async || look(&client, restore, &plan).await).await?;
        let pending = catching_up(&client, restore).await;
        let done = json!({
            "salvage": salvage::to_json(&plan),
            "restore": restore.to_string(), "state": "done", "tables": plan.tables.len(), "catching_up": pending,
            "instant": plan.instant, "incomplete": plan.incomplete, "lost_ranges": lost_ranges::to_json(&plan),
            "warnings": plan.warnings,
        });
        print(done, format!("restore {restore} {}", outcome(&plan, &source)))
    }
}

/// Describes the result of a finished restore of the data from `source`.
fn outcome(plan: &RestorePlan, source: &str) -> String {
    let tables = count(plan.tables.len(), "table");
    if !plan.incomplete.is_empty() {
        format!("has opened {tables} {source}; data is missing for {}", count(plan.incomplete.len(), "table"))
    } else if let Some(salvage) = plan.salvage.as_ref().filter(|it| !it.reduced_tables.is_empty()) {
        let reduced = salvage.reduced_tables.join(", ");
        format!("has opened {tables} {source}; later commands removed data of {reduced} that --latest would restore")
    } else if plan.instant {
        format!("has opened {tables} {source}")
    } else {
        format!("is complete: {tables} restored {source}")
    }
}

fn show_plan(plan: &RestorePlan) -> Result<()> {
    if plan.backup[..] == EMPTY_BACKUP.as_bytes()[..] {
        output::line(&format!("backup     none; the commit logs since {}", Stamp(plan.cut_us)))?;
    } else {
        output::line(&format!("backup     {}, cut at {}", id(&plan.backup), Stamp(plan.cut_us).pasteable()))?;
    }
    output::line(&format!("as of      {}", Stamp(plan.at_us).pasteable()))?;
    salvage::lines(plan).iter().try_for_each(|line| output::line(line))?;
    output::line(&format!("cluster    {}", id(&plan.cluster)))?;
    let made = if plan.keyspaces.is_empty() { "none".to_owned() } else { plan.keyspaces.join(", ") };
    output::line(&format!("keyspaces  to create: {made}"))?;

    for absent in plan.absent.iter().chain(plan.incomplete.iter().filter(|line| !plan.absent.contains(line))) {
        output::line(&format!("left out   {absent}"))?;
    }
    if let Some(later) = extent::after_cut(plan) {
        output::line(&format!("left out   {later}"))?;
    }
    for warning in &plan.warnings {
        output::line(&format!("warning    {warning}"))?;
    }
    service::lines(plan).iter().try_for_each(|line| output::line(line))?;

    if plan.nodes == 0 {
        return output::line("no table will be restored");
    }

    let columns =
        [("table", Align::Left), ("restored as", Align::Left), ("files", Align::Right), ("size", Align::Right)];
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
        "download   about {} to {} ({}, {}); one replica suffices for {} of {}",
        bytes(plan.fetched_bytes),
        count(plan.nodes, "node"),
        count(plan.objects, "object"),
        count(plan.requests, "request"),
        plan.vnodes_by_one_copy,
        count(plan.vnodes, "vnode"),
    ))?;
    output::line(&forecast::of_plan(plan))?;
    instant::show_plan(plan)?;
    output::line("no existing table will be overwritten")
}

pub(super) fn plan_json(plan: &RestorePlan) -> Json {
    let tables = plan.tables.iter().map(|table| {
        json!({
            "keyspace": table.keyspace, "table": table.name, "as": table.name_here,
            "files": table.files, "bytes": table.bytes,
        })
    });
    json!({
        "backup": id(&plan.backup), "cut_us": plan.cut_us, "at_us": plan.at_us, "cluster": id(&plan.cluster),
        "salvage": salvage::to_json(plan), "incomplete": plan.incomplete, "later_writes": extent::later_writes_json(plan),
        "tables": tables.collect::<Vec<_>>(), "keyspaces": plan.keyspaces, "absent": plan.absent,
        "fetched_bytes": plan.fetched_bytes, "requests": plan.requests, "objects": plan.objects,
        "vnodes": plan.vnodes, "vnodes_by_one_copy": plan.vnodes_by_one_copy,
        "nodes": plan.nodes, "estimated_s": plan.estimated_s, "warnings": plan.warnings,
        "estimated_open_s": forecast::known(plan.estimated_open_s), "log_tail_bytes": plan.log_tail_bytes,
        "service": service::to_json(plan), "instant": plan.instant, "lost_ranges": lost_ranges::to_json(plan),
    })
}

fn show(report: &RestoreStatusResponse, global: &Global) -> Result<()> {
    let loading = report.restores.iter().map(|restore| (restore, "loading"));
    let mut restores = loading.chain(report.catching_up.iter().map(|restore| (restore, instant::open_state(restore))));
    if global.json {
        return restores.try_for_each(|(restore, state)| output::line(&progress_json(restore, state).to_string()));
    }

    if report.restores.is_empty() && report.catching_up.is_empty() {
        output::line("no restore is in progress")?;
    }
    if report.catching_up.iter().any(|restore| !restore.instant) {
        output::line("catching up: the tables are open, but the listed nodes have not loaded them yet")?;
    }

    for (restore, state) in restores {
        let (done, all) = steps(restore);
        let began = Stamp(restore.began_us).to_string();
        output::line(&format!("restore {}, started {began}, {done}/{all} steps, {state}", id(&restore.restore)))?;
        output::line(&format!("tables  {}", restore.tables.join(", ")))?;
        forecast::of_progress(restore).iter().try_for_each(|line| output::line(line))?;

        let columns = [
            ("node", Align::Right),
            ("state", Align::Left),
            ("steps", Align::Right),
            ("fetched", Align::Right),
            ("loaded", Align::Right),
            ("records", Align::Right),
        ];
        output::line(&output::table(&columns, restore.nodes.iter().map(cells).collect()))?;
        instant::show_local(restore)?;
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
            "attached": share.attached, "bytes_local": share.bytes_local, "bytes_total": share.bytes_total,
        })
    });
    json!({
        "restore": id(&restore.restore), "tables": restore.tables, "began_us": restore.began_us,
        "nodes": nodes.collect::<Vec<_>>(), "state": phase, "waits_for": restore.waits_for,
        "estimated_open_s": forecast::known(restore.estimated_open_s),
        "estimated_s": forecast::known(restore.estimated_s),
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

/// A line for each node that reports an error, and one line for the nodes without which the restore cannot finish.
fn obstacles(restore: &RestoreProgress) -> Vec<String> {
    let mut lines: Vec<String> = restore.nodes.iter().filter_map(stopped).collect();
    if !restore.waits_for.is_empty() {
        lines.push(format!(
            "waiting for {}: the restore cannot finish otherwise; to stop waiting, run `trefoil restore cancel {}`",
            nodes(&restore.waits_for),
            id(&restore.restore)
        ));
    }
    lines
}

/// The error that keeps a node from continuing, if any.
fn stopped(node: &NodeRestore) -> Option<String> {
    let error = node.share.as_ref().map_or(&node.error, |share| &share.error);
    (!error.is_empty()).then(|| format!("node {}: {error}", node.node))
}

fn id(bytes: &[u8]) -> String {
    Uuid::from_slice(bytes).map_or_else(|_| "unknown".to_owned(), |id| id.to_string())
}

pub(super) fn parse_time(text: &str) -> std::result::Result<i64, String> {
    point_in_time::parse(text).map(|at| at.0)
}

fn parse_region(text: &str) -> std::result::Result<RestoreRegion, String> {
    let wrong = || "expected OLD=NEW or OLD=NEW:COPIES".to_owned();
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
