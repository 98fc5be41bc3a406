//! Forced recovery: a new generation of the metadata log, after a majority of its voters was lost.
//!
//! ```text
//!  survivor file   "TRFLSRV1" | frame: node varint | cluster state          one from each stopped survivor
//!  recovery file   "TRFLRCV1" | frame: cluster state                        the same for all of them
//! ```
//!
//! The recovered state continues from the latest state of any survivor, so no survivor has acted on an entry that is
//! discarded. The lost nodes may have, which is why they are declared down and never return.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Corrupt, Error, NodeId, Result, wire_struct};

use crate::metadata::{Applied, ClusterState, Epoch, Level, Voters, change_streams};

const SURVIVOR_MAGIC: &[u8; 8] = b"TRFLSRV1";
const RECOVERY_MAGIC: &[u8; 8] = b"TRFLRCV1";

/// Node IDs that a recovery leaves unused: the discarded entries may have admitted nodes with them.
const SKIPPED_NODE_IDS: u32 = 1_000;

/// The forced recoveries of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::metadata) struct History {
    /// For each earlier generation, the index of its last entry that was kept.
    ends: BTreeMap<u32, u64>,
    /// The survivors of the last recovery.
    survivors: BTreeSet<NodeId>,
}

wire_struct!(History { ends, survivors });

/// The metadata of a stopped node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    /// The node.
    pub node: NodeId,
    /// The latest state that it has applied.
    pub state: ClusterState,
}

/// The first state of a new generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedRecovery {
    state: ClusterState,
}

impl ClusterState {
    /// The last epoch that the latest forced recovery kept, and its survivors.
    pub(crate) fn last_recovery(&self) -> Option<(Epoch, &BTreeSet<NodeId>)> {
        let (generation, index) = self.recoveries.ends.last_key_value()?;
        Some((Epoch { generation: *generation, index: *index }, &self.recoveries.survivors))
    }
}

impl Survivor {
    /// The contents of a survivor file.
    pub fn encode(&self) -> Vec<u8> {
        seal(SURVIVOR_MAGIC, &[self.node.to_wire(), self.state.encode()].concat())
    }

    /// Reads a survivor file.
    pub fn decode(bytes: Bytes) -> Result<Survivor> {
        let mut reader = unseal(SURVIVOR_MAGIC, "survivor file", "inspect", bytes)?;
        Ok(Survivor { node: NodeId::read(&mut reader)?, state: ClusterState::decode(reader.rest())? })
    }

    fn refuse<T>(&self, reason: impl Into<String>) -> Result<T> {
        Err(Error::invalid(format!("node {}", self.node.0), reason))
    }

    /// Refuses a survivor that cannot continue from `state`.
    fn check_against(&self, state: &ClusterState) -> Result<()> {
        let own = &self.state;
        let epoch = self.state.epoch;
        if own.cluster != state.cluster {
            let ours = (&own.name, own.cluster);
            let theirs = (&state.name, state.cluster);
            return self.refuse(format!(
                "it belongs to cluster {:?} ({}), not to {:?} ({})",
                ours.0, ours.1, theirs.0, theirs.1
            ));
        }

        if state.ring.node(self.node).is_none() || state.is_expelled(self.node) {
            return self.refuse(
                "it is not among the survivors, or was removed earlier; if that is a mistake and no node has applied \
                 the recovery yet, inspect this node too and plan again; otherwise leave it out",
            );
        }

        match state.recoveries.ends.get(&epoch.generation) {
            Some(end) if epoch.index > *end => self.refuse(format!(
                "its metadata (epoch {epoch}) are ahead of the recovered state (epoch {}.{end}); if no node has \
                 applied the recovery yet, inspect all survivors and plan again; otherwise plan again without it",
                epoch.generation
            )),
            _ => Ok(()),
        }
    }
}

