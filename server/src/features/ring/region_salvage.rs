//! Writes what a lost region has archived, but never sent, into the live tables.
//!
//! The caller asks every surviving node. Each handles the vnodes of which it is the first replica among those nodes,
//! because only a replica knows which writes it lacks. The core's [`Unsent`] selects them.

mod reused_columns;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::Code;
use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::restore::salvage::Salvage;
use trefoil_backup::restore::unsent::{Held, Unsent};
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::{SalvageObstacle, TableView};
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::NodeState;
use trefoil_model::codec::mutation::decode_mutation;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_s3::Class;
use trefoil_s3::repository::Repository;
use trefoil_storage::received::{ReceivedSet, Slice};

use self::reused_columns::ReusedColumns;
use crate::archive::errors::failed;
use crate::coordinate::{BlockingLane, Shared};
use crate::features::restore::job::outage::quorum_level;
use crate::features::restore::session::{Progress, Updates, core_error};

/// Salvages that run at once on a node; others wait. Each holds one log chunk.
static RUNNING: Semaphore = Semaphore::const_new(1);

/// Writes that are in flight at once, at most, and their bytes.
const ROUND_WRITES_MAX: usize = 256;
const ROUND_BYTES_MAX: usize = 2 << 20;

/// How long a write is retried.
const RETRY_MAX: Duration = Duration::from_secs(60);

type Session = crate::features::restore::session::Session<v1::RegionSalvageProgress>;

impl Progress for v1::RegionSalvageProgress {
    const JOB: &str = "region-salvage";

    /// A late write is harmless, so the caller is never asked.
    fn question() -> Self {
        Self::default()
    }

    fn retrying(cause: String) -> Self {
        Self { retrying: cause, ..Self::default() }
    }
}

/// A salvage that the caller may run.
pub(crate) struct Order {
    pub(crate) request: v1::RegionSalvageRequest,
    pub(crate) repository: Repository,
    /// The time up to which a quorum of the region has archived its logs.
    pub(crate) complete_through: Option<Stamp>,
}

struct Write {
    mutation: Bytes,
    logged_at: Stamp,
    level: Consistency,
}

struct Job<'a> {
    order: &'a Order,
    session: &'a Session,
    runtime: Handle,
    unsent: Unsent,
    survivors: RequiredRegions,
    reused: ReusedColumns,
    /// How many writes were left out, by the description of their table and of the reason.
    left_out: BTreeMap<String, u64>,
}

/// The nodes of a region that may have a log. A recovery of the metadata declares them down, and they still count.
pub(crate) fn lost_nodes(state: &ClusterState, region: &str) -> Vec<NodeId> {
    let nodes = state.ring().nodes().filter(|node| node.zone.region == region);
    nodes.filter(|node| !matches!(node.state, NodeState::Joining | NodeState::Gone)).map(|node| node.id).collect()
}

/// Starts the work on a thread of its own. It ends when the receiver is dropped.
pub(crate) async fn start(order: Order, lane: BlockingLane) -> Result<Updates<v1::RegionSalvageProgress>, v1::Error> {
    let runtime = Handle::current();
    Session::start(&RUNNING, lane, None, move |session| run(&order, session, runtime)).await
}

fn run(order: &Order, session: &Session, runtime: Handle) -> Result<(), v1::Error> {
    let state = session.lane.shared().cluster.load_full();
    let region = &order.request.region;
    let held = own_vnodes(session.lane.shared(), &state, &order.request)?;
    let others = state.ring().region_names().filter(|name| name != region).map(str::to_owned);
    let unsent = Unsent::new(state.ring().vnode_bits(), held);
    let survivors = RequiredRegions::only(others);
    let mut job =
        Job { order, session, runtime, unsent, survivors, reused: ReusedColumns::default(), left_out: BTreeMap::new() };

    // The headers of all logs come first, because any of them may record a change of the columns.
    let mut logs = Vec::new();
    for node in lost_nodes(&state, region) {
        let Some(last) = job.wait(order.repository.last_chunk(node, 0))?.map_err(failed)? else { continue };
        logs.push((node, job.chunks_of(node, last)?));
    }
    if logs.is_empty() {
        let text = format!("the bucket has no commit log of region {region}");
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
    }

    for (node, numbers) in logs {
        numbers.into_iter().try_for_each(|number| job.replay(node, number))?;
    }

    let warnings = job.left_out.iter().map(|(what, count)| format!("left out {count} of the writes to {what}"));
    session.send(v1::RegionSalvageProgress { warnings: warnings.collect(), ..Default::default() })?;

    let complete_through_us = order.complete_through.map(|at| at.0);
    session.send(v1::RegionSalvageProgress { complete_through_us, is_complete: true, ..Default::default() })
}

