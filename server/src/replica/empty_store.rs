//! A small store in memory, without tables, for unit tests.

use std::sync::Arc;

use trefoil_model::{Identity, NodeId, VnodeBits};
use trefoil_storage::store::{Store, StoreOptions};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

/// The store's owner: node 1 of a ring with four vnodes.
pub(crate) fn identity() -> Identity {
    Identity { cluster: Uuid::from_u128(1), node: NodeId(1), vnode_bits: VnodeBits::new(2).expect("few bits") }
}

pub(crate) fn store() -> Arc<Store> {
    let options = StoreOptions {
        directory: "/node".into(),
        segment_bytes: 1 << 20,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    Arc::new(Store::open(Arc::new(MemoryVfs::new()), options, identity(), &[]).expect("an empty store opens"))
}
