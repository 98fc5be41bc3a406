//! Records events on the request path: counters and histograms whose handles are created once.
//!
//! Gauges of the node's state are collected when `/metrics` is scraped, by `admin::metrics`.

pub(crate) mod auth;
mod buckets;
pub(crate) mod disk;
pub(crate) mod labels;
pub(crate) mod latency;
pub(crate) mod serial;
pub(crate) mod tables;
pub(crate) mod wan;
pub(crate) mod zones;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, counter, describe_counter};
use tonic::Code;
use trefoil_cluster::overload::Limit;
use trefoil_model::ReadCost;
use trefoil_proto::v1::NodeActivity;

use buckets::{About, Buckets};
use labels::{Guardrail, Kind};

const REQUESTS: &str = "trefoil_requests_total";
const REQUESTS_REFUSED: &str = "trefoil_requests_refused_total";
const CQL_ERRORS: &str = "trefoil_cql_errors_total";
const READ_REPAIRS: &str = "trefoil_read_repair_mutations_total";
const READ_DIFFERS: &str = "trefoil_reads_differing_total";
const READ_SPECULATED: &str = "trefoil_reads_speculated_total";
const READ_SPECULATION_WON: &str = "trefoil_reads_speculation_won_total";
const TLS_REFUSALS: &str = "trefoil_tls_refusals_total";
const GUARDRAIL_WARNINGS: &str = "trefoil_guardrail_warnings_total";
const GUARDRAIL_REFUSALS: &str = "trefoil_guardrail_refusals_total";

pub(crate) const REQUEST_SECONDS: About =
    About { name: "trefoil_request_seconds", help: "Latency of client requests, by `kind`", unit: 1e6 };

/// The histograms of read costs, in the order of [`read_cost`].
pub(crate) const READ_COSTS: [About; 4] = [
    About { name: "trefoil_read_sstables", help: "SSTables searched per page, on all replicas asked", unit: 1.0 },
    About { name: "trefoil_read_blocks", help: "Blocks read per page, including cached ones", unit: 1.0 },
    About { name: "trefoil_read_rows", help: "Row versions read per page", unit: 1.0 },
    About { name: "trefoil_read_tombstones", help: "Tombstones skipped per page", unit: 1.0 },
];

/// Upper bounds of the latency histogram, in microseconds.
const MICROSECONDS: [u64; 18] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 30_000_000, 60_000_000,
];

/// gRPC codes have the numbers from 0 to 16.
const CODES: usize = 17;

const KINDS: [Kind; 6] = [Kind::Mutate, Kind::Batch, Kind::Read, Kind::Increment, Kind::Conditional, Kind::SerialRead];

static REQUEST_METRICS: LazyLock<[RequestMetrics; KINDS.len()]> = LazyLock::new(|| KINDS.map(RequestMetrics::new));

/// Upper bounds of the histograms of read costs.
const COUNTS: [u64; 14] = [0, 1, 2, 3, 5, 10, 20, 50, 100, 300, 1_000, 10_000, 100_000, 1_000_000];

static GUARDRAIL_METRICS: LazyLock<Vec<(Counter, Counter)>> = LazyLock::new(|| {
    let one = |guardrail: Guardrail| {
        let name = guardrail.name();
        (counter!(GUARDRAIL_WARNINGS, "guardrail" => name), counter!(GUARDRAIL_REFUSALS, "guardrail" => name))
    };
    Guardrail::ALL.into_iter().map(one).collect()
});

static REFUSAL_METRICS: LazyLock<[Counter; Limit::KINDS.len()]> =
    LazyLock::new(|| Limit::KINDS.map(|kind| counter!(REQUESTS_REFUSED, "limit" => kind)));

static KEYSPACE_REFUSALS: LazyLock<Counter> =
    LazyLock::new(|| counter!(GUARDRAIL_REFUSALS, "guardrail" => "keyspaces"));

static READ_COST_METRICS: LazyLock<[Buckets; 4]> = LazyLock::new(|| READ_COSTS.map(|_| Buckets::new(&COUNTS)));

static READ_REPAIR_METRIC: LazyLock<Counter> = LazyLock::new(|| counter!(READ_REPAIRS));

static READ_ROUND_METRICS: LazyLock<[Counter; 3]> =
    LazyLock::new(|| [READ_DIFFERS, READ_SPECULATED, READ_SPECULATION_WON].map(|name| counter!(name)));

/// Requests that were answered with an error. The recorder's counters cannot be read.
static ERRORS: AtomicU64 = AtomicU64::new(0);

/// The metrics of one kind of request.
struct RequestMetrics {
    outcomes: Vec<Counter>,
    took_us: Buckets,
}

impl RequestMetrics {
    fn new(kind: Kind) -> RequestMetrics {
        let outcome = |code| {
            let outcome = Code::from_i32(code as i32);
            counter!(REQUESTS, "kind" => kind.name(), "outcome" => outcome_name(outcome))
        };
        RequestMetrics { outcomes: (0..CODES).map(outcome).collect(), took_us: Buckets::new(&MICROSECONDS) }
    }
}

/// Records an answered client request.
pub fn request(kind: Kind, code: Code, elapsed_us: u64) {
    let metrics = &REQUEST_METRICS[kind as usize];
    metrics.outcomes[code as usize].increment(1);
    metrics.took_us.record(elapsed_us);
    if code != Code::Ok {
        ERRORS.fetch_add(1, Ordering::Relaxed);
    }
}

