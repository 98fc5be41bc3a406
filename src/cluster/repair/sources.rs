//! Chooses the source replicas for a repair, based on their reported states.

use std::collections::BTreeMap;

use trefoil_meta::ring::{Replicas, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp, Vnode};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::received::{ReceivedSet, Slice};

use super::{Demand, Obstacle};

/// A replica's status for a keyspace vnode, reported before its data is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The vnode's placement version on that replica.
    pub placement: u64,
    /// The replica's mutation IDs; `None` while it is being rebuilt.
    pub reported: Option<ReportedState>,
    /// The reconciled watermark that held before any read that is still running on the replica began. All replicas have
    /// every mutation up to this HLC timestamp.
    pub known_through: Stamp,
    /// The replica's current reconciled watermark.
    pub reconciled: Stamp,
    /// The replica's purge watermark: it may have purged deletions up to this HLC timestamp.
    pub purged: Stamp,
}

impl Found {
    /// This node's status. `names` holds the IDs of the mutations that are durable and inserted, and `known_through`
    /// becomes the field of that name.
    pub fn of(exchange: &Exchange, slice: Slice, names: ReceivedSet, placement: u64, known_through: Stamp) -> Found {
        let reported = exchange.is_intact(slice).then(|| ReportedState::new(names, exchange.watermarks(slice)));
        let reconciled = exchange.reconciled(slice);
        let purged = exchange.purged(slice);
        Found { placement, reported, known_through, reconciled, purged }
    }
}

/// The replicas that data can be copied from, and the status that they reported before the copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sources {
    pub(super) nodes: Vec<NodeId>,
    pub(super) reported: ReportedState,
    /// The data of each source includes every mutation up to this HLC timestamp.
    pub(super) known_through: Stamp,
    /// The highest purge watermark of any source.
    pub(super) purged: Stamp,
}

impl Sources {
    /// The source for a fill: one replica that has mutations which are in no commit log.
    ///
    /// `purged` is this node's purge watermark, which must not rise during the fill. That time was reconciled earlier,
    /// so a caught-up replica that is read now has every mutation up to it, whether or not it knows that yet (decision
    /// 0016).
    pub fn to_fill(replicas: &Replicas, purged: Stamp, node: NodeId, found: Found) -> Result<Sources, Obstacle> {
        let reported = found.reported.filter(|_| found.placement == replicas.placement).ok_or(Obstacle::Changed)?;
        let known_through = found.known_through.max(purged);
        Ok(Sources { nodes: vec![node], reported, known_through, purged: found.purged })
    }

    /// The sources for a rebuild: the other replicas that are intact and have the current placement version. Fails if
    /// they are fewer than `demand` requires. A quorum must include a quorum of the other replicas in this node's
    /// region.
    ///
    /// `found` holds each other replica's status, or the reason why it gave none. `reconciled` is this node's
    /// reconciled watermark from when it lost data.
    ///
    /// A watermark that any source has reconciled holds for all (decision 0016), so the copy's watermark is the highest
    /// of them. Purge watermarks count too, because only reconciled data is purged, and a source that was itself
    /// rebuilt may know no other watermark. No source purges beyond the copy's watermark meanwhile, because nothing is
    /// reconciled while this replica sends no reports.
    pub fn to_rebuild(
        replicas: &Replicas,
        demand: Demand,
        reconciled: Stamp,
        found: impl IntoIterator<Item = (NodeId, Result<Found, String>)>,
    ) -> Result<Sources, Obstacle> {
        let needed = match demand {
            Demand::Quorum => replicas.len().saturating_sub(1) / 2 + 1,
            Demand::WhatIsLeft => 1,
        };

        let found: Vec<_> = found.into_iter().collect();
        let asked: Vec<NodeId> = found.iter().map(|(node, _)| *node).collect();
        let (sources, why_not) = Sources::at_least(needed, replicas, reconciled, found)?;
        let anywhere = sources.nodes.len();

        // A write at LOCAL_QUORUM may so far be only on the lost replica and one more in its region.
        let (near, found) = count_in_region(replicas, &asked, &sources.nodes);
        let needed = near / 2 + 1;
        match demand == Demand::Quorum && near > 0 && found < needed {
            true => Err(Obstacle::TooFewNear { needed, found, anywhere, why_not }),
            false => Ok(sources),
        }
    }

    /// An empty set of sources. `reconciled` is this node's own watermark.
    pub(super) fn none(reconciled: Stamp) -> Sources {
        Sources {
            nodes: Vec::new(),
            reported: ReportedState::default(),
            known_through: reconciled,
            purged: Stamp::default(),
        }
    }

    /// The intact replicas among `found`, which must be at least `needed`, and the reasons why the others are not.
    pub(super) fn at_least(
        needed: usize,
        replicas: &Replicas,
        reconciled: Stamp,
        found: Vec<(NodeId, Result<Found, String>)>,
    ) -> Result<(Sources, String), Obstacle> {
        let mut sources = Sources::none(reconciled);
        let mut why_not = Vec::new();

        for (node, found) in found {
            match found {
                Ok(found) if found.placement != replicas.placement => {
                    why_not.push(format!("{node} has a different placement version"));
                }
                Ok(Found { reported: Some(reported), reconciled, purged, .. }) => {
                    sources.nodes.push(node);
                    sources.reported.join(&reported);
                    sources.known_through = sources.known_through.max(reconciled).max(purged);
                    sources.purged = sources.purged.max(purged);
                }
                Ok(_) => why_not.push(format!("{node} is itself being rebuilt")),
                Err(reason) => why_not.push(format!("{node}: {reason}")),
            }
        }

        let found = sources.nodes.len();
        let why_not = why_not.join(", ");
        if found < needed { Err(Obstacle::TooFew { needed, found, why_not }) } else { Ok((sources, why_not)) }
    }
}

/// The number of other replicas in this node's region, and how many of them are among `nodes`. This node is the replica
/// that is not in `asked`.
fn count_in_region(replicas: &Replicas, asked: &[NodeId], nodes: &[NodeId]) -> (usize, usize) {
    let own = replicas.nodes.iter().find(|replica| !asked.contains(&replica.node));
    let others = replicas.nodes.iter().filter(|replica| asked.contains(&replica.node));
    let near: Vec<_> = others.filter(|replica| own.is_some_and(|own| own.region == replica.region)).collect();
    (near.len(), near.iter().filter(|replica| nodes.contains(&replica.node)).count())
}

/// The vnodes whose placement version must be raised, each with its current version. `withdrawn` holds the keyspace
/// vnodes that await a rebuild here, each with the version under which this node last reported it. A raise is needed
/// unless the current version is already higher.
pub fn to_renumber(ring: &Ring, withdrawn: &BTreeMap<Slice, u64>) -> BTreeMap<Vnode, u64> {
    let present =
        withdrawn.iter().map(|((_, vnode), reported_under)| (*vnode, ring.placement(*vnode), *reported_under));
    present
        .filter(|(_, placement, reported_under)| placement <= reported_under)
        .map(|(vnode, now, _)| (vnode, now))
        .collect_map()
}
