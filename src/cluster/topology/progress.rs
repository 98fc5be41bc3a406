//! The nodes that the driver is waiting for, as status output shows them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, wire_enum, wire_struct};

/// The driver's latest view. The phases of the vnodes are in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The nodes that the driver waits for, with those that need an operator first.
    pub waiting: BTreeSet<Waiting>,
    /// The bytes that each reachable node has received as a learner or an heir since it started.
    pub streamed: BTreeMap<NodeId, u64>,
}

/// A node that the driver waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiting {
    /// The reason for the wait.
    pub reason: Wait,
    /// The node.
    pub node: NodeId,
}

/// Why the driver waits for a node. [`Waiting`] displays each as a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The node does not answer.
    Unreachable,
    /// The node is down and still owns vnodes.
    Heir,
    /// The node is due for replacement, but its zone has no live spare.
    Spare,
    /// The node is due for replacement, but has the only copy of some data in its region.
    SoleCopy,
    /// The node is due for replacement, but another node is unreachable or being rebuilt, or a restore is running.
    Safety,
    /// The node's new region has failed every audit.
    Unproven,
    /// The node is rebuilding inherited or lost vnodes.
    Rebuild,
    /// The node's vnodes once lost data, and their replicas have not been found equal since.
    Comparison,
    /// The node is in a new region, and awaits a backup or is loading it.
    Seed,
    /// The replicas in the node's new region are being audited against each other.
    LocalAudit,
    /// The node's new region is being audited together with all other regions.
    GlobalAudit,
    /// The node is copying vnodes, or fetching the writes that it has missed.
    Copy,
    /// The node has not applied the latest entry.
    Metadata,
    /// The node's reconciled watermark has not passed the barrier.
    Barrier,
    /// The newest backup lacks the node's new vnodes.
    Backup,
    /// The node is leaving, and has undelivered hints.
    Hints,
    /// The node is leaving or down, and still a voter.
    Vote,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.reason {
            Wait::Unreachable => "is unreachable; start it, or use `trefoil node replace`",
            Wait::Heir => "is down and still owns vnodes; use `trefoil node replace`",
            Wait::Spare => "is silent, and its zone has no live spare; start it, or join a node in that zone",
            Wait::SoleCopy => {
                "is silent, and has its region's only copy of some data; start it, or use `trefoil node replace`"
            }
            Wait::Safety => {
                "is silent, and will be replaced once its partners are intact and no restore or other replacement runs"
            }
            Wait::Rebuild => "is rebuilding vnodes; `trefoil rebuild` shows any that are blocked",
            Wait::Comparison => {
                "has vnodes whose replicas are compared after a loss or an abort; if this lasts, run `trefoil repair start`"
            }
            Wait::Seed => "awaits or loads a backup; if this lasts, see `trefoil backup status` and `trefoil status`",
            Wait::LocalAudit => "is being repaired within its region; see `trefoil repair status`",
            Wait::GlobalAudit => "is being repaired across all regions; see `trefoil repair status`",
            Wait::Unproven => {
                "was not proven equal; fix what `trefoil repair status` reports, then run `trefoil repair start`"
            }
            Wait::Copy => "is copying data",
            Wait::Metadata => "has not applied the latest metadata",
            Wait::Barrier => "is confirming that earlier writes have reached all holders",
            Wait::Backup => "is not yet in a backup with its new vnodes",
            Wait::Hints => "is delivering its hints; see `trefoil hints`",
            Wait::Vote => "is handing over its vote in the metadata log",
        };
        write!(f, "node {} {text}", self.node.0)
    }
}

wire_enum!(Wait {
    1 => Unreachable {}, 2 => Heir {}, 3 => Spare {}, 4 => SoleCopy {}, 5 => Safety {}, 6 => Rebuild {},
    7 => Comparison {}, 8 => Copy {}, 9 => Metadata {}, 10 => Barrier {}, 11 => Backup {}, 12 => Hints {}, 13 => Vote {},
    14 => Seed {}, 15 => LocalAudit {}, 16 => GlobalAudit {}, 17 => Unproven {},
});
wire_struct!(Waiting { reason, node });
wire_struct!(Progress { waiting, streamed });

impl Progress {
    /// The encoding in which the leader sends the progress.
    pub fn encode(&self) -> Vec<u8> {
        self.to_wire()
    }

    /// Reads the output of [`Progress::encode`].
    pub fn decode(bytes: Bytes) -> Result<Progress> {
        Progress::from_wire("topology progress", bytes)
    }
}
