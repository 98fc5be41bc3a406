//! Decides when the replicas of a table with suspended purging are merged, and when a merge counts.
//!
//! Before the suspension, each replica purged at its own pace, so a backdated write may be hidden by a tombstone on one
//! replica and visible on another. Merging gives every remaining tombstone to all of them. The first replica of each
//! vnode does it:
//!
//! ```text
//!   due ──► all replicas have a purge watermark past the suspension ──► Copying ──► finished
//!       ──► reconciled past a margin, and no replica has restarted ──► Entry::ReplicasMerged
//! ```
//!
//! Progress is kept in memory until it is in the metadata log.
//!
//! A move must not end while only its old replicas have a tombstone, because a read may have shown its effect. In Joint,
//! the first new replica therefore merges all holders in the same way, without waiting for the suspension to end. Such a
//! merge only lets the move end; it is not recorded.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Entry, ReplicasMerged};
use trefoil_meta::ring::Phase;
use trefoil_model::{NodeId, Stamp, TableId, TokenRange, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::{Exchange, ROLLBACK_MARGIN_US};

use super::{Copying, Found, Ground, Obstacle, Purpose, Sources};

/// The merge of one vnode of one table, and the facts that it relies on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeTask {
    own: NodeId,
    table: TableId,
    slice: Slice,
    range: TokenRange,
    /// The end of the suspension; `None` if the merge is part of a move.
    until: Option<Stamp>,
    ground: Ground,
    /// The latest known incarnation of each replica.
    incarnations: Vec<u64>,
}

/// The merges that this node has finished and the metadata log has not recorded yet.
#[derive(Debug, Default)]
pub struct Merges {
    /// The finished merges, each with the time at which it ended.
    finished: BTreeMap<(TableId, Vnode), (MergeTask, Stamp)>,
}

impl MergeTask {
    /// The merge that `own` owes, if any.
    fn of(own: NodeId, state: &ClusterState, exchange: &Exchange, table: TableId, vnode: Vnode) -> Option<MergeTask> {
        let until = state.suspensions().suspended(table).filter(|suspended| !suspended.merged.contains(&vnode))?.until;
        let keyspace = state.schema().keyspace(state.schema().table(table)?.keyspace)?;
        let ring = state.ring();
        let slice = (keyspace.id, vnode);
        let replicas = ring.holders_of(keyspace, vnode).replicas;
        if !exchange.is_whole(slice) {
            return None;
        }

        let until = match ring.phase(vnode) {
            Phase::Pending | Phase::Done if replicas.nodes.first()?.node == own && exchange.purged(slice) >= until => {
                Some(until)
            }
            Phase::Joint if is_awaited_by_move(own, state, table, vnode) => None,
            _ => return None,
        };

        if !replicas.nodes.iter().all(|replica| state.loads().may_merge(replica.node, table)) {
            return None;
        }

        let incarnations = replicas.nodes.iter().map(|replica| exchange.incarnation_of(replica.node)).collect();
        let range = state.ring().vnode_bits().range(vnode);
        let ground = Ground { replicas, tables: vec![table] };
        Some(MergeTask { own, table, slice, range, until, ground, incarnations })
    }

    /// The table.
    pub fn table(&self) -> TableId {
        self.table
    }

    /// The keyspace vnode.
    pub fn slice(&self) -> Slice {
        self.slice
    }

    /// The end of the suspension that the merge helps to lift; `None` if it is part of a move.
    pub fn until(&self) -> Option<Stamp> {
        self.until
    }

    /// The other replicas.
    pub fn others(&self) -> Vec<NodeId> {
        self.ground.replicas.nodes.iter().map(|replica| replica.node).filter(|node| *node != self.own).collect()
    }

    /// Starts the merge, given the answers of [`MergeTask::others`]. `None` means that it is too early.
    ///
    /// Each purge watermark must have passed the suspension. Every backdated write is then on all replicas, and all of
    /// them reject repair data that was read earlier, whose tombstones might be on no replica any more.
    pub fn start(&self, found: Vec<(NodeId, Result<Found, String>)>) -> Result<Option<Copying>, Obstacle> {
        let until = self.until.unwrap_or_default();
        if found.iter().any(|(_, found)| found.as_ref().is_ok_and(|found| found.purged < until)) {
            return Ok(None);
        }
        let sources = Sources::at_least(self.others().len(), &self.ground.replicas, until, found)?.0;
        Ok(Some(Copying::new(self.own, self.ground.clone(), self.range, sources, Purpose::Merge)))
    }
}

