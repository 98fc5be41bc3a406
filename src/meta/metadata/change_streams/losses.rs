//! Records what each loss of data means for the change streams of a keyspace.
//!
//! A row that a consumer has read is on a quorum of its region, so it outlasts the loss of one replica. The audit after
//! such a loss therefore counts as [`REREAD`]. A loss that may have taken such rows also resets its vnode at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{KeyspaceId, NodeId, Result, Vnode, wire_struct};

use super::{ChangeStreams, REREAD};
use crate::metadata::schema::Schema;
use crate::metadata::{ClusterState, Level};
use crate::ring::{Phase, Ring};

/// The losses in the keyspaces that have a change stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::metadata) struct Losses {
    /// The amount that losses add to [`super::Resets::gap`], per keyspace vnode.
    gaps: BTreeMap<(KeyspaceId, Vnode), u64>,
    /// The keyspace vnodes that await an audit, each with the lost replica if that is a single known node.
    unaudited: BTreeMap<(KeyspaceId, Vnode), Option<NodeId>>,
}

wire_struct!(Losses { gaps, unaudited });

/// The replicas whose data or mutation IDs are lost.
#[derive(Debug, Clone, Copy)]
pub(in crate::metadata) enum Lost {
    /// One node.
    Node(NodeId),
    /// The new replicas of a move that returns from Joint.
    NewReplicas,
    /// Any number of unknown replicas.
    Several,
}

impl Losses {
    pub(super) fn gaps(&self, slice: (KeyspaceId, Vnode)) -> u64 {
        self.gaps.get(&slice).copied().unwrap_or(0)
    }

    pub(super) fn unaudited(&self, keyspace: KeyspaceId) -> impl Iterator<Item = Vnode> {
        self.unaudited.range((keyspace, Vnode(0))..=(keyspace, Vnode(u32::MAX))).map(|((_, vnode), _)| *vnode)
    }

    fn add(&mut self, slice: (KeyspaceId, Vnode), amount: u64) {
        let gaps = self.gaps.entry(slice).or_default();
        *gaps = gaps.wrapping_add(amount);
    }
}

impl Losses {
    /// Records a loss in `vnodes`. Must be called before the ring changes.
    pub(in crate::metadata) fn record(
        self: &mut Arc<Self>,
        level: Level,
        ring: &Ring,
        schema: &Schema,
        change_streams: &ChangeStreams,
        lost: Lost,
        vnodes: &BTreeSet<Vnode>,
    ) {
        if vnodes.is_empty() {
            return;
        }
        let zone_of = |node: NodeId| ring.node(node).map(|node| &node.zone);

        for id in change_streams.followed(level) {
            let Some(keyspace) = schema.keyspaces.get(&id).cloned() else { continue };
            let losses = Arc::make_mut(self);

            for vnode in vnodes {
                let slice = (id, *vnode);
                let holders = ring.holders_of(&keyspace, *vnode);
                match lost {
                    Lost::Node(node) if holders.contains(node) => {
                        let region = ring.region_of(node);
                        let mut old = holders.among(holders.old);
                        let has_peer = old.any(|it| Some(it.region) == region && zone_of(it.node) != zone_of(node));

                        let earlier = losses.unaudited.insert(slice, Some(node));
                        let is_second = earlier.is_some_and(|earlier| earlier.and_then(zone_of) != zone_of(node));
                        if is_second || !has_peer {
                            losses.add(slice, 1);
                        }
                    }
                    // Any loss returns a vnode from Joint.
                    Lost::Node(_) | Lost::NewReplicas => {
                        if holders.phase == Phase::Joint && holders.old != holders.new {
                            losses.unaudited.entry(slice).or_insert(None);
                        }
                    }
                    Lost::Several => {
                        losses.unaudited.insert(slice, None);
                        losses.add(slice, 1);
                    }
                }
            }
        }
    }
}

impl ChangeStreams {
    /// The keyspaces whose losses are recorded here.
    fn followed(&self, level: Level) -> BTreeSet<KeyspaceId> {
        self.iter().filter(|_| level >= Level::FIVE).map(|(_, stream)| stream.keyspace).collect()
    }
}

/// Counts the audits that have ended, and follows the keyspaces that gain their first stream or lose their last.
pub(super) fn update(before: &ClusterState, after: &mut ClusterState) {
    let old = before.change_streams.followed(before.level);
    let new = after.change_streams.followed(after.level);
    let is_audited = |slice: &&(KeyspaceId, Vnode)| after.ids_imply_data(**slice);
    let audited: Vec<(KeyspaceId, Vnode)> = after.stream_losses.unaudited.keys().filter(is_audited).copied().collect();
    if old == new && audited.is_empty() {
        return;
    }

    let mut losses = Losses::clone(&after.stream_losses);
    for slice in audited {
        losses.unaudited.remove(&slice);
        losses.add(slice, REREAD);
    }
    for keyspace in new.difference(&old) {
        let slices = after.ring.vnodes().map(|vnode| (*keyspace, vnode));
        losses.unaudited.extend(slices.filter(|slice| !after.ids_imply_data(*slice)).map(|slice| (slice, None)));
    }

    losses.gaps.retain(|(keyspace, _), _| new.contains(keyspace));
    losses.unaudited.retain(|(keyspace, _), _| new.contains(keyspace));
    after.stream_losses = Arc::new(losses);
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.stream_losses != Losses::default() {
        Wire::put(&*state.stream_losses, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let losses = Losses::read(reader)?;

    let keyspaces = state.change_streams.followed(state.level);
    let vnodes = state.ring.vnode_bits().count();
    let is_known = |(keyspace, vnode): &(KeyspaceId, Vnode)| keyspaces.contains(keyspace) && vnode.0 < vnodes;
    if !losses.gaps.keys().chain(losses.unaudited.keys()).all(is_known) {
        return Err(reader.corrupt("a loss of a change stream lacks cluster level 5, its stream or its vnode").into());
    }

    state.stream_losses = Arc::new(losses);
    Ok(())
}
