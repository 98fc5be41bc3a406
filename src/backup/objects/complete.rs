//! Decides whether the objects in a bucket form a complete backup.
//!
//! A cut is complete if, for every vnode, a quorum of the replicas in each region has uploaded a part and a gapless
//! commit log from that part up to a closed timestamp at or after the cut. Every write acknowledged by a quorum is then
//! on at least one of them. A write that depends on another has a later HLC timestamp, so no cut contains it without
//! the write that it depends on.

use std::collections::BTreeMap;
use std::fmt;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Stamp, Vnode};

use super::coverage::{Coverage, Quorum};
use super::formats::log_chunk::LogChunkHead;
use super::formats::part::Part;
use super::reach::RequiredRegions;

/// Why a cut is not complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incomplete {
    /// A node's log is archived, but not far enough yet.
    NotClosed {
        /// The node.
        node: NodeId,
        /// The closed timestamp of its last log chunk, if there is one.
        reported: Option<Stamp>,
    },
    /// A part of a node's log was removed before it was archived, or an object is missing.
    Gap {
        /// The node.
        node: NodeId,
        /// The number of the log chunk that is missing, or that does not begin where the previous one ends.
        chunk: u64,
    },
    /// Too few replicas of a vnode take part.
    NoQuorum {
        /// The keyspace.
        keyspace: String,
        /// The vnode.
        vnode: Vnode,
        /// The region.
        region: String,
        /// The number of replicas that take part.
        present: usize,
        /// The number of replicas that a quorum needs.
        needed: usize,
    },
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Incomplete::NotClosed { node, reported: Some(reported) } => {
                write!(f, "the commit log of node {node} is archived only up to {reported}")
            }
            Incomplete::NotClosed { node, reported: None } => {
                write!(f, "node {node} has not archived any of its commit log")
            }
            Incomplete::Gap { node, chunk } => {
                write!(f, "the archived commit log of node {node} has a gap before chunk {chunk}")
            }
            Incomplete::NoQuorum { keyspace, vnode, region, present, needed } => write!(
                f,
                "the backup has {present} of the {needed} required replicas of vnode {} of keyspace {keyspace} in \
                 region {region}",
                vnode.0
            ),
        }
    }
}

/// The extent of one node's archived log that a backup needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chain {
    /// The number of log chunks, counted from the part's first.
    pub chunks: usize,
}

impl Chain {
    /// Finds the log chunks after a part that the cut needs. `heads` are the node's chunk heads in ascending order,
    /// from the part's first chunk on.
    pub fn of(part: &Part, heads: &[LogChunkHead], cut: Stamp) -> Result<Chain, Incomplete> {
        let node = part.node;
        let mut number = part.first_chunk;
        let mut end = None;
        for (at, head) in heads.iter().enumerate() {
            let follows = end.map_or(head.from <= part.position, |end| end == head.from);
            if head.number != number || !follows {
                return Err(Incomplete::Gap { node, chunk: number });
            }
            if head.reported >= cut && head.to >= part.position {
                return Ok(Chain { chunks: at + 1 });
            }
            (number, end) = (number + 1, Some(head.to));
        }
        Err(Incomplete::NotClosed { node, reported: heads.last().map(|head| head.reported) })
    }
}

/// Checks that the nodes that are `present`, each with a part and a complete chain of log chunks, form a quorum for
/// every vnode of `keyspaces` in the `required` regions. Only the copies that `coverage` confirms count.
pub fn check_regions<'a>(
    state: &ClusterState,
    keyspaces: impl Iterator<Item = &'a Keyspace>,
    present: &BTreeMap<NodeId, Chain>,
    coverage: &Coverage,
    required: &RequiredRegions,
) -> Result<(), Incomplete> {
    let ring = state.ring();
    let closed = present.keys().map(|node| (*node, Stamp::default())).collect_map();
    for keyspace in keyspaces {
        for vnode in (0..ring.vnode_bits().count()).map(Vnode) {
            for Quorum { region, needed, present, .. } in coverage.quorums(state, (keyspace, vnode), &closed) {
                let region = ring.region_names().nth(usize::from(region.0)).unwrap_or_default();
                if present < needed && required.includes(region) {
                    return Err(Incomplete::NoQuorum {
                        keyspace: keyspace.name.clone(),
                        vnode,
                        region: region.to_owned(),
                        present,
                        needed,
                    });
                }
            }
        }
    }
    Ok(())
}
