//! The reconcile mode: proves by mutation IDs that every replica has every write acknowledged before the job's start.
//!
//! Such a write is in the received set of at least one replica. So each replica syncs its commit log, copies its own
//! sets, and waits until the regular replication reports of all other replicas cover that copy ([`Confirmation`]).
//! Once all replicas of a vnode have confirmed this, each holds the union of the copies.
//!
//! An old report is harmless, because a set only grows under one placement version. The driver's calls carry no IDs.

use std::collections::BTreeMap;
use std::ops::Deref;

use trefoil_meta::metadata::{ClusterState, RepairCounts, RepairJob};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Instant, KeyspaceId, NodeId, TableId};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use trefoil_storage::received::{ReceivedSet, Slice};

use super::tally::Tally;
use super::{Answer, CALL_US_MAX, DOWN, Gap, Request, SECOND_US, View, VnodeSet, patience_us, plan};

const REBUILT: &str = "a replica lost data and was rebuilt, so mutation IDs prove nothing; run `trefoil repair start \
                       --mode audit`";
const RESTORING: &str = "the table is being restored, and restored rows have no mutation IDs; when `trefoil restore \
                         status` shows the end, run `trefoil repair start --mode audit`";
const NO_REPLICA: &str = "the keyspace has no replica in the job's regions";
const BACKDATED: &str = "the replicas have not been merged since backdated writes; when `trefoil status` no longer \
                         lists the table as suspended, run the job again";

/// One vnode that a replica is still waiting for.
#[derive(Debug)]
struct Unconfirmed {
    slice: Slice,
    placement: u64,
    held: ReportedState,
    /// The replicas that are not known to have `held`.
    replicas: Vec<NodeId>,
}

/// A replica's side of one reconcile job.
#[derive(Debug)]
pub struct Confirmation {
    job: u64,
    placement_sum: u64,
    unconfirmed: Vec<Unconfirmed>,
}

impl Confirmation {
    /// Copies the sets of node `own`. `received` must include every write that the node has acknowledged so far.
    pub fn new(
        state: &ClusterState,
        job: &RepairJob,
        own: NodeId,
        received: impl Fn(Slice) -> ReceivedSet,
    ) -> Confirmation {
        let mut unconfirmed = Vec::new();
        for (keyspace, _) in plan::keyspaces(state, job) {
            let sets = plan::replica_sets(state, job, keyspace);
            for (replicas, vnodes) in sets.iter().filter(|(replicas, _)| replicas.contains(&own)) {
                unconfirmed.extend(vnodes.iter().map(|vnode| Unconfirmed {
                    slice: (keyspace.id, vnode),
                    placement: state.ring().placement(vnode),
                    held: ReportedState::new(received((keyspace.id, vnode)), IncarnationWatermarks::default()),
                    replicas: replicas.clone(),
                }));
            }
        }
        Confirmation { job: job.id, placement_sum: state.placement_sum(), unconfirmed }
    }

    /// Whether this copy serves a job under the current placements.
    pub fn is_for(&self, state: &ClusterState, job: &RepairJob) -> bool {
        self.job == job.id && self.placement_sum == state.placement_sum()
    }

    /// Compares the copy with the latest reports, and returns whether all of it is confirmed. `exchange` is called
    /// once per vnode, so that it can hold a lock briefly.
    pub fn check<E: Deref<Target = Exchange>>(&mut self, exchange: impl Fn() -> E) -> bool {
        self.unconfirmed.retain_mut(|Unconfirmed { slice, placement, held, replicas }| {
            let exchange = exchange();
            replicas.retain(|node| !exchange.confirms(*slice, *placement, *node, held));
            !replicas.is_empty()
        });
        self.unconfirmed.is_empty()
    }

    /// The answer to the driver.
    pub fn answer(&self) -> Answer {
        let mut lacking: BTreeMap<(KeyspaceId, NodeId), VnodeSet> = BTreeMap::new();
        for Unconfirmed { slice: (keyspace, vnode), replicas, .. } in &self.unconfirmed {
            for node in replicas {
                lacking.entry((*keyspace, *node)).or_default().insert(*vnode);
            }
        }

        let gap = |((keyspace, node), vnodes): ((KeyspaceId, NodeId), VnodeSet)| {
            let reason = format!("node {} has not reported every write; see `trefoil status --replication`", node.0);
            Gap { keyspace, vnodes, reason, is_final: false }
        };
        Answer::Reconciled { placement_sum: self.placement_sum, gaps: lacking.into_iter().map(gap).collect() }
    }
}

