//! Retries failed progress polls: a backup or restore continues while the cluster is unreachable.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;
use trefoil_client::{Error, Result};

/// Polling gives up after this long without an answer. Restarting all nodes takes less.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Tracks consecutive failed polls.
#[derive(Debug, Default)]
pub struct PollRetry {
    silent_since: Option<Instant>,
    /// The last error that was printed.
    noted: String,
}

impl PollRetry {
    /// The answer, or `None` if the poll should be retried. Passes each new error to `note` once.
    pub fn answer<T>(&mut self, answered: Result<T>, note: impl FnOnce(&str)) -> Result<Option<T>> {
        let error = match answered {
            Ok(answer) => {
                *self = PollRetry::default();
                return Ok(Some(answer));
            }
            Err(error) => error,
        };
        let silent_since = *self.silent_since.get_or_insert_with(Instant::now);
        if is_final(&error) || silent_since.elapsed() >= SILENCE_MAX {
            return Err(error);
        }
        let reason = error.to_string();
        if reason != self.noted {
            note(&reason);
            self.noted = reason;
        }
        Ok(None)
    }
}

/// Whether a retry cannot help. FAILED_PRECONDITION is not final: it comes from a node without backup settings, and the
/// next node may have them.
fn is_final(error: &Error) -> bool {
    matches!(error.code(), Code::InvalidArgument | Code::NotFound | Code::Unimplemented)
}
