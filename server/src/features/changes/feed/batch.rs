//! Collects the events of the next batch.

use prost::Message;
use trefoil_cluster::feed::Now;
use trefoil_cluster::feed::cursor::ResetReason;
use trefoil_model::{Instant, Vnode};
use trefoil_proto::v1;

/// The most bytes in a batch, unless it has only one event.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// For how long a batch waits for the reads in flight, in microseconds.
const LINGER_US: u64 = 30_000;

/// The events of the next batch. The gateway's cursor includes them already.
#[derive(Default)]
pub(super) struct OpenBatch {
    pub(super) events: Vec<v1::ChangeEvent>,
    pub(super) bytes: usize,
    /// The part of `bytes` that is from snapshots.
    pub(super) snapshot_bytes: usize,
    /// Set by the first event.
    pub(super) send_by: Option<Instant>,
    /// These events did not fit in the last batch.
    pub(super) is_remainder: bool,
}

impl OpenBatch {
    pub(super) fn push(&mut self, event: v1::ChangeEvent, now: Now) {
        self.bytes += event.encoded_len();
        self.events.push(event);
        self.send_by.get_or_insert(now.instant.plus_us(LINGER_US));
    }

    /// Removes as many events as fit in one batch.
    pub(super) fn take(&mut self) -> Vec<v1::ChangeEvent> {
        if self.bytes <= BATCH_BYTES_MAX || self.events.len() == 1 {
            return std::mem::take(self).events;
        }

        let mut count = 0;
        let mut bytes = 0;
        for size in self.events.iter().map(Message::encoded_len) {
            if count > 0 && bytes + size > BATCH_BYTES_MAX {
                break;
            }
            count += 1;
            bytes += size;
        }

        self.bytes -= bytes;
        self.is_remainder = true;
        self.events.drain(..count).collect()
    }
}

pub(super) fn reset_event(vnode: Vnode, reason: ResetReason) -> v1::ChangeEvent {
    let kind = v1::change_event::Kind::Reset.into();
    v1::ChangeEvent { kind, vnode: vnode.0, reason: wire_reason(reason).into(), ..v1::ChangeEvent::default() }
}

pub(super) fn gap(vnode: Vnode, reason: ResetReason) -> v1::ChangeGap {
    v1::ChangeGap { vnode: vnode.0, reason: wire_reason(reason).into() }
}

fn wire_reason(reason: ResetReason) -> v1::ResetReason {
    match reason {
        ResetReason::Start => v1::ResetReason::Start,
        ResetReason::Replaced => v1::ResetReason::Replaced,
        ResetReason::Loaded => v1::ResetReason::Loaded,
        ResetReason::ColumnDropped => v1::ResetReason::ColumnDropped,
        ResetReason::Gap => v1::ResetReason::Gap,
    }
}
