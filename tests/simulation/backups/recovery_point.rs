//! The recovery point that a running cluster reports is exactly the last time that a restore accepts.

use std::collections::BTreeMap;

use trefoil_backup::objects::{FollowedBackup, RequiredRegions, Scope, has_moved, restorable};
use trefoil_model::{NodeId, Stamp};

use crate::scheduler::Sim;

impl Sim {
    /// Checks every keyspace and region of the newest backup. Once vnodes have moved, the server adds rules of its own.
    pub(super) fn check_recovery_point(&mut self, down: &[NodeId]) {
        let (backups, state) = (&self.backups, self.metadata.latest());
        let Some(newest) = backups.complete.len().checked_sub(1).filter(|_| !has_moved(state)) else { return };
        let mut followed = [FollowedBackup::of(&backups.complete[newest])];
        for (node, cursor) in &mut followed[0].logs {
            backups.bucket.heads(*node, cursor.next.unwrap()).for_each(|head| cursor.advance(&head));
        }
        let keyspaces = restorable(&followed, &BTreeMap::new(), state);
        for keyspace in &keyspaces {
            for (region, reach) in &keyspace.regions {
                let is_accepted = |at: Stamp| {
                    let mut reached = backups.reach(newest, at, &RequiredRegions::only([region.clone()]), None);
                    reached.scope = Scope::Keyspace(keyspace.id);
                    reached.check_complete().is_ok()
                };
                let is_right = match *reach {
                    Some(reach) => is_accepted(reach) && !is_accepted(Stamp(reach.0 + 1)),
                    None => backups.complete[newest].is_partial(),
                };
                if !is_right {
                    let name = &keyspace.name;
                    return self.fail(format!("restores of {name} from {region} do not end at {reach:?}, as reported"));
                }
            }
        }
        // The first keyspace has a replica in every zone.
        let last_upload = |node: &NodeId| Some(backups.bucket.heads(*node, 1).next_back()?.made_at);
        let replicas = down.iter().filter(|node| followed[0].logs.contains_key(node));
        if replicas.filter_map(last_upload).any(|stopped| keyspaces[0].through() > Some(stopped)) {
            self.count("recovery points past a node that is down");
        }
    }
}
