//! `trefoil undo`: brings back what a TRUNCATE or DROP removed, and keeps the writes made since.

use clap::{Args, ValueEnum};
use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::v1::{UndoBegan, UndoMerge, UndoPlan, UndoRequest};
use uuid::Uuid;

use super::live_load::{LoadOptions, show_download};
use super::overlaps::Overlaps;
use super::restore::follow::{Found, POLL_INTERVAL, POLLS_WITHOUT_RESTORE, catching_up, poll, wait};
use super::restore::{lost_ranges, plan_json};
use super::waiting::once_archived;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes, count};

/// Arguments of `trefoil undo`.
#[derive(Debug, Args)]
#[command(after_help = "\
Takes a table for its last TRUNCATE or DROP, or the ID of any removal from the event log. The old rows
are merged into the table of the same name, which stays open; later updates and deletions win. Live
rows that conflict with old ones stay as they are, and are listed. A table that does not exist is
restored. The nodes continue if this command is interrupted. See docs/restore.md.

The command waits up to five minutes for the archive to reach the event. `trefoil restore status`
shows a running undo as `catching up`.

Examples (find the event, and follow an undo):
  trefoil events --topic command
  trefoil restore status")]
pub struct Undo {
    /// The table, or the event's ID as `trefoil events` shows it
    #[arg(value_name = "KS.TABLE|EVENT_ID")]
    event: String,
    /// Undo even if tombstones written since the event may have been purged, so that deleted rows may return
    #[arg(long)]
    accept_purged_deletes: bool,
    /// Undo the rest of a keyspace whose counter tables exist again; they do not get their old counts
    #[arg(long)]
    skip_counters: bool,
    /// Undo even if partitions were rewound since the event; they do not get their old rows
    #[arg(long)]
    skip_rewound: bool,
    /// Undo even if old timestamps in the future make a whole table refuse ordinary writes meanwhile
    #[arg(long)]
    block_writes: bool,
    /// Which live rows may gain old values; the others stay as they are
    #[arg(long, value_enum, value_name = "ROWS", default_value = "plain")]
    merge: Merge,
    /// Require only these regions; writes that others acknowledge may be missing, or overridden by old rows
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// Last resort: skip the unreadable blocks of damaged objects, and report the token ranges that lose data
    #[arg(long)]
    skip_damaged: bool,
    #[command(flatten)]
    load: LoadOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Merge {
    /// No live row
    None,
    /// Rows without conditional writes, if the timestamps let the later writes win
    Plain,
    /// Rows with conditional writes too, which can mix two claims of one key
    Conditional,
    /// All rows, by their timestamps and without comparing them; later writes can be lost
    All,
}

impl Undo {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let merge = match self.merge {
            Merge::None => UndoMerge::None,
            Merge::Plain => UndoMerge::Plain,
            Merge::Conditional => UndoMerge::Conditional,
            Merge::All => UndoMerge::All,
        };

        let mut request = UndoRequest {
            event: self.event.clone(),
            accept_purged_deletes: self.accept_purged_deletes,
            bytes_per_s: self.load.bytes_per_s(),
            from_regions: self.from_regions.clone(),
            skip_damaged: self.skip_damaged,
            merge: merge.into(),
            skip_counters: self.skip_counters,
            block_writes: self.block_writes,
            skip_rewound: self.skip_rewound,
        };

        if !self.load.yes {
            let plan = once_archived(|| client.plan_undo(request.clone())).await?;
            let overlaps = Overlaps::of(&client, &plan.overlaps).await?;
            if self.load.plan && global.json {
                return output::line(&undo_json(&plan, &overlaps).to_string());
            }

            show_plan(&plan)?;
            overlaps.print()?;
            if self.load.plan {
                return Ok(());
            }

            // The table may be removed again while the question is open.
            request.event.clone_from(&plan.event);
            output::confirm("Undo?")?;
            if !plan.skipped_tables.is_empty() && !request.skip_counters {
                output::confirm("Existing counter tables do not get their old counts. Undo the rest?")?;
                request.skip_counters = true;
            }
            if !plan.rewound_tables.is_empty() && !request.skip_rewound {
                output::confirm("Rewound partitions do not get their old rows. Undo the rest?")?;
                request.skip_rewound = true;
            }
            if !plan.purged_tables.is_empty() && !request.accept_purged_deletes {
                output::confirm("Old rows that were deleted since may return. Undo anyway?")?;
                request.accept_purged_deletes = true;
            }
        }

        let began = once_archived(|| client.run_undo(request.clone())).await?;
        self.follow(&client, began, global).await
    }

