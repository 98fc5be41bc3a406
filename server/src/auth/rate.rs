//! A rate limit that allows bursts.

use trefoil::model::Instant;

/// At most `burst` events at once, and one per `interval_us` in the long run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) burst: u64,
    pub(super) interval_us: u64,
}

/// The use of a [`Rate`], as the time at which a full burst is allowed again.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage(Instant);

impl Usage {
    /// Whether `rate` allows another event.
    pub(super) fn has_room(self, rate: Rate, now: Instant) -> bool {
        self.0.since_us(now) <= (rate.burst - 1) * rate.interval_us
    }

    /// Counts an event.
    pub(super) fn add(&mut self, rate: Rate, now: Instant) {
        self.0 = self.0.max(now).plus_us(rate.interval_us);
    }

    /// Takes back an event.
    pub(super) fn refund(&mut self, rate: Rate) {
        self.0 = Instant(self.0.0.saturating_sub(rate.interval_us));
    }

    /// Whether past events no longer matter.
    pub(super) fn is_idle(self, now: Instant) -> bool {
        self.0 <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_the_steady_rate() {
        let (rate, mut usage) = (Rate { burst: 3, interval_us: 10 }, Usage::default());
        let mut allowed = Vec::new();
        for now in (100..130).map(Instant) {
            while usage.has_room(rate, now) {
                usage.add(rate, now);
                allowed.push(now.0);
            }
        }
        assert_eq!(allowed, [100, 100, 100, 110, 120]);
        usage.refund(rate);
        assert!(usage.has_room(rate, Instant(120)) && !usage.is_idle(Instant(139)) && usage.is_idle(Instant(140)));
    }
}
