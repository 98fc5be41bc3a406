//! The reasons for which a replica cannot answer a call of an audit, or cannot vouch for a unit.

use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Error, NodeId, Result};

use crate::coordinator::REPLICAS_MAX;
use crate::repair::outcome::Unproven;

/// The message of [`Problem::Tied`]. Released drivers recognize a tie by this text, so it must not change.
const TIED: &str = "it holds another value than other replicas under the same timestamp, so neither was overwritten; \
                    if this persists, list the keys with `trefoil verify` and write them again";

/// A replica's problem. The messages are written to follow the replica's name.
///
/// The released format sends only the message. A decoded problem is therefore [`Problem::Reported`], unless it is a
/// tie, and two problems are equal if their messages are.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Problem {
    /// The text of another node, or of the caller that made a call.
    #[error("{0}")]
    Reported(String),
    /// The replica has refused an offer that would replace a value by another of the same timestamp.
    #[error("{TIED}")]
    Tied,

    #[error("it has restarted during the audit, or takes part in more than {sessions_max} audits at once")]
    NoSession { sessions_max: usize },
    #[error("it has not applied the metadata up to {0} yet")]
    MetadataBehind(Epoch),
    #[error("it has not loaded the restored table yet")]
    Loading,
    #[error("it has lost the vnode's data and has not rebuilt it yet")]
    AwaitsRebuild,
    #[error("it has purged tombstones that are newer than the rows offered to it")]
    Purged,
    /// The unit is no longer as it was planned.
    #[error(transparent)]
    Changed(#[from] Unproven),
    /// Holds the reason of the caller that was to log the rows.
    #[error("cannot write the missing rows: {0}")]
    NotLogged(String),
    /// Stored data cannot be read or synced, or a message cannot be decoded.
    #[error(transparent)]
    Data(#[from] Error),

    #[error("an audit request names more than {REPLICAS_MAX} replicas")]
    TooManyReplicas,
    #[error("the audit's plan does not fit this cluster")]
    InvalidPlan,
    #[error("the audit does not belong to a repair job")]
    NoJob,
    #[error("the request names a vnode that is not part of the audit")]
    ForeignVnode,
    #[error("the request names a partition of another vnode")]
    ForeignPartition,
    #[error("incremental audits of version 0.1.2 can miss differences; finish upgrading all nodes")]
    OutdatedIncremental,

    #[error("it sent an empty answer")]
    EmptyAnswer,
    #[error("it sent an incomplete answer")]
    IncompleteAnswer,
    #[error("it sent an invalid answer")]
    InvalidAnswer,
}

impl Problem {
    /// The finding for a unit that replica `node` has this problem with.
    pub(super) fn on(&self, node: NodeId) -> Unproven {
        Unproven::Replica { node, reason: self.to_string() }
    }
}

impl PartialEq for Problem {
    fn eq(&self, other: &Problem) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for Problem {}

impl Wire for Problem {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }

    fn read(reader: &mut Reader) -> Result<Problem> {
        let message = String::read(reader)?;
        Ok(if message == TIED { Problem::Tied } else { Problem::Reported(message) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_sent_as_its_message_and_only_a_tie_keeps_its_kind() {
        let released = "it holds another value than other replicas under the same timestamp, so neither was \
                        overwritten; if this persists, list the keys with `trefoil verify` and write them again";
        let decode = |bytes: Vec<u8>| Problem::from_wire("problem", bytes.into()).expect("a valid message");

        assert_eq!(Problem::Tied.to_wire(), released.to_owned().to_wire());
        assert!(matches!(decode(released.to_owned().to_wire()), Problem::Tied));
        assert!(matches!(decode(Problem::Purged.to_wire()), Problem::Reported(text) if text.contains("purged")));
    }
}
