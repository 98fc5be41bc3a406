//! Applies a forced recovery to the files of a stopped node.
//!
//! ```text
//!  create `forcing-GENERATION` ─► replace Raft's files ─► replace `state` ─► remove `forcing-GENERATION`
//! ```
//!
//! A node does not start while that marker exists, so it never runs on a mix of old and new files.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{Applied, ClusterState, ForcedRecovery, Survivor};
use trefoil_model::{Error, Result};

use super::{Files, Position, Saved};
use crate::metadata_log::types::{Ballot, LogId, Membership, StoredMembership, Vote, VoterId};

const MARKER_PREFIX: &str = "forcing-";

/// The term of a recovered log before its first election. No real node is its leader.
const FIRST_TERM: u64 = 1;

impl Files {
    /// This node's ID and state.
    pub(crate) fn survivor(&self) -> Result<Survivor> {
        self.read_member().map(|saved| Survivor { node: saved.node, state: saved.state })
    }

    /// Starts the generation of `recovery` in this directory. After a crash it can be repeated; once it has finished,
    /// repeating it changes nothing.
    pub(crate) fn force(&self, recovery: &ForcedRecovery) -> Result<Applied> {
        let (Saved { node, state: old, pinned, .. }, state) = (self.read_member()?, recovery.state());
        let applied = recovery.check(&Survivor { node, state: old })?;
        let generation = state.epoch().generation;

        if applied == Applied::Changed {
            self.replace_bytes(&format!("{MARKER_PREFIX}{generation}"), &[])?;
            self.remove_durably(["log", "vote"])?;
            let mut position = Position::default();
            if state.voters().contains(&node) {
                position = first_position(state);
                self.write_vote(&Vote::new(FIRST_TERM, VoterId::default()))?;
            }

            // The new files have no earlier state that they could have lost.
            self.mark_suspect(false)?;
            self.write_state(node, &position, state, pinned)?;
        }

        self.vfs.sync_dir(&self.directory)?;
        let finished = self.markers()?.into_iter().filter(|marked| *marked <= generation);
        self.remove_durably(finished.map(|marked| format!("{MARKER_PREFIX}{marked}")))?;
        Ok(applied)
    }

    /// Refuses a directory in which [`Files::force`] was interrupted.
    pub(in crate::metadata_log) fn require_no_unfinished_recovery(&self) -> Result<()> {
        if self.markers()?.is_empty() {
            return Ok(());
        }
        let reason = "a forced recovery was interrupted; run `trefoild recover apply` again";
        Err(Error::invalid(self.directory.display().to_string(), reason))
    }

    fn read_member(&self) -> Result<Saved> {
        let reason = "the node has never been part of a cluster";
        self.read_state()?.ok_or_else(|| Error::invalid(self.directory.display().to_string(), reason))
    }

    /// The generations whose recovery has begun here and not finished.
    fn markers(&self) -> Result<Vec<u32>> {
        let names = self.vfs.list(&self.directory)?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(MARKER_PREFIX)?.parse().ok()).collect())
    }

    fn remove_durably(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<()> {
        for path in names.into_iter().map(|name| self.directory.join(name.as_ref())) {
            if self.vfs.exists(&path)? {
                self.vfs.remove(&path)?;
            }
        }
        self.vfs.sync_dir(&self.directory)
    }
}

/// Every voter starts as if it had installed the same snapshot. None has to found the log: they elect a leader.
fn first_position(state: &ClusterState) -> Position {
    let applied = Some(LogId::new(Ballot { term: FIRST_TERM, node_id: VoterId::default() }, state.epoch().index));
    let voters: BTreeSet<VoterId> = state.voters().iter().map(|voter| VoterId::from(*voter)).collect();
    Position { applied, membership: StoredMembership::new(applied, Membership::from(voters)) }
}
