//! Sends requests to several replicas, so that each request and each distinct answer crosses a WAN link once.
//!
//! Replicas in this node's region are called directly. In another region one replica is called, which asks the others,
//! compares their answers and returns equal ones once. If that relay fails, the next replica takes its place.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::ring::Ring;
use trefoil_model::NodeId;

use super::message::{Answers, Envelope, Reply, Request, Traffic};
use super::problem::Problem;
use super::wire::{Body, Hash};
use super::{Call, Replies};
use crate::repair::outcome::LinkBytes;

/// How long a replica may take to answer, in microseconds: a few times its own limits on scanning and waiting.
const ANSWER_TIMEOUT_US: u64 = 90_000_000;

/// The additional time for a relay, in microseconds, so that its replicas time out first and it can name the one that
/// hangs.
const RELAY_MARGIN_US: u64 = 15_000_000;

/// The timeout of a push, in microseconds. It is longer because the replica reads, and then makes calls of its own.
const PUSH_TIMEOUT_US: u64 = 3 * ANSWER_TIMEOUT_US;

/// A request and the replicas that are to answer it.
#[derive(Debug)]
pub(super) struct Job {
    request: Bytes,
    /// The bytes of the request that are row data.
    row_bytes: u64,
    timeout_us: u64,
    targets: Vec<NodeId>,
    answers: Answers,
}

impl Job {
    pub(super) fn new(request: &Request, targets: Vec<NodeId>) -> Job {
        let encoded = request.encode();
        let row_bytes = if matches!(request, Request::Offer(_)) { encoded.len() as u64 } else { 0 };
        let timeout_us = if matches!(request, Request::Push(_)) { PUSH_TIMEOUT_US } else { ANSWER_TIMEOUT_US };
        Job { request: encoded, row_bytes, timeout_us, targets, answers: Answers::new() }
    }

    /// A request that this node relays; the sender has counted its rows.
    pub(super) fn relayed(request: Bytes, targets: Vec<NodeId>) -> Job {
        Job { request, row_bytes: 0, timeout_us: ANSWER_TIMEOUT_US, targets, answers: Answers::new() }
    }
}

#[derive(Debug)]
pub(super) struct Round {
    own: NodeId,
    ring: Arc<Ring>,
    session: Hash,
    jobs: Vec<Job>,
    /// For each call in flight: its job, the replicas that it is for (the receiver first), and its size.
    sent: Vec<(usize, Vec<NodeId>, u64)>,
    pub(super) traffic: Traffic,
}

impl Round {
    pub(super) fn new(own: NodeId, ring: Arc<Ring>, session: Hash) -> Round {
        Round { own, ring, session, jobs: Vec::new(), sent: Vec::new(), traffic: Traffic::default() }
    }

    pub(super) fn add(&mut self, job: Job) {
        self.traffic.streamed += job.row_bytes;
        self.jobs.push(job);
    }

    pub(super) fn region(&self, node: NodeId) -> u32 {
        self.ring.region_of(node).map_or(u32::MAX, |region| u32::from(region.0))
    }

    /// Takes the replies to the previous calls and returns the next calls. Returns none once all replicas have answered
    /// or failed.
    pub(super) fn step(&mut self, replies: Replies) -> Vec<Call> {
        for ((job, nodes, size), reply) in std::mem::take(&mut self.sent).into_iter().zip(replies) {
            self.on_reply(job, &nodes, size, reply.map_err(Problem::Reported));
        }

        let mut calls = Vec::new();
        for (at, job) in self.jobs.iter().enumerate() {
            let mut groups: BTreeMap<(u32, Option<NodeId>), Vec<NodeId>> = BTreeMap::new();
            for node in job.targets.iter().filter(|node| !job.answers.contains_key(node)) {
                let region = self.region(*node);
                groups.entry((region, (region == self.region(self.own)).then_some(*node))).or_default().push(*node);
            }

            for nodes in groups.into_values() {
                let (relay, margin_us) = if nodes.len() > 1 { (nodes.clone(), RELAY_MARGIN_US) } else { (vec![], 0) };
                let body = Envelope { session: self.session, relay, request: job.request.clone() }.encode();
                calls.push(Call { to: nodes[0], body: body.clone(), timeout_us: job.timeout_us + margin_us });
                self.sent.push((at, nodes, body.len() as u64));
            }
        }
        calls
    }

    fn on_reply(&mut self, job: usize, nodes: &[NodeId], sent_bytes: u64, reply: Result<Bytes, Problem>) {
        let here = self.region(self.own);
        let there = self.region(nodes[0]);
        let job = &mut self.jobs[job];
        if let (Ok(reply), true) = (&reply, here != there) {
            self.traffic.count((here, there), LinkBytes { hashes: sent_bytes - job.row_bytes, rows: job.row_bytes });
            self.traffic.count((there, here), LinkBytes { hashes: reply.len() as u64, rows: 0 });
        }

        match reply.and_then(|reply| Ok(Reply::decode(reply)?)) {
            Ok(reply) => {
                job.answers.extend(nodes.iter().map(|node| (*node, reply.answer_of(*node))));
                self.traffic.add(reply.traffic);
            }
            Err(problem) => {
                job.answers.insert(nodes[0], Err(problem));
            }
        }
    }

    /// The answers to each job, in the order in which they were added. The round is empty afterwards.
    pub(super) fn take_answers(&mut self) -> Vec<Answers> {
        self.jobs.drain(..).map(|job| job.answers).collect()
    }
}
