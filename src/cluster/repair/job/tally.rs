//! Adds up a job's results into its bounded summary, and decides its verdict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{
    ClusterState, RepairCounts, RepairFinding, RepairJob, RepairState, RepairSummary, RewindPhase,
};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Keyspace, TableId, Vnode};

use super::VnodeSet;

/// The longest reason in a summary, in characters.
const REASON_CHARS_MAX: usize = 400;

const REWOUND: &str = "the table was rewound during the job; run the job again";

/// `keyspace.table`, unless the table was dropped.
pub(super) fn table_name(state: &ClusterState, table: TableId) -> Option<String> {
    let table = state.schema().table(table)?;
    Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name))
}

/// The results of a job.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) summary: RepairSummary,
    /// The tables with an unchecked vnode or a remaining difference.
    pub(super) unproven: BTreeSet<TableId>,
}

impl Tally {
    /// Adds the tables of a keyspace, each with its unchecked vnodes and its counts. `reasons` explains unchecked
    /// vnodes.
    pub(super) fn add_keyspace(
        &mut self,
        state: &ClusterState,
        keyspace: &Keyspace,
        tables: &[(TableId, VnodeSet, RepairCounts)],
        reasons: BTreeMap<String, VnodeSet>,
    ) {
        let name = |table| table_name(state, table).unwrap_or_default();
        let vnodes = state.ring().vnode_bits().count();
        let summary = &mut self.summary;

        for (table, unchecked, counts) in tables {
            summary.tables += 1;
            summary.vnodes += u64::from(vnodes);
            summary.vnodes_checked += u64::from(vnodes.saturating_sub(unchecked.len()));
            summary.counts.add(*counts);
            if counts.differing > 0 {
                summary.differences.push((name(*table), *counts));
            }
            if !unchecked.is_empty() || counts.differing > counts.healed {
                self.unproven.insert(*table);
            }
        }

        for (reason, explained) in reasons {
            let mut vnodes = VnodeSet::default();
            let mut affected = Vec::new();
            for (table, unchecked, _) in tables {
                let part = unchecked.intersection(&explained);
                affected.extend((!part.is_empty()).then_some(*table));
                vnodes.add(&part);
            }

            let Some(first) = vnodes.iter().next() else { continue };
            let object = if let [table] = affected[..] { name(table) } else { keyspace.name.clone() };
            let reason = reason.chars().take(REASON_CHARS_MAX).collect();
            summary.findings.push(RepairFinding { object, vnodes: vnodes.len(), first, reason });
        }
    }

    /// Adds the tables that a rewind has put in the place of the job's tables. They hold old rows under the old names,
    /// so the job must not pass for a proof of them unless it has compared them.
    pub(super) fn add_rewound(&mut self, state: &ClusterState, job: &RepairJob) {
        let complete = state.rewinds().all().iter().filter(|(_, phase)| *phase == RewindPhase::Complete);
        let rewound = complete.flat_map(|(rewind, _)| &rewind.tables);

        for table in rewound.filter(|table| job.tables.contains(&table.old)) {
            let Some(name) = table_name(state, table.new) else { continue };
            let vnodes = state.ring().vnode_bits().count();
            if !job.tables.contains(&table.new) {
                self.summary.tables += 1;
                self.summary.vnodes += u64::from(vnodes);
            } else if !self.unproven.contains(&table.new) {
                continue;
            }

            let finding = RepairFinding { object: name, vnodes, first: Vnode(0), reason: REWOUND.to_owned() };
            self.summary.findings.push(finding);
        }
    }

    /// Removes vnodes that were added as checked, but are left for later nights, from the units of work.
    pub(super) fn defer(&mut self, tables: usize, vnodes: &VnodeSet) {
        let units = tables as u64 * u64::from(vnodes.len());
        self.summary.vnodes -= units;
        self.summary.vnodes_checked -= units;
    }

    /// Keeps the largest differences and findings, and explains a job that has no table left.
    pub(super) fn bounded(mut self) -> Tally {
        let RepairSummary { tables, differences, findings, .. } = &mut self.summary;
        if *tables == 0 {
            let object = "all tables".to_owned();
            let reason = "dropped or truncated during the job".to_owned();
            findings.push(RepairFinding { object, vnodes: 0, first: Vnode(0), reason });
        }

        differences.cold_sort_by_key(|(_, counts)| Reverse(counts.differing));
        differences.truncate(RepairSummary::LISTED_MAX);
        findings.cold_sort_by_key(|finding| Reverse(finding.vnodes));
        findings.truncate(RepairSummary::LISTED_MAX);
        self
    }

    /// The state in which the job ends with these results.
    pub(super) fn verdict(&self) -> RepairState {
        if self.summary.tables == 0 || self.summary.vnodes_checked < self.summary.vnodes {
            RepairState::NotProven
        } else if self.unproven.is_empty() {
            RepairState::Proven
        } else {
            RepairState::Differing
        }
    }
}
