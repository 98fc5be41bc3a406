//! The repairs between loading a new region from a backup and letting it count.
//!
//! ```text
//!   all learners filled ─► audit within the new regions ─► audit of all regions ─► Joint, all vnodes at once
//! ```
//!
//! Each zone loads another replica's part, so the first audit heals most differences without the WAN. The progress is in
//! the keys of the repair jobs. They include the ring's version, so a vnode that starts over is audited again.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{
    ClusterState, Entry, Plan, RepairChange, RepairJob, RepairMode, RepairScope, RepairSpec, RepairStarter, RepairState,
};
use trefoil_model::Stamp;

/// The maximum number of times that an audit is started before an operator has to intervene.
const ATTEMPTS_MAX: usize = 3;

/// How long an audit waits for a node that is down, in seconds.
const GIVE_UP_AFTER_S: u32 = 3_600;

/// The next step of the audits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Audits {
    /// This entry starts an audit.
    Start(Box<Entry>),
    /// An audit is running, within the new regions or across all.
    Running { is_local: bool },
    /// Every attempt has ended without a proof.
    Failed,
    /// All replicas were proven equal.
    Proven,
}

/// Decides the next step of the audits for a seeded plan whose learners are filled.
pub(super) fn audits(state: &ClusterState, plan: &Plan, now: Stamp) -> Audits {
    let is_copied = |table| state.regions_of_table(table).any(|region| plan.seeded.contains(region));
    if !state.schema().tables().any(|table| is_copied(table.id)) {
        return Audits::Proven;
    }
    match audit(state, plan, &plan.seeded, now) {
        Audits::Proven => audit(state, plan, &BTreeSet::new(), now),
        other => other,
    }
}

fn audit(state: &ClusterState, plan: &Plan, regions: &BTreeSet<String>, at: Stamp) -> Audits {
    let is_local = !regions.is_empty();
    let prefix =
        format!("region-{}-{}-{}-", plan.id, state.ring().version(), if is_local { "local" } else { "global" });
    let own: Vec<&RepairJob> = state.repairs().jobs().iter().filter(|job| job.key.starts_with(&prefix)).collect();

    // An operator's later audit counts too.
    let proves = |job: &RepairJob| {
        let RepairSpec { scope, regions: audited, mode, .. } = &job.spec;
        own.first().is_some_and(|first| first.id <= job.id)
            && (job.state, scope, *mode) == (RepairState::Proven, &RepairScope::All, RepairMode::Audit)
            && !state.repairs().is_incremental(job.id)
            && (audited.is_empty() || audited == regions)
            && job.end.as_ref().is_some_and(|(_, summary)| state.deferred_vnodes(summary) == 0)
    };

    if state.repairs().jobs().iter().any(proves) {
        Audits::Proven
    } else if own.iter().any(|job| job.state.is_open()) {
        Audits::Running { is_local }
    } else if own.len() >= ATTEMPTS_MAX {
        Audits::Failed
    } else {
        let scope = RepairScope::All;
        let regions = regions.clone();
        let mode = RepairMode::Audit;
        let spec = RepairSpec { scope, regions, mode, dry_run: false, give_up_after_s: GIVE_UP_AFTER_S };
        let key = format!("{prefix}{}", own.len() + 1);
        Audits::Start(Box::new(Entry::Repair(RepairChange::Start { key, spec, starter: RepairStarter::Operator, at })))
    }
}
