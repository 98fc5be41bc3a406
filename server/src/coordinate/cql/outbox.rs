//! The responses of one connection. Each is encoded when it is ready, and all that are ready share one write.

use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::Notify;
use trefoil_cql::Error;
use trefoil_cql::execution::EncodedRows;
use trefoil_cql::native::{Event, Metadata, ProtocolVersion, Response};

use crate::coordinate::traces::Recording;
use crate::memory::Buffered;
use crate::metrics;

/// No more requests are read from a connection while this many bytes wait for its client.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// No more requests are read from a connection while this many of them are in flight.
const OPEN_MAX: usize = 2_048;

/// The initial capacity of the buffer, in bytes.
const BUFFER_BYTES: usize = 1 << 10;

/// The stream ID of events.
const EVENT_STREAM: i16 = -1;

/// Responses that wait to be sent.
pub(crate) struct Outbox {
    version: ProtocolVersion,
    state: Mutex<State>,
    /// Wakes the writer.
    filled: Notify,
    /// Wakes the tasks that wait for room.
    drained: Notify,
}

#[derive(Default)]
struct State {
    envelopes: BytesMut,
    /// Requests that have no response yet.
    open: usize,
    is_closing: bool,
    /// The size of the envelopes that the writer took last.
    writing_bytes: usize,
    /// Counts `envelopes` and `writing_bytes` against the node's memory; `None` once the client is gone.
    unsent: Option<Buffered>,
}

/// A handle that must answer one request. Dropping it answers with an error.
pub(crate) struct NativeReply {
    /// `None` once the response is sent.
    outbox: Option<Arc<Outbox>>,
    stream: i16,
    /// How rows are described.
    pub(crate) metadata: Metadata,
    /// The trace that the client has asked for.
    pub(crate) recording: Option<Arc<Recording>>,
}

impl Outbox {
    pub(crate) fn new(version: ProtocolVersion, unsent: Buffered) -> Arc<Outbox> {
        let state = Mutex::new(State { unsent: Some(unsent), ..State::default() });
        Arc::new(Outbox { version, state, filled: Notify::new(), drained: Notify::new() })
    }

    /// The protocol version of the connection.
    pub(crate) fn version(&self) -> ProtocolVersion {
        self.version
    }

    /// Registers a request.
    pub(crate) fn open(self: &Arc<Self>, stream: i16) -> NativeReply {
        self.state.lock().open += 1;
        NativeReply { outbox: Some(self.clone()), stream, metadata: Metadata::Full, recording: None }
    }

    /// Waits until the client has taken enough of its responses.
    pub(crate) async fn room(&self) {
        loop {
            let drained = self.drained.notified();
            if self.state.lock().has_room() {
                return;
            }
            drained.await;
        }
    }

    /// Queues an event.
    pub(crate) fn push_event(&self, event: &Event) {
        self.change(|state| Response::Event(event).encode(self.version, EVENT_STREAM, &[], &mut state.envelopes));
    }

    /// Queues an encoded response to bytes that were no request.
    pub(crate) fn push_encoded(&self, envelope: &[u8]) {
        self.change(|state| state.envelopes.extend_from_slice(envelope));
    }

    /// Ends the connection as soon as all of its requests are answered.
    pub(crate) fn close(&self) {
        self.change(|state| state.is_closing = true);
    }

    /// Discards all responses from now on, because the connection has ended.
    pub(crate) fn abandon(&self) {
        self.change(|state| state.unsent = None);
    }

    /// Waits for envelopes and takes them all; `None` when the connection is to end.
    pub(crate) async fn take(&self) -> Option<BytesMut> {
        loop {
            {
                let mut state = self.state.lock();
                state.writing_bytes = 0;
                state.count();
                if !state.envelopes.is_empty() {
                    state.writing_bytes = state.envelopes.len();
                    self.drained.notify_waiters();
                    return Some(std::mem::take(&mut state.envelopes));
                }
                if state.is_closing && state.open == 0 {
                    return None;
                }
            }
            // A change since the check above has left a permit.
            self.filled.notified().await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let was_empty = state.envelopes.is_empty();
        if was_empty {
            state.envelopes.reserve(BUFFER_BYTES);
        }
        change(&mut state);
        state.count();
        drop(state);

        // Otherwise the writer has been notified already.
        if was_empty {
            self.filled.notify_one();
        }
    }
}

impl State {
    fn count(&mut self) {
        match &mut self.unsent {
            Some(unsent) => unsent.resize(self.envelopes.len() + self.writing_bytes),
            None => self.envelopes = BytesMut::new(),
        }
    }

    fn has_room(&self) -> bool {
        self.envelopes.len() < WAITING_BYTES_MAX && self.open < OPEN_MAX
    }
}

impl NativeReply {
    /// Answers the request.
    pub(crate) fn send(mut self, response: Response<'_>, warnings: &[String]) {
        self.put(response, warnings);
    }

    /// Answers a request that has no trace.
    pub(super) fn send_encoded_rows(mut self, rows: &EncodedRows, warnings: &[String]) {
        let Some(outbox) = self.outbox.take() else { return };
        outbox.change(|state| {
            state.open -= 1;
            rows.encode(self.metadata, outbox.version, self.stream, warnings, &mut state.envelopes);
        });
    }

    fn put(&mut self, response: Response<'_>, warnings: &[String]) {
        let Some(outbox) = self.outbox.take() else { return };
        if let Response::Error(error) = response {
            metrics::cql_error(error.code());
        }

        outbox.change(|state| {
            let start = state.envelopes.len();
            state.open -= 1;
            response.encode(outbox.version, self.stream, warnings, &mut state.envelopes);
            if let Some(recording) = &self.recording {
                recording.finish(if let Response::Error(error) = response { Some(error) } else { None });
                trefoil_cql::native::add_trace_id(&mut state.envelopes, start, recording.id);
            }
        });
    }
}

impl Drop for NativeReply {
    fn drop(&mut self) {
        if self.outbox.is_some() {
            self.put(Response::Error(&Error::server("the node abandoned the request; its outcome is unknown")), &[]);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::memory::{Memory, Meter};

    fn outbox() -> Arc<Outbox> {
        Outbox::new(ProtocolVersion::V4, Meter::default().account(&Memory::new(usize::MAX)).output())
    }

    #[test]
    fn a_client_that_takes_no_responses_gets_no_room() {
        let outbox = outbox();
        outbox.push_encoded(&vec![0; WAITING_BYTES_MAX]);
        assert!(outbox.room().now_or_never().is_none());
        assert!(outbox.take().now_or_never().unwrap().is_some());
        assert!(outbox.room().now_or_never().is_some());
    }

    #[test]
    fn a_connection_ends_after_its_last_response() {
        let outbox = outbox();
        let reply = outbox.open(7);
        outbox.close();
        assert!(outbox.take().now_or_never().is_none(), "a response is due");
        drop(reply);
        assert_eq!(outbox.take().now_or_never().unwrap().unwrap()[..5], [0x84, 0, 0, 7, 0]);
        assert_eq!(outbox.take().now_or_never(), Some(None));
    }
}
