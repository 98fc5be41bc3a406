//! Counters of conditional writes and logged batches.

use metrics::{Counter, counter, describe_counter};
use trefoil_cluster::requests::SerialMetric;

const COUNTERS: [(SerialMetric, &str, &str); 4] = [
    (SerialMetric::BallotFailed, "trefoil_paxos_retries_total", "Paxos ballots that failed and were retried"),
    (
        SerialMetric::ProposalAdopted,
        "trefoil_paxos_adopted_total",
        "Earlier proposals that a leader committed before its own operation",
    ),
    (SerialMetric::BatchReplayed, "trefoil_batch_replays_total", "Attempts to complete an interrupted logged batch"),
    (
        SerialMetric::BatchPartDropped,
        "trefoil_batch_parts_dropped_total",
        "Parts of logged batches that were too old to replay; such a batch may stay incomplete",
    ),
];

pub(crate) fn counter(metric: SerialMetric) -> Option<Counter> {
    COUNTERS.iter().find(|(known, ..)| *known == metric).map(|(_, name, _)| counter!(*name))
}

pub(super) fn describe() {
    for (_, name, help) in COUNTERS {
        describe_counter!(name, help);
    }
}

pub(super) fn register() {
    for (_, name, _) in COUNTERS {
        counter!(name).increment(0);
    }
}
