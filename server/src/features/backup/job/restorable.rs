//! Derives the restorable time of each keyspace from the followed logs, in a cluster whose vnodes may have moved.

use std::collections::BTreeMap;

use trefoil_backup::objects::{Coverage, FollowedBackup, Holding, KeyspaceReach, ReachCache, has_moved};
use trefoil_meta::metadata::ClusterState;
use uuid::Uuid;

use crate::archive::{Archive, StepError};

/// The state that is kept from one round to the next.
#[derive(Default)]
pub(super) struct Restorable {
    /// By followed backup: the vnodes of which each node's part and log are a copy. Empty until a vnode has moved.
    coverage: BTreeMap<Uuid, Coverage>,
    cache: ReachCache,
    keyspaces: Vec<KeyspaceReach>,
}

impl Restorable {
    /// Updates the archive's restorable times; after an error they stay as they were. Reads each manifest once.
    pub(super) async fn update(
        &mut self,
        archive: &Archive,
        backups: &[FollowedBackup],
        state: &ClusterState,
    ) -> Result<(), StepError> {
        self.coverage.retain(|id, _| backups.iter().any(|followed| followed.backup == *id));
        for followed in backups {
            if has_moved(state) && !self.coverage.contains_key(&followed.backup) {
                let at_cut = ClusterState::decode(archive.reader().manifest(followed.backup).await?.state)?;
                let coverage = followed.logs.keys().map(|node| Holding::of(*node, &at_cut)).collect();
                self.coverage.insert(followed.backup, coverage);
            }
        }

        for coverage in self.coverage.values_mut() {
            coverage.observe(state);
        }
        let mut keyspaces = self.cache.restorable(backups, &self.coverage, state);
        // Once a backup has no quorum of the present replicas, the times before the move remain restorable from it.
        for reach in keyspaces.iter_mut().filter(|reach| reach.through().is_none() && !self.coverage.is_empty()) {
            if let Some(before) =
                self.keyspaces.iter().find(|before| before.id == reach.id && before.through().is_some())
            {
                reach.clone_from(before);
            }
        }

        archive.set_restorable(keyspaces.clone());
        self.keyspaces = keyspaces;
        Ok(())
    }
}
