//! The admitted requests that wait for one request thread, in a queue per flow.
//!
//! Flows get equal shares of the thread's time, by start-time fair queueing: the flow that has used the least time is
//! next. The thread calls [`FairQueue::next`], starts the batch, and reports its time to [`FairQueue::charge`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trefoil_meta::metadata::AdaptiveLimit;
use trefoil_model::Instant;

use super::Tenant;
use super::queue_limit::QueueLimit;
use super::shares::RECENT_US;
use super::window::{Running, Window};

/// How long a thread starts requests before it turns to its sockets, in microseconds.
pub const TURN_US: u64 = 250;

/// The maximum number of requests that start together.
const BATCH_MAX: u64 = 64;

/// The time of a scan counts this many times.
const SCAN_WEIGHT: u64 = 4;

/// A thread counts as shared for this many microseconds after requests of two tenants have followed each other.
const SHARED_US: u64 = 1_000_000;

/// Identifies a flow: the requests of one tenant and class.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlowKey {
    /// The sender.
    pub tenant: Tenant,
    /// Whether the requests read token ranges.
    pub is_scan: bool,
    /// Whether they can take long without overload, for example in another region. They then have no window.
    pub is_slow: bool,
}

/// The next action of a request thread.
#[derive(Debug)]
pub enum Next<T> {
    /// Handle these requests, then call [`FairQueue::charge`].
    Batch(Batch<T>),
    /// Ask again soon: requests wait for running ones to finish.
    Held,
    /// Wait for a request.
    Empty,
}

/// Requests of one flow that leave the queue together.
#[derive(Debug)]
pub struct Batch<T> {
    /// Their flow.
    pub flow: FlowKey,
    /// The requests to start.
    pub start: Vec<(T, Running)>,
    /// The requests to refuse, because the limit has dropped.
    pub shed: Vec<T>,
    /// The requests to fail, because their deadline has passed.
    pub expired: Vec<T>,
}

/// The queues of all flows.
#[derive(Debug)]
pub struct FairQueue<T> {
    settings: Option<AdaptiveLimit>,
    flows: BTreeMap<FlowKey, Flow<T>>,
    /// The flows with waiting requests, by their virtual time.
    ready: BTreeSet<(u64, FlowKey)>,
    /// The virtual time of the latest batch. A flow that was idle resumes here, so it cannot save up time.
    virtual_us: u64,
    swept: Instant,
    last_tenant: Option<Tenant>,
    shared_until: Instant,
}

#[derive(Debug)]
struct Flow<T> {
    waiting: VecDeque<Waiting<T>>,
    /// The weighted time that the flow has used.
    virtual_us: u64,
    /// The number of requests in the last batch. `batch_max` is the limit for the next.
    last_batch: u64,
    batch_max: u64,
    limit: QueueLimit,
    /// The window for requests other than reads, and the window for reads.
    windows: [Window; 2],
    visited: Instant,
}

#[derive(Debug)]
struct Waiting<T> {
    request: T,
    is_read: bool,
    arrived: Instant,
    deadline: Instant,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            settings: None,
            flows: BTreeMap::new(),
            ready: BTreeSet::new(),
            virtual_us: 0,
            swept: Instant(0),
            last_tenant: None,
            shared_until: Instant(0),
        }
    }
}

impl<T> FairQueue<T> {
    /// Sets the adaptive limit. Without one, the queue refuses and holds nothing.
    pub fn set_limit(&mut self, settings: Option<AdaptiveLimit>) {
        self.settings = settings;
    }

    /// Whether a flow accepts another request. If not, the caller must refuse the request.
    pub fn has_room(&mut self, key: &FlowKey, now: Instant) -> bool {
        let (Some(settings), Some(flow)) = (self.settings, self.flows.get_mut(key)) else { return true };
        flow.limit.advance(settings, now);
        flow.limit.on_arrival(settings, now);
        let has_room = flow.waiting.len() < flow.limit.length(settings);
        if !has_room {
            flow.limit.on_refusal();
        }
        has_room
    }

    /// Adds a request.
    pub fn push(&mut self, key: FlowKey, request: T, deadline: Instant, now: Instant) {
        self.add(key, Waiting { request, is_read: false, arrived: now, deadline });
    }

    /// Adds a request that only reads.
    pub fn push_read(&mut self, key: FlowKey, request: T, deadline: Instant, now: Instant) {
        self.add(key, Waiting { request, is_read: true, arrived: now, deadline });
    }

    fn add(&mut self, key: FlowKey, waiting: Waiting<T>) {
        let now = waiting.arrived;
        if now.since_us(self.swept) >= RECENT_US {
            self.swept = now;
            self.flows.retain(|_, flow| flow.is_in_use(now));
        }
        if self.last_tenant.as_ref() != Some(&key.tenant) && self.last_tenant.replace(key.tenant.clone()).is_some() {
            self.shared_until = now.plus_us(SHARED_US);
        }

        let flow = self.flows.entry(key.clone()).or_insert_with(|| Flow::new(now));
        if flow.waiting.is_empty() {
            flow.virtual_us = flow.virtual_us.max(self.virtual_us);
            flow.limit.set_busy(true, now);
            self.ready.insert((flow.virtual_us, key));
        }
        flow.visited = now;
        flow.waiting.push_back(waiting);
    }

