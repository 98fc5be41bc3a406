//! Divides one limit on concurrency or rate between the tenants that use it.
//!
//! Every recent tenant has an equal share. A tenant within its share may use all that is free. One beyond its share
//! must leave a reserve for the others. So unused shares are not wasted, and a greedy tenant cannot starve a quiet one.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use trefoil_model::Instant;
use trefoil_model::pacing::RateLimiter;

use super::Tenant;

/// A tenant keeps its share for this long after its last request, and at most twice as long.
pub(super) const RECENT_US: u64 = 5_000_000;

/// The reserve of a concurrency limit is this fraction of it, and at least one slot.
const RESERVE_DIVISOR: u64 = 8;

/// A rate allows a burst of this many requests, but of at least 100 ms and at most one second at that rate.
const BURST_REQUESTS: u64 = 32;
const SECOND_NS: u64 = 1_000_000_000;

/// The use of one limit, in total and by tenant.
#[derive(Debug, Default)]
pub struct Shares {
    tenants: BTreeMap<Tenant, (Usage, Instant)>,
    total: Usage,
    /// Like `total`, but a batch counts for at most half a burst. Tenants within their share wait only for this.
    capped: RateLimiter,
    /// The rate under which the debts were computed.
    rate: Option<NonZeroU32>,
    swept: Instant,
}

#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    slots: u64,
    debt: RateLimiter,
}

impl Shares {
    /// Records that `tenant` wants the limit, which gives it a share. Call it before the other methods.
    pub fn visit(&mut self, tenant: &Tenant, now: Instant) {
        if now.since_us(self.swept) >= RECENT_US {
            self.sweep(now);
        }
        match self.tenants.get_mut(tenant) {
            Some((_, visited)) => *visited = now,
            None => {
                self.tenants.insert(tenant.clone(), (Usage::default(), now));
            }
        }
    }

    /// Whether `tenant` may take one of `limit` slots, of which `in_use` are taken.
    pub fn has_slot(&self, tenant: &Tenant, limit: u64, in_use: u64) -> bool {
        let free = limit.saturating_sub(in_use);
        let share = (limit / self.tenant_count()).max(1);
        let reserve = if self.usage(tenant).slots < share { 0 } else { (limit / RESERVE_DIVISOR).max(1) };
        free > reserve
    }

    /// Takes a slot.
    pub fn take_slot(&mut self, tenant: &Tenant) {
        self.total.slots += 1;
        self.tenants.entry(tenant.clone()).or_default().0.slots += 1;
    }

    /// Returns a slot.
    pub fn release_slot(&mut self, tenant: &Tenant) {
        if let Some((usage, _)) = self.tenants.get_mut(tenant).filter(|(usage, _)| usage.slots > 0) {
            usage.slots -= 1;
            self.total.slots -= 1;
        }
    }

    /// The slots that are taken.
    pub fn slots(&self) -> u64 {
        self.total.slots
    }

    /// How long `tenant` must wait for a request at `rate` per second, in microseconds.
    pub(super) fn wait_us(&mut self, tenant: &Tenant, rate: NonZeroU32, now: Instant) -> u64 {
        if self.rate.replace(rate) != Some(rate) {
            (self.total.debt, self.capped) = (RateLimiter::default(), RateLimiter::default());
            for (usage, _) in self.tenants.values_mut() {
                usage.debt = RateLimiter::default();
            }
        }

        let allowed_ns = allowed_debt_ns(rate);
        let within_share = self.share_wait_ns(tenant, rate, now).max(self.capped.wait_ns(now, allowed_ns));
        let beyond_share = self.total.debt.wait_ns(now, allowed_ns / 2);
        within_share.min(beyond_share).div_ceil(1_000)
    }

    /// Counts `requests` against the rate. A batch may leave a debt that is larger than the burst.
    pub(super) fn pay(&mut self, tenant: &Tenant, rate: NonZeroU32, requests: u64, now: Instant) {
        let cost_ns = requests.saturating_mul(SECOND_NS).div_ceil(rate.get().into());
        self.total.debt.pay(now, cost_ns);
        self.capped.pay(now, cost_ns.min((allowed_debt_ns(rate) / 2).max(interval_ns(rate))));
        if self.share_wait_ns(tenant, rate, now) == 0 {
            let cost_ns = cost_ns.saturating_mul(self.tenant_count());
            self.tenants.entry(tenant.clone()).or_default().0.debt.pay(now, cost_ns);
        }
    }

    /// Forgets the tenants that have left, and returns whether anything remains to be remembered.
    pub(super) fn sweep(&mut self, now: Instant) -> bool {
        self.swept = now;
        // Forgetting a tenant that is still paying for a batch would let it send the next one.
        let has_batch_debt = self.total.debt.wait_ns(now, 0) > self.capped.wait_ns(now, 0);
        self.tenants.retain(|_, (usage, visited)| {
            usage.slots > 0 || now.since_us(*visited) < RECENT_US || (has_batch_debt && usage.debt.wait_ns(now, 0) > 0)
        });
        !self.tenants.is_empty() || self.total.debt.wait_ns(now, 0) > 0
    }

    fn share_wait_ns(&self, tenant: &Tenant, rate: NonZeroU32, now: Instant) -> u64 {
        self.usage(tenant).debt.wait_ns(now, allowed_debt_ns(rate))
    }

    fn usage(&self, tenant: &Tenant) -> Usage {
        self.tenants.get(tenant).map_or_else(Usage::default, |(usage, _)| *usage)
    }

    fn tenant_count(&self) -> u64 {
        self.tenants.len().max(1) as u64
    }
}

/// The debt up to which one more request fits in the burst.
fn allowed_debt_ns(rate: NonZeroU32) -> u64 {
    (BURST_REQUESTS * interval_ns(rate)).clamp(SECOND_NS / 10, SECOND_NS) - interval_ns(rate)
}

fn interval_ns(rate: NonZeroU32) -> u64 {
    SECOND_NS.div_ceil(rate.get().into())
}