/// This node's mutation IDs and watermarks in the vnodes that it handles. Fails if no node handles a vnode that has a
/// surviving replica.
fn own_vnodes(
    shared: &Shared,
    state: &ClusterState,
    request: &v1::RegionSalvageRequest,
) -> Result<BTreeMap<Slice, Held>, v1::Error> {
    let ring = state.ring();
    let store = shared.replica.store();
    let withdrawn = store.withdrawn();
    let survives = |node: &NodeId| ring.node(*node).is_some_and(|node| node.zone.region != request.region);

    let mut held = BTreeMap::new();
    for keyspace in state.schema().keyspaces() {
        for vnode in ring.vnodes() {
            let replicas = ring.replicas_of(keyspace, vnode).nodes;
            let survivors: Vec<NodeId> = replicas.iter().map(|replica| replica.node).filter(survives).collect();
            if survivors.is_empty() || survivors.len() == replicas.len() {
                continue;
            }

            let Some(first) = survivors.iter().find(|node| request.nodes.contains(&node.0)) else {
                let text = format!("keyspace {} has vnodes without a live replica; start its nodes", keyspace.name);
                return Err(v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied));
            };
            if *first == shared.identity.node {
                let slice = (keyspace.id, vnode);
                // A replacement has no reconciled watermark yet, but its sources had every write that they purged past.
                let reconciled = {
                    let exchange = shared.replication.exchange.lock();
                    exchange.reconciled(slice).max(exchange.purged(slice))
                };
                let is_lost = withdrawn.contains_key(&slice);
                let names = if is_lost { ReceivedSet::default() } else { store.received_of(slice) };
                held.insert(slice, Held { reconciled, names });
            }
        }
    }
    Ok(held)
}

