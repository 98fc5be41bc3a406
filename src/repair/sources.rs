//! Chooses the source replicas for a repair, based on their reported states.

use std::collections::BTreeMap;

use super::{Demand, Obstacle};
use crate::model::cold::CollectMap;
use crate::model::{NodeId, Stamp, Vnode};
use crate::received::exchange::Exchange;
use crate::received::told::Told;
use crate::received::{ReceivedSet, Slice};
use crate::ring::{Replicas, Ring};

/// What a replica has of a slice, as it says before its data is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The number of the slice's placement there.
    pub placement: u64,
    /// None while it is being rebuilt.
    pub told: Option<Told>,
    /// Every mutation stamped so or before was everywhere before this was said, as far as reads go by it.
    pub known_through: Stamp,
    /// The same, as it knows at this moment.
    pub reconciled: Stamp,
    /// Deletions stamped so or before may be gone there.
    pub purged: Stamp,
}

impl Found {
    /// What this node has. `names`: what is durable and inserted; `known_through`: see there.
    pub fn of(exchange: &Exchange, slice: Slice, names: ReceivedSet, placement: u64, known_through: Stamp) -> Found {
        let told = exchange.is_intact(slice).then(|| Told::new(names, exchange.floors(slice)));
        let (reconciled, purged) = (exchange.reconciled(slice), exchange.purged(slice));
        Found { placement, told, known_through, reconciled, purged }
    }
}

/// Replicas that data can be copied from, and what they had told before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sources {
    pub(super) nodes: Vec<NodeId>,
    pub(super) told: Told,
    /// Every mutation stamped so or before is in the data of all of them.
    pub(super) known_through: Stamp,
    /// What any of them may have purged.
    pub(super) purged: Stamp,
}

impl Sources {
    /// One that has names which no log has. `purged`: what may be purged here, and stays so meanwhile. It was reconciled before, so a whole
    /// replica that is read now has everything up to it, whether it has found that out or not (decision 0016).
    pub fn to_fill(replicas: &Replicas, purged: Stamp, node: NodeId, found: Found) -> Result<Sources, Obstacle> {
        let told = found.told.filter(|_| found.placement == replicas.placement).ok_or(Obstacle::Changed)?;
        let known_through = found.known_through.max(purged);
        Ok(Sources { nodes: vec![node], told, known_through, purged: found.purged })
    }

    /// As many of the other replicas as are demanded, whole and under the placement in force; a quorum is one of those of the region, too.
    /// `found`: by each other replica, what it has or why it did not say so.
    /// `reconciled`: what this node knew to be everywhere when it lost something.
    ///
    /// What any of them has found to be reconciled holds for all (decision 0016), so their data is known through the highest of that; also
    /// through what one has purged, since only what is reconciled is: one that was rebuilt itself has heard of nothing else.
    /// None of them purges beyond it meanwhile: nothing is reconciled while this replica tells nothing.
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
        // What was written at LOCAL_QUORUM may be at the lost replica and at one more of its region, and nowhere else yet.
        let (near, found) = near(replicas, &asked, &sources.nodes);
        let needed = near / 2 + 1;
        match demand == Demand::Quorum && near > 0 && found < needed {
            true => Err(Obstacle::TooFewNear { needed, found, anywhere, why_not }),
            false => Ok(sources),
        }
    }

    /// No replica at all. `reconciled` is this node's own watermark.
    pub(super) fn none(reconciled: Stamp) -> Sources {
        Sources { nodes: Vec::new(), told: Told::default(), known_through: reconciled, purged: Stamp::default() }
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
                Ok(Found { told: Some(told), reconciled, purged, .. }) => {
                    sources.nodes.push(node);
                    sources.told.join(&told);
                    sources.known_through = sources.known_through.max(reconciled).max(purged);
                    sources.purged = sources.purged.max(purged);
                }
                Ok(_) => why_not.push(format!("{node} is itself being rebuilt")),
                Err(reason) => why_not.push(format!("{node}: {reason}")),
            }
        }
        let (found, why_not) = (sources.nodes.len(), why_not.join(", "));
        if found < needed { Err(Obstacle::TooFew { needed, found, why_not }) } else { Ok((sources, why_not)) }
    }
}

/// How many replicas there are in the region of the one that was not `asked`, itself left out, and how many of them are among `nodes`.
fn near(replicas: &Replicas, asked: &[NodeId], nodes: &[NodeId]) -> (usize, usize) {
    let own = replicas.nodes.iter().find(|replica| !asked.contains(&replica.node));
    let others = replicas.nodes.iter().filter(|replica| asked.contains(&replica.node));
    let near: Vec<_> = others.filter(|replica| own.is_some_and(|own| own.region == replica.region)).collect();
    (near.len(), near.iter().filter(|replica| nodes.contains(&replica.node)).count())
}

/// The placements that need their next number, each with the present one, since slices are withdrawn here that were told under it.
pub fn to_renumber(ring: &Ring, withdrawn: &BTreeMap<Slice, u64>) -> BTreeMap<Vnode, u64> {
    let present = withdrawn.iter().map(|((_, vnode), told_under)| (*vnode, ring.placement(*vnode), *told_under));
    present
        .filter(|(_, placement, told_under)| placement <= told_under)
        .map(|(vnode, now, _)| (vnode, now))
        .collect_map()
}
