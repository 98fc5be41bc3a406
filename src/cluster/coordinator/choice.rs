//! Latency estimates of replicas, and the budget for speculative reads.

/// The number of samples needed before the latency percentile is used.
const SAMPLES_MIN: u32 = 20;

/// The latency percentile above which an answer counts as late.
const LATE: f64 = 0.97;

/// The weight of one sample in the estimates.
const STEP: f64 = 0.125;

/// A sample enters the mean capped at four times the mean plus this many microseconds, so latencies below this are
/// never capped.
const HICCUP_US: f64 = 1_000.0;

/// The recent latency of one replica: a moving mean, and an estimate of a high percentile.
///
/// The percentile rises by `STEP x LATE` of its value with each slower answer, and falls by `STEP x (1 - LATE)` with
/// every other one, so it settles where the two balance. No samples are stored.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Speed {
    mean_us: f64,
    late_us: f64,
    samples: u32,
}

impl Speed {
    /// Records the latency of an answer, in microseconds.
    pub fn record(&mut self, elapsed_us: u64) {
        let elapsed = elapsed_us.max(1) as f64;
        if self.samples == 0 {
            (self.mean_us, self.late_us) = (elapsed, elapsed);
        }
        self.samples = self.samples.saturating_add(1);

        // Cap outliers, so that the mean follows only if several answers are slow.
        self.mean_us += (elapsed.min(4.0 * self.mean_us + HICCUP_US) - self.mean_us) * STEP;
        self.late_us *= if elapsed > self.late_us { 1.0 + STEP * LATE } else { 1.0 - STEP * (1.0 - LATE) };
    }

    /// Records a request that was abandoned after `elapsed_us` without an answer. It counts only if that exceeds the
    /// mean.
    pub fn record_at_least(&mut self, elapsed_us: u64) {
        if elapsed_us as f64 > self.mean_us {
            self.record(elapsed_us);
        }
    }

    /// The mean latency in microseconds, or 0 without samples.
    pub fn usual_us(&self) -> u64 {
        self.mean_us as u64
    }

    /// The estimated 97th percentile of the latency in microseconds, or `None` while there are too few samples.
    pub fn late_us(&self) -> Option<u64> {
        (self.samples >= SAMPLES_MIN).then_some(self.late_us as u64)
    }
}

/// A token bucket that limits speculative reads to a share of all commands, with a small burst allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    hundredths: u32,
}

/// The speculative reads allowed per hundred commands.
const EXTRA_PER_HUNDRED: u32 = 3;

/// The most speculative reads that can be saved up.
const EXTRA_SAVED_MAX: u32 = 20;

impl Default for Budget {
    fn default() -> Budget {
        Budget { hundredths: EXTRA_SAVED_MAX * 100 }
    }
}

impl Budget {
    /// Credits the budget for one started command.
    pub fn earn(&mut self) {
        self.hundredths = (self.hundredths + EXTRA_PER_HUNDRED).min(EXTRA_SAVED_MAX * 100);
    }

    /// Charges one speculative read if the budget allows it, and returns whether it did.
    pub fn spend(&mut self) -> bool {
        let can = self.hundredths >= 100;
        if can {
            self.hundredths -= 100;
        }
        can
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A recorded pattern: 96 quick answers of 1 to 2 ms in a hundred and 4 slow ones of 20 ms.
    fn answers() -> impl Iterator<Item = u64> {
        (0..10_000u64).map(|at| if at % 25 == 7 { 20_000 } else { 1_000 + at * 7_919 % 1_000 })
    }

    #[test]
    fn usual_and_late_are_told_apart_and_follow_a_change() {
        let mut speed = Speed::default();
        assert_eq!((speed.usual_us(), speed.late_us()), (0, None));
        answers().for_each(|elapsed| speed.record(elapsed));
        assert!((1_000..4_500).contains(&speed.usual_us()), "{speed:?}");
        assert!(speed.late_us().is_some_and(|late| (2_000..30_000).contains(&late)), "{speed:?}");
        (0..40).for_each(|_| speed.record(100_000));
        assert!(speed.usual_us() > 90_000, "{speed:?}");
        assert!(speed.late_us().is_some_and(|late| late >= 95_000), "{speed:?}");
        answers().take(2_000).for_each(|elapsed| speed.record(elapsed));
        assert!(speed.usual_us() < 6_000, "{speed:?}");
    }

    #[test]
    fn one_hiccup_makes_nobody_slow() {
        let mut speed = Speed::default();
        (0..100).for_each(|_| speed.record(100));
        speed.record(2_000_000);
        assert!(speed.usual_us() < 400, "{speed:?}");
    }

    #[test]
    fn an_answer_not_waited_for_makes_nobody_faster() {
        let mut speed = Speed::default();
        speed.record(10_000);
        speed.record_at_least(5);
        assert_eq!(speed.usual_us(), 10_000);
        speed.record_at_least(50_000);
        assert!(speed.usual_us() > 10_000);
    }

    #[test]
    fn extra_work_is_a_share_of_all_work() {
        let mut budget = Budget::default();
        let saved = std::iter::from_fn(|| budget.spend().then_some(())).count();
        assert_eq!(saved, EXTRA_SAVED_MAX as usize);
        let spent = (0..10_000).filter(|_| {
            budget.earn();
            budget.spend()
        });
        assert_eq!(spent.count(), 100 * EXTRA_PER_HUNDRED as usize);
    }
}
