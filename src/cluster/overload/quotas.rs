//! Enforces the quotas of roles, addresses and tables on one node.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{Quota, Subject, TrafficLimits};
use trefoil_model::Instant;

use super::shares::{RECENT_US, Shares};
use super::{Caller, Limit, Refusal, Tenant};

/// The quotas that apply to one request.
#[derive(Debug)]
pub struct Claim {
    tenant: Tenant,
    /// The quotas, each with the number of requests to count against its rate.
    quotas: Vec<(Subject, Quota, u64)>,
}

/// The use of all quotas.
#[derive(Debug, Default)]
pub struct Quotas {
    subjects: BTreeMap<Subject, Shares>,
    swept: Instant,
}

impl Claim {
    /// The claim of a request, or `None` if no quota applies. `tables` has the keyspace and the table of the read, or
    /// of each mutation.
    pub fn of(limits: &TrafficLimits, caller: &Caller, tables: &[(&str, &str)]) -> Option<Claim> {
        let role = caller.role.as_ref().map(|role| (Subject::Role(role.to_string()), Subject::EachRole));
        let address = caller.address.map(|address| (Subject::Address(address), Subject::EachAddress));

        let mut quotas = Vec::new();
        for (subject, default) in role.into_iter().chain(address) {
            if let Some(quota) = limits.quotas.get(&subject).or_else(|| limits.quotas.get(&default)) {
                quotas.push((subject, *quota, tables.len().max(1) as u64));
            }
        }

        let mut counts = BTreeMap::new();
        for table in tables {
            *counts.entry(*table).or_insert(0) += 1;
        }
        for ((keyspace, table), count) in counts {
            let subject = Subject::Table(keyspace.to_owned(), table.to_owned());
            if let Some(quota) = limits.quotas.get(&subject) {
                quotas.push((subject, *quota, count));
            }
        }

        (!quotas.is_empty()).then(|| Claim { tenant: caller.tenant(), quotas })
    }
}

impl Quotas {
    /// Counts a request against all its quotas, or against none. A refusal names the quota with the longest wait.
    /// An admitted claim must be released once.
    pub fn admit(&mut self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        if now.since_us(self.swept) >= RECENT_US {
            self.swept = now;
            self.subjects.retain(|_, shares| shares.sweep(now));
        }

        let refusals =
            claim.quotas.iter().filter_map(|(subject, quota, _)| self.check(&claim.tenant, subject, *quota, now));
        if let Some(refusal) = refusals.max_by_key(|refusal| refusal.retry_after_us) {
            return Err(refusal);
        }

        for (subject, quota, requests) in &claim.quotas {
            let Some(shares) = self.subjects.get_mut(subject) else { continue };
            shares.take_slot(&claim.tenant);
            if let Some(rate) = quota.rate {
                shares.pay(&claim.tenant, rate, *requests, now);
            }
        }
        Ok(())
    }

    /// Ends an admitted request.
    pub fn release(&mut self, claim: &Claim) {
        for (subject, ..) in &claim.quotas {
            if let Some(shares) = self.subjects.get_mut(subject) {
                shares.release_slot(&claim.tenant);
            }
        }
    }

    fn check(&mut self, tenant: &Tenant, subject: &Subject, quota: Quota, now: Instant) -> Option<Refusal> {
        let shares = self.subjects.entry(subject.clone()).or_default();
        shares.visit(tenant, now);
        let retry_after_us = quota.rate.map_or(0, |rate| shares.wait_us(tenant, rate, now));
        if retry_after_us > 0 {
            return Some(Refusal { limit: Limit::Rate(subject.clone()), retry_after_us });
        }

        let has_slot = quota.concurrency.is_none_or(|most| shares.has_slot(tenant, most.get().into(), shares.slots()));
        (!has_slot).then(|| Limit::Concurrency(subject.clone()).into())
    }

    #[cfg(test)]
    pub(super) fn subject_count(&self) -> usize {
        self.subjects.len()
    }
}
