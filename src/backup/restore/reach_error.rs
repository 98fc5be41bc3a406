//! The reasons why a backup and the logs after it do not reach a point in time or a removal.

use trefoil_model::{NodeId, Stamp};

use crate::objects::Incomplete;

const WAIT_ADVICE: &str = "choose an earlier time or, if the cluster is running, try again in a minute";

const REMOVAL: &str = "TRUNCATE, DROP or rewind";

/// Why a backup and its logs do not reach a point in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReachError {
    /// A region that the request names did not exist.
    #[error("the cluster had no region {region:?}; its regions were {}", list(.known))]
    UnknownRegion {
        /// The name in the request.
        region: String,
        /// The regions of the cluster.
        known: Vec<String>,
    },
    /// None of the chosen regions has any of the data.
    #[error("the requested data has no replicas in the chosen regions, only in {}", list(.used))]
    NoReplicas {
        /// The regions that have replicas.
        used: Vec<String>,
    },
    /// A log of a partial backup does not reach the backup's cut.
    #[error("{0}")]
    BrokenLog(Incomplete),
    /// There will be a quorum once some nodes have archived more of their logs.
    #[error(
        "the archive {} {at} (waiting for {}); {WAIT_ADVICE}{}",
        reach(*.latest, *.at), list(.nodes), outage_advice(.outage.as_ref())
    )]
    Lagging {
        /// The point in time.
        at: Stamp,
        /// The latest time that the archive reaches.
        latest: Stamp,
        /// The nodes whose logs lag.
        nodes: Vec<NodeId>,
        /// The regions that lag because of nodes that are down.
        outage: Option<RegionOutage>,
    },
    /// There is no quorum, even with the logs that only lag.
    #[error(
        "the archive {} {at}: {}; choose an earlier time or another backup{}",
        reach(*.latest, *.at), list_causes(.causes, *.is_outdated), outage_advice(.outage.as_ref())
    )]
    NoQuorum {
        /// The point in time.
        at: Stamp,
        /// The latest time that the archive reaches.
        latest: Stamp,
        /// The missing quorum, followed by the gaps in the logs.
        causes: Vec<Incomplete>,
        /// Whether vnodes may have moved to nodes that the backup has no copy from.
        is_outdated: bool,
        /// The regions that lag because of nodes that are down.
        outage: Option<RegionOutage>,
    },
    /// A quorum needs more log from nodes that have been removed.
    #[error(
        "the archive has a gap: the last writes of removed nodes ({}) were never uploaded, and the other logs are no \
         quorum; choose an earlier time or another backup, or see `trefoil snapshot list`",
        list(.nodes)
    )]
    RemovedNodes {
        /// The removed nodes.
        nodes: Vec<NodeId>,
    },
    /// The point in time is too far ahead to wait for.
    #[error(
        "{at} is in the future (it is {now} now); check its date and time zone; the archive reaches {}",
        .latest.pasteable()
    )]
    Future {
        /// The point in time.
        at: Stamp,
        /// The caller's clock.
        now: Stamp,
        /// The latest time that the archive reaches.
        latest: Stamp,
    },
    /// The logs show no keyspace, but end before the point in time.
    #[error("the archive reaches {}, not {at}; {WAIT_ADVICE}", .latest.pasteable())]
    EndsEarly {
        /// The point in time.
        at: Stamp,
        /// The latest time that the archive reaches.
        latest: Stamp,
    },
    /// The logs do not record the creation of a keyspace that exists.
    #[error("the archive does not have the keyspace yet")]
    KeyspaceNotArchived,
}

/// Why the logs after a backup do not have the final contents of a removed table or keyspace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    /// The data was already removed when the backup was taken.
    #[error("this backup was taken after the {REMOVAL}; choose an older one")]
    BackupIsLater,
    /// The chosen regions do not exist, or have none of the data.
    #[error(transparent)]
    Regions(ReachError),
    /// Too few logs will ever pass the removal.
    #[error("the archive has a gap before the {REMOVAL}, or the backup lacks nodes ({})", list(.nodes))]
    Gap {
        /// The nodes whose logs do not pass the removal.
        nodes: Vec<NodeId>,
    },
    /// Some logs may still pass the removal, so waiting may help.
    #[error(
        "the archive does not reach the {REMOVAL} yet (waiting for {}); try again in a minute{}",
        list(.nodes), outage_advice(.outage.as_ref())
    )]
    Lagging {
        /// The nodes whose logs lag.
        nodes: Vec<NodeId>,
        /// The regions that lag because of nodes that are down.
        outage: Option<RegionOutage>,
    },
}

/// Some regions do not reach a point in time and have nodes that are down, while others reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionOutage {
    /// The regions that do not reach the time.
    pub behind: Vec<String>,
    /// The regions that do.
    pub others: Vec<String>,
}

fn list(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// A backup that has lost log chunks does not even reach its own cut, which `latest` never precedes.
fn reach(latest: Stamp, at: Stamp) -> String {
    if latest < at { format!("reaches {}, not", latest.pasteable()) } else { "does not reach".to_owned() }
}

fn list_causes(causes: &[Incomplete], is_outdated: bool) -> String {
    let mut causes: Vec<String> = causes.iter().map(Incomplete::to_string).collect();
    if is_outdated {
        causes.push("replicas that received a vnode after the backup was taken do not count".to_owned());
    }
    causes.join("; ")
}

fn outage_advice(outage: Option<&RegionOutage>) -> String {
    let Some(RegionOutage { behind, others }) = outage else { return String::new() };
    let behind = behind.join(", ");
    let others = others.join(",");
    format!("; to do without region {behind}, whose last writes may then be lost, pass --from-regions {others}")
}
