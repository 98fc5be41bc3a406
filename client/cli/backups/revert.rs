//! `trefoil revert`: removes the effect of a window of writes, and keeps all others.
//!
//! One node does the work for as long as the call lasts. If that node fails, the command continues on another one,
//! after the partitions that were reported as done.

mod report;

use clap::{Args, ValueEnum};
use futures_util::TryStreamExt;
use trefoil_driver::Client;
use trefoil_model::codec::RevertedColumns;
use trefoil_model::{ColumnKind, Stamp, Table};
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1::{RevertRequest, RevertStep, TableColumns, TableRef};

use super::call_retry::{CallRetry, ended_early};
use crate::args::point_in_time;
use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::data::import::keys::KeyFile;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::values::json;
use report::Report;

/// Arguments of `trefoil revert`.
#[derive(Debug, Args)]
#[command(after_help = "\
Finds the writes that arrived in the window, and puts back what they changed. Every other write stays,
also one that is made meanwhile. Good writes in the window are reverted too, so narrow it with --plan.
A node reads the archived commit logs with its own credentials, and waits for them to reach the
present. If it fails, the command continues on another one. See docs/restore.md.

The command prints its window as exact times. Use those to repeat it after an interruption, or with
--undo. It exits with 1 if it lists rows that it has not reverted.

Examples (CUT_TIME is a `cut` from the list):
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup create --wait
  trefoil backup list
  trefoil revert demo.flights --since CUT_TIME --until now --only deletions --plan")]
pub struct Revert {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// Only this partition [default: all]
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    keys: Vec<String>,
    /// The window begins after this time: RFC 3339 (2026-03-01T12:00:00.250Z), microseconds since 1970, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    since: Stamp,
    /// The window ends with this time, which may be `now`
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    until: Stamp,
    /// Revert only this kind of write
    #[arg(long, value_enum, value_name = "KIND")]
    only: Option<Kind>,
    /// Revert only the writes to these columns; inserted rows stay, and deleted rows stay deleted
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',')]
    only_columns: Vec<String>,
    /// Bring the selected writes back after a revert; later writes stay
    #[arg(long)]
    undo: bool,
    /// Show the window's writes, some rows and the cost, and change nothing
    #[arg(long, visible_alias = "dry-run", conflicts_with = "yes")]
    plan: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Require only these regions; writes that others acknowledge may be missed or overridden
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// Also revert writes whose timestamps follow no clock; later writes with such timestamps may have no effect
    #[arg(long)]
    accept_lost_writes: bool,
    #[command(flatten)]
    key_file: KeyFile,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    /// Those that write no value and insert no row
    Deletions,
}

impl Revert {
    /// Runs the command.
    pub async fn run(&self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let view = client.table(&self.table.to_string()).await?;
        let keyspace = self.table.keyspace.clone();
        let name = self.table.table.clone();
        let has_keys = !self.keys.is_empty() || self.key_file.is_given();
        let mut table = Some(TableRef { keyspace, name, id: table_id(view.table.id), version: 0 });
        let ids = self.column_ids(&view.table)?;
        let only_columns = (!ids.is_empty()).then(|| TableColumns { table: table.take(), ids });

        let mut request = RevertRequest {
            table,
            only_columns,
            since_us: self.since.0,
            until_us: self.until.0,
            only_deletions: self.only.is_some(),
            keys: if has_keys { self.key_file.keys(&self.keys, &view.table)? } else { Vec::new() },
            undo: self.undo,
            from_regions: self.from_regions.clone(),
            accept_lost_writes: self.accept_lost_writes,
            after_token: None,
            first_horizon_us: None,
        };

        if !self.yes {
            let plan = self.follow(&client, &request, &view.table, true, global).await?;
            if self.plan || !plan.has_selection() {
                return plan.verdict();
            }
            request.since_us = plan.since_us();
            output::confirm(if self.undo { "Undo the revert?" } else { "Revert?" })?;
        }
        self.follow(&client, &request, &view.table, false, global).await?.verdict()
    }

    /// The IDs of the columns in `--only-columns`, in ascending order.
    fn column_ids(&self, table: &Table) -> Result<Vec<u32>> {
        let mut ids = Vec::new();
        for name in &self.only_columns {
            let reason = match table.column(name) {
                Some(column) if matches!(column.kind, ColumnKind::Regular | ColumnKind::Static) => {
                    ids.push(column.id.0);
                    continue;
                }
                Some(_) => format!("column {name} is part of the primary key of {}", self.table),
                None => format!("{} has no column {name:?}; see `trefoil schema show`", self.table),
            };
            return Err(Error::Arguments(format!("--only-columns: {reason}")));
        }

        ids.sort_unstable();
        ids.dedup();
        if ids.len() > RevertedColumns::MAX {
            let most = RevertedColumns::MAX;
            return Err(Error::Arguments(format!("--only-columns takes at most {most} columns; use several commands")));
        }
        Ok(ids)
    }

    /// Repeats the call until it is complete, and prints the result. Gives up after a while without progress.
    async fn follow<'a>(
        &self,
        client: &Client,
        request: &'a RevertRequest,
        table: &'a Table,
        is_plan: bool,
        global: &Global,
    ) -> Result<Report<'a>> {
        let mut report = Report::new(self.table.to_string(), table, request, is_plan, global.json);
        let mut retry = CallRetry::default();
        loop {
            let after_token = report.done_token();
            let rest = RevertRequest {
                since_us: report.since_us(),
                after_token,
                first_horizon_us: report.horizon_us(),
                ..request.clone()
            };
            let Err(error) = call(client, rest, is_plan, &mut report).await? else {
                report.print()?;
                return Ok(report);
            };

            if let Err(error) = retry.pause(error, report.done_token() > after_token, &report.progress).await {
                report.note_interruption();
                return Err(error.into());
            }
        }
    }
}

/// Makes one call and adds its updates to `report`. The outer error is a failure to print, the inner one a failure of
/// the call.
async fn call(
    client: &Client,
    request: RevertRequest,
    is_plan: bool,
    report: &mut Report<'_>,
) -> Result<trefoil_driver::Result<()>> {
    let mut updates = match client.revert(request, is_plan).await {
        Ok(updates) => updates,
        Err(error) => return Ok(Err(error)),
    };

    loop {
        match updates.try_next().await {
            Ok(Some(update)) if update.step() == RevertStep::Complete => return Ok(Ok(())),
            Ok(Some(update)) => report.add(update)?,
            Ok(None) => return Ok(Err(ended_early())),
            Err(error) => return Ok(Err(error)),
        }
    }
}
