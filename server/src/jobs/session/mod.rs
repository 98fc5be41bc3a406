//! What the threads of one call share: the stream to the caller, the lane, and the retries of its requests.

use std::time::Duration;

use tokio::sync::mpsc;
use tonic::Code;
use trefoil::model::Stamp;
use trefoil_proto::v1;

use super::lease::Lease;
use crate::archive::errors::read_failed;
use crate::clock;
use crate::coordinate::BlockingLane;

/// How long a request is retried. A node restarts within that time.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(300);

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A message to the caller.
pub(crate) type Update = Result<v1::PartitionRewindProgress, v1::Error>;

/// One call. Its methods block, except [`Session::unless_abandoned`].
pub(super) struct Session {
    pub(super) lane: BlockingLane,
    caller: mpsc::Sender<Update>,
    lease: Option<Lease>,
}

impl Session {
    pub(super) fn new(lane: BlockingLane, caller: mpsc::Sender<Update>, lease: Option<Lease>) -> Session {
        Session { lane, caller, lease }
    }

    /// Fails unless the caller was still waiting for this node at about the time `stamp`, which has passed.
    pub(super) fn confirm(&self, stamp: Stamp) -> Result<(), v1::Error> {
        let ask = || self.send(v1::PartitionRewindProgress { confirm: true, ..Default::default() }).is_ok();
        if self.lease.as_ref().is_none_or(|lease| lease.covers(stamp, ask)) { Ok(()) } else { Err(abandoned()) }
    }

    pub(super) fn send(&self, progress: v1::PartitionRewindProgress) -> Result<(), v1::Error> {
        self.caller.blocking_send(Ok(progress)).map_err(|_| abandoned())
    }

    /// Ends the stream with an error, if the caller is still there.
    pub(super) fn fail(&self, error: v1::Error) {
        drop(self.caller.blocking_send(Err(error)));
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.caller.is_closed()
    }

    pub(super) async fn unless_abandoned<T>(
        &self,
        work: impl Future<Output = Result<T, v1::Error>>,
    ) -> Result<T, v1::Error> {
        tokio::select! {
            done = work => done,
            () = self.caller.closed() => Err(abandoned()),
        }
    }

    /// Sleeps, and fails if the caller has left by then.
    pub(super) fn pause(&self, pause: Duration) -> Result<(), v1::Error> {
        std::thread::sleep(pause);
        if self.is_abandoned() { Err(abandoned()) } else { Ok(()) }
    }

    /// Retries a request for up to `patience` while it lacks replicas or capacity. Reports the first failure to the
    /// caller.
    pub(super) fn retrying<T>(
        &self,
        patience: Duration,
        mut request: impl FnMut() -> Result<T, v1::Error>,
    ) -> Result<T, v1::Error> {
        let (give_up, mut is_reported) = (clock::after(patience), false);
        while !self.is_abandoned() {
            let error = match request() {
                Err(error) if is_transient(&error) && clock::now() < give_up => error,
                result => return result,
            };
            if !std::mem::replace(&mut is_reported, true) {
                self.send(v1::PartitionRewindProgress { retrying: error.message, ..Default::default() })?;
            }
            self.pause(RETRY_PAUSE)?;
        }
        Err(abandoned())
    }
}

fn is_transient(error: &v1::Error) -> bool {
    matches!(error.status_code(), Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted)
}

fn abandoned() -> v1::Error {
    v1::Error::new(Code::Cancelled, "the caller has left", v1::Outcome::Unknown)
}

/// A failure to read old rows. Earlier partitions may have been written.
pub(super) fn core_error(error: trefoil::Error) -> v1::Error {
    read_failed(&error, error.to_string(), v1::Outcome::Unknown)
}
