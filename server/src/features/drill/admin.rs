//! Restore drills: passes a request to every node with data, and combines their results for each table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::ColdSort;
use trefoil_model::{KeyspaceId, NodeId, TableId};
use trefoil_proto::convert::schema::table_id_to_model;
use trefoil_proto::v1;
use trefoil_proto::v1::drill_call::Action;
use uuid::Uuid;

use crate::admin::fan_out::ask_each;
use crate::admin::names::{data_members, table_name};
use crate::cluster::Cluster;
use crate::features::backup::admin::{BackupAdmin, refused, scope_named, with_bucket_timeout};
use crate::features::drill::job::Drills;
use crate::runtime::erased::spawn_blocking;

/// How long a node may take to plan, start or report a drill. None of these reads a file.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Plans and starts restore drills, and reports their results.
pub(crate) struct DrillAdmin {
    cluster: Arc<Cluster>,
    backups: Arc<BackupAdmin>,
    drills: Arc<Drills>,
}

impl DrillAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, backups: Arc<BackupAdmin>, drills: Arc<Drills>) -> DrillAdmin {
        DrillAdmin { cluster, backups, drills }
    }

    pub(crate) async fn plan_drill(&self, request: v1::DrillRequest) -> Result<v1::DrillReport, Status> {
        let backup = self.backup_to_drill(&request).await?;
        Ok(v1::DrillReport { backup, ..self.ask_drills(Action::Plan(request), Bytes::new()).await })
    }

    pub(crate) async fn start_drill(&self, request: v1::DrillRequest) -> Result<v1::DrillReport, Status> {
        let backup = self.backup_to_drill(&request).await?;
        let drill = Bytes::copy_from_slice(Uuid::new_v4().as_bytes());
        let report = self.ask_drills(Action::Start(request), drill.clone()).await;
        Ok(v1::DrillReport { backup, drill, ..report })
    }

    pub(crate) async fn drill_status(&self, request: v1::DrillStatusRequest) -> Result<v1::DrillReport, Status> {
        if !request.drill.is_empty() {
            drill_id(&request.drill)?;
        }
        Ok(self.ask_drills(Action::Status(request), Bytes::new()).await)
    }

    /// Checks a request, and returns the ID of the newest full backup or checkpoint.
    async fn backup_to_drill(&self, request: &v1::DrillRequest) -> Result<Bytes, Status> {
        scope_named(&self.cluster.state(), &request.keyspace, request.table.as_ref())?;

        let index = with_bucket_timeout(self.backups.archive()?.index()).await.map_err(refused)?;
        let newest = index.entries.iter().rev().find(|entry| entry.is_full_or_checkpoint());
        let none = || Status::failed_precondition("there is no full backup to drill; run `trefoil backup create`");
        Ok(Bytes::copy_from_slice(newest.ok_or_else(none)?.backup.as_bytes()))
    }

    async fn ask_drills(&self, action: Action, drill: Bytes) -> v1::DrillReport {
        let state = self.cluster.state();
        let call = v1::DrillCall { action: Some(action), drill };
        let nodes: Vec<NodeId> = data_members(&state).map(|node| node.id).collect();
        let of = |node: NodeId, answer: Result<v1::NodeDrill, String>| match answer {
            Ok(answer) => v1::NodeDrill { node: node.0, ..answer },
            Err(error) => v1::NodeDrill { node: node.0, error, ..v1::NodeDrill::default() },
        };

        let outer = v1::BackupCall { drill: call.encode_to_vec().into(), ..v1::BackupCall::default() };
        let own = || self.own_drill(call.clone()).boxed();
        combine(&state, ask_each(&self.cluster, &nodes, (v1::CallKind::Backup, &outer, CALL_TIMEOUT), own, of).await)
    }

    /// Answers another node's [`v1::DrillCall`].
    pub(crate) async fn answer_drill(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::DrillCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_drill(call).await?.encode_to_vec().into())
    }

    async fn own_drill(&self, call: v1::DrillCall) -> Result<v1::NodeDrill, Status> {
        let drills = self.drills.clone();
        let state = self.cluster.state();
        let answer = move || -> Result<v1::NodeDrill, Status> {
            let scope = |request: &v1::DrillRequest| scope_named(&state, &request.keyspace, request.table.as_ref());
            let answer = match &call.action {
                Some(Action::Plan(request)) => drills.planned(scope(request)?),
                Some(Action::Start(request)) => {
                    drills.start(drill_id(&call.drill)?, scope(request)?).map(|()| v1::NodeDrill::default())
                }
                Some(Action::Status(request)) => drills.status(request),
                None => return Err(Status::failed_precondition("the drill call has no action")),
            };
            answer.map_err(|error| Status::failed_precondition(error.to_string()))
        };
        spawn_blocking(answer).await.map_err(|error| Status::internal(error.to_string()))?
    }
}

fn drill_id(bytes: &[u8]) -> Result<Uuid, Status> {
    let invalid = |_| v1::Error::invalid(v1::InvalidDetail::new("a drill ID must have 16 bytes")).into_status();
    Uuid::from_slice(bytes).map_err(invalid)
}

