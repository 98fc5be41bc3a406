//! Gathers the nodes' samples of the last hours, and turns them into rates and percentiles.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::Status;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::DiagnosisAdmin;
use crate::admin::names::{known_node, members};
use crate::clock;
use crate::features::diagnosis::history::{INTERVAL_S, SPAN_S, add};
use crate::metrics::latency;
use crate::runtime::erased::spawn_blocking;

const SPAN_DEFAULT_S: u32 = 3_600;

/// The points of one node, unless the request sets a step.
const POINTS_DEFAULT: u32 = 360;

/// About the most points of all nodes together.
const POINTS_MAX: u32 = 16_000;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The steps of one node, by their time.
type Steps = BTreeMap<i64, v1::HistorySample>;

impl DiagnosisAdmin {
    /// The history of the named nodes, or of all. Every member is asked, because any may hold a copy.
    pub(crate) async fn fetch_history(&self, request: v1::HistoryRequest) -> Result<v1::HistoryResponse, Status> {
        let state = self.cluster.state();
        let call = plan(&state, request)?;
        let question = v1::NodeQuestion { history: Some(call.clone()), ..v1::NodeQuestion::default() };
        let nodes: Vec<NodeId> = members(&state).map(|node| node.id).collect();

        let mut steps: BTreeMap<u32, Steps> = BTreeMap::new();
        let take = |_: NodeId, answer: v1::HeldHistory| {
            for series in answer.series {
                merge(steps.entry(series.node).or_default(), series.samples);
            }
        };
        let asked = self.questions.ask_all(nodes, &question, ANSWER_TIMEOUT, take).await;

        let described = spawn_blocking(move || {
            let node = |id: &u32| v1::NodeHistory {
                node: *id,
                zone: state.ring().node(NodeId(*id)).map(|node| node.zone.to_string()).unwrap_or_default(),
                error: asked.iter().find(|it| it.node == *id).map(|it| it.error.clone()).unwrap_or_default(),
                ..v1::NodeHistory::default()
            };
            describe(call.nodes.iter().map(node).collect(), &steps, call.step_s)
        });
        described.await.map_err(|error| Status::internal(error.to_string()))
    }
}

/// Checks a request, and chooses the nodes and the step.
fn plan(state: &ClusterState, request: v1::HistoryRequest) -> Result<v1::HistoryCall, Status> {
    let v1::HistoryRequest { span_s, step_s, mut nodes } = request;
    if span_s > SPAN_S || step_s > SPAN_S {
        let reason = format!("nodes keep {} hours of history; ask for a shorter span or step", SPAN_S / 3_600);
        return Err(v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status());
    }

    if nodes.is_empty() {
        nodes = members(state).map(|node| node.id.0).collect();
    }
    nodes.sort_unstable();
    nodes.dedup();
    for node in &nodes {
        known_node(state, *node)?;
    }

    let span_s = if span_s == 0 { SPAN_DEFAULT_S } else { span_s };
    let step_s = if step_s == 0 { span_s.div_ceil(POINTS_DEFAULT) } else { step_s };
    let step_s =
        step_s.max(span_s.saturating_mul(nodes.len() as u32).div_ceil(POINTS_MAX)).next_multiple_of(INTERVAL_S);

    // A sample has the time of its start, and the current one is not taken yet.
    let from_us = clock::wall_us() - i64::from(span_s + INTERVAL_S) * 1_000_000;
    Ok(v1::HistoryCall { from_us, step_s, nodes })
}

/// Of the versions of a step, which come from the node and from copies, keeps the one that covers the most time.
fn merge(steps: &mut Steps, samples: Vec<v1::HistorySample>) {
    for sample in samples {
        if steps.get(&sample.at_us).is_none_or(|known| known.duration_us < sample.duration_us) {
            steps.insert(sample.at_us, sample);
        }
    }
}

