//! Raft's state machine: the cluster state, durable whenever Raft is told that an entry was applied.
//!
//! Because the `state` file is always as new as the last applied entry, a snapshot is built from memory on demand, and
//! has no file of its own.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};

use super::files::Position;
use super::held::Held;
use super::log_store::blocking;
use super::types::{Answer, Entry, LogId, Proposal, Snapshot, SnapshotMeta, StoredMembership, Types};

pub(super) struct Machine {
    held: Arc<Held>,
    position: Position,
}

impl Machine {
    pub(super) fn new(held: Arc<Held>, position: Position) -> Machine {
        Machine { held, position }
    }
}

/// Builds the snapshot at a position.
pub(super) struct Builder {
    held: Arc<Held>,
    position: Position,
}

impl Builder {
    fn build(&self) -> Snapshot {
        let meta =
            SnapshotMeta { last_log_id: self.position.applied, last_membership: self.position.membership.clone() };
        Snapshot { meta, snapshot: self.held.state().encode().into() }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.build())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position.applied, self.position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut advance = self.held.advance();
        let mut position = self.position.clone();
        let mut answers = Vec::new();
        while let Some((Entry { log_id, payload }, responder)) = entries.try_next().await? {
            position.applied = Some(log_id);
            let verdict = match payload {
                EntryPayload::Blank => None,
                EntryPayload::Membership(membership) => {
                    position.membership = StoredMembership::new(Some(log_id), membership);
                    None
                }
                EntryPayload::Normal(Proposal(bytes)) => {
                    advance.apply(log_id.index, bytes).map_err(io::Error::other)?
                }
            };
            answers.extend(responder.map(|responder| (responder, Answer(verdict))));
        }

        let held = Arc::clone(&self.held);
        let at = position.clone();
        blocking(move || held.publish(advance, Some(&at))).await?;
        self.position = position;

        // A proposer hears of its entry only once the state is durable and visible.
        for (responder, answer) in answers {
            responder.send(answer);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { held: Arc::clone(&self.held), position: self.position.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let position = Position { applied: meta.last_log_id, membership: meta.last_membership.clone() };
        let held = Arc::clone(&self.held);
        let at = position.clone();
        blocking(move || held.replace(held.read(snapshot)?, Some(&at))).await?;
        self.position = position;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        if self.position.applied.is_none() {
            return Ok(None);
        }
        Ok(Some(self.get_snapshot_builder().await.build()))
    }
}
