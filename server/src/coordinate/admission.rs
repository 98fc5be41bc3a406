//! The limits that all lanes of a node share: requests in flight, by number and by bytes, and the quotas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tonic::Code;
use trefoil_cluster::overload::{Charge, Claim, Limit, Quotas, Refusal, Running, SMALL_BYTES, Shares, Tenant};
use trefoil_model::Instant;
use trefoil_proto::v1;

use super::consumers::Consumers;
use super::live_guardrails::LiveGuardrails;
use super::top::Sampler;
use super::workload::{Ledgers, Origin};
use crate::memory::{Account, Memory, pressure};
use crate::{clock, metrics};

/// Scans may use this fraction of the limit on requests.
const SCANS_DIVISOR: u64 = 4;

/// The number of requests in flight while the memory of the process is critical.
const CRITICAL_REQUESTS_MAX: u64 = 64;

/// The requests in flight on a node, over all lanes.
pub struct Admission {
    requests_max: u64,
    bytes_max: u64,
    requests: AtomicU64,
    bytes: AtomicU64,
    scans: AtomicU64,
    queued: AtomicU64,
    closed: AtomicBool,
    /// Counts only requests that arrive while half of the limit is in use, so that a normal load takes no lock.
    shares: Mutex<Shares>,
    quotas: Mutex<Quotas>,
    pub(super) guardrails: LiveGuardrails,
    sampler: Arc<Sampler>,
    ledgers: Ledgers,
    /// The open change streams.
    pub(crate) consumers: Consumers,
    memory: Arc<Memory>,
}

/// One admitted request; dropping it frees its share of the limits.
pub struct Permit {
    admission: Arc<Admission>,
    pub(super) bytes: u64,
    /// The account of the request's connection; `None` if another node has forwarded the request.
    pub(super) account: Option<Arc<Account>>,
    /// Set together with `account`.
    pub(super) origin: Option<Origin>,
    /// Boxed, so that the handle of a request stays small.
    extras: Option<Box<Extras>>,
}

/// The parts of a permit that only some requests need.
#[derive(Default)]
struct Extras {
    is_scan: bool,
    is_queued: bool,
    share: Option<Tenant>,
    claim: Option<Claim>,
    running: Option<Running>,
    charge: Option<Charge>,
}

impl Admission {
    /// Admits up to this many requests and bytes at a time.
    pub fn new(requests_max: u64, bytes_max: u64) -> Admission {
        Admission {
            requests_max,
            bytes_max,
            requests: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            scans: AtomicU64::new(0),
            queued: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            shares: Mutex::default(),
            quotas: Mutex::default(),
            guardrails: LiveGuardrails::default(),
            sampler: Arc::default(),
            ledgers: Ledgers::default(),
            consumers: Consumers::default(),
            memory: Memory::new(usize::try_from(bytes_max).unwrap_or(usize::MAX)),
        }
    }

    /// The memory of requests.
    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Counts requests for `trefoil top`.
    pub(crate) fn sampler(&self) -> &Arc<Sampler> {
        &self.sampler
    }

    /// The statements that the lanes have coordinated.
    pub(crate) fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    /// Admits a request of `bytes`, or names the limit that is reached.
    pub fn admit(self: &Arc<Self>, bytes: usize) -> Result<Permit, v1::Error> {
        self.admit_tenant(&Tenant::Internal, bytes, false)
    }

    /// Admits a tenant's request under the fixed limits.
    pub(super) fn admit_tenant(
        self: &Arc<Self>,
        tenant: &Tenant,
        bytes: usize,
        is_scan: bool,
    ) -> Result<Permit, v1::Error> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(v1::Error::new(Code::Unavailable, "the node is stopping", v1::Outcome::NotApplied));
        }

        let in_flight = self.requests.fetch_add(1, Ordering::Relaxed);
        let bytes = bytes as u64;
        let total_bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let mut permit = Permit { admission: self.clone(), bytes, account: None, origin: None, extras: None };

        if is_scan {
            permit.extras().is_scan = true;
            if self.scans.fetch_add(1, Ordering::Relaxed) >= self.requests_max.div_ceil(SCANS_DIVISOR) {
                return Err(refuse(Limit::Scans.into()));
            }
        }

        if in_flight >= self.requests_max / 2 {
            let mut shares = self.shares.lock();
            shares.visit(tenant, clock::lately());
            if !shares.has_slot(tenant, self.requests_max, in_flight) {
                return Err(refuse(Limit::Requests.into()));
            }
            shares.take_slot(tenant);
            permit.extras().share = Some(tenant.clone());
        }

        if total_bytes > self.bytes_max || (in_flight >= CRITICAL_REQUESTS_MAX && pressure::is_critical()) {
            return Err(refuse(Limit::Bytes.into()));
        }
        if bytes >= SMALL_BYTES as u64 {
            let charge = self.memory.admit(bytes as usize).ok_or_else(|| refuse(Limit::Bytes.into()))?;
            permit.extras().charge = Some(charge);
        }
        Ok(permit)
    }

    /// Refuses all further requests, also on open streams, because the node is stopping.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    /// Requests in flight.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// The total bytes of the requests in flight.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of requests in flight that wait in a lane's queue.
    pub(crate) fn queued(&self) -> u64 {
        self.queued.load(Ordering::Relaxed)
    }
}