/// Fills in the points of `nodes`, and adds the points of their zones and of all nodes together.
fn describe(mut nodes: Vec<v1::NodeHistory>, steps: &BTreeMap<u32, Steps>, step_s: u32) -> v1::HistoryResponse {
    let mut by_zone: BTreeMap<String, Vec<&Steps>> = BTreeMap::new();
    for node in &mut nodes {
        let Some(own) = steps.get(&node.node) else { continue };
        by_zone.entry(node.zone.clone()).or_default().push(own);
        node.points = points(&[own]);
        node.total = own.first_key_value().map(|(at_us, _)| {
            let mut total = v1::HistorySample::default();
            for sample in own.values() {
                add(&mut total, sample);
            }
            point(*at_us, &[&total])
        });
    }

    let all: Vec<&Steps> = by_zone.values().flatten().copied().collect();
    let zones = by_zone.into_iter().map(|(zone, nodes)| v1::ZoneHistory { zone, points: points(&nodes) }).collect();
    v1::HistoryResponse { step_s, nodes, zones, points: points(&all) }
}

fn points(nodes: &[&Steps]) -> Vec<v1::HistoryPoint> {
    let mut by_time: BTreeMap<i64, Vec<&v1::HistorySample>> = BTreeMap::new();
    for sample in nodes.iter().flat_map(|steps| steps.values()) {
        by_time.entry(sample.at_us).or_default().push(sample);
    }
    by_time.into_iter().map(|(at_us, samples)| point(at_us, &samples)).collect()
}

/// One step, from one sample per node. Their rates add up, although they may cover different times.
fn point(at_us: i64, samples: &[&v1::HistorySample]) -> v1::HistoryPoint {
    let mut sum = v1::HistorySample::default();
    for sample in samples {
        add(&mut sum, sample);
    }

    let rate = |count: fn(&v1::HistorySample) -> u64| {
        samples.iter().map(|sample| count(sample) as f64 * 1e6 / sample.duration_us.max(1) as f64).sum::<f64>()
    };
    let syncs = sum.log_syncs.unwrap_or_default();
    let reads = sum.disk_reads.unwrap_or_default();
    let lookups = sum.cache_hits.saturating_add(sum.cache_misses);

    v1::HistoryPoint {
        at_us,
        reads_per_s: rate(|it| it.reads),
        writes_per_s: rate(|it| it.writes),
        errors_per_s: rate(|it| it.errors),
        p50_us: latency::percentile_us(&sum.latency_counts, 0.5),
        p99_us: latency::percentile_us(&sum.latency_counts, 0.99),
        cpu_cores: rate(|it| it.cpu_us) / 1e6,
        cache_hit_ratio: (lookups > 0).then(|| sum.cache_hits as f64 / lookups as f64),
        log_sync_mean_us: syncs.sum_us.checked_div(syncs.count),
        log_sync_max_us: syncs.max_us,
        disk_read_mean_us: reads.sum_us.checked_div(reads.count),
        disk_read_max_us: reads.max_us,
        read_queue: sum.read_queue,
        log_queue: sum.log_queue,
        compaction_backlog_bytes: sum.compaction_backlog_bytes,
        hint_bytes: sum.hint_bytes,
        resident_bytes: (sum.resident_bytes > 0).then_some(sum.resident_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_not_counted_twice_and_the_rates_of_nodes_add_up() {
        let sample = |seconds: u64, reads: u64| v1::HistorySample {
            duration_us: seconds * 1_000_000,
            reads,
            ..v1::HistorySample::default()
        };
        let mut steps: BTreeMap<u32, Steps> = BTreeMap::new();
        merge(steps.entry(1).or_default(), vec![sample(10, 10), sample(20, 100), sample(10, 10)]);
        merge(steps.entry(2).or_default(), vec![sample(10, 70)]);
        let node = |node| v1::NodeHistory { node, zone: "eu/a".to_owned(), ..v1::NodeHistory::default() };
        let history = describe(vec![node(1), node(2), node(3)], &steps, 20);
        let totals = history.nodes.iter().map(|node| node.total.as_ref().map(|total| total.reads_per_s));
        assert_eq!(totals.collect::<Vec<_>>(), [Some(5.0), Some(7.0), None]);
        assert_eq!((history.zones[0].points[0].reads_per_s, history.points[0].reads_per_s), (12.0, 12.0));
    }
}
