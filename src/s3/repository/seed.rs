//! One node's copy in a backup, with all of its archived log: the source from which a new replica is loaded.

use trefoil_backup::objects::Manifest;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use trefoil_storage::received::Slice;

use super::{Moment, Repository};
use crate::Result;

impl Repository {
    /// The part of `node` and its log up to the end or to a gap. That is one replica as it once was, not a consistent
    /// cut: the node that loads it gets the remaining writes by their mutation IDs.
    pub async fn copy_of(&self, manifest: &Manifest, node: NodeId) -> Result<Moment> {
        let parts = manifest.parts.iter().filter(|part| part.node == node).cloned().collect();
        self.load_moment(self.follow_logs(Manifest { parts, ..manifest.clone() }, Stamp(i64::MAX), None).await?).await
    }
}

impl Moment {
    /// Whether a learner that has applied `state` may load the keyspace vnode from this copy of `node`.
    pub fn seeds(&self, node: NodeId, state: &ClusterState, slice: Slice) -> bool {
        self.findings.coverage.holding(node).is_some_and(|part| part.seeds(state, slice))
            && self.copies(slice) == [node]
    }
}