/// Whether the move of `vnode` cannot end until `own` has merged its holders' copies of `table`.
fn is_awaited_by_move(own: NodeId, state: &ClusterState, table: TableId, vnode: Vnode) -> bool {
    let is_unmerged = state.suspensions().suspended(table).is_some_and(|suspended| !suspended.merged.contains(&vnode));
    let Some(keyspace) = state.schema().table(table).and_then(|table| state.schema().keyspace(table.keyspace)) else {
        return false;
    };
    let holders = state.ring().holders_of(keyspace, vnode);
    let first = holders.among(holders.new).next().map(|replica| replica.node);
    is_unmerged && holders.phase == Phase::Joint && holders.old != holders.new && first == Some(own)
}

/// Whether a merge that ended `at` can no longer be lost to an unnoticed rollback.
fn counts(task: &MergeTask, at: Stamp, exchange: &Exchange) -> bool {
    // Copied rows have no mutation IDs, so only the clock reveals a rollback to before the merge.
    exchange.reconciled(task.slice).0 > at.0.saturating_add(ROLLBACK_MARGIN_US)
}

impl Merges {
    /// The merges that node `own` can start now.
    pub fn due(&mut self, own: NodeId, state: &ClusterState, exchange: &Exchange) -> Vec<MergeTask> {
        self.forget_outdated(state, exchange);
        let vnodes = || (0..state.ring().vnode_bits().count()).map(Vnode);
        let all = state
            .suspensions()
            .suspended_tables()
            .flat_map(|suspended| vnodes().map(move |vnode| (suspended.table, vnode)));
        let open = all.filter(|key| !self.finished.contains_key(key));
        open.filter_map(|(table, vnode)| MergeTask::of(own, state, exchange, table, vnode)).collect()
    }

    /// Records that the copying of a merge has ended. `now` is the node's clock.
    pub fn finish(&mut self, task: MergeTask, exchange: &Exchange, now: Stamp) {
        // No reconciled watermark is above this node's closed timestamp.
        let at = now.max(exchange.published());
        self.finished.insert((task.table, task.slice.1), (task, at));
    }

    /// The entries to propose for the merges that count by now.
    pub fn confirmed(&mut self, state: &ClusterState, exchange: &Exchange) -> Vec<Entry> {
        self.forget_outdated(state, exchange);
        let mut entries: BTreeMap<TableId, ReplicasMerged> = BTreeMap::new();
        for (task, at) in self.finished.values() {
            if let Some(until) = task.until.filter(|_| counts(task, *at, exchange)) {
                let first = ReplicasMerged { table: task.table, until, at: *at, vnodes: BTreeSet::new() };
                let entry = entries.entry(task.table).or_insert(first);
                entry.at = entry.at.max(*at);
                entry.vnodes.insert(task.slice.1);
            }
        }
        entries.into_values().map(Entry::ReplicasMerged).collect()
    }

    /// Whether the move of `vnode` must wait for a merge by node `own`.
    pub(crate) fn delays_move(&self, own: NodeId, state: &ClusterState, exchange: &Exchange, vnode: Vnode) -> bool {
        let is_merged = |table: TableId| {
            self.finished.get(&(table, vnode)).is_some_and(|(task, at)| {
                counts(task, *at, exchange) && MergeTask::of(own, state, exchange, table, vnode).as_ref() == Some(task)
            })
        };
        let mut tables = state.suspensions().suspended_tables().map(|suspended| suspended.table);
        tables.any(|table| is_awaited_by_move(own, state, table, vnode) && !is_merged(table))
    }

