//! How many replicas a consistency level takes. Stated here once more, so that the checks do not rely on the core's rule.

use trefoil_cluster::coordinator::Consistency;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Holders;
use trefoil_model::NodeId;
use trefoil_storage::received::Slice;

use super::scheduler::Sim;
use super::shape::{Shape, place_of};

/// The size of a replica set in each region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Copies([usize; 2]);

/// The level of a request, and its coordinator's region if it has only one.
#[derive(Debug, Clone, Copy)]
pub struct Demand {
    pub level: Consistency,
    pub region: Option<u16>,
}

impl Copies {
    pub fn total(self) -> usize {
        self.0.iter().sum()
    }
}

impl Demand {
    /// The fewest replicas that can meet it.
    pub fn of(self, copies: Copies) -> usize {
        let quorum = |count: usize| count / 2 + 1;
        let regions = (0..).zip(copies.0).filter(|(_, count)| *count > 0);
        match self.level {
            Consistency::One | Consistency::LocalOne => 1,
            Consistency::Two => 2,
            Consistency::Three => 3,
            Consistency::Quorum => quorum(copies.total()),
            Consistency::All => copies.total(),
            Consistency::LocalQuorum => {
                let local = regions.filter(|(region, _)| self.region.is_none_or(|own| own == *region));
                local.map(|(_, count)| quorum(count)).min().unwrap_or(1)
            }
            Consistency::EachQuorum => regions.map(|(_, count)| quorum(count)).sum(),
        }
    }
}

impl Shape {
    /// The demand of a request that `node` coordinates.
    pub fn demand(&self, level: Consistency, node: usize) -> Demand {
        Demand { level, region: Some(self.regions[node]) }
    }

    pub fn copies(&self, nodes: &[NodeId]) -> Copies {
        let mut copies = Copies::default();
        nodes.iter().for_each(|node| copies.0[usize::from(self.regions[place_of(*node)])] += 1);
        copies
    }
}

impl Sim {
    /// The holders of a slice by the latest metadata.
    pub fn holders(&self, slice: Slice) -> Vec<NodeId> {
        holders(self.metadata.latest(), slice)
    }
}

pub fn holders(state: &ClusterState, slice: Slice) -> Vec<NodeId> {
    holders_in(state, slice).replicas.nodes.iter().map(|replica| replica.node).collect()
}

/// The old and the new replicas of a slice. They are equal unless it is moving.
pub fn sets(state: &ClusterState, slice: Slice) -> [Vec<NodeId>; 2] {
    let holders = holders_in(state, slice);
    [holders.old, holders.new].map(|set| holders.among(set).map(|replica| replica.node).collect())
}

fn holders_in(state: &ClusterState, (keyspace, vnode): Slice) -> Holders {
    state.ring().holders_of(state.schema().keyspace(keyspace).unwrap(), vnode)
}
