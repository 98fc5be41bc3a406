//! Decides up to which time a keyspace can be restored. Restores, `backup list` and the recovery point all use it.
//!
//! Quorums are judged per keyspace and region. A region's archive *reaches* T if, for every vnode, a quorum of its
//! replicas has a part and a gapless log closed through T. It then holds every write up to T that a quorum in that
//! region acknowledged. A keyspace is consistent up to the lowest reach of its regions.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Stamp, Vnode};

use super::coverage::{Coverage, Quorum};

/// The regions whose archives must reach the point in time of a restore. By default, all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredRegions {
    names: BTreeSet<String>,
    /// The nodes that are known to be down.
    down: BTreeSet<NodeId>,
}

impl RequiredRegions {
    /// Only these regions; all if there are none.
    pub fn only(names: impl IntoIterator<Item = String>) -> RequiredRegions {
        RequiredRegions { names: names.into_iter().collect(), down: BTreeSet::new() }
    }

    /// Does not wait for the logs of nodes that are `down`, where the other replicas have every quorum write.
    #[must_use]
    pub fn despite(self, down: BTreeSet<NodeId>) -> RequiredRegions {
        RequiredRegions { down, ..self }
    }

    pub(crate) fn down(&self) -> &BTreeSet<NodeId> {
        &self.down
    }

    /// The regions that were named; empty by default.
    pub fn named(&self) -> &BTreeSet<String> {
        &self.names
    }

    /// Whether the region is required.
    pub fn includes(&self, region: &str) -> bool {
        self.names.is_empty() || self.names.contains(region)
    }
}

/// How far the archive of one keyspace reaches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceReach {
    /// The keyspace.
    pub id: KeyspaceId,
    /// The keyspace's name.
    pub name: String,
    /// The reach of each region that has replicas; `None` if the backup lacks a quorum there.
    pub regions: BTreeMap<String, Option<Stamp>>,
}

impl KeyspaceReach {
    /// `closed` has the nodes with a part, each with the closed timestamp at the end of its gapless log.
    pub fn of(state: &ClusterState, keyspace: &Keyspace, closed: &BTreeMap<NodeId, Stamp>) -> KeyspaceReach {
        KeyspaceReach::covered(state, keyspace, closed, &Coverage::default())
    }

    /// Like `of`, but counts only the copies that `coverage` confirms.
    pub fn covered(
        state: &ClusterState,
        keyspace: &Keyspace,
        closed: &BTreeMap<NodeId, Stamp>,
        coverage: &Coverage,
    ) -> KeyspaceReach {
        KeyspaceReach::among(state, (keyspace, state.ring().vnodes()), closed, coverage)
    }

    /// Like `covered`, but judges only the given vnodes.
    pub(super) fn among(
        state: &ClusterState,
        (keyspace, vnodes): (&Keyspace, impl Iterator<Item = Vnode>),
        closed: &BTreeMap<NodeId, Stamp>,
        coverage: &Coverage,
    ) -> KeyspaceReach {
        let ring = state.ring();
        let mut lowest = BTreeMap::new();
        for vnode in vnodes {
            for Quorum { region, reach, .. } in coverage.quorums(state, (keyspace, vnode), closed) {
                let known = lowest.entry(region).or_insert(reach);
                *known = reach.min(*known);
            }
        }

        let named = |name: &str| Some((name.to_owned(), *lowest.get(&ring.region(name)?)?));
        let regions = ring.region_names().filter_map(named).collect_map();
        KeyspaceReach { id: keyspace.id, name: keyspace.name.clone(), regions }
    }

    /// The latest time to which the keyspace can be restored from all of its regions.
    pub fn through(&self) -> Option<Stamp> {
        self.regions.values().copied().min().flatten()
    }

    /// The reach of each required region that has replicas.
    pub fn required(&self, required: &RequiredRegions) -> impl Iterator<Item = Option<Stamp>> {
        self.regions.iter().filter(|(region, _)| required.includes(region)).map(|(_, reach)| *reach)
    }

    /// Whether the backup has a quorum in any region, and so a copy of the keyspace.
    pub fn has_copy(&self) -> bool {
        self.regions.values().any(Option::is_some)
    }

    /// The regions whose archives end before `at`.
    pub fn regions_before(&self, at: Stamp) -> impl Iterator<Item = (&str, Option<Stamp>)> {
        let short = self.regions.iter().filter(move |(_, reach)| **reach < Some(at));
        short.map(|(region, reach)| (region.as_str(), *reach))
    }

    /// Describes the data that a restore to `at` may lack, one line per region.
    pub fn missing(&self, at: Stamp) -> Vec<String> {
        let name = &self.name;
        if !self.has_copy() {
            return vec![format!("keyspace {name}: its tables are left out, because this backup has no copy of them")];
        }
        let describe = |(region, reach): (&str, Option<Stamp>)| {
            let when = match reach {
                Some(reach) => format!("after {reach}"),
                None => "at any time (the backup has no readable copy from there)".to_owned(),
            };
            format!(
                "keyspace {name}: writes acknowledged only in region {region} {when} may be missing, and data that \
                 was deleted only there may reappear"
            )
        };
        self.regions_before(at).map(describe).collect()
    }
}
