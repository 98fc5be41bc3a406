//! One node's samples: their bound, their exchange with the keeper, and merging them into steps.

use std::collections::BTreeMap;

use trefoil_proto::v1::{DiskTimes, HistoryCopied, HistoryCopy, HistorySample, HistorySeries};

use crate::metrics::latency;

/// The time between two samples, in seconds.
pub(crate) const INTERVAL_S: u32 = 10;

/// The time for which samples are kept, in seconds.
pub(crate) const SPAN_S: u32 = 6 * 3_600;

const SAMPLES_MAX: usize = (SPAN_S / INTERVAL_S) as usize;

/// The newest samples, by their time.
#[derive(Default)]
pub(super) struct Series(BTreeMap<i64, HistorySample>);

impl Series {
    /// Adds samples that end with the node's newest. Any later ones are from before its clock was set back.
    pub(super) fn append(&mut self, samples: Vec<HistorySample>) {
        let Some(newest_us) = samples.last().map(|sample| sample.at_us) else { return };
        while self.newest_us() > Some(newest_us) {
            self.0.pop_last();
        }
        self.insert(samples);
    }

    fn insert(&mut self, samples: Vec<HistorySample>) {
        for sample in samples {
            self.0.insert(sample.at_us, sample);
            if self.0.len() > SAMPLES_MAX {
                self.0.pop_first();
            }
        }
    }

    pub(super) fn newest_us(&self) -> Option<i64> {
        self.0.last_key_value().map(|(at_us, _)| *at_us)
    }

    /// The message to the keeper, with `latest` or else all samples.
    pub(super) fn to_copy(&self, node: u32, latest: Option<HistorySample>) -> HistoryCopy {
        let samples = latest.map_or_else(|| self.0.values().cloned().collect(), |sample| vec![sample]);
        let oldest_us = self.0.first_key_value().map_or(0, |(at_us, _)| *at_us);
        HistoryCopy { series: Some(HistorySeries { node, samples }), oldest_us }
    }

    /// Adds to a keeper's copy.
    pub(super) fn on_copy(&mut self, samples: Vec<HistorySample>, oldest_us: i64) -> HistoryCopied {
        self.append(samples);
        let earlier = self.0.range(..oldest_us).map(|(_, sample)| sample.clone()).collect();
        HistoryCopied { held: self.0.len() as u32, earlier }
    }

    /// Takes the keeper's answer. Returns whether its copy is complete.
    pub(super) fn on_copied(&mut self, copied: HistoryCopied) -> bool {
        self.insert(copied.earlier);
        copied.held as usize >= self.0.len()
    }

    /// The samples from `from_us` on, merged into steps that begin at multiples of `step_s`.
    pub(super) fn in_steps(&self, from_us: i64, step_s: u32) -> Vec<HistorySample> {
        let step_us = i64::from(step_s.max(INTERVAL_S)) * 1_000_000;
        let mut steps: Vec<HistorySample> = Vec::new();
        for (at_us, sample) in self.0.range(from_us..) {
            let at_us = at_us.saturating_sub(at_us.rem_euclid(step_us));
            match steps.last_mut() {
                Some(step) if step.at_us == at_us => add(step, sample),
                _ => steps.push(HistorySample { at_us, ..sample.clone() }),
            }
        }
        steps
    }
}

/// Adds the counts of another sample, and keeps the higher of each gauge.
pub(crate) fn add(sum: &mut HistorySample, other: &HistorySample) {
    for (count, more) in [
        (&mut sum.duration_us, other.duration_us),
        (&mut sum.cpu_us, other.cpu_us),
        (&mut sum.reads, other.reads),
        (&mut sum.writes, other.writes),
        (&mut sum.errors, other.errors),
        (&mut sum.cache_hits, other.cache_hits),
        (&mut sum.cache_misses, other.cache_misses),
    ] {
        *count = count.saturating_add(more);
    }
    latency::add(&mut sum.latency_counts, &other.latency_counts);

    for (times, more) in [(&mut sum.log_syncs, other.log_syncs), (&mut sum.disk_reads, other.disk_reads)] {
        let held = times.unwrap_or_default();
        let more = more.unwrap_or_default();
        *times = Some(DiskTimes {
            count: held.count.saturating_add(more.count),
            sum_us: held.sum_us.saturating_add(more.sum_us),
            max_us: held.max_us.max(more.max_us),
        });
    }

    sum.read_queue = sum.read_queue.max(other.read_queue);
    sum.log_queue = sum.log_queue.max(other.log_queue);
    sum.compaction_backlog_bytes = sum.compaction_backlog_bytes.max(other.compaction_backlog_bytes);
    sum.hint_bytes = sum.hint_bytes.max(other.hint_bytes);
    sum.resident_bytes = sum.resident_bytes.max(other.resident_bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(number: i64) -> HistorySample {
        let log_syncs = Some(DiskTimes { count: 1, sum_us: 5, max_us: number as u64 });
        HistorySample { at_us: number * 10_000_000, reads: 1, log_syncs, ..HistorySample::default() }
    }

    /// Takes a sample and sends it, or all of them. Returns whether the copy is complete.
    fn tick(own: &mut Series, copy: &mut Series, number: i64, is_complete: bool) -> bool {
        own.append(vec![sample(number)]);
        let message = own.to_copy(1, is_complete.then(|| sample(number)));
        own.on_copied(copy.on_copy(message.series.expect("a series").samples, message.oldest_us))
    }

    #[test]
    fn samples_are_bounded_and_survive_a_restart_of_either_side() {
        let (mut own, mut copy, mut is_complete) = (Series::default(), Series::default(), false);
        for number in 0..3_000 {
            match number {
                2_500 => (own, is_complete) = (Series::default(), false),
                2_600 => copy = Series::default(),
                _ => {}
            }
            is_complete = tick(&mut own, &mut copy, number, is_complete);
            assert_eq!((own.0.len(), is_complete), (SAMPLES_MAX.min(number as usize + 1), number != 2_600));
        }
        assert_eq!(own.0, copy.0);
        // The clock is set back by more than the span.
        assert!(tick(&mut own, &mut copy, 5, true));
        assert_eq!((own.0.len(), copy.0.len(), copy.newest_us()), (1, 1, Some(50_000_000)));
    }

    #[test]
    fn a_step_has_the_sums_and_the_longest_sync() {
        let mut series = Series::default();
        series.append([1, 2, 3, 4, 5, 12].map(sample).to_vec());
        let steps = series.in_steps(20_000_000, 30).into_iter();
        let found: Vec<_> = steps.map(|it| (it.at_us, it.reads, it.log_syncs.unwrap_or_default().max_us)).collect();
        assert_eq!(found, [(0, 1, 2), (30_000_000, 3, 5), (120_000_000, 1, 12)]);
    }
}
