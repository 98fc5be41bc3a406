//! The change streams and their consumers, in this node's report and its metrics.

use std::collections::BTreeMap;

use metrics::{Unit, describe_gauge, gauge};
use trefoil_proto::v1;

use crate::admin::names::table_name;
use crate::clock;
use crate::coordinate::Shared;

/// The most streams without a consumer that one node lists, because the reports of hundreds of nodes share one message.
const LISTED_MAX: usize = 200;

const CONSUMERS: &str = "trefoil_changes_consumers";
const DISK_BYTES: &str = "trefoil_changes_disk_bytes";
const KEPT_SECONDS: &str = "trefoil_changes_kept_seconds";
const LAG_SECONDS: &str = "trefoil_changes_lag_seconds";
const PENDING: &str = "trefoil_changes_pending";
const POSITION: &str = "trefoil_changes_position_timestamp_seconds";

pub(crate) fn report(report: &mut v1::NodeReport, shared: &Shared) {
    for stream in streams(shared) {
        if report.change_streams.len() < LISTED_MAX || !stream.consumers.is_empty() {
            report.change_streams.push(stream);
        }
    }
}

pub(crate) fn collect_metrics(shared: &Shared) {
    for stream in &streams(shared) {
        set_gauges(stream);
    }
}

pub(crate) fn describe_metrics() {
    describe_gauge!(CONSUMERS, "Open change streams that this node serves, by `table`");
    describe_gauge!(DISK_BYTES, Unit::Bytes, "Size of the stored changes, by `table`");
    describe_gauge!(KEPT_SECONDS, Unit::Seconds, "Retention of the change stream, by `table`");
    describe_gauge!(
        LAG_SECONDS,
        Unit::Seconds,
        "Age of the last watermark sent, or else of the cursor or the call, by `table`, `consumer` and `part` (from 0)"
    );
    describe_gauge!(PENDING, "1 while consumers wait for all replicas to record changes, by `table`");
    describe_gauge!(
        POSITION,
        Unit::Seconds,
        "Time up to which changes were sent, also during snapshots, by `table`, `consumer` and `part`"
    );
}

/// All streams, by name.
fn streams(shared: &Shared) -> Vec<v1::ChangeStreamReport> {
    let state = shared.cluster.load_full();
    let mut streams = BTreeMap::new();
    for (id, stream) in state.change_streams().iter() {
        let Some((keyspace, name)) = table_name(&state, id) else { continue };
        // No name resolves to a table that a rewind is loading.
        if state.schema().table_named(&keyspace, &name).is_none_or(|table| table.id != id) {
            continue;
        }

        let report = v1::ChangeStreamReport {
            table: format!("{keyspace}.{name}"),
            kept_s: stream.kept_s(),
            pending: !stream.is_ready(),
            disk_bytes: shared.replica.store().table_disk_bytes(stream.log()),
            consumers: Vec::new(),
        };
        streams.insert(report.table.clone(), report);
    }

    let now_us = clock::wall_us();
    for consumer in shared.admission.consumers.list() {
        if let Some(stream) = streams.get_mut(&consumer.table) {
            stream.consumers.push(consumer.report(now_us));
        }
    }
    streams.into_values().collect()
}

fn set_gauges(stream: &v1::ChangeStreamReport) {
    let labels = [("table", stream.table.clone())];
    gauge!(CONSUMERS, &labels).set(stream.consumers.len() as f64);
    gauge!(DISK_BYTES, &labels).set(stream.disk_bytes as f64);
    gauge!(KEPT_SECONDS, &labels).set(f64::from(stream.kept_s));
    gauge!(PENDING, &labels).set(if stream.pending { 1.0 } else { 0.0 });

    for consumer in &stream.consumers {
        let equals = stream.consumers.iter().filter(|other| other.name == consumer.name && other.part == consumer.part);
        let lag_ms = equals.clone().map(|other| other.lag_ms).max().unwrap_or(0);
        let position_us = equals.map(|other| other.position_us).min().unwrap_or(0);

        // The exporter takes a backslash for an escape, which would make different names equal.
        let name = consumer.name.replace('\\', r"\\");
        let labels = [("table", stream.table.clone()), ("consumer", name), ("part", consumer.part.to_string())];
        gauge!(LAG_SECONDS, &labels).set(lag_ms as f64 / 1e3);
        gauge!(POSITION, &labels).set(position_us as f64 / 1e6);
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn consumers_of_one_name_share_the_series_of_the_slowest() {
        let consumers = [("\"", 2_500), ("\"", 500), ("\\\"", 1_500)].map(|(name, lag_ms)| v1::ChangeConsumerReport {
            name: name.to_owned(),
            lag_ms,
            ..Default::default()
        });
        let stream = v1::ChangeStreamReport { consumers: consumers.to_vec(), ..Default::default() };
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || set_gauges(&stream));

        let text = recorder.handle().render();
        let series: Vec<&str> = text.lines().filter(|line| line.starts_with(LAG_SECONDS)).collect();
        assert_eq!(series.len(), 2, "{text}");
        for (label, lag) in [(r#"consumer="\"""#, " 2.5"), (r#"consumer="\\\"""#, " 1.5")] {
            assert!(series.iter().any(|line| line.contains(label) && line.ends_with(lag)), "{text}");
        }
    }
}
