//! The results of a run, and their output as text and JSON.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::tally::Totals;
use super::timeline::Timeline;
use super::verify::Findings;
use crate::terminal::output::Align::{Left, Right};
use crate::terminal::output::{self, count};

/// Everything that is known about a run. Reports embed it, and later runs read it back: a new field needs a default.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub settings: Settings,
    pub started: String,
    pub elapsed_ms: u64,
    pub total: Totals,
    pub tenants: Vec<Totals>,
    pub stages: Vec<Totals>,
    /// The number of retries.
    pub retries: u64,
    pub last_error: Option<String>,
    pub cpu_us_per_op: f64,
    pub verified: Option<Findings>,
    /// Present if a build was not optimized.
    pub build_warning: Option<String>,
    /// The remaining fields are recorded only for a report.
    pub zones: Vec<Totals>,
    pub timeline: Timeline,
    /// The cluster's events, or why they are unknown.
    pub events: Result<Vec<Event>, String>,
}

/// The options of a run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    pub kind: String,
    /// The mean of `rates`.
    pub rate: Option<u64>,
    pub rates: Option<String>,
    pub in_flight: Option<u32>,
    pub keys: u64,
    pub columns: u32,
    pub value_bytes: u32,
    pub durability: String,
    pub consistency: String,
    pub tenants: Vec<String>,
}

/// An entry of the cluster's event log.
#[derive(Debug, Serialize, Deserialize)]
pub struct Event {
    /// The time from the start of the run, in seconds.
    pub at_s: f64,
    pub topic: String,
    pub text: String,
    pub cause: String,
}

impl Summary {
    /// The output of `--json`.
    pub fn json(&self) -> Json {
        let Summary { settings, total, .. } = self;
        json!({
            "kind": settings.kind,
            "rate": settings.rate,
            "rates": settings.rates,
            "in_flight": settings.in_flight,
            "keys": settings.keys,
            "columns": settings.columns,
            "value_bytes": settings.value_bytes,
            "elapsed_ms": self.elapsed_ms,
            "ops": total.ops,
            "errors": total.errors,
            "shed": total.shed,
            "unfinished": total.unfinished,
            "last_error": self.last_error,
            "retries": self.retries,
            "ops_per_s": total.ops_per_s,
            "p50_us": total.p50_us,
            "p90_us": total.p90_us,
            "p99_us": total.p99_us,
            "p999_us": total.p999_us,
            "max_us": total.max_us,
            "cpu_us_per_op": self.cpu_us_per_op,
            "stages": self.stages,
            "tenants": self.tenants,
            "zones": self.zones,
            "verified": self.verified,
            "build_warning": self.build_warning,
        })
    }

    /// The results as text.
    pub fn text(&self) -> String {
        let Totals { ops_per_s, shed, unfinished, p50_us, p90_us, p99_us, p999_us, max_us, .. } = self.total;
        let mut text = format!(
            "{} in {:.1} s: {ops_per_s:.0}/s, {}, {} retried, {shed} shed, {unfinished} unfinished\n\
             latency  p50 {p50_us} us, p90 {p90_us} us, p99 {p99_us} us, p99.9 {p999_us} us, max {max_us} us\n\
             CPU of this process  {:.1} us per operation",
            count(self.total.ops, "operation"),
            self.elapsed_ms as f64 / 1e3,
            count(self.total.errors, "error"),
            self.retries,
            self.cpu_us_per_op,
        );

        if let Some(error) = &self.last_error {
            text += &format!("\nlast error  {error}");
        }
        if let Some(findings) = &self.verified {
            text += &format!("\nverified  {}", findings.text());
        }
        if let Some(warning) = &self.build_warning {
            text += &format!("\nwarning  {warning}");
        }
        for (heading, rows) in self.breakdowns() {
            text += &format!("\n\n{}", table(heading, rows));
        }
        text
    }

    /// The totals per stage, tenant and zone, where there are any, each with the heading of its names.
    pub fn breakdowns(&self) -> impl Iterator<Item = (&'static str, &[Totals])> {
        let all = [("rate", &self.stages[..]), ("tenant", &self.tenants[..]), ("zone", &self.zones[..])];
        all.into_iter().filter(|(_, rows)| !rows.is_empty())
    }
}

fn table(heading: &str, rows: &[Totals]) -> String {
    let numbers = ["ops", "ops/s", "errors", "shed", "p50 us", "p99 us", "max us"].map(|name| (name, Right));
    let row = |row: &Totals| {
        let rate = row.ops_per_s.round() as u64;
        let shed = row.shed + row.unfinished;
        let numbers = [row.ops, rate, row.errors, shed, row.p50_us, row.p99_us, row.max_us];
        [row.name.clone()].into_iter().chain(numbers.map(|number| number.to_string())).collect()
    };
    output::table(&[&[(heading, Left)], &numbers[..]].concat(), rows.iter().map(row).collect())
}