impl ForcedRecovery {
    /// Continues from the latest state of `survivors`, and declares all other nodes down.
    pub fn plan(survivors: &[Survivor]) -> Result<ForcedRecovery> {
        let Some(Survivor { state: latest, node }) = survivors.iter().max_by_key(|survivor| survivor.state.epoch)
        else {
            return Err(Error::invalid("forced recovery", "it needs at least one survivor"));
        };

        let mut nodes = BTreeSet::new();
        for survivor in survivors {
            survivor.check_against(latest)?;
            if !nodes.insert(survivor.node) {
                return survivor.refuse("it is listed twice; pass one file from each survivor");
            }
            if survivor.state.epoch == latest.epoch && survivor.state != *latest {
                let other = node.0;
                let epoch = latest.epoch;
                return survivor.refuse(format!("it and node {other} disagree about epoch {epoch}; leave one out"));
            }
        }

        if !latest.ring.data_nodes().any(|node| nodes.contains(&node.id)) {
            let reason = "none of the survivors holds data; restore a backup into a new cluster instead";
            return Err(Error::invalid("forced recovery", reason));
        }

        let state = next_generation(latest, nodes)?;
        state.check().map(|()| ForcedRecovery { state })
    }

    /// The state that every survivor continues from.
    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// The nodes that remain.
    pub fn survivors(&self) -> &BTreeSet<NodeId> {
        &self.state.recoveries.survivors
    }

    /// Whether `survivor` still needs this recovery; an error if it must not apply it.
    pub fn check(&self, survivor: &Survivor) -> Result<Applied> {
        survivor.check_against(&self.state)?;

        let generation = survivor.state.epoch.generation;
        if generation < self.state.epoch.generation {
            return Ok(Applied::Changed);
        }
        if generation == self.state.epoch.generation && survivor.state.recoveries == self.state.recoveries {
            return Ok(Applied::AlreadySo);
        }
        survivor.refuse("it has applied another recovery file; use that one, or inspect all survivors and plan again")
    }

    /// The contents of a recovery file.
    pub fn encode(&self) -> Vec<u8> {
        seal(RECOVERY_MAGIC, &self.state.encode())
    }

    /// Reads a recovery file.
    pub fn decode(bytes: Bytes) -> Result<ForcedRecovery> {
        let mut reader = unseal(RECOVERY_MAGIC, "recovery file", "plan", bytes)?;
        let state = ClusterState::decode(reader.rest())?;

        let last = state.recoveries.ends.last_key_value().map(|(generation, end)| (generation.checked_add(1), *end));
        if last != Some((Some(state.epoch.generation), state.epoch.index)) {
            return Err(reader.corrupt("its state is not the first of a generation").into());
        }
        Ok(ForcedRecovery { state })
    }
}

fn next_generation(latest: &ClusterState, survivors: BTreeSet<NodeId>) -> Result<ClusterState> {
    let raised = latest.epoch.generation.checked_add(1).zip(latest.next_node.checked_add(SKIPPED_NODE_IDS));
    let Some((generation, next_node)) = raised else {
        return Err(Error::invalid("forced recovery", "the cluster has used up its generations or node IDs"));
    };

    // Every survivor applies the recovery with a build that supports level 2, and no other node returns.
    let epoch = Epoch { generation, ..latest.epoch };
    let level = latest.level.max(Level::TWO);
    let mut state = ClusterState { epoch, level, next_node, ..latest.clone() };

    state.edit_topology().keep_last_copies(&survivors);
    for lost in latest.ring.nodes().filter(|node| !survivors.contains(&node.id)) {
        state.edit_topology().declare_down(lost.id);
    }

    let mut voters = &state.wanted_voters(&BTreeSet::new()) & &survivors;
    if voters.is_empty() {
        voters.extend(survivors.first());
    }
    state.voters = Voters::settled(voters);

    state.recoveries.ends.insert(latest.epoch.generation, latest.epoch.index);
    state.recoveries.survivors = survivors;
    change_streams::update(latest, &mut state);
    Ok(state)
}

fn seal(magic: &[u8; 8], payload: &[u8]) -> Vec<u8> {
    let mut out = magic.to_vec();
    put_frame(&mut out, u64::from_le_bytes(*magic), payload);
    out
}

/// The payload of a file that `trefoild recover COMMAND` writes.
fn unseal(magic: &[u8; 8], what: &'static str, command: &str, bytes: Bytes) -> Result<Reader> {
    if !bytes.starts_with(magic) {
        return Err(Error::invalid(what, format!("this is not a file written by `trefoild recover {command}`")));
    }
    match read_frame(&bytes.slice(magic.len()..), u64::from_le_bytes(*magic)) {
        Framed::Whole(payload, length) if magic.len() + length == bytes.len() => Ok(Reader::new(what, payload)),
        _ => Err(Corrupt::new(what, "its length or checksum is wrong; copy it again").into()),
    }
}
