//! The phases of a benchmark: create the tables, fill them, measure, and read back.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::sleep;
use trefoil_driver::{Client, Consistency};
use trefoil_proto::v1::{ClusterEvent, ListEventsRequest};

use super::load::{self, Load, Measured};
use super::pace::Pace;
use super::rate::Schedule;
use super::summary::{Event, Settings, Summary};
use super::tally::{Tally, round};
use super::tenant::Tenant;
use super::timeline::Recorder;
use super::verify::{Findings, Verifier};
use super::workload::{self, Operation, Workload};
use super::{Durable, IN_FLIGHT, Kind, NODE_IN_FLIGHT_MAX, Options, build_warning, word};
use crate::args::time_span::DURATION_MAX;
use crate::cluster::ring::change::retried;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};

/// The maximum number of operations in flight in an open loop. Further ones wait, and the wait counts towards their
/// latency.
const OPEN_IN_FLIGHT_MAX: u32 = 8_192;

/// The maximum number of the cluster's events in the report. The newest are kept.
const EVENTS_MAX: u32 = 200;

/// How often the topology is fetched while a node of an unknown zone serves operations.
const TOPOLOGY_INTERVAL: Duration = Duration::from_millis(250);

/// Tables that are ready for a measurement.
pub struct Session<'a> {
    options: &'a Options,
    level: Consistency,
    admin: Client,
    workloads: Vec<Workload>,
    build_warning: Option<String>,
}

impl<'a> Session<'a> {
    /// Creates and fills the tables. `clients` has one for each `--tenant`; without any, `admin` sends the load.
    pub async fn prepare(
        options: &'a Options,
        level: Consistency,
        admin: Client,
        clients: Vec<Client>,
    ) -> Result<Session<'a>> {
        let build_warning = build_warning(&admin).await;
        if let Some(warning) = &build_warning {
            output::note(&format!("warning: {warning}"));
        }

        let mut tenants: Vec<(Tenant, Client)> = options.tenants.iter().cloned().zip(clients).collect();
        if tenants.is_empty() {
            tenants.push((Tenant { name: String::new(), weight: 1 }, admin.clone()));
        }

