//! Counts a gap for the vnodes in which an audit writes rows, because those rows have no changes.
//!
//! A replica marks a vnode before it writes, and removes the mark afterwards, if need be after a restart. The gap is
//! counted when the mark is removed, or when the replica's membership ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_model::{NodeId, TableId, Vnode};

use super::{ChangeStream, ChangeStreams, count_reread};
use crate::metadata::{Applied, ClusterState, Epoch, Level};

impl ChangeStream {
    /// The vnodes that `node` has marked as being healed.
    pub fn healing_on(&self, node: NodeId) -> impl Iterator<Item = Vnode> {
        self.healing.range((node, Vnode(0))..=(node, Vnode(u32::MAX))).map(|((_, vnode), _)| *vnode)
    }

    /// Removes the marks of nodes that have left the cluster and so cannot remove them.
    pub(super) fn end_abandoned_healing(&mut self, state: &ClusterState) {
        let abandoned: Vec<_> = self.healing.keys().copied().filter(|(node, _)| !state.ring.is_member(*node)).collect();
        for (node, vnode) in abandoned {
            self.end_healing(node, vnode, state.level);
        }
    }

    fn end_healing(&mut self, node: NodeId, vnode: Vnode, level: Level) {
        self.healing.remove(&(node, vnode));
        count_reread(self.healed.entry(vnode).or_default(), level);
    }
}

impl ChangeStreams {
    /// Sets the marks of `node`, or removes those that it had set by the epoch `ended`.
    pub(in crate::metadata) fn mark_healing(
        self: &mut Arc<Self>,
        level: Level,
        epoch: Epoch,
        node: NodeId,
        vnodes: &BTreeSet<(TableId, Vnode)>,
        ended: Option<Epoch>,
    ) -> Applied {
        let mut applied = Applied::AlreadySo;
        let streams = &mut Arc::make_mut(self).streams;

        for (table, vnode) in vnodes {
            let Some(stream) = streams.get_mut(table) else { continue };
            match (ended, stream.healing.get(&(node, *vnode)).copied()) {
                (None, _) => {
                    stream.healing.insert((node, *vnode), epoch);
                }
                (Some(ended), Some(marked)) if marked <= ended => stream.end_healing(node, *vnode, level),
                (Some(_), _) => continue,
            }
            applied = Applied::Changed;
        }
        applied
    }
}
