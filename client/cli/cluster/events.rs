//! `trefoil events`: shows what happened to the cluster, and who or what caused it.

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::{Value as Json, json};
use trefoil_meta::events::Topic;
use trefoil_model::Stamp;
use trefoil_proto::v1::{ClusterEvent, EventList, ListEventsRequest};

use crate::args::point_in_time;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::Left;

/// Arguments of `trefoil events`.
#[derive(Debug, Args)]
#[command(after_help = "\
Lists nodes that start, fail, join or are replaced, ring plans, repair jobs, backups, restores, each
TRUNCATE and DROP, and administrative calls with their role, address and start time. `trefoil undo`
and --before-event take the ID of an event.

The voters keep the newest 10,000 events, also while the metadata log has no quorum. A node that is
killed may lose its last second of events. The audit log is the complete record of calls.

Examples:
  trefoil events
  trefoil events --topic node,ring --since 2026-01-31T12:00:00Z --limit 0 --json")]
pub struct Events {
    /// Only events from this time on: RFC 3339, or microseconds since 1970
    #[arg(long, value_parser = point_in_time::parse, value_name = "TIME")]
    since: Option<Stamp>,
    /// Only events of these topics, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(Topic::ALL.map(Topic::name)))]
    topic: Vec<String>,
    /// Show the newest N events; 0 shows all
    #[arg(long, default_value_t = 50, value_name = "N")]
    limit: u32,
}

impl Events {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        // A time in milliseconds is parsed as the end of that millisecond.
        let since_us = self.since.map_or(0, |since| since.0.saturating_sub(since.0.rem_euclid(1_000)));
        let filter = ListEventsRequest { since_us, topics: self.topic, limit: self.limit };
        let list = global.connect_for_status().await?.events(filter).await?;
        if global.json {
            return output::line(&as_json(&list).to_string());
        }

        if !list.unreachable.is_empty() {
            output::note(&format!("no answer from {}; events may be missing", output::nodes(&list.unreachable)));
        }
        let row =
            |event: ClusterEvent| vec![Stamp(event.at_us).to_string(), event.topic, event.text, event.cause, event.id];
        let columns = [("time", Left), ("topic", Left), ("event", Left), ("cause", Left), ("id", Left)];
        output::line(&output::table(&columns, list.events.into_iter().map(row).collect()))
    }
}

/// The output of `--json`.
pub fn as_json(list: &EventList) -> Json {
    let event = |ClusterEvent { at_us, topic, text, cause, id, .. }: &ClusterEvent| {
        json!({
            "id": id, "at_us": at_us, "topic": topic, "text": text, "cause": cause,
        })
    };
    json!({ "events": list.events.iter().map(event).collect::<Vec<_>>(), "unreachable": list.unreachable })
}
