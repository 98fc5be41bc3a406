//! The reasons for which any command may fail. Those that depend on its arguments are in `Change::excuses`.
//!
//! The status code says whether a fault can explain a failure. Any other failure must be a known [`Refusal`], and the
//! history must have its cause.

use std::time::Duration;

use trefoil_meta::metadata::Level;
use trefoil_proto::v1::Hazard;

use super::Operator;
use super::terminal::{Reply, Status};
use crate::excuses::{Excuse, Fit};
use crate::swarm::Switch;
use crate::trace::elapsed;

/// After this time the cluster has recovered from any fault, even with the pauses between attempts at the bucket.
pub const RECOVERY: Duration = Duration::from_secs(30);

/// For how long after its end a fault of nodes or links explains a failure.
const RECONNECTION: Duration = Duration::from_secs(15);

/// Without faults, the archive, a backup or the end of a load catches up within this time.
const CATCH_UP: Duration = Duration::from_secs(90);

/// Several refusals share each status code, so the code of a hazard or a phrase of the manual tells them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    // These end by themselves.
    ArchiveLags,
    Loading,
    PlanRuns,
    /// A load would abort moves whose only old replica is faulty.
    LastCopies,
    /// The node that made the plan had missed a change of the table.
    StalePlan,
    OpenWrites,
    /// A removal or an upgrade needs nodes that do not answer.
    NodesAbsent,
    /// It ends with a backup.
    Unprotected,
    /// The command needs a region's bucket that does not answer.
    BucketUnavailable,

    // These are final.
    OldLevel,
    Damage,
    Gap,
    StrandedWrites,
    CancelledUndo,
}

const PHRASES: &[(Refusal, &str)] = &[
    (Refusal::OldLevel, "trefoil upgrade finish"),
    (Refusal::Damage, "is damaged"),
    (Refusal::Damage, "is missing"),
    (Refusal::Gap, "has a gap"),
    (Refusal::Gap, "the regions to rely on with --from-regions"),
    (Refusal::Gap, "lacks a quorum of replicas in this backup"),
    (Refusal::Gap, "choose an earlier time or another backup"),
    (Refusal::CancelledUndo, "an undo into it was cancelled"),
    (Refusal::Unprotected, "run `trefoil backup create"),
    (Refusal::Unprotected, "has no complete backup"),
    (Refusal::ArchiveLags, "try again in a minute"),
    (Refusal::ArchiveLags, "the archive reaches only"),
    (Refusal::ArchiveLags, "wait, or pass --no-undo"),
    (Refusal::ArchiveLags, "a log that was archived just now"),
    (Refusal::Loading, "is loading this table"),
    (Refusal::Loading, "it is being rewound"),
    (Refusal::Loading, "an undo is merging old rows"),
    (Refusal::Loading, "some nodes are still loading"),
    (Refusal::Loading, "every table of this backup is being restored"),
    (Refusal::Loading, "no backup holds"),
    (Refusal::Loading, "a restore is running"),
    (Refusal::Loading, "a restore ended while it was taken"),
    (Refusal::PlanRuns, "a plan is running"),
    (Refusal::LastCopies, "start the old replica"),
    (Refusal::StalePlan, "after the plan was made"),
    (Refusal::StalePlan, "it changed while the rewind was planned"),
    (Refusal::NodesAbsent, "could go on acknowledging writes"),
    (Refusal::NodesAbsent, "cannot finish the upgrade"),
    (Refusal::BucketUnavailable, "is unavailable, so its backups and logs are left out"),
    (Refusal::OpenWrites, "retry once all nodes have been up for two minutes"),
];

/// The messages of failures that have changed nothing.
const UNCHANGED: &[&str] =
    &["nothing was changed", "has changed nothing", "no statement was applied", "cannot reach any node"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Nothing has changed, and the command will succeed later.
    Temporary,
    /// Nothing has changed, and the command will succeed after a backup.
    NeedsBackup,
    /// A fault has interrupted the command, which may have taken effect.
    Unclear,
}

impl Refusal {
    /// A message may name several reasons.
    pub fn all_in(reply: &Reply) -> impl Iterator<Item = Refusal> {
        let named = PHRASES.iter().filter(|(_, phrase)| reply.fails_with(phrase)).map(|(refusal, _)| *refusal);
        let coded = match reply.hazard {
            Some(Hazard::StrandedWrites) => Some(Refusal::StrandedWrites),
            // Every other load leaves an origin that a restore follows.
            Some(Hazard::IncompleteTable) => Some(Refusal::CancelledUndo),
            _ => None,
        };
        named.chain(coded)
    }
}

/// Fails the history if nothing explains the failure.
pub fn judge(operator: &Operator, reply: &Reply) -> Failure {
    let Reply { command, error, status, .. } = reply;

    // Nothing is added to the archive of a lost cluster.
    let is_lost = operator.catalog.lost_clusters.borrow().iter().any(|id| command.contains(id));
    let awaits_archive = reply.fails_with("no complete backup") || reply.fails_with("try again in a minute");
    assert!(!(is_lost && awaits_archive), "restored: `{command}` can never succeed: {error:?}");

    if let Some(refusal) = Refusal::all_in(reply).find(|refusal| passes(operator, reply, *refusal)) {
        return if refusal == Refusal::Unprotected { Failure::NeedsBackup } else { Failure::Temporary };
    }

    // The first plan that meets a damaged log chunk records it, and the next one avoids it.
    if reply.fails_with("log chunk is corrupt") && operator.cluster.buckets.has_damaged_log() {
        Excuse::DamagedObject.apply();
        return if reply.fails_with("could not be undone") { Failure::NeedsBackup } else { Failure::Temporary };
    }

    let is_explained = match status {
        Status::Transient | Status::Summary => Excuse::apply_first(&[interruption(operator, reply)]),
        Status::Refused | Status::Internal => false,
    };
    assert!(is_explained, "`{command}` failed without a reason: {status:?} {error:?}");

    if UNCHANGED.iter().any(|text| reply.fails_with(text)) { Failure::Temporary } else { Failure::Unclear }
}

