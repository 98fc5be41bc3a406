//! How much data the audits of a repair job have read.

use std::collections::BTreeMap;

use trefoil_model::{Stamp, TableId, wire_struct};

/// The extent of one batch, or of several.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Extent {
    /// The bytes that all replicas have read, as `repair.disk_mib_per_s` counts them.
    pub read_bytes: u64,
    /// For an incremental audit: the start of the oldest earlier proof that it has built on.
    pub since: Option<Stamp>,
    /// For an incremental audit: how many vnodes of each table it has compared in full. A vnode whose comparison has
    /// failed is not counted.
    pub in_full: BTreeMap<TableId, u32>,
}

wire_struct!(Extent { read_bytes, since, in_full });

impl Extent {
    /// Adds the extent of another batch; saturates.
    pub fn add(&mut self, other: &Extent) {
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.since = self.since.into_iter().chain(other.since).min();
        for (table, vnodes) in &other.in_full {
            let sum = self.in_full.entry(*table).or_default();
            *sum = sum.saturating_add(*vnodes);
        }
    }
}
