//! Chooses the cut of a backup, and decides whether the parts and logs complete it.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Result, Stamp};

use crate::legacy::{follows_origins, lacks_restored_data};
use crate::objects::{
    Chain, Coverage, Holding, Incomplete, LogChunkHead, Part, RequiredRegions, Scope, check_regions,
    completes_partially,
};

/// The earliest cut that is later than all data in the parts. `None` if there are no parts.
pub fn earliest_cut<'a>(parts: impl Iterator<Item = &'a Part>) -> Option<Stamp> {
    parts.map(|part| Stamp(part.highest.max(part.made_at).0 + 1)).max()
}

/// Whether a backup has its quorums.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Completeness {
    /// The backup has a quorum in all regions.
    Full,
    /// The backup has a quorum in enough regions to be kept as a partial backup.
    Partial(Incomplete),
    /// The backup lacks too many quorums to be kept.
    Short(Incomplete),
}

/// The judgement of a cut.
pub struct Judgement {
    /// The newest metadata that any node had applied at the cut.
    pub state: ClusterState,
    /// The nodes that do not count, because they had not loaded a restored table yet. Empty unless a part is
    /// from below cluster level 3.
    pub unloaded: Vec<NodeId>,
    /// The completeness of the backup without those nodes.
    pub completeness: Completeness,
}

/// Judges the cut of a backup with the given scope, tag and start. `logs` has every part with the later chunks
/// that record cluster states.
/// `chains` has the nodes whose logs reach the cut; those that do not count are removed. `None` if there are no parts.
pub fn judge(
    logs: &[(&Part, &[LogChunkHead])],
    chains: &mut BTreeMap<NodeId, Chain>,
    scope: Scope,
    tag: &str,
    began_at: Stamp,
    cut: Stamp,
) -> Result<Option<Judgement>> {
    let Some(state) = state_at(logs, cut)? else { return Ok(None) };

    let mut unloaded = Vec::new();
    let has_origins = follows_origins(logs)?;
    for (part, heads) in logs {
        if !has_origins && lacks_restored_data(part, heads, &state, scope, began_at)? {
            chains.remove(&part.node);
            unloaded.push(part.node);
        }
    }

    let counted = logs.iter().filter(|(part, _)| chains.contains_key(&part.node));
    let coverage: Coverage = counted.map(|(part, heads)| holding(part, heads, cut)).collect::<Result<_>>()?;
    let present = Vec::from_iter(chains.keys().copied());
    let completeness =
        match check_regions(&state, scope.keyspaces(&state), chains, &coverage, &RequiredRegions::default()) {
            Ok(()) => Completeness::Full,
            Err(incomplete) if completes_partially(&state, (scope, tag), &present) => Completeness::Partial(incomplete),
            Err(incomplete) => Completeness::Short(incomplete),
        };
    Ok(Some(Judgement { state, unloaded, completeness }))
}

/// The vnodes of which a node has a copy at the cut.
fn holding(part: &Part, heads: &[LogChunkHead], cut: Stamp) -> Result<Holding> {
    let mut holding = Holding::of(part.node, &ClusterState::decode(part.state.clone())?);
    for known in heads.iter().flat_map(|head| &head.states).filter(|known| known.applied_at <= cut) {
        holding.observe(&ClusterState::decode(known.state.clone())?);
    }
    Ok(holding)
}

fn state_at(logs: &[(&Part, &[LogChunkHead])], cut: Stamp) -> Result<Option<ClusterState>> {
    // A part's state was in force when the part was made, and the cut is later than that.
    let in_parts = logs.iter().map(|(part, _)| &part.state);
    let in_pieces = logs.iter().flat_map(|(_, heads)| *heads).flat_map(|head| &head.states);
    let in_pieces = in_pieces.filter(|known| known.applied_at <= cut).map(|known| &known.state);

    let mut newest: Option<ClusterState> = None;
    for bytes in in_parts.chain(in_pieces) {
        let state = ClusterState::decode(bytes.clone())?;
        if newest.as_ref().is_none_or(|newest| newest.epoch() < state.epoch()) {
            newest = Some(state);
        }
    }
    Ok(newest)
}