/// The driver's view of one replica.
#[derive(Debug, Default)]
struct Replica {
    /// The vnodes in each keyspace that the replica has not confirmed.
    unconfirmed: BTreeMap<KeyspaceId, VnodeSet>,
    /// The gaps in the replica's latest answer, with their reasons.
    gaps: Vec<Gap>,
    /// The reason why the replica does not answer.
    error: Option<String>,
    has_answered: bool,
    asked_at: Option<Instant>,
    not_before: Instant,
}

/// The driver's side of one reconcile job.
#[derive(Debug, Default)]
pub(super) struct Reconcile {
    planned_for: Option<u64>,
    replicas: BTreeMap<NodeId, Replica>,
    /// The vnodes whose IDs proved nothing when the job was planned.
    rebuilt: BTreeMap<KeyspaceId, VnodeSet>,
    /// The vnodes without a replica in the job's regions. No node can confirm them.
    elsewhere: BTreeMap<KeyspaceId, VnodeSet>,
    progressed_at: Instant,
    /// Encoded bytes of the calls and answers, by sending and receiving region.
    links: BTreeMap<(String, String), u64>,
}

impl Reconcile {
    /// The calls to make now.
    pub(super) fn step(&mut self, view: &View, job: &RepairJob) -> Vec<(NodeId, Request)> {
        if self.planned_for != Some(view.state.placement_sum()) {
            self.plan(view, job);
        }
        let is_running = view.state.repairs().is_running(job);
        if !is_running {
            self.progressed_at = view.now;
        }

        let mut calls = Vec::new();
        for (node, replica) in &mut self.replicas {
            replica.unconfirmed.retain(|id, vnodes| !vnodes.is_empty() && view.state.schema().keyspace(*id).is_some());
            if replica.unconfirmed.is_empty() || !is_running {
                replica.asked_at = None;
            } else if !view.alive.contains(node) {
                (replica.asked_at, replica.error) = (None, Some(format!("node {} {DOWN}", node.0)));
            } else if replica.asked_at.take_if(|at| view.now.since_us(*at) >= CALL_US_MAX).is_some() {
                replica.error = Some(format!("node {} does not answer", node.0));
            } else if replica.asked_at.is_none() && replica.not_before <= view.now {
                replica.asked_at = Some(view.now);
                calls.push((*node, Request::Reconcile));
            }
        }
        calls
    }