        let weights: u32 = tenants.iter().map(|(tenant, _)| tenant.weight).sum();
        let keys = options.keys;
        let columns = options.columns as usize;
        let value_bytes = options.value_bytes as usize;
        let pool = workload::pool(columns * value_bytes);
        let mut workloads = Vec::new();
        for (Tenant { name, weight }, client) in tenants {
            let table = table_name(options, &name);
            let share = f64::from(weight) / f64::from(weights);
            let verifier = options.verify.then(|| Verifier::new(&table, keys, (columns, value_bytes), level));
            let columns = workload::column_names(options.columns);
            let pool = pool.clone();
            let workload = Workload { client, name, share, table, keys, columns, value_bytes, pool, verifier };

            workload.create_table(&admin, &word(&options.durability)).await?;
            if options.kind != Kind::Write && !options.no_fill {
                fill(&workload, options.in_flight.unwrap_or(IN_FLIGHT).min(IN_FLIGHT)).await?;
            }
            workloads.push(workload);
        }
        Ok(Session { options, level, admin, workloads, build_warning })
    }

    /// Runs the load. With a `script`, an open loop at a constant rate lasts until the script ends, and `--duration` is
    /// only an estimate.
    pub async fn measure(&self, for_report: bool, script: Option<impl Future<Output = ()>>) -> Result<Summary> {
        let Options { kind, keys, rate, duration, .. } = self.options;
        let names: Vec<&str> = self.workloads.iter().map(|workload| workload.name.as_str()).collect();
        let recorder = for_report.then(|| RefCell::new(Recorder::new(*duration, &names)));
        if let Some(recorder) = &recorder {
            let topology = retried(|| self.admin.ring()).await?;
            recorder.borrow_mut().learn(&topology);
        }

        let length = if script.is_some() { DURATION_MAX } else { *duration };
        let loads: Vec<Load<'_>> = self.workloads.iter().map(|workload| self.load(workload, length)).collect();
        let how = match rate {
            Some(rate) => format!("{} per second", count(rate, "operation")),
            None => format!("{} in flight", count(loads.iter().map(|load| load.in_flight).sum::<u32>(), "operation")),
        };
        output::note(&format!("{how} for {}{duration:?}", if script.is_some() { "at least " } else { "" }));

        let choose = |number: u64| {
            let key = rand::random_range(0..*keys);
            match kind {
                Kind::Write => Operation::Write(key),
                Kind::Read => Operation::Read(key),
                Kind::Mixed if number.is_multiple_of(2) => Operation::Write(key),
                Kind::Mixed => Operation::Read(key),
            }
        };
        let stop = async {
            match script {
                Some(script) => script.await,
                None => pending().await,
            }
        };

        let started = Timestamp::now();
        let measured = tokio::select! {
            biased;
            measured = load::run(&loads, choose, recorder.as_ref(), stop) => measured,
            never = self.follow_topology(recorder.as_ref()) => match never {},
        };

        let mut summary = self.summarize(started, &measured);
        if let Some(recorder) = recorder {
            (summary.timeline, summary.zones) = recorder.into_inner().finish(measured.elapsed, &measured.tenants);
            summary.timeline.due = due(&loads, &summary.timeline.ends_s);
        }

        summary.verified = self.read_back().await;
        if for_report {
            summary.events = self.events(started, measured.elapsed).await;
        }
        Ok(summary)
    }

    fn load(&self, workload: &'a Workload, duration: Duration) -> Load<'a> {
        let part = |all: u32| (f64::from(all) * workload.share).round() as u32;
        let (pace, in_flight) = match &self.options.rate {
            Some(rate) => (
                Pace::Open(Schedule::new(rate, workload.share, duration)),
                part(OPEN_IN_FLIGHT_MAX).max(NODE_IN_FLIGHT_MAX as u32),
            ),
            None => (Pace::Closed(duration), part(self.options.in_flight.unwrap_or(IN_FLIGHT)).max(1)),
        };
        Load { workload, pace, in_flight }
    }

    /// Learns the zones of nodes that join during the run.
    async fn follow_topology(&self, recorder: Option<&RefCell<Recorder>>) -> Infallible {
        let Some(recorder) = recorder else { pending::<Infallible>().await };
        loop {
            sleep(TOPOLOGY_INTERVAL).await;
            let is_outdated = recorder.borrow().has_unknown_node;
            if is_outdated && let Ok(topology) = self.admin.ring().await {
                recorder.borrow_mut().learn(&topology);
            }
        }
    }

    fn summarize(&self, started: Timestamp, measured: &Measured) -> Summary {
        let Options { kind, rate, in_flight, duration, keys, columns, value_bytes, durability, .. } = self.options;
        let mut total = Tally::default();
        for tally in &measured.tenants {
            total.add(tally);
        }

        let tenants = self.options.tenants.iter().zip(&measured.tenants);
        let stages = rate.iter().flat_map(|rate| rate.stages()).zip(&measured.stages);
        let stage_length = *duration / measured.stages.len().max(1) as u32;

        let settings = Settings {
            kind: word(kind),
            rate: rate.as_ref().map(|rate| rate.mean()),
            rates: rate.as_ref().map(ToString::to_string),
            in_flight: rate.is_none().then(|| in_flight.unwrap_or(IN_FLIGHT)),
            keys: *keys,
            columns: *columns,
            value_bytes: *value_bytes,
            durability: word(durability),
            consistency: self.level.as_str_name().trim_start_matches("CONSISTENCY_").to_owned(),
            tenants: self.options.tenants.iter().map(|Tenant { name, weight }| format!("{name}={weight}")).collect(),
        };

        Summary {
            settings,
            started: started.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
            elapsed_ms: measured.elapsed.as_millis() as u64,
            total: total.totals("all", measured.elapsed),
            tenants: tenants.map(|(tenant, tally)| tally.totals(&tenant.name, measured.elapsed)).collect(),
            stages: stages.map(|(stage, tally)| tally.totals(&stage.to_string(), stage_length)).collect(),
            zones: Vec::new(),
            retries: measured.retries,
            last_error: measured.last_error.clone(),
            cpu_us_per_op: round(measured.cpu.as_secs_f64() * 1e6 / total.ops.max(1) as f64),
            verified: None,
            build_warning: self.build_warning.clone(),
            timeline: Default::default(),
            events: Ok(Vec::new()),
        }
    }

    async fn read_back(&self) -> Option<Findings> {
        if self.options.verify {
            output::note("reading all written rows back");
        }
        for workload in &self.workloads {
            workload.read_back().await;
        }
        self.workloads.iter().filter_map(|it| it.verifier.as_ref().map(Verifier::findings)).reduce(Findings::merge)
    }

    /// The cluster's events during the run, or why they are unknown.
    async fn events(&self, started: Timestamp, elapsed: Duration) -> Result<Vec<Event>, String> {
        let since_us = started.as_microsecond();
        let filter = ListEventsRequest { since_us, topics: Vec::new(), limit: EVENTS_MAX };
        let listed = retried(|| self.admin.events(filter.clone())).await;

        let event = |ClusterEvent { at_us, topic, text, cause, .. }| Event {
            at_s: round(at_us.saturating_sub(since_us) as f64 / 1e6),
            topic,
            text,
            cause,
        };

        let events = listed.map_err(|error| error.to_string())?.events.into_iter().map(event);
        Ok(events.filter(|event| event.at_s <= elapsed.as_secs_f64()).collect())
    }
}

/// The name of a tenant's table. Each tenant, row width and durability has its own table.
fn table_name(options: &Options, tenant: &str) -> String {
    let separator = if tenant.is_empty() { "" } else { "_" };
    let width = if options.columns == 1 { "kv".to_owned() } else { format!("wide{}", options.columns) };
    let durability = if options.durability == Durable::Periodic { "_periodic" } else { "" };
    format!("bench.{tenant}{separator}{width}{durability}")
}

/// Writes every key once.
async fn fill(workload: &Workload, in_flight: u32) -> Result<()> {
    let keys = workload.keys;
    output::note(&format!("writing {} to {}", count(keys, "key"), workload.table));
    let load = Load { workload, pace: Pace::Counted(keys), in_flight };
    let Measured { tenants, last_error, .. } = load::run(&[load], Operation::Write, None, pending()).await;
    match keys - tenants[0].ops {
        0 => Ok(()),
        // Fail, because reads of absent rows would be measured as if they had found something.
        errors => Err(Error::Fill { errors, keys, last: load::failure(last_error.as_deref()) }),
    }
}

/// The number of operations that were due in each interval of an open loop.
fn due(loads: &[Load<'_>], ends_s: &[f64]) -> Vec<u64> {
    let schedules: Vec<&Schedule> = loads.iter().filter_map(|load| load.pace.schedule()).collect();
    let until = |end_s: &f64| schedules.iter().map(|it| it.operations_after(Duration::from_secs_f64(*end_s))).sum();
    let totals = ends_s.iter().filter(|_| !schedules.is_empty()).map(until);
    totals.scan(0, |before, total: u64| Some(total.saturating_sub(std::mem::replace(before, total)))).collect()
}
