//! Retries failed progress polls: a backup or restore continues while the cluster is unreachable.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;
use trefoil_driver::{Error, Result};

/// Polling gives up after this long without an answer. Restarting all nodes takes less.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Tracks consecutive failed polls.
#[derive(Debug, Default)]
pub struct PollRetry {
    silent_since: Option<Instant>,
    /// The last error that was printed.
    noted: String,
    is_known_to_exist: bool,
}

impl PollRetry {
    /// Creates a tracker for a job that a node has reported. NOT_FOUND is then retried, because a node that does not
    /// find the job only lags behind the metadata log.
    pub fn of_known_job() -> PollRetry {
        PollRetry { is_known_to_exist: true, ..PollRetry::default() }
    }

    /// The answer, or `None` if the poll should be retried. Passes each new error to `note` once.
    pub fn answer<T>(&mut self, answered: Result<T>, note: impl FnOnce(&str)) -> Result<Option<T>> {
        let error = match answered {
            Ok(answer) => {
                self.silent_since = None;
                self.noted.clear();
                return Ok(Some(answer));
            }
            Err(error) => error,
        };

        let silent_since = *self.silent_since.get_or_insert_with(Instant::now);
        let is_lagging = self.is_known_to_exist && error.code() == Code::NotFound;
        if (is_final(&error) && !is_lagging) || silent_since.elapsed() >= SILENCE_MAX {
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

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{self, InvalidDetail};

    use super::*;

    #[test]
    fn a_known_job_is_polled_again_if_a_node_does_not_find_it() {
        let not_found = || {
            let error = Box::new(v1::Error::not_found(InvalidDetail::new("there is no job")));
            Err::<(), _>(Error::Refused { error, outcome: v1::Outcome::NotApplied, attempts: 1 })
        };
        assert!(PollRetry::default().answer(not_found(), |_| ()).is_err());

        let mut retry = PollRetry::of_known_job();
        assert!(matches!(retry.answer(Ok(()), |_| ()), Ok(Some(()))));
        assert!(matches!(retry.answer(not_found(), |_| ()), Ok(None)));
    }
}
