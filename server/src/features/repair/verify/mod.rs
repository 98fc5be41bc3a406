//! Checks whether all replicas of a table hold the same data, by dry runs of the audit.

mod after_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use tonic::Status;
use trefoil_cluster::repair::outcome::{AuditTask, Finding, NamedPartition, Unproven};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Table, Vnode};
use trefoil_proto::convert::value;
use trefoil_proto::v1;
use trefoil_proto::v1::ValueForm;
use trefoil_storage::store::digest::PartitionDigest;

use crate::cluster::Cluster;
use crate::features::repair::audit::Auditor;

pub(crate) use after_loss::compare_lost;

/// A batch has at most this fraction of all vnodes, so that there is progress to report.
const BATCHES_MIN: usize = 8;

/// The number of batches that are compared at once.
const AT_ONCE: usize = 4;

/// The number of differing partitions that are listed if the request sets no limit.
const NAMED_DEFAULT: u32 = 100;

/// The maximum number of differing partitions of one batch that are kept in memory. Further ones are only counted.
const NAMED_MAX: usize = 10_000;

/// Compares replicas.
pub(crate) struct Verifier {
    cluster: Arc<Cluster>,
    auditor: Arc<Auditor>,
}

/// A table that is being compared.
struct Verified {
    verifier: Arc<Verifier>,
    state: Arc<ClusterState>,
    keyspace: Arc<Keyspace>,
    table: Arc<Table>,
}

/// The result for one vnode.
struct Found {
    partitions: u64,
    differing: u64,
    /// The first of the differing partitions.
    named: Vec<NamedPartition>,
    /// The replicas that could not be compared completely, and why.
    missing: Vec<(NodeId, String)>,
}

impl Verifier {
    pub(crate) fn new(cluster: Arc<Cluster>, auditor: Arc<Auditor>) -> Verifier {
        Verifier { cluster, auditor }
    }

    /// Compares all replicas of a table, with one message per vnode.
    pub(crate) fn verify(
        self: &Arc<Self>,
        keyspace: Arc<Keyspace>,
        table: Arc<Table>,
        name_at_most: u32,
    ) -> impl Stream<Item = Result<v1::VerifyProgress, Status>> + Send + use<> {
        let state = self.cluster.state();
        let vnodes = state.ring().vnode_bits().count();
        let batches = batches(&state, &keyspace, (0..vnodes).map(Vnode), (vnodes as usize).div_ceil(BATCHES_MIN));
        let mut progress = Progress {
            table: table.clone(),
            left_to_name: if name_at_most == 0 { NAMED_DEFAULT } else { name_at_most } as usize,
            totals: v1::VerifyProgress { vnodes, ..v1::VerifyProgress::default() },
            missing: BTreeSet::new(),
        };

        let verified = Arc::new(Verified { verifier: self.clone(), state, keyspace, table });
        let compared = stream::iter(batches).map(move |batch| {
            let verified = verified.clone();
            async move { stream::iter(verified.compare(batch).await) }
        });
        compared.buffer_unordered(AT_ONCE).flatten().map(move |found| progress.next(found))
    }

    /// The vnodes of a batch in which the replicas are not proven to hold the same data in every table of the keyspace,
    /// each with the reason if there is one. Differences are healed.
    async fn unproven_vnodes(
        &self,
        state: &ClusterState,
        keyspace: &Keyspace,
        batch: &[Vnode],
    ) -> BTreeMap<Vnode, Option<Unproven>> {
        let tables: Vec<Arc<Table>> = state.schema().tables_in(keyspace).cloned().collect();
        if tables.iter().any(|table| state.loads().restore_of(table.id).is_some()) {
            return batch.iter().map(|vnode| (*vnode, Some(Unproven::Restoring))).collect_map();
        }

        let task = AuditTask { heal: true, ..dry_run(keyspace, &tables, batch.to_vec()) };
        let findings = self.auditor.audit(task, 0).await.findings.into_iter().filter(|finding| !finding.is_proven());
        findings.map(|finding| (finding.vnode, finding.unproven)).collect_map()
    }
}

