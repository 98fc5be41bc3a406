//! The restores, rewinds and undos that began after the consistent time of a salvage.
//!
//! No copy in the backup has loaded them, so their origins are read for all tokens. The plan records them, because
//! later chunks may still arrive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::cold::CollectMap;
use trefoil_model::{TableId, TokenRange};
use uuid::Uuid;

use super::origins::NeededOrigin;
use super::point_in_time::Findings;

/// One such load.
#[derive(Debug, Clone)]
pub struct LaterLoad {
    /// The newest known metadata in which it was running. The other fields are from there.
    pub epoch: Epoch,
    /// The load's plan.
    pub plan: Bytes,
    /// A cancelled undo has loaded an unknown part of its origin, so that is not read.
    pub is_cancelled: bool,
}

/// The loads into a salvage's tables, by whether their data is restored.
#[derive(Debug, Clone, Default)]
pub struct SalvagedLoads {
    /// The plans of the later loads whose origins are read.
    pub followed: BTreeMap<Uuid, Bytes>,
    /// The tables that are restored without the rows of a cancelled undo.
    pub cancelled: BTreeSet<TableId>,
    /// The tables with a later origin that cannot be read, and why.
    pub unreadable: BTreeMap<TableId, String>,
}

impl Findings {
    /// Adds the origin of a later load into `tables`.
    pub fn add_later_load(&mut self, restore: Uuid, plan: Bytes, tables: &BTreeSet<TableId>) {
        let tables = tables.iter().map(|table| (*table, vec![TokenRange::ALL])).collect_map();
        self.loads.origins.push(NeededOrigin { restore, plan, tables });
    }

    /// Makes the tables restorable that lack only what a cancelled undo had merged, and returns them.
    pub fn accept_cancelled_undos(&mut self) -> BTreeSet<TableId> {
        if !self.loads.are_tracked() {
            return BTreeSet::new();
        }
        let cancelled = &self.loading - &self.loads.recoverable;
        self.loads.recoverable.extend(&cancelled);
        cancelled
    }
}
