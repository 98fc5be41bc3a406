//! Counts the operations of one job, and keeps their latencies.

use std::time::Instant;

use serde_json::{Value, json};

use crate::Result;

pub(super) struct Tally {
    started: Instant,
    /// Of the operations that succeeded.
    latencies_us: Vec<u32>,
    /// The highest of them, by the second in which they ended.
    max_us_by_second: Vec<u32>,
    errors: u64,
    last_error: Option<String>,
    /// Operations of an open loop that were never sent, because too many were in flight.
    pub(super) shed: u64,
}

impl Tally {
    pub(super) fn new() -> Tally {
        Tally {
            started: Instant::now(),
            latencies_us: Vec::new(),
            max_us_by_second: Vec::new(),
            errors: 0,
            last_error: None,
            shed: 0,
        }
    }

    pub(super) fn record(&mut self, begun: Instant, result: Result<()>) {
        match result {
            Ok(()) => {
                let now = Instant::now();
                let latency_us = (now - begun).as_micros().try_into().unwrap_or(u32::MAX);
                self.latencies_us.push(latency_us);
                let second = (now - self.started).as_secs() as usize;
                self.max_us_by_second.resize(second + 1, 0);
                self.max_us_by_second[second] = latency_us.max(self.max_us_by_second[second]);
            }
            Err(error) => {
                self.errors += 1;
                self.last_error = Some(error.to_string());
            }
        }
    }

    /// Ends the job. Most keys are those of `trefoil bench --json`.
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
            "max_us_by_second": self.max_us_by_second,
        })
    }
}
