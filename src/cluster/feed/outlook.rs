//! The facts that a gateway needs about a stream, from one state of the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_meta::metadata::{ChangeStream, ClusterState, Epoch, Resets};
use trefoil_meta::ring::{Node, Phase, Ring};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Keyspace, NodeId, Stamp, TableId, Vnode};

use super::FeedError;
use super::cursor::{Progress, StreamId};

/// A stream and its replicas, seen from one node.
#[derive(Clone)]
pub struct Outlook {
    pub(super) keyspace_name: String,
    pub(super) table_name: String,
    pub(super) stream: StreamId,
    pub(super) log: TableId,
    pub(super) epoch: Epoch,
    /// The reason why the stream is not ready yet, if so.
    pub(super) obstacle: Option<String>,
    /// [`ChangeStream::kept_s_since`].
    pub(super) kept_s_since: Arc<dyn Fn(Stamp) -> u32 + Send + Sync>,
    /// The replicas of each vnode, indexed by its number.
    pub(super) routes: Vec<Route>,
    /// The reset counters of each vnode, indexed by its number.
    pub(super) resets: Vec<Resets>,
    /// The vnodes whose noted rows must be reread once an audit, a healing or a merge has ended.
    pub(super) in_doubt: BTreeSet<Vnode>,
}

/// The replicas of one vnode in the gateway's region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) placement: u64,
    /// The members of all `sets`, the nearest first.
    pub(super) nodes: Vec<NodeId>,
    /// A quorum is a majority of each set. There are two sets in the phase Joint, and none is empty.
    pub(super) sets: Vec<Vec<NodeId>>,
}

impl Outlook {
    /// The stream of the table `id` for a gateway on the node `own`.
    pub fn of(state: &ClusterState, own: NodeId, id: TableId) -> Result<Outlook, FeedError> {
        // The caller has just resolved the table's name, and a retry finds out what has become of it.
        let replaced = || FeedError::Unavailable("the table was just dropped or truncated; try again".to_owned());
        let table = state.schema().table(id).ok_or_else(replaced)?;
        let keyspace = state.schema().keyspace(table.keyspace).ok_or_else(replaced)?;
        let Some(stream) = state.change_streams().get(id).cloned() else {
            let name = format!("{}.{}", keyspace.name, table.name);
            let advice = format!("turn it on with `ALTER TABLE {name} WITH changes_kept_s = 86400`");
            return Err(FeedError::Off(format!("table {name} has no change stream; {advice}")));
        };

        let ring = state.ring();
        let Some(own) = ring.node(own) else {
            return Err(FeedError::Unavailable("this node is not in the cluster; call another one".to_owned()));
        };
        let region = own.zone.region.clone();
        let routes: Vec<Route> = ring.vnodes().map(|vnode| Route::of(ring, keyspace, vnode, own)).collect();
        if routes.iter().any(|route| route.nodes.is_empty()) {
            return Err(FeedError::Unavailable(format!(
                "keyspace {} has no replicas in region {region}; call a node of a region that has some",
                keyspace.name
            )));
        }

        let lineage = stream.lineage();
        let number = stream.number();
        Ok(Outlook {
            keyspace_name: keyspace.name.clone(),
            table_name: table.name.clone(),
            stream: StreamId { cluster: state.cluster(), region, lineage, table: id, number },
            log: stream.log(),
            epoch: state.epoch(),
            obstacle: obstacle(&stream),
            routes,
            resets: ring.vnodes().map(|vnode| stream.resets(state, vnode)).collect(),
            in_doubt: stream.vnodes_in_doubt(state, id),
            kept_s_since: Arc::new(move |since| stream.kept_s_since(since)),
        })
    }

    /// The stream of the same table in a later state, in which the table may have another ID.
    pub fn in_state(&self, state: &ClusterState, own: NodeId) -> Result<Outlook, FeedError> {
        let dropped = || FeedError::Dropped(format!("table {} was dropped", self.name()));
        let table = state.schema().table_named(&self.keyspace_name, &self.table_name).ok_or_else(dropped)?;

        let next = Outlook::of(state, own, table.id)?;
        if next.stream.lineage == self.stream.lineage { Ok(next) } else { Err(dropped()) }
    }

    /// The table's ID.
    pub fn table(&self) -> TableId {
        self.stream.table
    }

    pub(super) fn name(&self) -> String {
        format!("{}.{}", self.keyspace_name, self.table_name)
    }

    pub(super) fn route(&self, vnode: Vnode) -> &Route {
        &self.routes[vnode.0 as usize]
    }

    /// Whether the retention of all changes from `since` on, extended by `grace_s`, lasts until `wall`.
    pub(super) fn keeps(&self, since: Stamp, grace_s: i64, wall: Stamp) -> bool {
        let kept_s = i64::from((self.kept_s_since)(since)) + grace_s;
        wall.0 <= since.0.saturating_add(kept_s * 1_000_000)
    }

    /// Fails if the consumer is further behind than the retention and `grace_s`.
    pub(super) fn check_age(&self, progress: &Progress, grace_s: i64, wall: Stamp) -> Result<(), FeedError> {
        if !progress.has_position() || self.keeps(progress.through, grace_s, wall) {
            return Ok(());
        }
        Err(FeedError::Expired(format!(
            "the cursor has expired: it is {} s old, and the retention of table {} was {} s (changes_kept_s); start \
             again without a cursor",
            wall.0.saturating_sub(progress.through.0) / 1_000_000,
            self.name(),
            (self.kept_s_since)(progress.through)
        )))
    }
}

fn obstacle(stream: &ChangeStream) -> Option<String> {
    if stream.is_ready() {
        return None;
    }
    let awaited: Vec<String> = stream.awaited().map(|node| node.to_string()).collect();
    if awaited.is_empty() {
        return Some("a restore is loading the table".to_owned());
    }
    Some(format!("the stream is pending until all replicas are up; not yet confirmed by {}", awaited.join(", ")))
}

impl Route {
    fn of(ring: &Ring, keyspace: &Keyspace, vnode: Vnode, own: &Node) -> Route {
        let holders = ring.holders_of(keyspace, vnode);
        let region = ring.region(&own.zone.region);
        let members = |mask: u64| -> Vec<NodeId> {
            holders.among(mask).filter(|replica| Some(replica.region) == region).map(|replica| replica.node).collect()
        };

        let new = if holders.phase == Phase::Joint { holders.new } else { 0 };
        let sets = [holders.old, new].into_iter().map(members).filter(|set| !set.is_empty()).collect();

        let mut nodes = members(holders.old | new);
        nodes.cold_sort_by_key(|id| (*id != own.id, ring.node(*id).is_none_or(|node| node.zone != own.zone)));
        Route { placement: ring.placement(vnode), nodes, sets }
    }

    /// Whether the replicas for which `counts` holds are a quorum.
    pub(super) fn has_quorum(&self, counts: &dyn Fn(NodeId) -> bool) -> bool {
        self.sets.iter().all(|set| 2 * set.iter().filter(|node| counts(**node)).count() > set.len())
    }

    /// The latest time that a quorum has reached.
    pub(super) fn quorum_time(&self, time_of: &dyn Fn(NodeId) -> Stamp) -> Stamp {
        let reached_by_majority = |set: &[NodeId]| {
            let mut times: Vec<Stamp> = set.iter().map(|node| time_of(*node)).collect();
            times.sort();
            times[(times.len() - 1) / 2]
        };
        self.sets.iter().map(Vec::as_slice).map(reached_by_majority).min().unwrap_or_default()
    }
}
