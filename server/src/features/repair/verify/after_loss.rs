//! Compares all replicas of vnodes that may have lost mutation IDs, until they are identical.
//!
//! ```text
//!   a new placement version ─ a pause for writes in flight ─► an audit of every table ─ proven ─► Entry::Compared
//!                                    ▲                               │
//!                                    └─ a longer pause: not proven ──┘
//! ```
//!
//! A read repair copies a mutation without its ID. If the only holder of that ID then loses its data, or leaves because
//! a move returns from Joint, equal received sets no longer prove equal data ([`ClusterState::ids_imply_data`]). Until the
//! comparison, the vnode neither moves nor purges tombstones, and a restore reads all its copies.
//!
//! One node runs it, batch by batch, and records its progress in the metadata. Nothing else is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::repair::batch_size::BatchSize;
use trefoil_cluster::repair::outcome::{AUDIT_UNITS_MAX, Unproven};
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::pacing::backoff;
use trefoil_model::{Instant, Keyspace, KeyspaceId, NodeId, Vnode};
use trefoil_storage::received::Slice;

use super::{Verifier, batches};
use crate::clock;
use crate::replication::stream_resets;

/// The interval between two checks of the metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Results are collected for this many microseconds before they are recorded, because every node stores each new state.
const RECORD_EVERY_US: u64 = 5_000_000;

/// The longest pause between two comparisons of a vnode whose replicas differ.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The longest pause while a replica cannot take part, for example during its rebuild.
const UNAVAILABLE_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Compares the vnodes that need it, for as long as the node runs. `behind` must be longer than any mutation stays in
/// flight.
pub(crate) async fn compare_lost(verifier: Arc<Verifier>, behind: Duration) {
    let mut comparer = Comparer { verifier, behind, drained: BTreeMap::new(), due: BTreeMap::new() };
    loop {
        clock::sleep_about(CHECK_INTERVAL).await;
        comparer.step().await;
    }
}

struct Comparer {
    verifier: Arc<Verifier>,
    behind: Duration,
    /// The placement version of each vnode, and when the writes that were in flight before it have ended.
    drained: BTreeMap<Vnode, (u64, Instant)>,
    due: BTreeMap<Slice, Due>,
}

/// The schedule for comparing one keyspace vnode.
#[derive(Clone, Copy)]
struct Due {
    /// The placement version for which this schedule is valid.
    placement: u64,
    at: Instant,
    /// The pause after the next comparison, if replicas differ.
    pause: Duration,
    /// Whether its change streams were reset without waiting for a proof.
    is_reset: bool,
}

/// One round through the due vnodes of a keyspace.
struct Pass {
    size: BatchSize,
    tried: BTreeSet<Vnode>,
    /// Replicas that could not take part. Their other vnodes wait for the next pass.
    unavailable: BTreeSet<NodeId>,
}

/// Results that have yet to be recorded.
#[derive(Default)]
struct Results {
    /// The proven vnodes, with their placement versions.
    proven: BTreeMap<Vnode, u64>,
    unproven: BTreeMap<Vnode, Option<Unproven>>,
}

impl Comparer {
    async fn step(&mut self) {
        let state = self.verifier.cluster.state();
        // Every node keeps these times, so that it can take over without a new pause.
        self.follow_placements(&state);
        if !self.is_in_charge() {
            return self.due.clear();
        }

        self.due.retain(|slice, _| state.schema().keyspace(slice.0).is_some() && !state.ids_imply_data(*slice));
        for keyspace in state.schema().keyspaces() {
            self.compare_keyspace(keyspace.id).await;
        }
    }

    fn follow_placements(&mut self, state: &ClusterState) {
        let drained_at = clock::after(self.behind);
        for vnode in (0..state.ring().vnode_bits().count()).map(Vnode) {
            let placement = state.ring().placement(vnode);
            if self.drained.get(&vnode).is_none_or(|(known, _)| *known != placement) {
                self.drained.insert(vnode, (placement, drained_at));
            }
        }
    }

    /// Whether this is the lowest live node, apart from those that have just started and must still pause.
    fn is_in_charge(&self) -> bool {
        let cluster = &self.verifier.cluster;
        let behind_us = u64::try_from(self.behind.as_micros()).unwrap_or(u64::MAX);
        let met_at = |node| cluster.shared.peers.health.probation().met_at(node);
        let has_paused = |node| met_at(node).is_none_or(|at| clock::now().since_us(at) >= behind_us);

        let mut live = cluster.shared.live_data_nodes().into_iter();
        live.find(|node| *node == cluster.node() || has_paused(*node)) == Some(cluster.node())
    }

    async fn compare_keyspace(&mut self, id: KeyspaceId) {
        let mut pass = Pass { size: BatchSize::new(1), tried: BTreeSet::new(), unavailable: BTreeSet::new() };
        let mut results = Results::default();
        let mut recorded_at = clock::now();
        loop {
            let state = self.verifier.cluster.state();
            let Some(keyspace) = state.schema().keyspace(id) else { return };
            let Some(batch) = self.next_batch(&state, keyspace, &pass).filter(|_| self.is_in_charge()) else {
                return self.record(keyspace, results).await;
            };

            let began = clock::now();
            let mut unproven = self.verifier.unproven_vnodes(&state, keyspace, &batch).await;
            pass.size.adapt(clock::now().since_us(began), batch.len() as u32, unproven.len() as u32);
            pass.tried.extend(&batch);
            for reason in unproven.values() {
                if let Some(Unproven::Replica { node, .. }) = reason {
                    pass.unavailable.insert(*node);
                }
            }

            let proven = batch.into_iter().filter(|vnode| !unproven.contains_key(vnode));
            results.proven.extend(proven.map(|vnode| (vnode, state.ring().placement(vnode))));
            results.unproven.append(&mut unproven);
            if clock::now().since_us(recorded_at) >= RECORD_EVERY_US {
                self.record(keyspace, std::mem::take(&mut results)).await;
                recorded_at = clock::now();
            }
        }
    }

