//! Fits the snapshot rows of a batch to the consumer's speed, because a new change waits behind a few batches.

use trefoil_model::Instant;

/// For how long the snapshot rows of one batch may occupy the consumer, in microseconds.
const BATCH_US: u64 = 100_000;
const BATCH_BYTES_MIN: usize = 24 << 10;
const PAGES_PER_BATCH: usize = 6;

/// Measures how long the connection takes to accept each batch.
pub(super) struct Pace {
    batch_bytes: usize,
    batch_bytes_max: usize,
    /// The time and size of the last batch, until the next one is requested.
    sent: Option<(Instant, usize)>,
    /// Sums in which earlier batches count less. Flow control accepts several batches at once.
    recent_bytes: u64,
    recent_us: u64,
}

impl Pace {
    pub(super) fn new(batch_bytes_max: usize) -> Pace {
        Pace { batch_bytes: BATCH_BYTES_MIN, batch_bytes_max, sent: None, recent_bytes: 0, recent_us: 0 }
    }

    /// A batch of this size takes no further page of a snapshot.
    pub(super) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.batch_bytes / PAGES_PER_BATCH
    }

    /// Notes a batch that has rows of a snapshot.
    pub(super) fn on_sent(&mut self, bytes: usize, now: Instant) {
        self.sent = Some((now, bytes));
    }

    /// Records that the connection has room for the next batch, and adapts the batch size.
    pub(super) fn on_requested(&mut self, now: Instant) {
        let Some((sent_at, bytes)) = self.sent.take() else { return };
        self.recent_bytes = self.recent_bytes * 15 / 16 + bytes as u64;
        self.recent_us = self.recent_us * 15 / 16 + now.since_us(sent_at);

        // Empty buffers make any consumer look fast, so batches grow slowly.
        let affordable = self.recent_bytes * BATCH_US / self.recent_us.max(1);
        let grown = (self.batch_bytes + self.batch_bytes / 4).min(self.batch_bytes_max);
        self.batch_bytes = affordable.clamp(BATCH_BYTES_MIN as u64, grown as u64) as usize;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_takes_a_tenth_of_a_second_of_the_consumer_within_its_limits() {
        let mut pace = Pace::new(768 << 10);
        let mut now = Instant(0);
        for (bytes_per_s, expected_kib) in [(1 << 30, 768..=768), (1 << 20, 100..=104), (1 << 10, 24..=24)] {
            for _ in 0..100 {
                pace.on_sent(pace.batch_bytes(), now);
                now = now.plus_us(pace.batch_bytes() as u64 * 1_000_000 / bytes_per_s);
                pace.on_requested(now);
            }
            assert!(expected_kib.contains(&(pace.batch_bytes() >> 10)), "{}", pace.batch_bytes());
        }
    }
}
