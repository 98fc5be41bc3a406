//! Statements that IN or repeated bind markers make much larger than their messages.
//!
//! Their writes start a few at a time. Together they could overflow the queues of the links and of the commit log.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use trefoil_cluster::requests::{Failure, ReadRequest, ReadTarget};
use trefoil_cql::modify::{Writes, write_bytes};
use trefoil_model::{Instant, Slice, Target};

use super::read::Waiting;
use super::request::Request;
use super::{Action, Group, serial, write};
use crate::clock;
use crate::coordinate::lane::Lane;
use crate::memory::{self, WRITE_WINDOW_BYTES};

impl Action {
    /// The approximate size of its keys and changes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Action::Read(read, Waiting::Modify(execution)) => read_bytes(read) + execution.bytes(),
            Action::Read(read, Waiting::Select(execution)) => read_bytes(read) + execution.key_bytes(),
            Action::Scan(reads, _) => reads.iter().map(read_bytes).sum(),
            Action::Write(writes) => writes.requests.iter().map(write_bytes).sum(),
            Action::Conditional(write, _) => write.program.as_ref().map_or(0, |program| program.len()),
            Action::Answer(_) => 0,
        }
    }
}

fn read_bytes(read: &ReadRequest) -> usize {
    let of_target = |ReadTarget { target, slices }: &ReadTarget| {
        size_of_val(&slices[..]) + if let Target::Partition(key) = target { key.bytes().len() } else { 0 }
    };
    // All targets share the bytes of their bounds.
    let bounds = read.targets.iter().take(1).flat_map(|target| &target.slices);
    let bounds = bounds.map(|Slice { start, end }| start.bytes().len() + end.bytes().len());
    read.targets.iter().map(of_target).chain(bounds).sum()
}

/// Starts the writes of an expanded statement as the node's window has room for them.
///
/// Statements take turns, and one that has waited for a quarter of its time is refused, so that few time out half done.
pub(super) async fn pace(lane: Arc<Lane>, writes: Writes, mut request: Request) {
    let Some(deadline) = writes.requests.first().map(|write| write.deadline) else { return request.finish_write() };
    let patience = Duration::from_micros(deadline.since_us(clock::now()) / 4);
    let Ok(_turn) = timeout(patience, lane.shared.admission.memory().write_turn.lock()).await else {
        return request.refuse(&lane.shared, memory::refusal());
    };

    let trace = request.reply.trace();
    if writes.needs_log() {
        let bytes = writes.requests.iter().map(write_bytes).sum();
        let Some(slot) = enter_window(&lane, bytes, deadline).await else {
            return request.refuse(&lane.shared, memory::refusal());
        };
        request.keep_slot(slot);
        let serial = vec![serial::Operation::logged_batch(writes.requests.into_vec(), request)];
        return Group { serial, trace, ..Group::default() }.start(&lane);
    }

    let mut parts = Vec::new();
    write::add(writes, request, |write, writer| parts.push((write, writer)));
    for (write, writer) in parts {
        let Some(slot) = enter_window(&lane, write_bytes(&write), deadline).await else {
            writer.finish(&lane.shared, Err(Failure::expired_in_queue()));
            continue;
        };
        let writer = write::Writer::Paced(Box::new((writer, slot)));
        Group { writes: vec![(write, writer)], trace: trace.clone(), ..Group::default() }.start(&lane);
    }
}

/// Waits for room for `bytes` in the node's write window. Returns `None` if the deadline passes first.
async fn enter_window(lane: &Lane, bytes: usize, deadline: Instant) -> Option<OwnedSemaphorePermit> {
    let window = lane.shared.admission.memory().write_window.clone();
    let left = Some(Duration::from_micros(deadline.since_us(clock::now()))).filter(|left| !left.is_zero())?;
    let slot = timeout(left, window.acquire_many_owned(bytes.min(WRITE_WINDOW_BYTES) as u32)).await;
    clock::tick();
    slot.ok()?.ok()
}
