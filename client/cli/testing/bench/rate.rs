//! The rate of an open loop over time: constant, a ramp, or a sequence of both.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The maximum rate, in operations per second.
const RATE_MAX: u32 = 10_000_000;

/// The maximum number of stages in one run.
const STAGES_MAX: usize = 32;

/// The value of `--rate`: stages of equal length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rate(Vec<Stage>);

/// Operations per second at the start and at the end of a stage. The rate changes linearly in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stage {
    from: u32,
    to: u32,
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        if text.split(',').count() > STAGES_MAX {
            return Err(format!("a run has at most {STAGES_MAX} stages"));
        }

        let number = |text: &str| text.trim().parse().ok().filter(|rate| *rate <= RATE_MAX);
        let stage = |text: &str| {
            let (from, to) = text.split_once("..").unwrap_or((text, text));
            Some(Stage { from: number(from)?, to: number(to)? }).filter(|stage| stage.from.max(stage.to) > 0)
        };
        text.split(',').map(stage).collect::<Option<_>>().map(Rate).ok_or_else(|| {
            format!("expected a rate from 1 to {RATE_MAX}, a ramp like 0..5000, or steps like 1000,2000,4000")
        })
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.from == self.to { write!(f, "{}", self.from) } else { write!(f, "{}..{}", self.from, self.to) }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Stage::to_string).collect::<Vec<_>>().join(","))
    }
}

impl Rate {
    /// The same rate throughout.
    pub fn constant(rate: u32) -> Rate {
        Rate(vec![Stage { from: rate, to: rate }])
    }

    /// The stages, in order.
    pub fn stages(&self) -> &[Stage] {
        &self.0
    }

    /// The mean over the run, in operations per second.
    pub fn mean(&self) -> u64 {
        let sum: u64 = self.0.iter().map(|stage| u64::from(stage.from + stage.to)).sum();
        sum.div_ceil(2 * self.0.len() as u64)
    }
}

/// When each operation of an open loop is due.
#[derive(Debug, Clone)]
pub struct Schedule {
    segments: Vec<Segment>,
    stage_s: f64,
    /// The length of all stages.
    pub duration: Duration,
    /// The number of operations in all stages; at least one.
    pub operations: u64,
}

#[derive(Debug, Clone, Copy)]
struct Segment {
    /// The number of operations in earlier stages.
    before: f64,
    /// The rate at the start, and its change per second.
    rate: f64,
    slope: f64,
}

impl Segment {
    fn operations_after(&self, seconds: f64) -> f64 {
        self.before + (self.rate + self.slope * seconds / 2.0) * seconds
    }
}

impl Schedule {
    /// The schedule of a tenant that sends the fraction `share` of all operations.
    pub fn new(rate: &Rate, share: f64, duration: Duration) -> Schedule {
        let stage_s = duration.as_secs_f64() / rate.0.len() as f64;
        let mut segments = Vec::new();
        let mut before = 0.0;
        for Stage { from, to } in &rate.0 {
            let from = f64::from(*from) * share;
            let to = f64::from(*to) * share;
            let segment = Segment { before, rate: from, slope: (to - from) / stage_s };
            before = segment.operations_after(stage_s);
            segments.push(segment);
        }

        Schedule { segments, stage_s, duration, operations: round_down(before).max(1) }
    }

    /// The number of operations that fit into `elapsed`.
    pub fn operations_after(&self, elapsed: Duration) -> u64 {
        let seconds = elapsed.as_secs_f64();
        let stage = ((seconds / self.stage_s) as usize).min(self.segments.len() - 1);
        round_down(self.segments[stage].operations_after((seconds - stage as f64 * self.stage_s).min(self.stage_s)))
    }

    /// The time from the start at which an operation is due.
    pub fn offset(&self, operation: u64) -> Duration {
        let stage = self.stage_of(operation);
        let Segment { before, rate, slope } = self.segments[stage];
        let number = operation as f64 - before;
        // The root of the quadratic, in the form that also holds for a slope of zero.
        let speeds = rate + (rate * rate + 2.0 * slope * number).max(0.0).sqrt();
        let seconds = if number > 0.0 { (2.0 * number / speeds).min(self.stage_s) } else { 0.0 };
        Duration::from_secs_f64(stage as f64 * self.stage_s + seconds)
    }

    /// The number of stages.
    pub fn stages(&self) -> usize {
        self.segments.len()
    }

    /// The index of the stage in which an operation is due.
    pub fn stage_of(&self, operation: u64) -> usize {
        self.segments[1..].partition_point(|segment| round_down(segment.before) <= operation)
    }

    /// The number of operations that are due in a stage.
    pub fn operations_in(&self, stage: usize) -> u64 {
        let end = self.segments.get(stage + 1).map_or(self.operations, |next| round_down(next.before));
        end - round_down(self.segments[stage].before)
    }
}

/// Rounds down, with a tolerance for floating-point error.
fn round_down(operations: f64) -> u64 {
    (operations + 1e-6) as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn schedule(rate: &str, share: f64, seconds: u64) -> Schedule {
        Schedule::new(&rate.parse().unwrap(), share, Duration::from_secs(seconds))
    }

    #[test]
    fn steps_and_ramps_divide_the_run_equally() {
        let schedule = schedule("100,0..200,400..0", 1.0, 30);
        let after = [5, 10, 15, 20, 25, 30, 99].map(|seconds| schedule.operations_after(Duration::from_secs(seconds)));
        assert_eq!(after, [500, 1_000, 1_250, 2_000, 3_500, 4_000, 4_000]);
        assert_eq!([500, 1_000, 1_250, 3_500].map(|number| schedule.offset(number).as_secs_f64()), [5., 10., 15., 25.]);
        assert_eq!([0, 1, 2].map(|stage| schedule.operations_in(stage)), [1_000, 1_000, 2_000]);
    }

    #[test]
    fn every_operation_is_due_in_order_and_within_the_run() {
        for (rate, share) in [("0..700", 1.0), ("700..0", 0.3), ("1,900,3..0,0..1", 0.01), ("1", 1e-6), ("7,50", 0.7)] {
            let schedule = schedule(rate, share, 7);
            let offsets: Vec<Duration> = (0..=schedule.operations).map(|number| schedule.offset(number)).collect();
            assert!(offsets.is_sorted() && offsets.last() <= Some(&schedule.duration), "{rate}: {offsets:?}");
            let stages = (0..schedule.stages()).map(|stage| schedule.operations_in(stage));
            assert_eq!(stages.sum::<u64>(), schedule.operations, "{rate}");
        }
    }

    #[test]
    fn rates_are_printed_as_they_are_read_and_bad_ones_are_refused() {
        assert_eq!("5, 0..9,7..7".parse::<Rate>().unwrap().to_string(), "5,0..9,7");
        for bad in ["", "0", "0..0", "5,", "5..", "1..2..3", "-1", "1.5", "10000001", &["1"; 33].join(",")] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
        }
    }
}