    /// The vnodes that have waited longest come first, so that those which keep failing cannot starve the others.
    fn next_batch(&mut self, state: &ClusterState, keyspace: &Keyspace, pass: &Pass) -> Option<Vec<Vnode>> {
        let vnodes = (0..state.ring().vnode_bits().count()).map(Vnode);
        let mut due: Vec<Vnode> = vnodes
            .filter(|vnode| !state.ids_imply_data((keyspace.id, *vnode)) && !pass.tried.contains(vnode))
            .collect();
        if due.is_empty() {
            return None;
        }

        self.follow_placements(state);
        let alive = self.verifier.cluster.shared.peers.alive();
        let own = self.verifier.cluster.node();
        let is_available = |node| (node == own || alive.contains(&node)) && !pass.unavailable.contains(&node);
        due.retain(|vnode| {
            let replicas = state.ring().replicas_of(keyspace, *vnode);
            self.is_due(state, keyspace, *vnode) && replicas.nodes.iter().all(|replica| is_available(replica.node))
        });
        due.sort_by_key(|vnode| self.due[&(keyspace.id, *vnode)].at);

        let size =
            (pass.size.vnodes() as usize).min(AUDIT_UNITS_MAX / state.schema().tables_in(keyspace).count().max(1));
        let oldest = *due.first()?;
        batches(state, keyspace, due.into_iter(), size).into_iter().find(|batch| batch[0] == oldest)
    }

    async fn record(&mut self, keyspace: &Keyspace, Results { proven, unproven }: Results) {
        self.postpone(keyspace, &unproven);
        self.reset_streams(keyspace, &unproven).await;
        if !proven.is_empty() {
            self.propose_compared(keyspace, proven).await;
        }
    }

    /// Schedules the next attempt, and warns of the vnodes that need an operator.
    fn postpone(&mut self, keyspace: &Keyspace, unproven: &BTreeMap<Vnode, Option<Unproven>>) {
        for (vnode, reason) in unproven {
            let is_unavailable = matches!(reason, Some(Unproven::Replica { .. } | Unproven::Restoring));
            self.due.entry((keyspace.id, *vnode)).and_modify(|due| {
                due.at = clock::after(due.pause);
                due.pause = backoff(due.pause, 1, if is_unavailable { UNAVAILABLE_PAUSE_MAX } else { PAUSE_MAX });
            });
        }

        let vnodes = unproven.values().filter(|reason| **reason == Some(Unproven::MaybeDeleted)).count();
        if vnodes > 0 {
            tracing::warn!(
                keyspace = keyspace.name,
                vnodes,
                reason = %Unproven::MaybeDeleted,
                "replicas differ after a data loss; these vnodes neither move nor purge tombstones until they are equal"
            );
        }
    }

    /// Resets the change streams of vnodes whose proof is prevented by a lasting difference in any table. For other
    /// vnodes, the proof resets them.
    async fn reset_streams(&mut self, keyspace: &Keyspace, unproven: &BTreeMap<Vnode, Option<Unproven>>) {
        let mut stuck: BTreeSet<Slice> = BTreeSet::new();
        for (vnode, reason) in unproven {
            let slice = (keyspace.id, *vnode);
            let is_lasting = matches!(reason, Some(Unproven::Conflict | Unproven::MaybeDeleted | Unproven::Suspended));
            if is_lasting && self.due.get(&slice).is_some_and(|due| !due.is_reset) {
                stuck.insert(slice);
            }
        }
        if stuck.is_empty() {
            return;
        }

        let is_stuck = |keyspace: &Keyspace, vnode: Vnode| stuck.contains(&(keyspace.id, vnode));
        if let Err(error) = stream_resets::request(&*self.verifier.cluster.log, &is_stuck).await {
            return tracing::warn!(%error, "cannot reset the change streams of vnodes that lost data; retrying");
        }
        for slice in stuck {
            self.due.entry(slice).and_modify(|due| due.is_reset = true);
        }
    }

    /// Whether the pause of a keyspace vnode is over.
    fn is_due(&mut self, state: &ClusterState, keyspace: &Keyspace, vnode: Vnode) -> bool {
        let (placement, at) = self.drained[&vnode];
        let first = Due { placement, at, pause: self.behind, is_reset: false };
        let due = self.due.entry((keyspace.id, vnode)).or_insert(first);
        if due.placement != placement {
            *due = first;
        }

        // Comparisons with an unfilled heir would fail, and lengthen the pause for a plan that waits.
        let is_unfilled = |node| state.unfilled_since(node, (keyspace.id, vnode)).is_some();
        if state.ring().replicas_of(keyspace, vnode).nodes.iter().any(|replica| is_unfilled(replica.node)) {
            *due = Due { at: clock::after(self.behind), ..first };
        }
        clock::now() >= due.at
    }

    async fn propose_compared(&self, keyspace: &Keyspace, vnodes: BTreeMap<Vnode, u64>) {
        let count = vnodes.len();
        let entry = Entry::Compared { keyspace: keyspace.id, vnodes };
        match self.verifier.cluster.log.propose(entry, PROPOSE_TIMEOUT).await {
            Ok(_) => tracing::info!(
                keyspace = keyspace.name,
                vnodes = count,
                "verified that the replicas of vnodes that once lost data are identical again"
            ),
            Err(error) => tracing::warn!(%error, "cannot record a replica comparison in the metadata log; retrying"),
        }
    }
}