impl Job<'_> {
    fn wait<T>(&self, request: impl Future<Output = T>) -> Result<T, v1::Error> {
        self.runtime.block_on(self.session.unless_abandoned(async { Ok(request.await) }))
    }

    /// Reports a chunk that is missing or damaged. The logs of the other replicas usually have its writes.
    fn skip(&self, error: trefoil_s3::Error) -> Result<(), v1::Error> {
        if !matches!(error.class, Class::NotFound | Class::Damaged) {
            return Err(failed(error));
        }
        let warning = format!("writes that only this log chunk has are lost: {error}");
        self.session.send(v1::RegionSalvageProgress { warnings: vec![warning], ..Default::default() })
    }

    /// The numbers of a log's chunks up to `last` that may have missing writes, ascending.
    fn chunks_of(&mut self, node: NodeId, last: u64) -> Result<Vec<u64>, v1::Error> {
        let Some(since) = self.unsent.since() else { return Ok(Vec::new()) };
        let repository = &self.order.repository;
        let present = self.session.lane.shared().cluster.load_full();
        let mut next = last;

        let mut numbers = Vec::new();
        while next > 0 {
            match self.wait(repository.head(node, next))? {
                Ok(head) if Salvage::precedes(&head, since) => break,
                Ok(head) => {
                    self.reused.observe(&head, &present).map_err(core_error)?;
                    numbers.extend(self.unsent.concerns(&head).then_some(next));
                }
                Err(error) if error.is_not_found() => {
                    self.skip(error)?;
                    // A prune may have removed all earlier ones.
                    let stored = self.wait(repository.chunks(node, 1))?.map_err(failed)?;
                    next = stored.into_iter().rfind(|number| *number < next).unwrap_or(0);
                    continue;
                }
                Err(error) => self.skip(error)?,
            }
            next -= 1;
        }

        numbers.reverse();
        Ok(numbers)
    }

    fn replay(&mut self, node: NodeId, number: u64) -> Result<(), v1::Error> {
        let chunk = match self.wait(self.order.repository.chunk(node, number))? {
            Ok(chunk) => chunk,
            Err(error) => return self.skip(error),
        };
        let mut missing = Vec::new();
        let read = chunk.for_each(|logged| {
            let mutations = self.unsent.take(&logged.record)?;
            missing.extend(mutations.into_iter().map(|mutation| (mutation, logged.record.stamp())));
            Ok(())
        });
        read.map_err(core_error)?;

        let mut round = Vec::new();
        let mut bytes = 0;
        for (mutation, logged_at) in missing {
            let Some(level) = self.level_of(&mutation, logged_at)? else { continue };
            bytes += mutation.len();
            round.push(Write { mutation, logged_at, level });
            if round.len() >= ROUND_WRITES_MAX || bytes >= ROUND_BYTES_MAX {
                self.write(&std::mem::take(&mut round))?;
                bytes = 0;
            }
        }
        self.write(&round)
    }

    /// The level at which to write a mutation. `None` if its table was dropped, truncated or rewound, or exists only in
    /// the lost region; also if the mutation must be left out, which is counted.
    fn level_of(&mut self, encoded: &Bytes, logged_at: Stamp) -> Result<Option<Consistency>, v1::Error> {
        let shared = self.session.lane.shared();
        let state = shared.cluster.load_full();
        let mutation = decode_mutation(encoded.clone()).map_err(core_error)?;
        let Some(view) = TableView::of(&state, mutation.table) else {
            if !state.is_dropped(mutation.table) {
                let what = format!("table {}, which only the lost region knew", mutation.table);
                *self.left_out.entry(what).or_default() += 1;
            }
            return Ok(None);
        };
        if view.keyspace.replication.keys().eq([&self.order.request.region]) {
            return Ok(None);
        }

        let slice = (view.keyspace.id, state.ring().vnode_bits().vnode(mutation.key.token()));
        let purged = shared.replication.exchange.lock().purged(slice);
        let reason = match SalvageObstacle::of(&view, encoded.clone(), logged_at, purged).map_err(core_error)? {
            None if !self.reused.are_written_by(&mutation).map_err(core_error)? => {
                return Ok(Some(quorum_level(shared, &view, &mutation.key, &self.survivors)));
            }
            None | Some(SalvageObstacle::UnknownColumn) => "they have columns that only the lost region knew",
            Some(SalvageObstacle::TooLate) => "they are older than purged deletions; repeat any revert that made them",
        };
        *self.left_out.entry(format!("{}, because {reason}", view.name())).or_default() += 1;
        Ok(None)
    }

    fn write(&self, round: &[Write]) -> Result<(), v1::Error> {
        let lane = &self.session.lane;
        let begin = |write: &Write| lane.salvage(write.mutation.clone(), write.logged_at, write.level);
        let begun: Vec<_> = round.iter().map(begin).collect();
        let failures: Vec<&Write> =
            round.iter().zip(begun).filter_map(|(it, sent)| sent.wait().err().map(|_| it)).collect();
        self.session.side_by_side(&failures, |write| self.session.retrying(RETRY_MAX, || begin(write).wait()))?;

        // Once purging has resumed, a coordinator drops the writes that might revive deleted data.
        let region = &self.order.request.region;
        if lane.shared().cluster.load().ring().region(region).is_none() {
            let text = format!("region {region} was removed during the salvage; some of its writes may be missing");
            return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::Unknown));
        }
        self.session.send(v1::RegionSalvageProgress { writes: round.len() as u64, ..Default::default() })
    }
}
