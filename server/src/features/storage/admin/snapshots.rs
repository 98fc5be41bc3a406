//! Snapshot operations, fanned out to the nodes concerned.

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_model::cold::ColdSort;
use trefoil_model::{KeyspaceId, NodeId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::snapshot_call::Call;
use trefoil_storage::snapshot::{Cause, Snapshot, check_name};
use trefoil_storage::store::{SnapshotScope, Store};

use super::StorageAdmin;
use crate::admin::fan_out::{FLUSH_TIMEOUT, ask_each};
use crate::admin::names::{keyspace_named, named_nodes, table_named};
use crate::clock;
use crate::replica::Replica;
use crate::runtime::erased::spawn_blocking;

impl StorageAdmin {
    pub(crate) async fn create_snapshot(
        &self,
        request: v1::CreateSnapshotRequest,
    ) -> Result<v1::SnapshotsResponse, Status> {
        let v1::CreateSnapshotRequest { name, keyspace, table, nodes } = request;
        let state = self.cluster.state();
        let invalid =
            |error: &trefoil_model::Error| v1::Error::invalid(v1::InvalidDetail::from_core(error)).into_status();
        check_name(&name).map_err(|error| invalid(&error))?;
        if !keyspace.is_empty() && table.is_some() {
            let detail = v1::InvalidDetail::new("name a keyspace or a table for the snapshot, not both");
            return Err(v1::Error::invalid(detail).into_status());
        }

        let keyspace = match keyspace.as_str() {
            "" => None,
            name => Some(keyspace_named(&state, name)?),
        };
        let table = table.map(|reference| table_named(&state, &reference)).transpose()?;
        let table = table.map(convert::table_id).unwrap_or_default();

        let make = v1::MakeSnapshot { name, made_at_us: clock::wall_us(), keyspace, table };
        self.snapshots(nodes, Call::Make(make)).await
    }

    pub(crate) async fn list_snapshots(
        &self,
        request: v1::ListSnapshotsRequest,
    ) -> Result<v1::SnapshotsResponse, Status> {
        let nodes = request.nodes;
        self.snapshots(nodes, Call::List(v1::TellSnapshots {})).await
    }

    pub(crate) async fn remove_snapshot(
        &self,
        request: v1::RemoveSnapshotRequest,
    ) -> Result<v1::SnapshotsResponse, Status> {
        let v1::RemoveSnapshotRequest { name, nodes } = request;
        self.snapshots(nodes, Call::Remove(name)).await
    }

    /// Sends `call` to these nodes, or to all if none is named. A node that is not alive is listed with an error.
    async fn snapshots(&self, nodes: Vec<u32>, call: Call) -> Result<v1::SnapshotsResponse, Status> {
        let nodes = named_nodes(&self.cluster, nodes)?;
        Ok(v1::SnapshotsResponse { nodes: self.snapshots_of(&nodes, call).await })
    }

    /// Returns the answer of each of these nodes, in order. A node that is not considered alive is not asked.
    async fn snapshots_of(&self, nodes: &[NodeId], call: Call) -> Vec<v1::NodeSnapshots> {
        let call = v1::SnapshotCall { call: Some(call) };
        let own = || self.own_snapshots(call.clone()).boxed();
        let failed = |error| v1::NodeSnapshots { error, ..v1::NodeSnapshots::default() };
        let of =
            |node: NodeId, answer: Result<_, _>| v1::NodeSnapshots { node: node.0, ..answer.unwrap_or_else(failed) };
        ask_each(&self.cluster, nodes, (v1::CallKind::Snapshot, &call, FLUSH_TIMEOUT), own, of).await
    }

    /// Answers another node, which has sent a [`v1::SnapshotCall`].
    pub(crate) async fn answer_snapshots(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::SnapshotCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_snapshots(call).await?.encode_to_vec().into())
    }

    async fn own_snapshots(&self, call: v1::SnapshotCall) -> Result<v1::NodeSnapshots, Status> {
        let call = call.call.ok_or_else(|| Status::invalid_argument("the snapshot request is empty"))?;
        if let Call::Make(make) = &call {
            self.check_loaded(scope(make)?)?;
        }
        let replica = self.cluster.shared.replica.clone();
        let done = spawn_blocking(move || perform(&replica, call)).await;
        done.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    /// Refuses a snapshot of a table whose restored rows this node has yet to load. A staged table does not count:
    /// its live table still has the data.
    fn check_loaded(&self, scope: SnapshotScope) -> Result<(), Status> {
        let state = self.cluster.state();
        let own = self.cluster.shared.identity.node;
        let mut pending =
            state.schema().tables().filter(|table| !table.is_staged() && !state.loads().may_back_up(own, table.id));
        let missing = pending.find(|table| match scope {
            SnapshotScope::All => true,
            SnapshotScope::Keyspace(id) => table.keyspace == id,
            SnapshotScope::Table(id) => table.id == id,
        });

        let Some(table) = missing else { return Ok(()) };
        let keyspace = state.schema().keyspace(table.keyspace).map_or("", |keyspace| keyspace.name.as_str());
        let text = format!(
            "this node has not loaded restored table {keyspace}.{} yet; see `trefoil restore status`",
            table.name
        );
        Err(Status::failed_precondition(text))
    }
}

fn perform(replica: &Replica, call: Call) -> Result<v1::NodeSnapshots, Status> {
    let store = replica.store();
    let snapshots = match call {
        Call::Make(make) => {
            let made =
                store.snapshotter().create_snapshot(&make.name, scope(&make)?, make.made_at_us).map_err(refused)?;
            vec![snapshot(&made)]
        }
        Call::List(_) => list(store),
        Call::Remove(name) => {
            let before = list(store);
            let removed = store.snapshotter().remove_snapshot(&name).map_err(refused)?;
            before.into_iter().filter(|one| removed.is_some_and(|id| one.id == id.as_bytes()[..])).collect()
        }
    };

    let only_bytes = store.status().snapshot_only_bytes;
    Ok(v1::NodeSnapshots { snapshots, only_bytes, ..v1::NodeSnapshots::default() })
}

fn refused(error: trefoil_model::Error) -> Status {
    Status::failed_precondition(error.to_string())
}

fn scope(make: &v1::MakeSnapshot) -> Result<SnapshotScope, Status> {
    match (make.keyspace, &make.table) {
        (None, table) if table.is_empty() => Ok(SnapshotScope::All),
        (Some(keyspace), table) if table.is_empty() => Ok(SnapshotScope::Keyspace(KeyspaceId(keyspace))),
        (None, table) => {
            let table = convert::table_id_to_model(table);
            table.map(SnapshotScope::Table).map_err(|invalid| v1::Error::invalid(invalid).into_status())
        }
        (Some(_), _) => Err(Status::invalid_argument("name a keyspace or a table, not both")),
    }
}

/// Lists the intact snapshots, oldest first, and then the damaged ones.
fn list(store: &Store) -> Vec<v1::Snapshot> {
    let list = store.snapshots();
    let mut all: Vec<v1::Snapshot> = list.whole.values().map(|whole| snapshot(whole)).collect();
    all.cold_sort_by_key(|snapshot| snapshot.made_at_us);
    all.extend(list.damaged.iter().map(|damaged| v1::Snapshot {
        id: Bytes::copy_from_slice(damaged.id.as_bytes()),
        damage: damaged.error.to_string(),
        ..v1::Snapshot::default()
    }));
    all
}

fn snapshot(snapshot: &Snapshot) -> v1::Snapshot {
    let cause = match snapshot.cause {
        Cause::Operator => v1::SnapshotCause::Operator,
        Cause::BeforeDrop => v1::SnapshotCause::BeforeDrop,
        Cause::BeforeTruncate => v1::SnapshotCause::BeforeTruncate,
        Cause::Backup => v1::SnapshotCause::Backup,
        Cause::BeforeRebuild => v1::SnapshotCause::BeforeRebuild,
    };

    let tables = snapshot.tables.iter().filter(|table| !table.id.is_internal()).map(|table| v1::SnapshotTable {
        id: convert::table_id(table.id),
        keyspace: table.label.keyspace.clone(),
        name: table.label.table.clone(),
        version: table.label.version,
    });

    v1::Snapshot {
        id: Bytes::copy_from_slice(snapshot.id.as_bytes()),
        name: snapshot.name.clone(),
        made_at_us: snapshot.made_at_us,
        cause: cause.into(),
        tables: tables.collect(),
        files: snapshot.files.len() as u64,
        bytes: snapshot.bytes(),
        damage: String::new(),
    }
}
