//! One request thread and one disk in simulated time, under open-loop load with Poisson arrivals.
//!
//! Every decision is made by the shipped `FairQueue` and `Quotas`. The thread is modelled on the server's: it reads all
//! requests that have arrived, starts queued ones for a turn, and repeats.

use std::collections::VecDeque;
use std::ops::Range;

use trefoil_cluster::overload::{Caller, Claim, FairQueue, FlowKey, Next, Quotas, Running, TURN_US};
use trefoil_meta::metadata::TrafficLimits;
use trefoil_model::Instant;

use crate::random::Random;

/// The thread's time for a point request and for a scan, and to read and judge any request.
const POINT_US: u64 = 250;
const SCAN_US: u64 = 2_500;
const ADMIT_US: u64 = 1;
/// The part of a read's time that its start takes. The rest follows the replicas' replies.
const READ_START_US: u64 = 10;
/// The time from a request's start to its answer, without queues.
const REPLICAS_US: u64 = 1_000;
const TIMEOUT_US: u64 = 500_000;
/// The default of `limits.requests_in_flight`.
const REQUESTS_MAX: usize = 16_384;

/// Point requests per second that the thread can serve.
pub const CAPACITY: f64 = 1e6 / (POINT_US + ADMIT_US) as f64;

/// The load of one tenant.
#[derive(Clone, Default)]
pub struct Source {
    pub role: &'static str,
    pub is_scan: bool,
    pub is_read: bool,
    /// The thread's time for each answer to a read, beyond that of a point request.
    pub extra_us: u64,
    /// The time that its replicas take, beyond the usual.
    pub delay_us: u64,
    /// A span of time in which its replicas answer nothing.
    pub stall_us: Range<u64>,
    /// Requests that arrive together; 0 means 1.
    pub burst: usize,
    /// Durations in seconds, each with a rate as a multiple of [`CAPACITY`].
    pub phases: Vec<(f64, f64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Served,
    Refused,
    TimedOut,
}

struct Request {
    source: usize,
    sent: u64,
    claim: Option<Claim>,
}

/// All answers of a run.
pub struct Run {
    /// Source, time sent, latency and outcome.
    answers: Vec<(usize, u64, u64, Outcome)>,
    pub in_flight_max: usize,
    /// Requests that were started after their deadline.
    pub started_late: usize,
}

/// The requests that one source sent during some seconds.
#[derive(Debug)]
pub struct Figures {
    /// Requests per second that were served in time, as a multiple of [`CAPACITY`].
    pub goodput: f64,
    pub p99_us: u64,
    pub refused: usize,
    pub refusal_p99_us: u64,
}

struct Node<'a> {
    limits: &'a TrafficLimits,
    sources: &'a [Source],
    now: u64,
    queue: FairQueue<Request>,
    quotas: Quotas,
    in_flight: usize,
    /// The disk's time per request, and when it will be free.
    disk_us: u64,
    disk_free: u64,
    running: VecDeque<(u64, Request, Running)>,
    run: Run,
}

/// Runs the sources until all their requests are answered.
pub fn run(seed: u64, limits: &TrafficLimits, disk_us: u64, sources: &[Source]) -> Run {
    let mut arrivals = arrivals(seed, sources);
    let mut node = Node {
        limits,
        sources,
        now: 0,
        queue: FairQueue::default(),
        quotas: Quotas::default(),
        in_flight: 0,
        disk_us,
        disk_free: 0,
        running: VecDeque::new(),
        run: Run { answers: Vec::new(), in_flight_max: 0, started_late: 0 },
    };
    node.queue.set_limit(limits.adaptive);
    while !arrivals.is_empty() || node.in_flight > 0 {
        let polled = node.now;
        while let Some((mut done, request, _)) = node.running.pop_front_if(|(done, ..)| *done <= polled) {
            if sources[request.source].is_read {
                node.now += POINT_US - READ_START_US + sources[request.source].extra_us;
                done = node.now;
            }
            let outcome = if done <= request.sent + TIMEOUT_US { Outcome::Served } else { Outcome::TimedOut };
            node.finish(&request, done, outcome);
        }
        let polled = node.now;
        while let Some((sent, source)) = arrivals.pop_front_if(|(sent, _)| *sent <= polled) {
            node.admit(source, sent);
        }
        if !node.turn() {
            let events = [arrivals.front().map(|(sent, _)| *sent), node.running.front().map(|(done, ..)| *done)];
            node.now = node.now.max(events.into_iter().flatten().min().unwrap_or(0));
        }
    }
    node.run
}

