//! Operations on what each node stores: `flush`, `compaction`, `snapshots` and `hints`.

mod compaction;
mod flush;
mod hints;
mod snapshots;

use std::sync::Arc;

use crate::cluster::Cluster;

/// Runs storage operations on this node and on others.
pub(crate) struct StorageAdmin {
    cluster: Arc<Cluster>,
}

impl StorageAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> StorageAdmin {
        StorageAdmin { cluster }
    }
}
