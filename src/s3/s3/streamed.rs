//! Streams data with a known hash as one request body. It is read and hashed once, while earlier parts are being sent.
//!
//! ```text
//!   Source ─► a blocking thread: read, hash ─► a short queue ─► the SDK ─► the store, which also hashes it
//! ```
//!
//! The request is signed with the expected hash, so the SDK need not read the body first and the body need not fit in
//! memory.
//!
//! **Invariant:** the last part is sent only if the hash matches, so damaged data never becomes an object.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use aws_runtime::auth::PayloadSigningOverride;
use aws_sdk_s3::config::interceptors::BeforeTransmitInterceptorContextMut;
use aws_sdk_s3::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::box_error::BoxError;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::store::{InOrder, source_read_error};
use crate::{Error, Source};

/// How much of the source is read at once.
const PART_BYTES: u64 = 256 << 10;

/// The number of parts that may be queued for sending: enough that reading and sending need not wait for each other.
const AHEAD: usize = 2;

/// A body that is read while it is sent.
pub(super) struct Streamed {
    parts: mpsc::Receiver<Result<Bytes, Error>>,
    left: RemainingBytes,
}

/// The number of bytes of a body that the SDK has not consumed yet.
pub(super) type RemainingBytes = Arc<AtomicU64>;

/// The error that ended a body early, if its source failed.
pub(super) type SourceFailure = Arc<Mutex<Option<Error>>>;

impl Streamed {
    /// Starts to read `source` on a blocking thread. `place` is the upload's destination, for error messages.
    pub(super) fn begin(source: Arc<dyn Source>, place: String) -> (Streamed, RemainingBytes, SourceFailure) {
        let parts = source.bytes().div_ceil(PART_BYTES);
        let left = RemainingBytes::new(source.bytes().into());
        let (sender, receiver) = mpsc::channel(AHEAD);
        let failure = SourceFailure::default();
        let reported = failure.clone();

        spawn_blocking(move || {
            let mut source = InOrder::new(source);
            for _ in 0..parts {
                let part = source.next(PART_BYTES).map_err(|failed| source_read_error(place.clone(), &failed));
                let is_last = part.is_err();
                *reported.lock() = part.as_ref().err().cloned();
                // A failed send means that the request has ended.
                if sender.blocking_send(part).is_err() || is_last {
                    return;
                }
            }
        });

        (Streamed { parts: receiver, left: left.clone() }, left, failure)
    }
}

impl Body for Streamed {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let next = std::task::ready!(self.parts.poll_recv(context));
        if let Some(Ok(part)) = &next {
            self.left.fetch_sub(part.len() as u64, Ordering::Relaxed);
        }
        Poll::Ready(next.map(|part| part.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.load(Ordering::Relaxed))
    }
}

/// Waits for the response as long as the body makes progress. Returns `None` once no more of it has been consumed for
/// `patience`.
pub(super) async fn unless_stalled<T>(
    answer: impl Future<Output = T>,
    left: &RemainingBytes,
    patience: Duration,
) -> Option<T> {
    let mut answer = std::pin::pin!(answer);
    loop {
        let before = left.load(Ordering::Relaxed);
        match timeout(patience, &mut answer).await {
            Ok(answer) => return Some(answer),
            Err(_) if before > 0 && left.load(Ordering::Relaxed) == before => return None,
            Err(_) => {}
        }
    }
}

/// Signs a request with the SHA-256 that its body is going to have.
#[derive(Debug)]
pub(super) struct SignedAs(pub(super) [u8; 32]);

impl Intercept for SignedAs {
    fn name(&self) -> &'static str {
        "SignedAs"
    }

    fn modify_before_signing(
        &self,
        _: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        config: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        config.interceptor_state().store_put(PayloadSigningOverride::Precomputed(hex::encode(self.0)));
        Ok(())
    }
}
