//! Copes with a store that accepts only one write a second to a key, as Cloudflare R2 does.
//!
//! Such a store answers 429, which says nothing about its load. The write therefore waits for its turn, and neither the
//! number of attempts nor the retry budget limits it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::attempt::Request;
use super::failure::Failure;

/// The shortest time between two writes to a key.
const TURN: Duration = Duration::from_secs(1);

/// How long a write waits for its turn. After that, it is retried like any other throttled request.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// What a client has learned about the store's limit.
#[derive(Default)]
pub(super) struct WriteLimit {
    was_hit: AtomicBool,
}

impl WriteLimit {
    /// The pause before the next attempt, if this one has hit the limit and may still wait.
    pub(super) fn pause_after(&self, ask: Request<'_>, failure: &Failure, waited: Duration) -> Option<Duration> {
        if !matches!(ask.call, "PUT" | "DELETE") || failure.status() != Some(429) {
            return None;
        }
        self.was_hit.store(true, Ordering::Relaxed);

        // The jitter separates writers that were refused together.
        (waited < WAIT_MAX).then(|| TURN.mul_f64(1.0 + rand::random::<f64>() / 2.0))
    }

    pub(super) fn was_hit(&self) -> bool {
        self.was_hit.load(Ordering::Relaxed)
    }
}
