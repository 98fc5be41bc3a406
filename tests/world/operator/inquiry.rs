//! Finds out what an interrupted command has done, by the commands that the manual names for that.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::{Instant, sleep};

use super::terminal::{self, items, text};
use super::{Operator, refusals};
use crate::ledger::now_us;
use crate::swarm::Switch;
use crate::wait::until;

/// Without faults, a node has dealt with a call this long after it arrived.
const CALL_LIFETIME: Duration = Duration::from_secs(12);

/// The nodes repair a damaged object within this time, if they can.
const OBJECT_REPAIR: Duration = Duration::from_secs(40);

/// Where a command leaves its trace.
pub enum Evidence {
    /// A dry run of the statement has nothing left to do.
    Schema,
    /// The event log has a new entry that starts with this text.
    Event(String),
    /// A table exists whose name starts with this text.
    Restore(String),
    /// The event log has a new undo. It loads this table.
    Undo(String),
    /// A new rewind of this table is listed.
    Rewind(String),
}

pub enum Finding {
    Nothing,
    /// An undo was cancelled.
    Partial,
    /// With the ID of the event or load, if the evidence has one.
    Complete(Option<String>),
}

impl Evidence {
    pub fn is_load(&self) -> bool {
        !matches!(self, Evidence::Schema | Evidence::Event(_))
    }

    /// Whether a line of `restore status` or `rewind list` is about this command's table.
    fn concerns(&self, load: &Json) -> bool {
        let (Evidence::Restore(name) | Evidence::Undo(name) | Evidence::Rewind(name)) = self else { return false };
        items(&load["tables"]).iter().any(|table| text(table).starts_with(name))
    }
}

/// Notes the loads in a command's result, and returns the ID of the main one.
pub fn attribute_load(operator: &Operator, result: &Json) -> Option<String> {
    let ids: Vec<&str> =
        ["rewind", "restore", "creating_restore"].iter().filter_map(|key| result[key].as_str()).collect();
    operator.catalog.notes.borrow_mut().known_ids.extend(ids.iter().map(ToString::to_string));
    ids.first().map(ToString::to_string)
}

/// Suspends the faults meanwhile: a call may be waiting in a paused node or on a cut link, and act much later.
pub async fn find_out(operator: &Operator<'_>, command: &str, evidence: &Evidence) -> Finding {
    // A calm waits for rebuilds, and these may wait for a stalled load.
    let (_calm, ()) = tokio::join!(operator.faults.calm(), await_loads(operator, evidence));
    sleep(CALL_LIFETIME).await;
    agree_on_metadata(operator).await;

    if evidence.is_load() {
        await_loads(operator, evidence).await;
        agree_on_metadata(operator).await;
    }

    let complete_if = |is_complete| if is_complete { Finding::Complete(None) } else { Finding::Nothing };
    match evidence {
        Evidence::Schema => {
            let dry_run = terminal::run(operator, &command.replacen("apply", "apply --dry-run", 1)).await;
            let is_moot = dry_run.fails_with("no statement was applied") || dry_run.result()["would_apply"] == false;
            complete_if(is_moot)
        }
        Evidence::Event(start) => {
            new_event(operator, start).await.map_or(Finding::Nothing, |id| Finding::Complete(Some(id)))
        }
        Evidence::Restore(name) => complete_if(tables(operator).await.iter().any(|table| table.starts_with(name))),
        Evidence::Undo(_) => new_undo(operator).await,
        Evidence::Rewind(_) => {
            let rewinds = terminal::insist(operator, "rewind list").await.lines;
            let complete = rewinds.iter().filter(|it| evidence.concerns(it) && it["state"] == "complete");
            let new = complete.map(|rewind| text(&rewind["rewind"])).find(|id| operator.catalog.attribute(id));
            new.map_or(Finding::Nothing, |id| Finding::Complete(Some(id)))
        }
    }
}

/// Commits a harmless change on every node. All earlier proposals are then applied everywhere, or lost for good.
pub async fn agree_on_metadata(operator: &Operator<'_>) {
    let command = format!("settings set log.slow_ms={}", 10_000 + now_us() / 1_000 % 10_000);
    let is_gone = |id: &Json| operator.cluster.nodes().iter().all(|node| *id != node.id);
    terminal::watch(operator, "all nodes have the same metadata", &command, |reply| {
        items(&reply.result()["nodes_behind"]).iter().all(is_gone)
    })
    .await;
}

/// The running loads of the command's table that no earlier command has started.
async fn loads(operator: &Operator<'_>, evidence: &Evidence) -> Vec<Json> {
    let mut loads = terminal::insist(operator, "restore status").await.lines;
    let notes = operator.catalog.notes.borrow();
    loads.retain(|load| evidence.concerns(load) && !notes.known_ids.contains(&text(&load["restore"])));
    loads
}

/// It may come too late, so the inquiry decides whether it has worked.
pub async fn cancel(operator: &Operator<'_>, evidence: &Evidence) {
    for load in loads(operator, evidence).await {
        terminal::run(operator, &format!("restore cancel {}", text(&load["restore"]))).await;
    }
}

async fn await_loads(operator: &Operator<'_>, evidence: &Evidence) {
    let began = Instant::now();
    let is_merging = |load: &Json| {
        matches!(evidence, Evidence::Undo(_)) && items(&load["nodes"]).iter().any(|node| node["state"] != "silent")
    };

    until("the load of an interrupted command ends", async || {
        let loads = loads(operator, evidence).await;
        let Some(load) = loads.iter().find(|load| load["state"] == "loading" || is_merging(load)) else {
            return Ok(());
        };

        let load = load.to_string();
        let is_damaged = load.contains("damaged") && operator.ever_had(&[Switch::DamagedObject]);
        let is_final = load.contains("archive has a gap") && refusals::may_have_gaps(operator, Duration::ZERO);
        if (is_damaged || is_final) && began.elapsed() > OBJECT_REPAIR {
            cancel(operator, evidence).await;
        }
        Err(load)
    })
    .await;
}

async fn events(operator: &Operator<'_>, topic: &str) -> Vec<Json> {
    let reply = terminal::insist(operator, &format!("events --topic {topic} --limit 0")).await;
    items(&reply.result()["events"]).to_vec()
}

/// The ID of the event of a TRUNCATE or DROP that has not been attributed yet.
pub async fn new_event(operator: &Operator<'_>, start: &str) -> Option<String> {
    let is_new = |event: &&Json| {
        let text = text(&event["text"]);
        text.starts_with(start) && operator.catalog.attribute(text.rsplit(' ').next().unwrap())
    };
    events(operator, "command").await.iter().rfind(is_new).map(|event| text(&event["id"]))
}

async fn new_undo(operator: &Operator<'_>) -> Finding {
    let texts: Vec<String> = events(operator, "restore").await.iter().map(|event| text(&event["text"])).collect();
    let mut ids = texts.iter().filter_map(|text| text.strip_prefix("undo ")?.split(' ').next());

    match ids.rfind(|id| operator.catalog.attribute(id)) {
        Some(id) if texts.contains(&format!("undo {id} was cancelled")) => Finding::Partial,
        Some(id) => Finding::Complete(Some(id.to_owned())),
        None => Finding::Nothing,
    }
}

/// The tables that exist, as `keyspace.name`.
pub async fn tables(operator: &Operator<'_>) -> Vec<String> {
    let rows = terminal::insist(operator, "cql <<< SELECT keyspace_name, table_name FROM system_schema.tables").await;
    rows.lines.iter().map(|row| format!("{}.{}", text(&row["keyspace_name"]), text(&row["table_name"]))).collect()
}
