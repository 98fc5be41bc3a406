//! The losses of acknowledged writes that the cluster knows of, so that its status and its restores can name them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use trefoil_model::{KeyspaceId, NodeId, Stamp, wire_enum, wire_struct};

use super::{DataHistory, Fact, Removed};

/// The maximum number of losses in a history. Beyond it, the oldest accepted one is evicted.
pub(super) const LOSSES_MAX: usize = 64;

/// Reports of one cause within this many microseconds are one loss.
const SAME_LOSS_US: u64 = 600_000_000;

/// A loss of acknowledged writes and deletions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// When the loss was recorded.
    pub at: Stamp,
    /// The cause of the loss.
    pub cause: LossCause,
    /// The keyspaces that may lack writes, with their names.
    pub keyspaces: BTreeMap<KeyspaceId, String>,
    /// Whether an operator has consented to it, or acknowledged it.
    pub is_accepted: bool,
}

/// How a [`Loss`] came about. It is displayed as a clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LossCause {
    /// The only replica has started from an older copy of its data directory.
    OldDirectory {
        /// The replica.
        node: NodeId,
        /// The latest time that its peers had heard from it. `None` if it has served before the loss was recorded.
        last_heard: Option<Stamp>,
    },
    /// Vnodes were rebuilt from too few replicas.
    Rebuild,
    /// A dead region was removed.
    Region {
        /// The region's name.
        name: String,
    },
}

wire_struct!(Loss { at, cause, keyspaces, is_accepted });
wire_enum!(LossCause { 1 => OldDirectory { node, last_heard }, 2 => Rebuild {}, 3 => Region { name } });

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossCause::OldDirectory { node, .. } => {
                write!(f, "node {} started from an older copy of its data directory", node.0)
            }
            LossCause::Rebuild => f.write_str("vnodes were rebuilt with --accept-loss"),
            LossCause::Region { name } => write!(f, "region {name} was removed with --accept-loss"),
        }
    }
}

impl DataHistory {
    /// The losses, oldest first.
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    /// The object removed by the latest TRUNCATE or DROP of a table, or of any table of a keyspace if `table` is empty.
    pub fn latest_removal(&self, keyspace: &str, table: &str) -> Option<Removed> {
        self.records.iter().rev().find_map(|record| match record.fact {
            Fact::Removal { removed, .. } if record.concerns(keyspace, table) => Some(removed),
            _ => None,
        })
    }

    /// The loss of the region with which a keyspace was dropped.
    pub fn dropped_with_region(&self, dropped: Removed) -> Option<&Loss> {
        let Removed::Keyspace(id) = dropped else { return None };
        let is_drop = |fact: Fact| matches!(fact, Fact::Removal { removed, .. } if removed == dropped);
        let dropped_at = self.records.iter().find(|record| is_drop(record.fact))?.at;

        // One command proposes both, with one time.
        self.losses.iter().rev().find(|loss| {
            matches!(loss.cause, LossCause::Region { .. })
                && loss.keyspaces.contains_key(&id)
                && loss.at.0.abs_diff(dropped_at.0) <= SAME_LOSS_US
        })
    }

    pub(super) fn add_loss(&mut self, loss: &Loss) {
        let is_same = |known: &&mut Loss| {
            (&known.cause, known.is_accepted) == (&loss.cause, loss.is_accepted)
                && known.at.0.abs_diff(loss.at.0) <= SAME_LOSS_US
        };
        if let Some(known) = self.losses.iter_mut().find(is_same) {
            return known.keyspaces.extend(loss.keyspaces.clone());
        }

        if self.losses.len() >= LOSSES_MAX {
            self.losses.remove(self.losses.iter().position(|known| known.is_accepted).unwrap_or(0));
        }
        self.losses.push(loss.clone());
    }

    pub(super) fn accept_losses(&mut self, times: &BTreeSet<Stamp>) {
        for loss in self.losses.iter_mut().filter(|loss| times.contains(&loss.at)) {
            loss.is_accepted = true;
        }
    }
}
