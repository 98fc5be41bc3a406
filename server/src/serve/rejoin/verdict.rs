//! Decides what becomes of a data directory, from the last metadata in it and the cluster's record of its node.
//!
//! A dead node retires only once its vnodes have been rebuilt from a quorum, or an operator has accepted their loss. In
//! the second case its directory is what the operator had given up on, so it is kept.

use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_meta::ring::NodeState;
use trefoil_model::NodeId;
use trefoil_proto::v1::{NodeFate, NodeRecord};

/// The history merges a loss into one that is minutes older, so a node that knows of a loss may have missed a part of
/// it. Such a loss counts for this many microseconds.
const KNOWN_LOSS_US: i64 = 30 * 86_400 * 1_000_000;

/// What to do with a data directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The node is a member, as far as the seed knows.
    Start,
    /// The node never returns, but the cluster still lacks some of its replicas.
    Wait,
    /// The directory may have a last copy, for this reason.
    Keep(String),
    Erase,
}

pub(super) fn judge(node: NodeId, own: &ClusterState, record: &NodeRecord) -> Verdict {
    let has_missed_recovery = record.generation > own.epoch().generation;
    match record.fate() {
        _ if record.node != node.0 => Verdict::Start,
        NodeFate::Unspecified | NodeFate::Member => Verdict::Start,
        // The seed may lag behind the node's admission.
        NodeFate::Unknown if !has_missed_recovery => Verdict::Start,
        NodeFate::Unknown | NodeFate::Down | NodeFate::Retired if has_missed_recovery && has_data(node, own) => {
            Verdict::Keep("it has missed a forced recovery of the cluster".to_owned())
        }
        NodeFate::Down => Verdict::Wait,
        NodeFate::Unknown | NodeFate::Retired => danger(node, own, record).map_or(Verdict::Erase, Verdict::Keep),
    }
}

/// False for a spare, and for a node that has handed its vnodes over.
fn has_data(node: NodeId, own: &ClusterState) -> bool {
    own.ring().node(node).is_none_or(|node| !matches!(node.state, NodeState::Joining | NodeState::Gone))
}

/// Why a retired node may have a last copy.
fn danger(node: NodeId, own: &ClusterState, record: &NodeRecord) -> Option<String> {
    if !has_data(node, own) {
        return None;
    }
    if own.level() < Level::FIVE {
        return Some(format!("a cluster at level {} keeps no record of accepted losses", own.level()));
    }

    let is_known = |at_us: i64| own.history().losses().iter().any(|loss| loss.at.0 == at_us);
    let is_recent = |at_us: i64| record.time_us.saturating_sub(at_us) < KNOWN_LOSS_US;
    if let Some(loss) = record.losses.iter().find(|loss| !is_known(loss.at_us) || is_recent(loss.at_us)) {
        return Some(loss.cause.replace(char::is_control, " "));
    }

    // `node replace` may complete such moves without their old replicas, and the history does not record that.
    let ring = own.ring();
    let is_source = ring
        .vnodes()
        .filter(|vnode| ring.phase(*vnode).is_moving())
        .any(|vnode| own.schema().keyspaces().any(|keyspace| ring.old_replicas_of(keyspace, vnode).contains(node)));
    is_source.then(|| "it stopped while its vnodes were moving".to_owned())
}
