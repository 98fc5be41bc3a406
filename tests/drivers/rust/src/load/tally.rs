//! Counts the operations of one job, and keeps their latencies.

use std::time::Instant;

use serde_json::{Value, json};

use crate::Result;

pub(super) struct Tally {
    started: Instant,
    /// Of the operations that succeeded.
    latencies_us: Vec<u32>,
    errors: u64,
    last_error: Option<String>,
    /// Operations of an open loop that were never sent, because too many were in flight.
    pub(super) shed: u64,
}

impl Tally {
    pub(super) fn new() -> Tally {
        Tally { started: Instant::now(), latencies_us: Vec::new(), errors: 0, last_error: None, shed: 0 }
    }

    pub(super) fn record(&mut self, begun: Instant, result: Result<()>) {
        match result {
            Ok(()) => self.latencies_us.push(begun.elapsed().as_micros().try_into().unwrap_or(u32::MAX)),
            Err(error) => {
                self.errors += 1;
                self.last_error = Some(error.to_string());
            }
        }
    }

    /// Ends the job. The keys are those of `trefoil bench --json`.
    pub(super) fn into_json(mut self) -> Value {
        let (seconds, ops) = (self.started.elapsed().as_secs_f64(), self.latencies_us.len());
        self.latencies_us.sort_unstable();
        let percentile = |percent: usize| self.latencies_us.get(ops * percent / 100);
        json!({
            "ops": ops,
            "ops_per_s": ops as f64 / seconds,
            "errors": self.errors,
            "last_error": self.last_error,
            "shed": self.shed,
            "p50_us": percentile(50),
            "p99_us": percentile(99),
            "max_us": self.latencies_us.last(),
        })
    }
}