    /// Reports an undo that has begun, and waits for it.
    async fn follow(&self, client: &Client, began: UndoBegan, global: &Global) -> Result<()> {
        let creating = Uuid::from_slice(&began.creating_restore).ok();
        let restore = Uuid::from_slice(&began.restore).unwrap_or_default();
        let plan = began.plan.unwrap_or_default();
        self.load.warn(&warnings(&plan));
        let overlaps = Overlaps::of(client, &plan.overlaps).await?;
        if !global.json {
            overlaps.print()?;
        }

        let mut pending = Vec::new();
        if !self.load.no_wait {
            for load in creating.into_iter().chain([restore]) {
                wait(load, async || poll_undo(client, load).await).await?;
            }
            pending = catching_up(client, restore).await;
        }

        let tables = plan.restore.as_ref().map_or(0, |restore| restore.tables.len());
        let skipped = match plan.skipped_tables.is_empty() {
            true => String::new(),
            false => format!("; the old counts of {} did not come back", plan.skipped_tables.join(", ")),
        };
        output::line(&match (global.json, self.load.no_wait) {
            (true, _) => json!({
                "restore": restore.to_string(), "state": if self.load.no_wait { "running" } else { "done" },
                "event": plan.event, "tables": tables, "catching_up": pending, "rights": plan.rights,
                "lost_ranges": plan.restore.as_ref().map(lost_ranges::to_json),
                "warnings": warnings(&plan), "overlaps": overlaps.json(),
                "creating_restore": creating.map(|id| id.to_string()), "skipped_tables": plan.skipped_tables,
            })
            .to_string(),
            (false, true) => format!("undo {restore} started; follow it with `trefoil restore status {restore}`"),
            (false, false) => {
                format!("undo {restore} of {} is complete: {}{skipped}", plan.statement, count(tables, "table"))
            }
        })
    }
}

/// Polls the state of an undo. The undo runs until all live nodes, and a quorum, have loaded it.
async fn poll_undo(client: &Client, restore: Uuid) -> trefoil_driver::Result<Found> {
    for misses in 0..POLLS_WITHOUT_RESTORE {
        let mut report = poll(client, restore, misses).await?;
        let open = report.catching_up.pop();
        let open = open.filter(|it| !it.waits_for.is_empty() || it.nodes.iter().any(|node| node.share.is_some()));
        if let Some(found) = report.restores.pop().or(open) {
            return Ok(Found::UnderWay(found));
        }
        if let Some(is_abandoned) = report.undo_abandoned {
            return Ok(if is_abandoned { Found::Missing("the old rows".to_owned()) } else { Found::Made });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Ok(Found::Forgotten)
}

fn warnings(plan: &UndoPlan) -> Vec<String> {
    let purged = plan.purged_tables.iter().map(|table| {
        format!(
            "{table} may have purged tombstones since the event: old rows and values that were deleted, or whose \
             replacements expired, may return"
        )
    });
    let others = plan.restore.iter().flat_map(|restore| restore.warnings.iter().chain(&restore.absent));
    let unchecked = (!plan.compared && !plan.merged_tables.is_empty()).then(|| {
        "the rows were not compared: old values and deletions with higher timestamps override later writes".to_owned()
    });
    purged.chain(unchecked).chain(others.cloned()).collect()
}

fn show_plan(plan: &UndoPlan) -> Result<()> {
    let restore = plan.restore.clone().unwrap_or_default();
    let backup = Uuid::from_slice(&restore.backup).unwrap_or_default();
    output::line(&format!("event      {}: {} at {}", plan.event, plan.statement, Stamp(plan.event_us)))?;
    output::line(&format!("backup     {backup}, cut at {}, and the commit logs since", Stamp(restore.cut_us)))?;
    restore.keyspaces.iter().try_for_each(|keyspace| output::line(&format!("creates    keyspace {keyspace}")))?;
    plan.rights.iter().try_for_each(|right| output::line(&format!("restores   {right}")))?;
    warnings(plan).iter().try_for_each(|warning| output::line(&format!("warning    {warning}")))?;

    let columns = [("table", Align::Left), ("old rows are", Align::Left), ("size", Align::Right)];
    let rows = restore.tables.iter().map(|table| {
        let name = format!("{}.{}", table.keyspace, table.name);
        let effect = if plan.merged_tables.contains(&name) { "merged with the live ones" } else { "restored" };
        vec![name, effect.to_owned(), bytes(table.bytes)]
    });
    output::line(&output::table(&columns, rows.collect()))?;
    show_download(&restore)
}

fn undo_json(plan: &UndoPlan, overlaps: &Overlaps<'_>) -> Json {
    let mut all = plan_json(&plan.restore.clone().unwrap_or_default());
    all["event"] = json!(plan.event);
    all["statement"] = json!(plan.statement);
    all["event_us"] = json!(plan.event_us);
    all["merged_tables"] = json!(plan.merged_tables);
    all["purged_tables"] = json!(plan.purged_tables);
    all["skipped_tables"] = json!(plan.skipped_tables);
    all["rewound_tables"] = json!(plan.rewound_tables);
    all["rights"] = json!(plan.rights);
    all["overlaps"] = overlaps.json();
    all
}
