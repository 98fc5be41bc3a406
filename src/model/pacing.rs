//! The rate limiter and the backoff of all crates. Callers supply the time and any jitter, and do the waiting.

use std::ops::{Add, Sub};

use super::Instant;

/// A limit on single events.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// The maximum number of events at once; at least 1.
    pub burst: u64,
    /// The average time per event in the long run, in microseconds.
    pub interval_us: u64,
}

/// Tracks when the work so far would have ended at the allowed rate (the generic cell rate algorithm).
#[derive(Debug, Clone, Copy, Default)]
pub struct RateLimiter {
    paid_ns: u64,
}

impl RateLimiter {
    /// Counts `units` at `per_s` a second. Idle time before `since` gives no credit.
    pub fn charge(&mut self, since: Instant, units: u64, per_s: u64) {
        let cost_ns = (u128::from(units) * 1_000_000_000).div_ceil(per_s.max(1).into());
        self.pay(since, u64::try_from(cost_ns).unwrap_or(u64::MAX));
    }

    /// The time at which the work so far is within the rate.
    pub fn paid_at(self) -> Instant {
        Instant(self.paid_ns / 1_000)
    }

    /// Whether `rate` allows another event.
    pub fn has_room(self, rate: Rate, now: Instant) -> bool {
        self.paid_at().since_us(now) <= (rate.burst - 1) * rate.interval_us
    }

    /// Counts an event.
    pub fn add(&mut self, rate: Rate, now: Instant) {
        self.pay(now, rate.interval_us * 1_000);
    }

    /// Cancels the charge for one event.
    pub fn refund(&mut self, rate: Rate) {
        self.paid_ns = self.paid_ns.saturating_sub(rate.interval_us * 1_000);
    }

    /// Adds `cost_ns` to the debt. If the earlier debt was paid before `since`, the new one counts from then.
    pub fn pay(&mut self, since: Instant, cost_ns: u64) {
        self.paid_ns = self.paid_ns.max(since.0.saturating_mul(1_000)).saturating_add(cost_ns);
    }

    /// How long until the debt is at most `allowed_ns`.
    pub fn wait_ns(self, now: Instant, allowed_ns: u64) -> u64 {
        self.paid_ns.saturating_sub(now.0.saturating_mul(1_000)).saturating_sub(allowed_ns)
    }
}

/// Exponential backoff: `pause` doubled `doublings` times, and at most `max`. Works for durations and numbers.
pub fn backoff<T: Copy + Ord + Add<Output = T> + Sub<Output = T>>(pause: T, doublings: u32, max: T) -> T {
    (0..doublings.min(u128::BITS)).fold(pause.min(max), |pause, _| pause + pause.min(max - pause))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_burst_is_followed_by_the_steady_rate(burst in 1..9_u64, interval_us in 1..20_u64) {
            let (rate, mut limiter, mut allowed) = (Rate { burst, interval_us }, RateLimiter::default(), 0);
            for now in (100..200).map(Instant) {
                while limiter.has_room(rate, now) {
                    limiter.add(rate, now);
                    allowed += 1;
                }
                assert_eq!(allowed, burst + (now.0 - 100) / interval_us);
            }
            limiter.refund(rate);
            assert!(limiter.has_room(rate, Instant(199)));
        }

        #[test]
        fn charges_add_up(units: [u16; 32], per_s in 1..1_u64 << 32, since: u32) {
            let (mut limiter, since) = (RateLimiter::default(), Instant(since.into()));
            units.iter().for_each(|units| limiter.charge(since, (*units).into(), per_s));
            let exact_us = units.map(u64::from).iter().sum::<u64>() * 1_000_000 / per_s;
            assert!((exact_us..=exact_us + 1).contains(&limiter.paid_at().since_us(since)));
        }

        #[test]
        fn pauses_double_up_to_the_limit(first in 1..u64::MAX >> 32, doublings in 0..64_u32, max: u64) {
            assert_eq!(u128::from(backoff(first, doublings, max)), (u128::from(first) << doublings).min(max.into()));
            assert_eq!(backoff(first, u32::MAX, max), max);
        }
    }
}