/// Groups vnodes by their replicas into batches of at most `size`.
fn batches(
    state: &ClusterState,
    keyspace: &Keyspace,
    vnodes: impl Iterator<Item = Vnode>,
    size: usize,
) -> Vec<Vec<Vnode>> {
    let mut groups: BTreeMap<BTreeSet<NodeId>, Vec<Vnode>> = BTreeMap::new();
    for vnode in vnodes {
        let replicas = state.compared_replicas(keyspace, vnode);
        groups.entry(replicas.nodes.iter().map(|replica| replica.node).collect()).or_default().push(vnode);
    }
    groups.values().flat_map(|group| group.chunks(size.max(1))).map(<[Vnode]>::to_vec).collect()
}

fn dry_run(keyspace: &Keyspace, tables: &[Arc<Table>], vnodes: Vec<Vnode>) -> AuditTask {
    let tables = tables.iter().map(|table| table.id).collect();
    AuditTask { keyspace: keyspace.id, vnodes, tables, regions: Vec::new(), heal: false }
}

impl Verified {
    async fn compare(&self, batch: Vec<Vnode>) -> Vec<Found> {
        let task = dry_run(&self.keyspace, std::slice::from_ref(&self.table), batch);
        let outcome = self.verifier.auditor.audit(task, NAMED_MAX).await;

        let mut named: BTreeMap<Vnode, Vec<NamedPartition>> = BTreeMap::new();
        for partition in outcome.named {
            named.entry(self.state.ring().vnode_bits().vnode(partition.key.token())).or_default().push(partition);
        }

        let found = |finding: Finding| {
            let mut missing = Vec::from_iter(outcome.absent.clone());
            missing.extend(match finding.unproven {
                None | Some(Unproven::MaybeDeleted | Unproven::Conflict) => None,
                Some(Unproven::Replica { node, reason }) => Some((node, reason)),
                Some(other) => Some((self.verifier.cluster.node(), other.to_string())),
            });
            let named = named.remove(&finding.vnode).unwrap_or_default();
            Found { partitions: finding.partitions, differing: finding.differing_partitions, named, missing }
        };
        outcome.findings.into_iter().map(found).collect()
    }
}

/// Turns the result of each vnode into the next message for the client.
struct Progress {
    table: Arc<Table>,
    left_to_name: usize,
    totals: v1::VerifyProgress,
    /// The nodes that were reported as not compared.
    missing: BTreeSet<NodeId>,
}

impl Progress {
    fn next(&mut self, found: Found) -> Result<v1::VerifyProgress, Status> {
        self.totals.vnodes_done += 1;
        self.totals.partitions += found.partitions;
        self.totals.differing_partitions += found.differing;
        self.totals.vnodes_not_compared += u32::from(!found.missing.is_empty());

        let mut progress = self.totals.clone();
        for partition in found.named.iter().take(self.left_to_name) {
            progress.differing.push(self.message(partition)?);
        }
        self.left_to_name -= progress.differing.len();

        let missing = found.missing.into_iter().filter(|(node, _)| self.missing.insert(*node));
        progress.not_compared = missing.map(|(node, reason)| v1::NotCompared { node: node.0, reason }).collect();
        Ok(progress)
    }

    fn message(&self, partition: &NamedPartition) -> Result<v1::DifferingPartition, Status> {
        let held = |(node, held): &(NodeId, Option<PartitionDigest>)| v1::PartitionHeld {
            node: node.0,
            digest: held.as_ref().map(|held| bytes::Bytes::copy_from_slice(&held.digest)).unwrap_or_default(),
            rows: held.as_ref().map_or(0, |held| held.rows),
        };

        let components = partition.key.decode(self.table.partition_types());
        let components = components.map_err(|error| Status::data_loss(error.to_string()))?;
        let typed = components.into_iter().zip(self.table.partition_key());
        let key = typed.map(|(bytes, column)| value::from_bytes(bytes, &column.ty, ValueForm::Typed)).collect();
        Ok(v1::DifferingPartition { key, held: partition.held.iter().map(held).collect() })
    }
}