    fn plan(&mut self, view: &View, job: &RepairJob) {
        let planned_for = Some(view.state.placement_sum());
        let links = std::mem::take(&mut self.links);
        *self = Reconcile { planned_for, progressed_at: view.now, links, ..Reconcile::default() };

        for (keyspace, _) in plan::keyspaces(view.state, job) {
            let all = plan::all_vnodes(view.state);
            let rebuilt: VnodeSet =
                all.iter().filter(|vnode| !view.state.ids_imply_data((keyspace.id, *vnode))).collect();
            for (replicas, vnodes) in plan::replica_sets(view.state, job, keyspace) {
                if replicas.is_empty() {
                    self.elsewhere.insert(keyspace.id, vnodes.clone());
                }
                for node in replicas {
                    let unconfirmed = &mut self.replicas.entry(node).or_default().unconfirmed;
                    unconfirmed.entry(keyspace.id).or_default().add(&vnodes.without(&rebuilt));
                }
            }
            self.rebuilt.insert(keyspace.id, rebuilt);
        }
    }

    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.asked_at.is_some())
    }

    pub(super) fn on_answer(&mut self, view: &View, node: NodeId, answer: Result<Answer, String>) {
        self.count(view, (node, view.own), answer.as_ref().map_or(0, |answer| answer.to_wire().len()));
        let Some(replica) = self.replicas.get_mut(&node).filter(|replica| replica.asked_at.is_some()) else { return };
        (replica.asked_at, replica.not_before) = (None, view.now.plus_us(SECOND_US));

        match answer {
            Ok(Answer::Reconciled { placement_sum, gaps }) if Some(placement_sum) == self.planned_for => {
                for (keyspace, unconfirmed) in &mut replica.unconfirmed {
                    let mut confirmed = unconfirmed.clone();
                    for gap in gaps.iter().filter(|gap| gap.keyspace == *keyspace) {
                        confirmed.remove(&gap.vnodes);
                    }
                    unconfirmed.remove(&confirmed);
                    if !confirmed.is_empty() {
                        self.progressed_at = view.now;
                    }
                }
                (replica.gaps, replica.error, replica.has_answered) = (gaps, None, true);
            }
            Ok(_) => replica.error = Some(format!("node {} has other placement versions than the driver", node.0)),
            Err(reason) => replica.error = Some(reason),
        }
    }

    /// Counts a message if it goes from one region to another.
    pub(super) fn count(&mut self, view: &View, (from, to): (NodeId, NodeId), bytes: usize) {
        let region = |node| view.state.ring().node(node).map(|node| node.zone.region.clone());
        if let Some(link) = region(from).zip(region(to)).filter(|(from, to)| from != to) {
            *self.links.entry(link).or_default() += bytes as u64;
        }
    }

    /// Whether all replicas have confirmed everything, or each has had its turn and none has progressed for too long.
    pub(super) fn is_finished(&self, view: &View, job: &RepairJob) -> bool {
        let is_stalled = view.now.since_us(self.progressed_at) >= patience_us(job);
        let is_given_up = |replica: &Replica| is_stalled && (replica.has_answered || replica.error.is_some());
        self.replicas.values().all(|replica| replica.unconfirmed.is_empty() || is_given_up(replica))
    }

    pub(super) fn tally(&self, view: &View, job: &RepairJob) -> Tally {
        let mut tally = Tally::default();
        let all = plan::all_vnodes(view.state);
        for (keyspace, tables) in plan::keyspaces(view.state, job) {
            let (unchecked, reasons) = self.unchecked(keyspace.id);
            let mut provable = Vec::new();
            for table in tables {
                let Some(reason) = obstacle(view.state, table) else {
                    provable.push((table, unchecked.clone(), RepairCounts::default()));
                    continue;
                };
                let reasons = BTreeMap::from([(reason.to_owned(), all.clone())]);
                tally.add_keyspace(view.state, keyspace, &[(table, all.clone(), RepairCounts::default())], reasons);
            }
            tally.add_keyspace(view.state, keyspace, &provable, reasons);
        }
        tally.summary.links = self.links.clone();
        tally
    }

    /// The unproven vnodes of a keyspace, and the known reasons. A vnode is listed under its first reason.
    fn unchecked(&self, keyspace: KeyspaceId) -> (VnodeSet, BTreeMap<String, VnodeSet>) {
        let mut unchecked = self.rebuilt.get(&keyspace).cloned().unwrap_or_default();
        let mut causes = vec![(REBUILT, unchecked.clone())];
        if let Some(elsewhere) = self.elsewhere.get(&keyspace) {
            unchecked.add(elsewhere);
            causes.insert(0, (NO_REPLICA, elsewhere.clone()));
        }

        let mut gaps = Vec::new();
        for replica in self.replicas.values() {
            let Some(unconfirmed) = replica.unconfirmed.get(&keyspace) else { continue };
            unchecked.add(unconfirmed);
            causes.extend(replica.error.as_deref().map(|error| (error, unconfirmed.clone())));
            let own = replica.gaps.iter().filter(|gap| gap.keyspace == keyspace);
            gaps.extend(own.map(|gap| (gap.reason.as_str(), gap.vnodes.intersection(unconfirmed))));
        }

        let mut reasons = BTreeMap::<String, VnodeSet>::new();
        let mut explained = VnodeSet::default();
        for (reason, vnodes) in causes.into_iter().chain(gaps) {
            reasons.entry(reason.to_owned()).or_default().add(&vnodes.without(&explained));
            explained.add(&vnodes);
        }
        (unchecked, reasons)
    }
}

/// Why mutation IDs say nothing about a table at present.
fn obstacle(state: &ClusterState, table: TableId) -> Option<&'static str> {
    if !state.loads().is_settled(table) {
        return Some(RESTORING);
    }
    state.suspensions().suspended(table).map(|_| BACKDATED)
}
