//! Counts operations by their outcome, and summarizes the counts.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// The highest latency that is recorded exactly, in microseconds. Longer ones count as this.
const LATENCY_US_MAX: u64 = 600_000_000;

/// How an operation ended.
#[derive(Debug, Clone, Copy)]
pub enum Outcome {
    /// It succeeded after this many microseconds.
    Done(u64),
    /// It failed.
    Failed,
    /// The operation was never sent, because the cluster did not keep up.
    Shed,
}

/// The outcomes of a set of operations.
#[derive(Debug, Clone)]
pub struct Tally {
    /// The number of operations that succeeded.
    pub ops: u64,
    /// The number of operations that failed.
    pub errors: u64,
    /// The number of operations that were never sent.
    pub shed: u64,
    /// The number of operations that had begun and were abandoned at the end of the run.
    pub unfinished: u64,
    /// The latencies of the successful operations.
    pub latency_us: Histogram<u64>,
}

/// The summary of a [`Tally`]. The field names are JSON keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Totals {
    pub name: String,
    pub ops: u64,
    pub errors: u64,
    pub shed: u64,
    pub unfinished: u64,
    pub ops_per_s: f64,
    pub p50_us: u64,
    pub p90_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
}

impl Default for Tally {
    fn default() -> Tally {
        // The only errors are bounds below 2 and more than 5 digits.
        let latency_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are in order");
        Tally { ops: 0, errors: 0, shed: 0, unfinished: 0, latency_us }
    }
}

impl Tally {
    /// Counts one operation.
    pub fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Done(latency_us) => {
                self.ops += 1;
                self.latency_us.saturating_record(latency_us);
            }
            Outcome::Failed => self.errors += 1,
            Outcome::Shed => self.shed += 1,
        }
    }

    /// Counts the operations of another tally too.
    pub fn add(&mut self, other: &Tally) {
        self.ops += other.ops;
        self.errors += other.errors;
        self.shed += other.shed;
        self.unfinished += other.unfinished;
        self.latency_us.add(&other.latency_us).expect("all histograms have the same bounds");
    }

    /// Counts as shed all of `due` operations that have not been counted otherwise.
    pub fn shed_the_rest_of(&mut self, due: u64) {
        self.shed = due.saturating_sub(self.ops + self.errors + self.unfinished);
    }

    /// The summary of operations that took `elapsed` together.
    pub fn totals(&self, name: &str, elapsed: Duration) -> Totals {
        let at = |quantile: f64| self.latency_us.value_at_quantile(quantile);
        Totals {
            name: name.to_owned(),
            ops: self.ops,
            errors: self.errors,
            shed: self.shed,
            unfinished: self.unfinished,
            ops_per_s: round(self.ops as f64 / elapsed.as_secs_f64().max(0.001)),
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: self.latency_us.max(),
        }
    }
}

impl Totals {
    /// The operations that failed, were shed or were abandoned.
    pub fn unsuccessful(&self) -> u64 {
        self.errors.saturating_add(self.shed).saturating_add(self.unfinished)
    }
}

/// Rounds to two decimals.
pub fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
