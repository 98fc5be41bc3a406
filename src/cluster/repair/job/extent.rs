//! Adds up the amount of data that the batches of an audit have read.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use trefoil_meta::metadata::{ClusterState, RepairExtent, RepairSummary};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Stamp, TableId, wire_struct};

use super::VnodeSet;
use super::tally::table_name;
use crate::repair::extent::Extent;

/// The sum of the extents of some batches.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ExtentSum {
    read_bytes: u64,
    since: Option<Stamp>,
    /// The vnodes of each table that were compared in full. They are sets, so that a vnode counts once however often,
    /// and by whichever workers, it was compared.
    in_full: BTreeMap<TableId, VnodeSet>,
}

wire_struct!(ExtentSum { read_bytes, since, in_full });

impl ExtentSum {
    /// Adds a batch, given the vnodes of each table in which its result counts. The others will be retried.
    pub(super) fn add_batch(&mut self, extent: &Extent, checked: &BTreeMap<TableId, VnodeSet>) {
        // A batch reports only how many vnodes it compared in full, so that many of its lowest vnodes stand for them.
        let in_full =
            checked.iter().filter_map(|(table, vnodes)| Some((*table, vnodes.lowest(*extent.in_full.get(table)?))));
        self.add(&ExtentSum { read_bytes: extent.read_bytes, since: extent.since, in_full: in_full.collect() });
    }

    pub(super) fn add(&mut self, other: &ExtentSum) {
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.since = self.since.into_iter().chain(other.since).min();
        for (table, vnodes) in other.in_full.iter().filter(|(_, vnodes)| !vnodes.is_empty()) {
            self.in_full.entry(*table).or_default().add(vnodes);
        }
    }

    /// Forgets vnodes that will be audited again. The bytes that were read for them still count.
    pub(super) fn forget(&mut self, vnodes: &VnodeSet) {
        for in_full in self.in_full.values_mut() {
            in_full.remove(vnodes);
        }
        self.in_full.retain(|_, in_full| !in_full.is_empty());
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == ExtentSum::default()
    }

    /// The form that the metadata log records. It leaves out dropped tables.
    pub(super) fn bounded(&self, state: &ClusterState) -> RepairExtent {
        let named = self.in_full.iter().filter_map(|(table, vnodes)| Some((table_name(state, *table)?, vnodes.len())));
        let mut in_full: Vec<(String, u32)> = named.collect();
        let tables_in_full = in_full.len() as u32;

        in_full.cold_sort_by_key(|(name, vnodes)| (Reverse(*vnodes), name.clone()));
        in_full.truncate(RepairSummary::LISTED_MAX);
        RepairExtent { read_bytes: self.read_bytes, since: self.since, tables_in_full, in_full }
    }
}