/// Whether a fault of something that the command needs was in effect.
fn interruption(operator: &Operator, reply: &Reply) -> Fit {
    let incidents = &operator.cluster.incidents;
    let since = reply.began.saturating_sub(RECONNECTION);
    let uses_bucket =
        ["backup", "restore", "undo", "revert", "rewind"].iter().any(|verb| reply.command.starts_with(verb));

    // A node that joins or retires is briefly unreachable.
    let was_disturbed = incidents.health_since(since).has_faults()
        || incidents.any_since(&[Switch::Moves], since)
        || (uses_bucket && incidents.health_since(reply.began.saturating_sub(RECOVERY)).is_bucket_faulty);
    Excuse::Interrupted.holds_if(was_disturbed).near_if(operator.had_faults_since(since.saturating_sub(RECONNECTION)))
}

/// Whether this is a refusal that ends by itself, and the history has its cause.
fn passes(operator: &Operator, reply: &Reply, refusal: Refusal) -> bool {
    let incidents = &operator.cluster.incidents;
    let since = reply.began.saturating_sub(CATCH_UP);
    let had = |switch| incidents.any_since(&[switch], since);
    let was_delayed = operator.had_faults_since(since) || had(Switch::Moves);

    let fit = match refusal {
        Refusal::ArchiveLags | Refusal::Unprotected => {
            let waited = elapsed() - reply.failing_since;
            let holds = was_delayed || had(Switch::Restore) || waited < CATCH_UP;
            Excuse::ArchiveLags.holds_if(holds).near_if(waited < 2 * CATCH_UP)
        }
        Refusal::Loading => {
            let ever_loaded = operator.ever_had(&[Switch::Restore]);
            Excuse::Loading.holds_if(had(Switch::Restore) || (was_delayed && ever_loaded)).near_if(ever_loaded)
        }
        Refusal::PlanRuns => Excuse::PlanRuns.holds_if(had(Switch::Moves)).near_if(operator.ever_had(&[Switch::Moves])),
        Refusal::LastCopies => {
            let had_faults = incidents.health_since(reply.began.saturating_sub(RECONNECTION)).has_faults();
            Excuse::PlanRuns.holds_if(had(Switch::Moves) && had_faults)
        }
        Refusal::StalePlan | Refusal::NodesAbsent => interruption(operator, reply),
        Refusal::OpenWrites => Excuse::Interrupted
            .holds_if(operator.had_faults_since(reply.began.saturating_sub(Duration::from_secs(120)))),
        Refusal::BucketUnavailable => {
            Excuse::Interrupted.holds_if(incidents.health_since(reply.began.saturating_sub(RECOVERY)).is_bucket_faulty)
        }
        _ => return false,
    };
    Excuse::apply_first(&[fit])
}

/// Whether the command was refused for good, with one of the `excuses` for its arguments or for a lasting cause.
pub fn is_excused(operator: &Operator, reply: &Reply, excuses: &[&str]) -> bool {
    let is_expected = reply.status != Status::Transient && excuses.iter().any(|excuse| reply.fails_with(excuse));
    let has_no_other_reason = reply.status == Status::Refused && Refusal::all_in(reply).next().is_none();
    Excuse::apply_first(&[Excuse::Arguments.holds_if(is_expected).near_if(has_no_other_reason)])
        || is_final(operator, reply)
}

fn is_final(operator: &Operator, reply: &Reply) -> bool {
    let names_damage = operator.cluster.buckets.is_blamed_for_damage(reply.error.as_deref().unwrap_or_default());
    let had_faults = operator.had_faults_since(Duration::ZERO);
    let had_damage = operator.ever_had(&[Switch::DamagedObject]);
    let may_cancel = had_damage || operator.may(Switch::Interruptions);

    Refusal::all_in(reply).any(|refusal| {
        let fit = match refusal {
            Refusal::OldLevel => Excuse::OldLevel
                .holds_if(reply.was_level_old)
                .near_if(operator.cluster.settings.founding_level < Level::NEWEST),
            Refusal::Damage => Excuse::DamagedObject.holds_if(names_damage).near_if(had_damage),
            Refusal::Gap => {
                Excuse::ArchiveGap.holds_if(names_damage || may_have_gaps(operator, Duration::ZERO)).near_if(had_faults)
            }
            // Even a healthy cluster has later writes, at the ragged end of its archive.
            Refusal::StrandedWrites => Excuse::StrandedWrites.holds_if(had_faults).near_if(true),
            Refusal::CancelledUndo => Excuse::CancelledUndo
                .holds_if(may_cancel && !reply.command.contains("--salvage"))
                .near_if(operator.ever_had(&[Switch::Restore])),
            _ => return false,
        };
        Excuse::apply_first(&[fit])
    })
}

/// Whether the archive may have a gap after this time of the trace.
pub fn may_have_gaps(operator: &Operator, since: Duration) -> bool {
    operator.cluster.buckets.has_damaged_log() || operator.cluster.incidents.any_since(LOST_COPIES, since)
}

/// After these, a node's data has not all passed through its archived log.
const LOST_COPIES: &[Switch] =
    &[Switch::RevertedDisk, Switch::HiddenRollback, Switch::DamagedFile, Switch::Replacement, Switch::LastCopy];
