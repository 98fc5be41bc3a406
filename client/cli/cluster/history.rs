//! `trefoil history`: shows the nodes' load, latency and disk times in the last hours.

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::{HistoryPoint, HistoryRequest, HistoryResponse, NodeHistory};

use super::asked;
use crate::args::time_span;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};

/// Stands for a figure that was not measured.
pub(super) const UNKNOWN: &str = "-";

/// The number of steps into which the span is divided, unless `--step` is given.
const STEPS_DEFAULT: u32 = 20;

/// The headings of [`figures`].
const FIGURES: [&str; 10] =
    ["reads/s", "writes/s", "errors/s", "p99", "cpu", "log sync", "sync max", "disk read", "read max", "backlog"];

/// Arguments of `trefoil history`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints each node over the whole time, and then all of them together step by step. Requests count on
their coordinator. `cpu` is in percent of one core. `log sync` and `sync max` are the mean and the
longest time of a commit log sync, and `disk read` and `read max` those of a partition read that needed
the disk. `backlog` is that of compaction. A node's history outlives its restart or death, because
another node keeps a copy.

The samples are ten seconds apart and are kept in memory, so they are lost if both nodes stop.

Examples:
  trefoil history
  trefoil history --last 10m --step 10s --node 1 --json")]
pub struct History {
    /// How far to look back, at most 6h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = time_span::seconds)]
    last: u32,
    /// The time per line, at least 10s [default: a twentieth of --last]
    #[arg(long, value_name = "DURATION", value_parser = time_span::seconds)]
    step: Option<u32>,
    /// Only these nodes, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node: Vec<u32>,
}

impl History {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let step_s = self.step.unwrap_or(self.last.div_ceil(STEPS_DEFAULT));
        let request = HistoryRequest { span_s: self.last, step_s, nodes: self.node };
        let history = global.connect_for_status().await?.history(request).await?;
        if global.json {
            return output::line(&as_json(&history).to_string());
        }

        output::line(&as_text(&history))?;
        for (is_empty, state) in [(false, "shown from a copy"), (true, "missing")] {
            let nodes = history.nodes.iter().filter(|it| it.points.is_empty() == is_empty);
            asked::warn_that(nodes.map(|it| (it.node, it.error.as_str())), "samples", state);
        }
        Ok(())
    }
}

fn as_json(history: &HistoryResponse) -> Json {
    let points = |points: &[HistoryPoint]| points.iter().map(point_as_json).collect::<Json>();
    let nodes = history.nodes.iter().map(|it| {
        let error = (!it.error.is_empty()).then_some(&it.error);
        let total = it.total.as_ref().map(point_as_json);
        json!({ "node": it.node, "zone": it.zone, "error": error, "total": total, "points": points(&it.points) })
    });
    let zones = history.zones.iter().map(|it| json!({ "zone": it.zone, "points": points(&it.points) }));
    json!({
        "step_s": history.step_s, "nodes": nodes.collect::<Json>(), "zones": zones.collect::<Json>(),
        "points": points(&history.points),
    })
}

fn point_as_json(it: &HistoryPoint) -> Json {
    json!({
        "at_us": it.at_us, "reads_per_s": it.reads_per_s, "writes_per_s": it.writes_per_s,
        "errors_per_s": it.errors_per_s, "p50_us": it.p50_us, "p99_us": it.p99_us, "cpu_cores": it.cpu_cores,
        "cache_hit_ratio": it.cache_hit_ratio, "log_sync_mean_us": it.log_sync_mean_us,
        "log_sync_max_us": it.log_sync_max_us, "disk_read_mean_us": it.disk_read_mean_us,
        "disk_read_max_us": it.disk_read_max_us, "read_queue": it.read_queue, "log_queue": it.log_queue,
        "compaction_backlog_bytes": it.compaction_backlog_bytes, "hint_bytes": it.hint_bytes,
    })
}

fn as_text(history: &HistoryResponse) -> String {
    if history.points.is_empty() {
        return "no samples yet; nodes take one every 10 s".to_owned();
    }

    let headings = FIGURES.map(|heading| (heading, Right));
    let of_node = |node: &NodeHistory| {
        Some([vec![node.node.to_string(), node.zone.clone()], figures(node.total.as_ref()?)].concat())
    };
    let columns = [&[("node", Right), ("zone", Left)][..], &headings[..]].concat();
    let nodes = output::table(&columns, history.nodes.iter().filter_map(of_node).collect());

    let has_several = history.nodes.len() > 1;
    let of_step = |step: &HistoryPoint| {
        let mut sampled = 0;
        let mut slowest = (0, 0);
        for node in &history.nodes {
            if let Ok(at) = node.points.binary_search_by_key(&step.at_us, |point| point.at_us) {
                sampled += 1;
                slowest = slowest.max((node.points[at].log_sync_max_us, node.node));
            }
        }

        // Steps begin at whole seconds.
        let time = Stamp(step.at_us).to_string().replace(".000Z", "Z");
        let mut row = [vec![time, format!("{sampled}")], figures(step)].concat();
        row.extend(has_several.then(|| format!("node {}", slowest.1)));
        row
    };

    let mut columns = [&[("from", Left), ("nodes", Right)][..], &headings[..]].concat();
    columns.extend(has_several.then_some(("slowest sync", Left)));
    format!("{nodes}\n\n{}", output::table(&columns, history.points.iter().map(of_step).collect()))
}

fn figures(it: &HistoryPoint) -> Vec<String> {
    vec![
        rate(it.reads_per_s),
        rate(it.writes_per_s),
        rate(it.errors_per_s),
        latency(it.p99_us),
        format!("{:.0}%", it.cpu_cores * 100.0),
        latency(it.log_sync_mean_us),
        latency(Some(it.log_sync_max_us)),
        latency(it.disk_read_mean_us),
        latency(it.disk_read_mean_us.map(|_| it.disk_read_max_us)),
        output::bytes(it.compaction_backlog_bytes),
    ]
}

/// A time that may not have been measured.
pub(super) fn latency(microseconds: Option<u64>) -> String {
    microseconds.map_or_else(|| UNKNOWN.to_owned(), output::latency)
}

/// Formats a rate per second. A few errors in an hour must not look like none.
pub(super) fn rate(per_s: f64) -> String {
    if per_s > 0.0 && per_s < 0.05 { "<0.1".to_owned() } else { format!("{per_s:.1}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_event_is_not_rounded_to_none() {
        assert_eq!([0.0, 0.001, 0.06, 12.34].map(rate), ["0.0", "<0.1", "0.1", "12.3"]);
    }
}