    /// Takes the next requests.
    pub fn next(&mut self, now: Instant) -> Next<T> {
        let is_shared = now < self.shared_until;
        let take = |(_, key): &(u64, FlowKey)| self.flows.get_mut(key)?.take(key, self.settings, is_shared, now);
        let Some(batch) = self.ready.iter().find_map(take) else {
            return if self.ready.is_empty() { Next::Empty } else { Next::Held };
        };

        if let Some(flow) = self.flows.get(&batch.flow) {
            self.virtual_us = self.virtual_us.max(flow.virtual_us);
            if flow.waiting.is_empty() {
                self.ready.remove(&(flow.virtual_us, batch.flow.clone()));
            }
        }
        Next::Batch(batch)
    }

    /// Charges a flow for its last batch, which took from `began` until `now`.
    pub fn charge(&mut self, key: FlowKey, began: Instant, now: Instant) {
        let Some(flow) = self.flows.get_mut(&key) else { return };

        let used_us = now.since_us(began).max(1);
        let weight = if key.is_scan { SCAN_WEIGHT } else { 1 };
        if flow.last_batch > 0 {
            flow.batch_max = (flow.last_batch * TURN_US / used_us).clamp(1, BATCH_MAX);
        }

        let mut entry = (flow.virtual_us, key);
        self.ready.remove(&entry);
        // The maximum keeps a flow that was held from saving up time.
        flow.virtual_us = flow.virtual_us.max(self.virtual_us) + used_us * weight;
        flow.limit.set_busy(!flow.waiting.is_empty(), now);
        if !flow.waiting.is_empty() {
            entry.0 = flow.virtual_us;
            self.ready.insert(entry);
        }
    }

    /// How long scans must pause after a step of `used_us` that did not pass through this queue, in microseconds.
    pub fn scan_pause_us(&self, used_us: u64) -> u64 {
        if self.ready.iter().any(|(_, key)| !key.is_scan) { used_us * SCAN_WEIGHT } else { 0 }
    }

    #[cfg(test)]
    pub(super) fn flow_count(&self) -> usize {
        self.flows.len()
    }
}

impl<T> Flow<T> {
    fn new(now: Instant) -> Flow<T> {
        Flow {
            waiting: VecDeque::new(),
            virtual_us: 0,
            last_batch: 0,
            batch_max: 1,
            limit: QueueLimit::new(now),
            windows: [Window::default(), Window::for_reads()],
            visited: now,
        }
    }

    fn is_in_use(&self, now: Instant) -> bool {
        !self.waiting.is_empty() || !self.windows.iter().all(Window::is_empty) || now.since_us(self.visited) < RECENT_US
    }

    /// Takes the flow's next batch. Returns `None` if all its requests must keep waiting.
    fn take(
        &mut self,
        key: &FlowKey,
        settings: Option<AdaptiveLimit>,
        is_shared: bool,
        now: Instant,
    ) -> Option<Batch<T>> {
        let mut batch = Batch { flow: key.clone(), start: Vec::new(), shed: Vec::new(), expired: Vec::new() };
        let mut room = [u64::MAX; 2];

        if let Some(settings) = settings {
            self.shed(settings, now, &mut batch.shed);
            if !key.is_slow {
                let must_yield = is_shared && self.limit.is_refusing();
                room = self.windows.each_mut().map(|window| window.room(settings, must_yield, now));
            }
        }

        while let Some(next) = self.waiting.pop_front_if(|next| {
            next.deadline <= now || (room[usize::from(next.is_read)] > 0 && (batch.start.len() as u64) < self.batch_max)
        }) {
            if next.deadline <= now {
                batch.expired.push(next.request);
            } else {
                let class = usize::from(next.is_read);
                batch.start.push((next.request, self.windows[class].start()));
                room[class] -= 1;
            }
        }

        self.limit.on_start(batch.start.len());
        self.last_batch = batch.start.len() as u64;
        (batch.start.len() + batch.shed.len() + batch.expired.len() > 0).then_some(batch)
    }

    /// At the onset of an overload, lowers the limit and removes the oldest requests above it.
    fn shed(&mut self, settings: AdaptiveLimit, now: Instant, shed: &mut Vec<T>) {
        self.limit.advance(settings, now);
        let Some(oldest) = self.waiting.front() else { return };
        if self.limit.detect(settings, self.waiting.len(), oldest.arrived, now) {
            let excess = self.waiting.len().saturating_sub(self.limit.length(settings));
            shed.extend(self.waiting.drain(..excess).map(|waiting| waiting.request));
        }
    }
}