/// Counts a request that admission has refused.
pub(crate) fn request_refused(limit: &Limit) {
    REFUSAL_METRICS[limit.kind()].increment(1);
}

/// The requests that have been answered, and their latencies. The other fields are left empty.
pub(crate) fn request_activity() -> NodeActivity {
    let mut activity = NodeActivity {
        errors: ERRORS.load(Ordering::Relaxed),
        latency_bounds_us: MICROSECONDS.to_vec(),
        latency_counts: vec![0; MICROSECONDS.len() + 1],
        ..NodeActivity::default()
    };

    for kind in KINDS {
        let is_read = matches!(kind, Kind::Read | Kind::SerialRead);
        let requests = if is_read { &mut activity.reads } else { &mut activity.writes };
        for (sum, count) in activity.latency_counts.iter_mut().zip(REQUEST_METRICS[kind as usize].took_us.counts()) {
            *sum += count;
            *requests += count;
        }
    }
    activity
}

/// Counts an error that the CQL port has sent, by its Cassandra error code.
pub(crate) fn cql_error(code: u32) {
    counter!(CQL_ERRORS, "code" => format!("{code:#06x}")).increment(1);
}

/// Counts a request above a guardrail's warning threshold.
pub fn guardrail_warning(guardrail: Guardrail) {
    GUARDRAIL_METRICS[guardrail as usize].0.increment(1);
}

/// Counts a request that a guardrail has refused.
pub fn guardrail_refusal(guardrail: Guardrail) {
    GUARDRAIL_METRICS[guardrail as usize].1.increment(1);
}

/// Counts a keyspace that was refused because of `guardrails.keyspaces_max`.
pub(crate) fn keyspace_refusal() {
    KEYSPACE_REFUSALS.increment(1);
}

/// Records the cost of a completed read.
pub fn read_cost(cost: &ReadCost) {
    let numbers = [cost.sstables_read, cost.blocks_cached + cost.blocks_read, cost.rows, cost.tombstones];
    for (buckets, number) in READ_COST_METRICS.iter().zip(numbers) {
        buckets.record(number);
    }
}

/// Counts the mutations that a read repair has written back.
pub fn read_repair(mutations: usize) {
    READ_REPAIR_METRIC.increment(mutations as u64);
}

/// Counts a read with a digest mismatch, for which the pages of all replicas were requested.
pub fn read_differs() {
    READ_ROUND_METRICS[0].increment(1);
}

/// Counts a speculative read: one more replica was asked because others were late.
pub fn read_speculated() {
    READ_ROUND_METRICS[1].increment(1);
}

/// Counts a speculative read that answered before a late replica.
pub fn read_speculation_won() {
    READ_ROUND_METRICS[2].increment(1);
}

/// Counts a connection that a TLS port has refused.
pub(crate) fn tls_refusal(port: &'static str, reason: &'static str) {
    counter!(TLS_REFUSALS, "port" => port, "reason" => reason).increment(1);
}

/// Registers the help texts of the counters with the recorder.
pub(crate) fn describe() {
    auth::describe();
    serial::describe();
    wan::describe();
    zones::describe();

    describe_counter!(REQUESTS, "Client requests answered, by `kind` and `outcome` (the gRPC code)");
    describe_counter!(REQUESTS_REFUSED, "Client requests that admission refused, by the kind of `limit`");
    describe_counter!(CQL_ERRORS, "Errors sent by the CQL port, by Cassandra's error `code`, such as 0x2200");
    describe_counter!(READ_REPAIRS, "Mutations written back by read repair");
    describe_counter!(READ_DIFFERS, "Reads with a digest mismatch between replicas");
    describe_counter!(READ_SPECULATED, "Speculative reads: one more replica was asked because another was slow");
    describe_counter!(READ_SPECULATION_WON, "Speculative reads that answered before the slow replica");
    describe_counter!(TLS_REFUSALS, "Connections refused during the TLS handshake, by `port` and `reason`");
    describe_counter!(GUARDRAIL_WARNINGS, "Requests above a warning threshold, by `guardrail`");
    describe_counter!(GUARDRAIL_REFUSALS, "Requests refused, by `guardrail`");
}

/// Registers the counters with the installed recorder, so that they are shown while they are still 0.
pub(crate) fn register() {
    auth::register();
    serial::register();
    wan::register();
    zones::register();
    LazyLock::force(&REQUEST_METRICS);
    LazyLock::force(&REFUSAL_METRICS);
    LazyLock::force(&READ_REPAIR_METRIC);
    LazyLock::force(&READ_ROUND_METRICS);
    LazyLock::force(&GUARDRAIL_METRICS);
    LazyLock::force(&KEYSPACE_REFUSALS);
}

/// Appends the histograms, which bypass the recorder.
pub(crate) fn show_histograms(text: &mut String) {
    let of_kind = |kind: &Kind| (format!("kind=\"{}\"", kind.name()), &REQUEST_METRICS[*kind as usize].took_us);
    buckets::show(&REQUEST_SECONDS, KINDS.iter().map(of_kind), text);
    for (about, cost) in READ_COSTS.iter().zip(&*READ_COST_METRICS) {
        buckets::show(about, [(String::new(), cost)].into_iter(), text);
    }
}

/// The name of a gRPC code, as its specification writes it.
pub(crate) fn outcome_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