/// Counts a refusal, and returns its error.
pub(super) fn refuse(Refusal { limit, retry_after_us }: Refusal) -> v1::Error {
    metrics::request_refused(&limit);
    v1::Error::overloaded(&limit.to_string(), Duration::from_millis(retry_after_us.div_ceil(1_000)))
}

impl Permit {
    /// Counts the request against its quotas.
    pub(super) fn claim(&mut self, claim: Claim, now: Instant) -> Result<(), v1::Error> {
        let admitted = self.admission.quotas.lock().admit(&claim, now);
        admitted.map_err(refuse)?;
        self.extras().claim = Some(claim);
        Ok(())
    }

    /// The request enters a lane's queue.
    pub(super) fn wait(&mut self) {
        self.extras().is_queued = true;
        self.admission.queued.fetch_add(1, Ordering::Relaxed);
    }

    /// The request leaves the queue and starts.
    pub(super) fn run(&mut self, running: Running) {
        self.extras().running = Some(running);
        if std::mem::take(&mut self.extras().is_queued) {
            self.admission.queued.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn extras(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let admission = &self.admission;
        if let Some(extras) = self.extras.take() {
            admission.scans.fetch_sub(extras.is_scan.into(), Ordering::Relaxed);
            admission.queued.fetch_sub(extras.is_queued.into(), Ordering::Relaxed);
            if let Some(tenant) = &extras.share {
                admission.shares.lock().release_slot(tenant);
            }
            if let Some(claim) = &extras.claim {
                admission.quotas.lock().release(claim);
            }
        }

        admission.requests.fetch_sub(1, Ordering::Relaxed);
        admission.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_counted_and_given_back() {
        let admission = Arc::new(Admission::new(2, 100));
        let first = admission.admit(60).ok();
        assert!(first.is_some());
        let refused = admission.admit(60).err().map(|error| error.message);
        assert!(refused.is_some_and(|text| text.contains("bytes")));
        let second = admission.admit(40).ok();
        let refused = admission.admit(0).err().map(|error| error.message);
        assert!(refused.is_some_and(|text| text.contains("requests")));
        drop((first, second));
        assert_eq!((admission.requests(), admission.bytes()), (0, 0));
        admission.close();
        let refused = admission.admit(0).err();
        assert!(refused.is_some_and(|error| error.outcome() == v1::Outcome::NotApplied));
        assert_eq!((admission.requests(), admission.bytes()), (0, 0));
    }

    /// The permits that a tenant can get now, and the message of the first refusal.
    fn flood(admission: &Arc<Admission>, role: &str, is_scan: bool) -> (Vec<Permit>, String) {
        let mut permits = Vec::new();
        loop {
            match admission.admit_tenant(&Tenant::Role(role.into()), 0, is_scan) {
                Ok(permit) => permits.push(permit),
                Err(error) => return (permits, error.message),
            }
        }
    }

    #[test]
    fn scans_leave_three_quarters_to_point_requests() {
        let admission = Arc::new(Admission::new(16, 100));
        for _ in 0..2 {
            let (scans, refusal) = flood(&admission, "a", true);
            assert!(refusal.contains("(scans)"), "{refusal}");
            assert_eq!((scans.len(), flood(&admission, "a", false).0.len()), (4, 12));
        }
    }

    #[test]
    fn a_tenant_that_fills_the_node_yields_half_to_another() {
        let admission = Arc::new(Admission::new(16, 100));
        let mut held = [flood(&admission, "a", false).0, flood(&admission, "b", false).0];
        assert_eq!(held.each_ref().map(Vec::len), [16, 0]);
        for _ in 0..64 {
            for permits in held.iter_mut().filter(|permits| !permits.is_empty()) {
                permits.remove(0);
            }
            held[0].extend(flood(&admission, "a", false).0);
            held[1].extend(flood(&admission, "b", false).0);
        }
        assert_eq!(held.each_ref().map(Vec::len), [8, 8]);
    }
}
