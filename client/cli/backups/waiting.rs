//! Waits for the plans of recovery commands, and for the archive to reach their time.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;
use trefoil_driver::{Error as ClientError, Outcome};

use crate::terminal::error::Result;
use crate::terminal::output;

/// How long a command waits for the archived commit logs to reach an event, and how often it asks.
pub(super) const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(300);
pub(super) const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The interval between notes that a plan is still being made.
const PLANNING_NOTE_INTERVAL: Duration = Duration::from_secs(120);

/// Repeats a call that is refused because the archive has not reached its time or event, or for another transient
/// reason.
pub(super) async fn once_archived<T, F: Future<Output = trefoil_driver::Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    let may_pass = |error: &ClientError| error.code() == Code::Unavailable && error.outcome() == Outcome::NotApplied;
    repeat_while(|error| archive_lags(error) || may_pass(error), call).await
}

/// Repeats a call for up to `ARCHIVE_WAIT_MAX`, while `may_pass` considers its error transient.
pub(super) async fn repeat_while<T, F: Future<Output = trefoil_driver::Result<T>>>(
    may_pass: impl Fn(&ClientError) -> bool,
    call: impl Fn() -> F,
) -> Result<T> {
    let give_up = Instant::now() + ARCHIVE_WAIT_MAX;
    let mut noted = String::new();
    loop {
        match planning(call()).await {
            Err(error) if may_pass(&error) && Instant::now() < give_up => {
                let note = waiting_note(&error);
                if note != noted {
                    output::note(&note);
                    noted = note;
                }
            }
            answer => return Ok(answer?),
        }
        tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
    }
}

/// The note to print while waiting. It omits the text of a refused time, which says how far the archive reaches and so
/// changes with every call.
pub(super) fn waiting_note(error: &ClientError) -> String {
    match error.code() {
        Code::FailedPrecondition => "waiting for the archive to reach that time".to_owned(),
        _ => format!("retrying: {error}"),
    }
}

/// Whether the archived commit logs will reach the time of a refused call, if their cluster is running.
pub(super) fn archive_lags(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { error, .. } if error.detail.as_ref().is_some_and(|it| it.archive_lags))
}

/// Awaits a planning call, which can take minutes for a large cluster, and prints a note at intervals.
pub(super) async fn planning<T>(call: impl Future<Output = T>) -> T {
    let mut call = std::pin::pin!(call);
    loop {
        match tokio::time::timeout(PLANNING_NOTE_INTERVAL, call.as_mut()).await {
            Ok(answer) => return answer,
            Err(_) => output::note("still planning: the node is checking the backup's log chunks and SSTables"),
        }
    }
}