    /// Forgets merges that are recorded, and those voided by an extension, a data loss or a restart.
    fn forget_outdated(&mut self, state: &ClusterState, exchange: &Exchange) {
        self.finished.retain(|(table, vnode), (task, _)| {
            MergeTask::of(task.own, state, exchange, *table, *vnode).as_ref() == Some(&*task)
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_meta::metadata::{BootstrapRecord, Epoch, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{
        ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, Instant, KeyspaceId, TableOptions, Timestamps, Type,
        VnodeBits,
    };
    use uuid::Uuid;

    use super::*;

    const TABLE: TableId = TableId(Uuid::from_u128(1));
    const SLICE: Slice = (KeyspaceId(1), Vnode(0));
    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];
    const UNTIL: i64 = 100;

    /// Two nodes, one vnode, and a table that is suspended until [`UNTIL`].
    fn suspended() -> ClusterState {
        let member = |name: &str| Member {
            zone: Zone { region: "r".into(), name: name.into() },
            peer_address: format!("{name}:1"),
            client_address: format!("{name}:2"),
        };
        let (members, vnode_bits) = (vec![member("a"), member("b")], VnodeBits::new(0).unwrap());
        let first = initial_state(
            &BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits, members },
            Level::NEWEST,
        );
        let table = CreateTable {
            keyspace: "ks".into(),
            name: "t".into(),
            columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
            options: TableOptions { timestamps: Timestamps::Any, ..TableOptions::default() },
            if_not_exists: false,
        };
        let entries = [
            Entry::from(CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false }),
            Entry::CreateTable { id: TABLE, table },
            Entry::PurgeSuspended { table: TABLE, until: Stamp(UNTIL) },
        ];
        entries.iter().fold(first.unwrap(), |state, entry| apply(&state, Epoch::default(), entry).0)
    }

    fn exchange(node: NodeId, incarnation: u64) -> Exchange {
        let mut exchange = Exchange::new(node, incarnation, Stamp(0), 0);
        exchange.place(SLICE, 1, &NODES, Instant(0));
        exchange
    }

    /// Raises the reconciled and the purge watermark of `own`.
    fn reconcile(own: &mut Exchange, peer: &mut Exchange, through: i64) {
        for exchange in [&mut *own, &mut *peer] {
            exchange.publish(Stamp(through));
            exchange.close(Stamp(through));
        }
        own.on_report(NODES[1], peer.report_for(NODES[0]), Instant(0));
        own.saved(&own.raised(), Instant(0));
        own.purgeable(&BTreeSet::new(), &BTreeSet::new(), Instant(0));
        assert_eq!(own.purged(SLICE), Stamp(through));
    }

    fn found(purged: i64) -> Vec<(NodeId, Result<Found, String>)> {
        let reported = Some(Default::default());
        let purged = Stamp(purged);
        vec![(NODES[1], Ok(Found { placement: 1, reported, known_through: purged, reconciled: purged, purged }))]
    }

    #[test]
    fn a_merge_needs_every_replica_with_a_purge_watermark_past_the_suspension() {
        let (state, mut merges) = (suspended(), Merges::default());
        let (mut own, mut peer) = (exchange(NODES[0], 1), exchange(NODES[1], 1));
        reconcile(&mut own, &mut peer, UNTIL - 1);
        assert_eq!(merges.due(NODES[0], &state, &own), []);
        reconcile(&mut own, &mut peer, UNTIL);
        let task = merges.due(NODES[0], &state, &own).remove(0);
        assert!(matches!(task.start(found(UNTIL - 1)), Ok(None)));
        assert!(matches!(task.start(vec![(NODES[1], Err("down".into()))]), Err(Obstacle::TooFew { .. })));
        assert!(matches!(task.start(found(UNTIL)), Ok(Some(_))));
    }

    /// A replica that restarts before the margin has passed may have been rolled back to before the merge, unnoticed.
    #[test]
    fn a_merge_counts_after_the_margin_unless_a_replica_has_restarted() {
        for restarts in [false, true] {
            let (state, mut merges) = (suspended(), Merges::default());
            let (mut own, mut peer) = (exchange(NODES[0], 1), exchange(NODES[1], 1));
            reconcile(&mut own, &mut peer, UNTIL);
            let task = merges.due(NODES[0], &state, &own).remove(0);
            merges.finish(task, &own, Stamp(200));
            reconcile(&mut own, &mut peer, 200 + ROLLBACK_MARGIN_US);
            assert_eq!((merges.confirmed(&state, &own), merges.due(NODES[0], &state, &own)), (vec![], vec![]));
            if restarts {
                peer = exchange(NODES[1], 2);
            }
            reconcile(&mut own, &mut peer, 201 + ROLLBACK_MARGIN_US);
            assert_eq!(merges.confirmed(&state, &own).len(), usize::from(!restarts));
            assert_eq!(merges.due(NODES[0], &state, &own).len(), usize::from(restarts));
        }
    }
}
