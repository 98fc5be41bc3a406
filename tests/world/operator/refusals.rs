//! The reasons for which any command may fail. Those that depend on its arguments are in `Change::excuses`.

use std::time::Duration;

use super::Operator;
use super::terminal::Reply;
use crate::swarm::Switch;

/// For how long after its end a fault explains a failure.
pub const RECOVERY: Duration = Duration::from_secs(30);

/// Refusals that end by themselves, when a job or the archive has advanced.
const BUSY: &[&str] = &[
    "try again in a minute",
    "is loading this table",
    "it is being rewound",
    "an undo is merging old rows",
    "some nodes are still loading",
    "every table of this backup is being restored",
    "no backup holds",
    "the archive reaches only",
    "wait, or pass --no-undo",
    "; try again",
    "run the command again",
    "a restore is running",
    "a plan is running",
    "it will be taken again",
];

/// Refusals that need a fault, and end with it.
const UNREACHABLE: &[&str] =
    &["nothing was changed", "has changed nothing", "no statement was applied", "cannot reach any node"];

/// Refusals that advise a backup.
const UNPROTECTED: &[&str] = &["run `trefoil backup create", "has no complete backup"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Nothing has changed, and the command will succeed later.
    Temporary,
    /// Nothing has changed, and the command will succeed after a backup.
    NeedsBackup,
    /// A fault has interrupted the command, which may have taken effect.
    Unclear,
}

/// Fails the history if nothing explains the failure.
pub fn judge(operator: &Operator, reply: &Reply) -> Failure {
    let is_among = |texts: &[&str]| texts.iter().any(|text| reply.fails_with(text));

    // Nothing is added to the archive of a lost cluster.
    let is_hopeless = reply.command.contains("--cluster") && is_among(&["no complete backup", "try again in a minute"]);
    assert!(!is_hopeless, "restored: `{}` can never succeed: {:?}", reply.command, reply.error);

    if is_among(UNPROTECTED) {
        return Failure::NeedsBackup;
    }
    if is_among(BUSY) {
        return Failure::Temporary;
    }

    // The first plan that meets a damaged log chunk records it, and the next one avoids it.
    if reply.fails_with("log chunk is corrupt") && operator.ever_had(&[Switch::DamagedObject]) {
        return if reply.fails_with("could not be undone") { Failure::NeedsBackup } else { Failure::Temporary };
    }

    let awaits_open_writes = reply.fails_with("retry once all nodes have been up for two minutes");
    let since = reply.began.saturating_sub(if awaits_open_writes { Duration::from_secs(120) } else { RECOVERY });

    // A node that joins or retires is briefly unreachable.
    let is_explained =
        operator.had_faults_since(since) || operator.cluster.incidents.any_since(&[Switch::Moves], since);
    assert!(is_explained, "`{}` failed without a reason: {:?}", reply.command, reply.error);
    if is_among(UNREACHABLE) { Failure::Temporary } else { Failure::Unclear }
}

/// Whether the command was refused because of something lasting that has happened to this cluster.
pub fn is_final(operator: &Operator, reply: &Reply) -> bool {
    let is_damaged = operator.ever_had(&[Switch::DamagedObject]);
    let has_gaps = may_have_gaps(operator);
    let may_cancel = is_damaged || operator.may(Switch::Interruptions);
    let reasons = [
        ("trefoil upgrade finish", reply.was_level_old),
        ("is damaged", is_damaged),
        ("is missing", is_damaged),
        ("--latest would lose data", operator.had_faults_since(Duration::ZERO)),
        ("has a gap", has_gaps),
        ("the regions to rely on with --from-regions", has_gaps),
        ("lacks a quorum of replicas in this backup", has_gaps),
        ("choose an earlier time or another backup", has_gaps),
        ("an undo into it was cancelled", may_cancel && !reply.command.contains("--salvage")),
    ];
    reasons.iter().any(|(text, is_plausible)| *is_plausible && reply.fails_with(text))
}

pub fn may_have_gaps(operator: &Operator) -> bool {
    operator.ever_had(&[Switch::DamagedObject]) || operator.ever_had(LOST_COPIES)
}

/// After these, a node's data has not all passed through its archived log.
const LOST_COPIES: &[Switch] = &[Switch::RevertedDisk, Switch::DamagedFile, Switch::Replacement];
