//! The marker of a *load*: a restore, rewind or undo.
//!
//! ```text
//! hold, version 2   restore 16 | generation u32 | index u64 | plan bytes
//! ```
//!
//! Loaded data is in no commit log, so a backup from before the end of a load depends on the objects that the load
//! read, its *origin*. A prune cannot search all logs for loads, so it reads their markers. A marker is a hold
//! of a version that earlier releases do not know: their prune stops instead of removing the origin.
//!
//! **Invariant:** a marker is in the bucket before any log chunk that records its load.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Epoch, Level};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::put_bytes;
use trefoil_model::{Result, TableId};
use uuid::Uuid;

use super::deletion_list::Hold;
use super::object::{Kind, damaged, open, open_bare, seal_as};
use crate::objects::layout;

/// The version of a hold that is a marker.
pub(super) const MARKER_VERSION: u32 = 2;

/// The tag of a backup that begins with a load, in a cluster that has no other.
pub const ORIGIN_TAG: &str = "loading";

/// The loads that some node has not finished, each with its plan and tables.
pub fn running_loads(state: &ClusterState) -> impl Iterator<Item = (Uuid, &Bytes, &BTreeSet<TableId>)> {
    state.loads().iter().map(|(restore, load)| (restore, load.plan(), load.tables()))
}

/// Records that a cluster has loaded tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadMarker {
    /// The cluster that loaded them.
    pub cluster: Uuid,
    /// The load.
    pub restore: Uuid,
    /// A version of the metadata in which it was running.
    pub epoch: Epoch,
    /// The load's plan.
    pub plan: Bytes,
}

/// An object below [`layout::HOLDS`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldObject {
    /// Version 1.
    Hold(Hold),
    /// Version 2.
    Marker(LoadMarker),
}

impl LoadMarker {
    /// The markers of the loads that are running in `state`. A state that a node has stored below level 3 has none.
    pub fn all_of(state: &ClusterState) -> Vec<LoadMarker> {
        let cluster = state.cluster();
        let epoch = state.epoch();
        let loads = running_loads(state).filter(|_| state.level() >= Level::THREE);
        loads.map(|(restore, plan, _)| LoadMarker { cluster, restore, epoch, plan: plan.clone() }).collect()
    }

    /// The ID in its key. It is the same on all nodes, and changes with the plan.
    pub fn id(&self) -> Uuid {
        let mut digest = Sha256::new();
        digest.update(self.restore.as_bytes());
        digest.update(&self.plan[..]);
        let mut id = [0; 16];
        id.copy_from_slice(&digest.finish()[..16]);
        Uuid::from_bytes(id)
    }

    /// The object's key.
    pub fn key(&self) -> String {
        layout::hold(self.id())
    }

    /// Encodes the marker as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.restore.as_bytes().to_vec();
        out.extend(self.epoch.generation.to_le_bytes());
        out.extend(self.epoch.index.to_le_bytes());
        put_bytes(&mut out, &self.plan);
        seal_as(Kind::Hold, MARKER_VERSION, self.cluster, &out, &[])
    }

    /// Whether every node had finished the load by `state`.
    pub fn is_over_in(&self, state: &ClusterState) -> bool {
        state.epoch() > self.epoch && !self.is_running_in(state)
    }

    /// Whether the load began after `state`.
    pub fn is_after(&self, state: &ClusterState) -> bool {
        state.epoch() < self.epoch && !self.is_running_in(state)
    }

    fn is_running_in(&self, state: &ClusterState) -> bool {
        running_loads(state).any(|(restore, ..)| restore == self.restore)
    }
}

impl HoldObject {
    /// Reads the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<HoldObject> {
        if open(Kind::Hold, key, bytes)?.0.version != MARKER_VERSION {
            return Hold::decode(key, bytes).map(HoldObject::Hold);
        }

        let (cluster, mut reader) = open_bare(Kind::Hold, key, bytes)?;
        let restore = Uuid::from_bytes(reader.array()?);
        let epoch = Epoch { generation: reader.u32()?, index: reader.u64()? };
        let marker = LoadMarker { cluster, restore, epoch, plan: reader.bytes()? };
        reader.end()?;

        if key != marker.key() {
            return Err(damaged(Kind::Hold, key, "the content does not match the key"));
        }
        Ok(HoldObject::Marker(marker))
    }
}
