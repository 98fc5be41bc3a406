//! Backups of a ring that changes: a move waits for one, and only replicas that have held a vnode throughout are read.

use std::collections::BTreeMap;

use trefoil_backup::objects::{Manifest, RequiredRegions};
use trefoil_backup::restore::PointInTime;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::{NodeId, Stamp, Vnode};

use crate::copies::holders;
use crate::scheduler::{EPOCH_US, Sim};

/// How long after the end of a move a restore is tried, in microseconds. Some node has applied it by then.
const AFTER_MOVE_US: i64 = 1_000_000;

/// The restores to such times at the end of a run.
const RESTORES_AFTER_MOVES: usize = 3;

impl Sim {
    /// A move has ended or was aborted. The time just after it will be restored.
    pub fn note_end_of_move(&mut self) {
        let at = Stamp(EPOCH_US + self.now_us as i64 + AFTER_MOVE_US);
        if self.backups.after_moves.last() != Some(&at) {
            self.backups.after_moves.push(at);
        }
    }

    /// An entry has advanced `vnodes` to Done. Every holder must have a part of a full backup that was taken in Joint.
    pub fn check_move_ends(&mut self, before: &ClusterState, vnodes: &BTreeMap<Vnode, u64>) {
        self.note_end_of_move();
        let has_ended = |vnode: Vnode| {
            let is_named = vnodes.get(&vnode) == Some(&before.ring().placement(vnode));
            is_named && before.ring().phase(vnode) == Phase::Joint
        };
        for slice @ (_, vnode) in self.shape.schema.slices().into_iter().filter(|(_, vnode)| has_ended(*vnode)) {
            let has_part = |node: NodeId| {
                let is_in = |manifest: &&Manifest| manifest.parts.iter().any(|part| part.node == node);
                self.backups.complete.iter().rev().filter(|it| !it.is_partial()).filter(is_in).any(|manifest| {
                    let taken = ClusterState::decode(self.backups.bucket.part(manifest.backup, node).unwrap().state);
                    taken.unwrap().ring().placement(vnode) == vnodes[&vnode]
                })
            };
            if let Some(node) = holders(before, slice).into_iter().find(|node| !has_part(*node)) {
                return self.fail(format!("the move of {vnode:?} ends before {node} is backed up in Joint"));
            }
        }
    }

    /// Restores to times just after moves, each from the oldest backup that accepts it.
    pub(super) fn restore_after_moves(&mut self) {
        let all = RequiredRegions::default();
        for _ in 0..RESTORES_AFTER_MOVES.min(self.backups.after_moves.len()) {
            let at = *self.random.pick(&self.backups.after_moves);
            let mut bases = (0..self.backups.complete.len()).filter(|backup| self.backups.complete[*backup].cut <= at);
            if let Some(oldest) = bases.find(|backup| self.backups.accepts(*backup, at)) {
                self.count("restores to just after a move");
                self.plan_restore_to(oldest, at, all.clone());
                self.run_restore();
            }
        }
    }

    /// Counts the restores that read the SSTables of a supplier which has given their vnode up since.
    pub(super) fn count_former_suppliers(&mut self, point: PointInTime<'_>) {
        for slice in self.shape.schema.slices() {
            let copies = point.copies(slice);
            let suppliers = point.file_sources(&copies, slice, None);
            for supplier in suppliers.into_iter().filter(|node| !holders(point.state, slice).contains(node)) {
                let taken = ClusterState::decode(point.sources[&supplier].part.state.clone()).unwrap();
                let held = taken.ring().holders_of(taken.schema().keyspace(slice.0).unwrap(), slice.1);
                if held.phase == Phase::Joint {
                    self.count(match held.is_old(supplier) {
                        true => "vnodes restored from a supplier that has left",
                        false => "vnodes restored from the supplier of an aborted move",
                    });
                }
            }
        }
    }

    /// Fails if a restore reads a former holder's leftovers, or a part from before its node held the vnode.
    pub(super) fn check_copies(&self, point: PointInTime<'_>) -> Result<(), String> {
        for slice in self.shape.schema.slices() {
            for node in point.copies(slice) {
                let taken = ClusterState::decode(point.sources[&node].part.state.clone()).unwrap();
                if [&taken, point.state].iter().any(|state| !holders(state, slice).contains(&node)) {
                    return Err(format!("it reads {slice:?} from {node}, which has not held it throughout"));
                }
            }
        }
        Ok(())
    }
}