fn arrivals(seed: u64, sources: &[Source]) -> VecDeque<(u64, usize)> {
    let (mut random, mut all) = (Random::new(seed), Vec::new());
    for (number, source) in sources.iter().enumerate() {
        let (mut end, burst) = (0.0, source.burst.max(1));
        for (seconds, load) in &source.phases {
            let mut time = end;
            end += seconds;
            loop {
                let uniform = (random.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
                time -= uniform.ln() * burst as f64 / (load * CAPACITY);
                if time >= end {
                    break;
                }
                all.extend(std::iter::repeat_n(((time * 1e6) as u64, number), burst));
            }
        }
    }
    all.sort_unstable();
    all.into()
}

impl Node<'_> {
    fn admit(&mut self, source: usize, sent: u64) {
        self.now += ADMIT_US;
        let (Source { role, is_scan, is_read, .. }, now) = (&self.sources[source], Instant(self.now));
        let caller = Caller { role: Some((*role).into()), address: None };
        let flow = FlowKey { tenant: caller.tenant(), is_scan: *is_scan, is_slow: false };
        let claim = Claim::of(self.limits, &caller, &[("shop", "carts")]);
        if self.queue.has_room(&flow, now)
            && self.in_flight < REQUESTS_MAX
            && claim.iter().all(|claim| self.quotas.admit(claim, now).is_ok())
        {
            self.in_flight += 1;
            self.run.in_flight_max = self.run.in_flight_max.max(self.in_flight);
            let push = if *is_read { FairQueue::push_read } else { FairQueue::push };
            push(&mut self.queue, flow, Request { source, sent, claim }, Instant(sent + TIMEOUT_US), now);
        } else {
            self.run.answers.push((source, sent, self.now - sent, Outcome::Refused));
        }
    }

    /// Returns whether there was anything to do.
    fn turn(&mut self) -> bool {
        let (turn_began, mut has_worked) = (self.now, false);
        while self.now - turn_began < TURN_US {
            let began = self.now;
            let Next::Batch(batch) = self.queue.next(Instant(began)) else { break };
            batch.shed.iter().for_each(|request| self.finish(request, began, Outcome::Refused));
            batch.expired.iter().for_each(|request| self.finish(request, began, Outcome::TimedOut));
            for (request, running) in batch.start {
                self.run.started_late += usize::from(began > request.sent + TIMEOUT_US);
                let Source { is_read, delay_us, stall_us, .. } = &self.sources[request.source];
                let point_us = if *is_read { READ_START_US } else { POINT_US };
                self.now += if batch.flow.is_scan { SCAN_US } else { point_us };
                self.disk_free = self.disk_free.max(self.now) + self.disk_us;
                let done = self.disk_free + REPLICAS_US + delay_us;
                let done = if stall_us.contains(&done) { stall_us.end } else { done };
                self.running.push_back((done, request, running));
            }
            self.queue.charge(batch.flow, Instant(began), Instant(self.now));
            has_worked = true;
        }
        has_worked
    }

    fn finish(&mut self, request: &Request, time: u64, outcome: Outcome) {
        self.in_flight -= 1;
        request.claim.iter().for_each(|claim| self.quotas.release(claim));
        self.run.answers.push((request.source, request.sent, time - request.sent, outcome));
    }
}

impl Run {
    pub fn figures(&self, source: usize, from_s: f64, until_s: f64) -> Figures {
        let span = (from_s * 1e6) as u64..(until_s * 1e6) as u64;
        let latencies = |wanted| {
            let answers = self.answers.iter().filter(|(of, sent, ..)| *of == source && span.contains(sent));
            let mut all: Vec<u64> = answers.filter(|answer| answer.3 == wanted).map(|answer| answer.2).collect();
            all.sort_unstable();
            (all.len(), all.get(all.len() * 99 / 100).copied().unwrap_or(0))
        };
        let ((served, p99_us), (refused, refusal_p99_us)) = (latencies(Outcome::Served), latencies(Outcome::Refused));
        Figures { goodput: served as f64 / (until_s - from_s) / CAPACITY, p99_us, refused, refusal_p99_us }
    }
}