/// Moves the nodes' tables into one list, without those that were dropped.
fn combine(state: &ClusterState, mut nodes: Vec<v1::NodeDrill>) -> v1::DrillReport {
    let mut by_id: BTreeMap<TableId, v1::TableDrill> = BTreeMap::new();
    let mut proofs: BTreeMap<(TableId, NodeId), i64> = BTreeMap::new();
    for node in &mut nodes {
        for one in std::mem::take(&mut node.tables) {
            let Ok(id) = table_id_to_model(&one.id) else { continue };
            proofs.extend(one.proven_at_us.map(|at_us| ((id, NodeId(node.node)), at_us)));
            add(by_id.entry(id).or_default(), node.node, one);
        }
    }

    let answered: BTreeSet<NodeId> = nodes.iter().filter(|it| it.error.is_empty()).map(|it| NodeId(it.node)).collect();
    let mut by_keyspace: BTreeMap<KeyspaceId, BTreeSet<NodeId>> = BTreeMap::new();
    let named = by_id.into_iter().filter_map(|(id, all)| {
        let (keyspace, table) = table_name(state, id)?;
        let keyspace_id = state.schema().table(id)?.keyspace;
        let holders = by_keyspace.entry(keyspace_id).or_insert_with(|| holders(state, keyspace_id));
        // Each node proves only its own vnodes, so the oldest proof counts. `None` sorts first.
        let times = holders.intersection(&answered).map(|node| proofs.get(&(id, *node)).copied());
        Some(v1::TableDrill { keyspace, table, proven_at_us: times.min().flatten(), ..all })
    });

    let mut tables: Vec<v1::TableDrill> = named.collect();
    tables.cold_sort_by(|one, other| (&one.keyspace, &one.table).cmp(&(&other.keyspace, &other.table)));
    let estimated_restore_s = nodes.iter().filter_map(|node| node.estimated_restore_s).max();
    v1::DrillReport { nodes, tables, estimated_restore_s, ..v1::DrillReport::default() }
}

/// The replicas of all vnodes of a keyspace.
fn holders(state: &ClusterState, keyspace: KeyspaceId) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    if let Some(keyspace) = state.schema().keyspace(keyspace) {
        for vnode in state.ring().vnodes() {
            nodes.extend(state.ring().replicas_of(keyspace, vnode).nodes.iter().map(|replica| replica.node));
        }
    }
    nodes
}

fn add(all: &mut v1::TableDrill, node: u32, one: v1::TableDrill) {
    if one.verdict > all.verdict {
        all.verdict = one.verdict;
        all.reason = if one.reason.is_empty() { String::new() } else { format!("node {node}: {}", one.reason) };
    }

    all.id = one.id;
    all.overdue |= one.overdue;
    all.rows = all.rows.saturating_add(one.rows);
    all.sample_bytes = all.sample_bytes.saturating_add(one.sample_bytes);
    all.table_bytes = all.table_bytes.saturating_add(one.table_bytes);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_meta::metadata::{BootstrapRecord, Entry, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, TableOptions, Type, VnodeBits};
    use trefoil_proto::convert::schema::table_id;

    use super::*;

    const TABLE: TableId = TableId(Uuid::from_u128(1));

    /// Nodes 1 and 2 hold the table. Node 3 is in another region.
    fn state() -> ClusterState {
        let member = |(region, name): (&str, &str)| Member {
            zone: Zone { region: region.into(), name: name.into() },
            peer_address: format!("{name}:1"),
            client_address: format!("{name}:2"),
        };
        let members = [("eu", "a"), ("eu", "b"), ("us", "c")].map(member).into();
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };
        let replication = [("eu".to_owned(), 2)].into();
        let keyspace = CreateKeyspace { name: "ks".into(), replication, if_not_exists: false };
        let columns = vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }];
        let options = TableOptions::default();
        let table = CreateTable { keyspace: "ks".into(), name: "t".into(), columns, options, if_not_exists: false };
        let entries = [Entry::from(keyspace), Entry::CreateTable { id: TABLE, table }];
        let first = initial_state(&bootstrap, Level::NEWEST).unwrap();
        entries.iter().fold(first, |state, entry| apply(&state, state.epoch(), entry).0)
    }

    #[test]
    fn a_table_is_proven_as_of_the_oldest_proof_of_its_holders() {
        let proven = |times: [Option<i64>; 3]| {
            let answer = |(node, time): (u32, Option<i64>)| {
                let record = v1::TableDrill { id: table_id(TABLE), proven_at_us: time, ..v1::TableDrill::default() };
                v1::NodeDrill { node, tables: Vec::from_iter(time.map(|_| record)), ..v1::NodeDrill::default() }
            };
            combine(&state(), (1..).zip(times).map(answer).collect()).tables[0].proven_at_us
        };
        assert_eq!(proven([Some(9), Some(5), None]), Some(5));
        assert_eq!(proven([Some(5), Some(9), Some(1)]), Some(5), "node 3 no longer holds it");
        assert_eq!(proven([Some(9), None, None]), None, "node 2 has never drilled");
    }
}
