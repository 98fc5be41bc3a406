//! Repeats the calls in which one node does a command's work: `rewind partitions` and `revert`.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;
use trefoil_driver::{Error, Outcome, Result};

use super::waiting::{ARCHIVE_POLL_INTERVAL, ARCHIVE_WAIT_MAX, archive_lags, waiting_note};
use crate::connection::polling::PollRetry;
use crate::terminal::progress::Progress;

/// The pause before a failed call is retried. Clocks differ by less than this, so the next node's writes get later
/// timestamps than those of the failed node, including any that the last confirmation allowed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The failures of a command so far.
#[derive(Default)]
pub(super) struct CallRetry {
    failures: PollRetry,
    /// The time since which the command has been waiting for a lagging archive.
    waits_since: Option<Instant>,
}

impl CallRetry {
    /// Waits until the call may be repeated. Returns its error if that is final, or after a while without progress.
    pub(super) async fn pause(&mut self, error: Error, has_progressed: bool, progress: &Progress) -> Result<()> {
        if archive_lags(&error) {
            if self.waits_since.is_none() {
                progress.note(&waiting_note(&error));
            }
            if self.waits_since.get_or_insert_with(Instant::now).elapsed() > ARCHIVE_WAIT_MAX {
                return Err(error);
            }
            tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
            return Ok(());
        }

        if is_final(&error) {
            return Err(error);
        }
        if has_progressed {
            self.failures = PollRetry::default();
        }
        self.failures.answer::<()>(Err(error), |reason| progress.note(&format!("retrying: {reason}")))?;
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

pub(super) fn ended_early() -> Error {
    let reason = "the node ended the call early".to_owned();
    Error::NoAnswer { outcome: Outcome::Unknown, waited: Duration::ZERO, attempts: 1, reason }
}

/// Whether another call would fail in the same way. A lost connection can have any of the other codes.
fn is_final(error: &Error) -> bool {
    matches!(
        error.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::DataLoss
    )
}
