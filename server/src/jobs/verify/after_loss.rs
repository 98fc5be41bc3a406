//! Compares all replicas of vnodes that may have lost mutation IDs, until they are identical.
//!
//! ```text
//!   a new placement version ─ a pause for writes in flight ─► an audit of every table ─ proven ─► Entry::Compared
//!                                    ▲                               │
//!                                    └─ a longer pause: not proven ──┘
//! ```
//!
//! A read repair copies a mutation without its ID. If the only holder of that ID then loses its data, or leaves because
//! a move returns from Joint, equal received sets no longer prove equal data ([`ClusterState::names_tell`]). Until the
//! comparison, the vnode neither moves nor purges tombstones, and a restore reads all its copies. At cluster level 1 the
//! comparison heals nothing, and purging does not wait for it.
//!
//! The lowest live node runs it. The result is in the metadata; nothing else is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trefoil::metadata::{ClusterState, Entry};
use trefoil::model::{Instant, Keyspace, Vnode};
use trefoil::received::Slice;
use trefoil::repair::outcome::Unproven;
use trefoil::unstable::cold::CollectMap;
use trefoil::unstable::pacing::backoff;

use super::Verifier;
use crate::clock;
use crate::replication::stream_resets;

/// From one look at the metadata to the next.
const LOOK: Duration = Duration::from_secs(2);

/// How long the metadata log may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest pause between two comparisons of a vnode whose replicas differ.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The same while a replica cannot take part, for example during its rebuild.
const UNAVAILABLE_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Compares what there is to compare, for as long as the node runs. `behind`: longer than a mutation is on its way.
pub(crate) async fn compare_lost(verifier: Arc<Verifier>, behind: Duration) {
    let mut comparer = Comparer { verifier, behind, due: BTreeMap::new() };
    loop {
        tokio::time::sleep(LOOK).await;
        comparer.step().await;
    }
}

struct Comparer {
    verifier: Arc<Verifier>,
    behind: Duration,
    due: BTreeMap<Slice, Due>,
}

/// When a slice is to be compared.
#[derive(Clone, Copy)]
struct Due {
    /// The placement under which this holds.
    placement: u64,
    at: Instant,
    /// The pause after the next comparison, if replicas differ.
    pause: Duration,
    /// Whether its change streams were reset without waiting for a proof.
    is_reset: bool,
}

impl Comparer {
    async fn step(&mut self) {
        if !self.verifier.cluster.is_lowest_alive() {
            return self.due.clear();
        }
        let state = self.verifier.cluster.state();
        self.due.retain(|slice, _| state.keyspace(slice.0).is_some() && !state.names_tell(*slice));
        for keyspace in state.keyspaces() {
            let vnodes = (0..state.ring().vnode_bits().count()).map(Vnode);
            let lost = vnodes.filter(|vnode| !state.names_tell((keyspace.id, *vnode)));
            let due: BTreeSet<Vnode> = lost.filter(|vnode| self.is_due(&state, keyspace, *vnode)).collect();
            let unproven = self.verifier.unproven_vnodes(&state, keyspace, &due).await;
            self.postpone(keyspace, &unproven);
            self.reset_streams(keyspace, &unproven).await;

            let equal = due.into_iter().filter(|vnode| !unproven.contains_key(vnode));
            let equal: BTreeMap<Vnode, u64> = equal.map(|vnode| (vnode, state.ring().placement(vnode))).collect_map();
            if !equal.is_empty() {
                self.tell(keyspace, equal).await;
            }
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

    /// A proof resets the change streams of its vnode. Where a lasting difference in any table prevents it, this does.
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

    /// Whether the pause of a keyspace vnode is over and all its replicas are alive.
    fn is_due(&mut self, state: &ClusterState, keyspace: &Keyspace, vnode: Vnode) -> bool {
        let placement = state.ring().placement(vnode);
        let first = Due { placement, at: clock::after(self.behind), pause: self.behind, is_reset: false };
        let due = self.due.entry((keyspace.id, vnode)).or_insert(first);
        let replicas = state.ring().replicas_of(keyspace, vnode);
        // Comparisons with an unfilled heir would fail, and lengthen the pause for a plan that waits.
        let is_unfilled = |node| state.unfilled_since(node, (keyspace.id, vnode)).is_some();
        if due.placement != placement || replicas.nodes.iter().any(|replica| is_unfilled(replica.node)) {
            *due = first;
        }
        let (alive, own) = (self.verifier.cluster.shared.peers.alive(), self.verifier.cluster.node());
        let are_there = replicas.nodes.iter().all(|replica| replica.node == own || alive.contains(&replica.node));
        clock::now() >= due.at && are_there
    }

    async fn tell(&self, keyspace: &Keyspace, vnodes: BTreeMap<Vnode, u64>) {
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
