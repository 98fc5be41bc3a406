//! The number of vnodes in one audit. An interruption loses the running batch, and each batch costs round trips.

/// After a batch that is faster than this many microseconds, the size grows.
const FAST_US: u64 = 10_000_000;

/// The size grows by the factor that would have made the batch last twice `FAST_US`, within these limits. Vnodes are
/// alike in size.
const GROWTH_MIN: u64 = 4;
const GROWTH_MAX: u64 = 32;

/// After a batch that is slower than this many microseconds, the size halves.
const SLOW_US: u64 = 60_000_000;

/// A number of vnodes that adapts to the duration of each batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchSize(u32);

impl BatchSize {
    /// Starts with this number of vnodes.
    pub fn new(vnodes: u32) -> BatchSize {
        BatchSize(vnodes)
    }

    /// The maximum number of vnodes in the next batch.
    pub fn vnodes(self) -> u32 {
        self.0
    }

    /// Records a batch of `tried` vnodes, of which `failed` were not proven.
    pub fn adapt(&mut self, took_us: u64, tried: u32, failed: u32) {
        // A batch that proved nothing was slow because of a timeout, which smaller batches would only multiply.
        if took_us > SLOW_US && failed < tried {
            self.0 = self.0.div_ceil(2);
        } else if took_us < FAST_US && failed == 0 && tried == self.0 {
            let factor = (2 * FAST_US / took_us.max(1)).clamp(GROWTH_MIN, GROWTH_MAX);
            self.0 = self.0.saturating_mul(factor as u32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of batches, and the duration of the longest.
    fn audit(mut vnodes: u32, vnode_us: u64) -> (u32, u64) {
        let (mut size, mut batches, mut longest_us) = (BatchSize::new(1), 0, 0);
        while vnodes > 0 {
            let tried = size.vnodes().min(vnodes);
            let took_us = u64::from(tried) * vnode_us;
            size.adapt(took_us, tried, 0);
            (vnodes, batches, longest_us) = (vnodes - tried, batches + 1, longest_us.max(took_us));
        }
        (batches, longest_us)
    }

    #[test]
    fn small_vnodes_take_few_batches_and_large_ones_go_alone() {
        assert_eq!([100, 1_000].map(|vnodes| audit(vnodes, 1_000).0), [3, 3]);
        assert_eq!([100, 1_000].map(|vnodes| audit(vnodes, 1_000_000).1), [20_000_000; 2]);
        assert_eq!([100, 1_000].map(|vnodes| audit(vnodes, 250_000_000).1), [250_000_000; 2]);
    }
}
