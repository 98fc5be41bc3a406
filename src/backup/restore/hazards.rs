//! The hazards of a point in time, and what each recovery command does about them.
//!
//! [`ruling`] has no wildcard arm, so a new command or hazard does not compile until every pair is decided. The table
//! in `docs/restore.md` is generated from it.

use std::fmt;

use trefoil_meta::metadata::Conflict;
use trefoil_model::{ClusteringKey, PartitionKey, Stamp, Token, TokenRange, VnodeBits};

use crate::objects::LeftOut;

#[cfg(test)]
mod tests;

/// A command that reads the past from a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// `restore run`.
    Restore,
    /// `undo`.
    Undo,
    /// `rewind table` and `rewind undo`.
    TableRewind,
    /// `rewind partitions`.
    PartitionRewind,
    /// `revert`.
    Revert,
    /// `backup export` and `backup get`.
    Export,
}

/// A way in which a point in time can differ from what the operator expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HazardKind {
    /// The backup has no quorum of a table in the required regions.
    UnreachedTable,
    /// The backup lacks rows that were loaded into a table.
    IncompleteTable,
    /// The archive of a region or node ends before the time.
    AbsentLog,
    /// The cluster had lost data before the time.
    EarlierLoss,
    /// A logged batch that was open at the time cannot be completed.
    OpenBatch,
    /// An object is known to be damaged, and is not skipped.
    DamagedObject,
    /// The command skips damage, or the load of an origin did.
    SkippedDamage,
    /// A copy that is read has the odd value of a conflict between replicas.
    Conflict,
    /// The archive has writes after a time that the operator has not named.
    LaterWrites,
    /// An outage has left more writes after the latest consistent time than the archive's ragged end explains.
    StrandedWrites,
}

impl HazardKind {
    /// All kinds, in the order in which they are checked.
    pub const ALL: [HazardKind; 10] = [
        HazardKind::UnreachedTable,
        HazardKind::IncompleteTable,
        HazardKind::AbsentLog,
        HazardKind::EarlierLoss,
        HazardKind::OpenBatch,
        HazardKind::DamagedObject,
        HazardKind::SkippedDamage,
        HazardKind::Conflict,
        HazardKind::LaterWrites,
        HazardKind::StrandedWrites,
    ];
}

/// An option by which the operator accepts a hazard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    /// `--accept-incomplete`.
    AcceptIncomplete,
    /// `--skip-damaged`.
    SkipDamaged,
}

/// The response of a command to a hazard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ruling {
    /// It fails before it changes anything.
    Refuse,
    /// It refuses without this option, and warns with it.
    Needs(Consent),
    /// It leaves the row or its partition as it is, lists it, and fails at the end.
    Skip,
    /// It fails only if it reads the affected block, which a checksum detects.
    StopOnRead,
    /// It goes ahead with a warning.
    Warn,
    /// The hazard cannot occur, or cannot make the result worse than the live table.
    Harmless,
}

impl Ruling {
    /// Whether a plan must search for the hazard.
    pub fn needs_search(self) -> bool {
        !matches!(self, Ruling::StopOnRead | Ruling::Harmless)
    }

    /// Whether the command must not begin.
    pub fn refuses(self, consents: &[Consent]) -> bool {
        match self {
            Ruling::Refuse => true,
            Ruling::Needs(consent) => !consents.contains(&consent),
            Ruling::Skip | Ruling::StopOnRead | Ruling::Warn | Ruling::Harmless => false,
        }
    }
}

/// Decides what `command` does about a hazard.
pub fn ruling(command: Recovery, hazard: HazardKind) -> Ruling {
    use Recovery::{Export, PartitionRewind, Restore, Revert, TableRewind, Undo};

    match hazard {
        // The operator has chosen to do without the table's regions.
        HazardKind::UnreachedTable => match command {
            Restore | Undo => Ruling::Warn,
            TableRewind | PartitionRewind | Revert | Export => Ruling::Refuse,
        },
        HazardKind::IncompleteTable => match command {
            Restore => Ruling::Needs(Consent::AcceptIncomplete),
            Undo | TableRewind | PartitionRewind | Revert | Export => Ruling::Refuse,
        },
        HazardKind::AbsentLog => match command {
            Restore | Undo | TableRewind | PartitionRewind | Revert | Export => Ruling::Warn,
        },
        // A revert keeps all writes outside its window, so it neither causes nor heals what happened to those.
        HazardKind::EarlierLoss | HazardKind::OpenBatch => match command {
            Restore | Undo | TableRewind | PartitionRewind | Export => Ruling::Warn,
            Revert => Ruling::Harmless,
        },
        // A load reads every block, so it would stall on the damage after it has begun.
        HazardKind::DamagedObject => match command {
            Restore | Undo | TableRewind => Ruling::Refuse,
            PartitionRewind | Revert | Export => Ruling::StopOnRead,
        },
        HazardKind::SkippedDamage => match command {
            Restore | Undo | TableRewind | PartitionRewind | Export => Ruling::Warn,
            Revert => Ruling::Harmless,
        },
        // Once all replicas have the odd value, no audit can find it any more.
        HazardKind::Conflict => match command {
            Restore | Undo | TableRewind | Export => Ruling::Needs(Consent::SkipDamaged),
            PartitionRewind | Revert => Ruling::Skip,
        },
        // The other commands always name their time.
        HazardKind::LaterWrites => match command {
            Restore | Export => Ruling::Warn,
            Undo | TableRewind | PartitionRewind | Revert => Ruling::Harmless,
        },
        HazardKind::StrandedWrites => match command {
            Restore | Export => Ruling::Refuse,
            Undo | TableRewind | PartitionRewind | Revert => Ruling::Harmless,
        },
    }
}

