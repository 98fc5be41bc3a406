//! Appends data from other replicas to the commit log, and waits until it is durable.
//!
//! ```text
//!   call 7 ─► records, each with a ticket numbered 7 ─► log thread ─► completions ─► count only those numbered 7
//! ```
//!
//! A caller may give up: its call is dropped when it times out, but the records that it has queued still complete,
//! during the next call. Mutation IDs are adopted on the strength of a call's result, so no call may count the
//! completions of another as its own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Mutex, RwLock};
use trefoil_model::Durability;
use trefoil_model::codec::CheckedRecord;

use crate::clock;
use crate::replica::{Completion, Outcome, Refusal, Ticket, WriteJob};

/// How long a fetched record may wait for the commit log.
const LOG_PATIENCE: Duration = Duration::from_secs(30);

/// Why records may not be in the commit log.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IntakeError {
    #[error("the node is stopping")]
    Stopping,
    /// The replica has refused a record or failed to write it, with this message for clients.
    #[error("{0}")]
    Write(String),
}

/// Logs records that no client waits for, one call at a time.
pub struct Intake {
    /// The index of the intake's completion channel, which comes after those of the lanes.
    lane: usize,
    turn: Mutex<Turn>,
    /// Shared by the writes of audits, from before they look for change streams until their rows are readable.
    pub(crate) healing: Arc<RwLock<()>>,
}

struct Turn {
    completions: UnboundedReceiver<Vec<Completion>>,
    /// The number of the last call.
    call: u64,
}

impl Intake {
    /// Creates an intake whose `completions` arrive on the channel with index `lane`.
    pub fn new(lane: usize, completions: UnboundedReceiver<Vec<Completion>>) -> Intake {
        Intake { lane, turn: Mutex::new(Turn { completions, call: 0 }), healing: Arc::default() }
    }

    /// Passes all records to `submit`, and waits until they are durable and visible. This also holds in a `periodic`
    /// table, because the mutation IDs that are adopted afterwards vouch for these records.
    pub(crate) async fn log_all(
        &self,
        records: Vec<CheckedRecord>,
        submit: impl Fn(WriteJob) -> Result<(), Refusal>,
    ) -> Result<(), IntakeError> {
        let mut turn = self.turn.lock().await;
        turn.call += 1;
        let ticket = Ticket { lane: self.lane, id: turn.call };

        let mut queued = 0;
        let mut refused = Ok(());
        for record in records {
            let job = WriteJob { record, durability: Durability::Commit, deadline: clock::after(LOG_PATIENCE), ticket };
            refused = submit(job).map_err(|(_, text)| IntakeError::Write(text));
            if refused.is_err() {
                break;
            }
            queued += 1;
        }

        turn.wait(queued).await.and(refused)
    }
}

impl Turn {
    /// Waits for `left` completions of the current call.
    async fn wait(&mut self, mut left: usize) -> Result<(), IntakeError> {
        let mut failed = None;
        while left > 0 {
            let Some(done) = self.completions.recv().await else { return Err(IntakeError::Stopping) };
            for Completion { outcome, .. } in done.into_iter().filter(|done| done.id == self.call) {
                left = left.saturating_sub(1);
                if let Outcome::Failed(_, text) = outcome {
                    failed = Some(IntakeError::Write(text));
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }
}