/// The first of `hazards` that keeps `command` from beginning.
pub fn first_refused<'a>(command: Recovery, consents: &[Consent], hazards: &'a [Hazard]) -> Option<&'a Hazard> {
    hazards.iter().find(|hazard| ruling(command, hazard.kind).refuses(consents))
}

/// One finding about a point in time. It is displayed as a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hazard {
    /// The kind, which decides the ruling.
    pub kind: HazardKind,
    /// The affected data, if programs need to know it.
    pub subject: Option<Subject>,
    text: String,
}

/// The data that a hazard affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A cell.
    Cell(DoubtfulCell),
    /// The object with this key.
    Object(String),
    /// The data that a table loses with the unreadable blocks of an object.
    Tokens {
        /// The table, as `keyspace.name`.
        table: String,
        /// The object's key.
        object: String,
        /// The first and the last token.
        range: (Token, Token),
    },
    /// Archived writes after the point in time.
    Writes {
        /// An upper bound of their HLC timestamps.
        newest: Stamp,
        /// The names of their keyspaces.
        keyspaces: Vec<String>,
        /// The option of a restore that includes them, if there is one.
        option: Option<&'static str>,
    },
}

/// How far a restore could go beyond a backup's cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beyond {
    /// The latest consistent time includes all archived writes.
    Latest,
    /// The latest consistent time is the given one, and some nodes' archives have later writes.
    LatestUpTo(Stamp),
    /// Only a salvage includes the writes.
    Salvage,
    /// The requested table or keyspace has been truncated, dropped or rewound since.
    Removal,
}

impl Hazard {
    /// A hazard without a subject.
    pub fn new(kind: HazardKind, text: String) -> Hazard {
        Hazard { kind, subject: None, text }
    }

    /// The same hazard with a subject.
    #[must_use]
    pub fn about(self, subject: Subject) -> Hazard {
        Hazard { subject: Some(subject), ..self }
    }

    /// A conflict in the table `name` of a cluster with these vnodes. The text has a token, because keys are private.
    pub fn conflict(conflict: &Conflict, name: &str, bits: VnodeBits) -> Hazard {
        let Conflict { column, key, vnode, .. } = conflict;
        let place = match key {
            Some((partition, _)) => format!("the partition with token {}", partition.token().0),
            None => format!("vnode {}", vnode.0),
        };
        let text = format!(
            "column {column} of {name} may get a corrupted value in {place}, where the replicas were in conflict"
        );

        let cell = DoubtfulCell { column: column.clone(), key: key.clone(), tokens: bits.range(*vnode) };
        Hazard::new(HazardKind::Conflict, text).about(Subject::Cell(cell))
    }

    /// The writes after the latest consistent time.
    pub fn after_latest(writes: &LeftOut) -> Hazard {
        let text = format!("{}; a restore with --salvage includes them, without a consistent cut", writes.warning());
        Hazard::later(writes, text, Some("--salvage"))
    }

    /// The writes after a backup's cut.
    pub fn after_cut(writes: &LeftOut, beyond: Beyond) -> Hazard {
        let (option, advice) = match beyond {
            Beyond::Latest => (Some("--latest"), "--latest includes them".to_owned()),
            Beyond::LatestUpTo(at) => (
                Some("--latest"),
                format!("--latest includes those up to {}, and a restore with --salvage all", at.pasteable()),
            ),
            Beyond::Salvage => {
                (Some("--salvage"), "a restore with --salvage includes them, without a consistent cut".to_owned())
            }
            Beyond::Removal => {
                (None, "the data was removed or replaced since, so find that event with `trefoil events`".to_owned())
            }
        };

        let noun = if writes.keyspaces.len() == 1 { "keyspace" } else { "keyspaces" };
        let text = format!(
            "the archive has later writes, up to {}, in {noun} {}; {advice}",
            writes.newest,
            writes.keyspaces.join(", ")
        );
        Hazard::later(writes, text, option)
    }

    fn later(writes: &LeftOut, text: String, option: Option<&'static str>) -> Hazard {
        let subject = Subject::Writes { newest: writes.newest, keyspaces: writes.keyspaces.clone(), option };
        Hazard::new(HazardKind::LaterWrites, text).about(subject)
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A cell whose value in the backup may be corrupted. If its key was too long to keep, it may be in any row of a vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoubtfulCell {
    /// The name of its column.
    pub column: String,
    key: Option<(PartitionKey, Option<ClusteringKey>)>,
    tokens: TokenRange,
}

impl DoubtfulCell {
    /// Whether it may be in this partition.
    pub fn is_in_partition(&self, partition: &PartitionKey) -> bool {
        self.key.as_ref().map_or_else(|| self.tokens.contains(partition.token()), |(own, _)| own == partition)
    }

    /// Whether it may be in this row of such a partition. `None` is the static row.
    pub fn is_in_row(&self, row: Option<&ClusteringKey>) -> bool {
        self.key.as_ref().is_none_or(|(_, own)| own.as_ref() == row)
    }
}
