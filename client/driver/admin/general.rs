//! Schema changes and the operator's calls: status, flush, compaction, hints, rebuild, snapshots, verification.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use tonic::Request;
use trefoil_model::cold::CollectMap;
use trefoil_model::{DdlStatement, InertOptions, Keyspace, Table, UserTypes};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::options::inert_to_model;
use trefoil_proto::convert::schema::{ddl, keyspace_to_model, table_to_model};
use trefoil_proto::convert::types::user_types_to_model;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::schema_client::SchemaClient;
use trefoil_proto::v1::{
    ApplyRequest, ApplyResponse, ApplySchemaRequest, ApplySchemaResponse, CompactRequest, CompactionRequest,
    CreateSnapshotRequest, DescribeRequest, FlushRequest, FlushResponse, HintsAction, HintsRequest,
    ListSnapshotsRequest, NodeCompaction, NodeHints, NodeRebuild, NodeSnapshots, RebuildAction, RebuildRequest,
    RemoveSnapshotRequest, RingRequest, StatusRequest, StatusResponse, TableRef, Topology, VerifyProgress,
    VerifyRequest,
};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

/// The timeout of these calls. A schema change waits up to ten seconds for slow nodes.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A script gets one more second for each of its statements, up to this many.
const SCRIPT_SECONDS_MAX: usize = 3_600;

/// A snapshot first flushes memtables, on all nodes in parallel.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(150);

/// The keyspaces, tables and types of a cluster, as returned by [`Client::schema`].
#[derive(Debug, Clone, PartialEq)]
pub struct Schema {
    /// The keyspaces, sorted by name.
    pub keyspaces: Vec<Keyspace>,
    /// The tables, each with the name of its keyspace, sorted by keyspace and name.
    pub tables: Vec<(String, Table)>,
    /// User-defined types by keyspace and name, with all their fields.
    pub types: UserTypes,
}

impl Client {
    /// Applies a schema change, such as a statement from [`parse_cql`](crate::parse_cql). It is never retried: after an
    /// unknown outcome, check the result with [`Client::schema`].
    pub async fn apply(&self, statement: &DdlStatement) -> Result<ApplyResponse> {
        let mut client = SchemaClient::new(self.any_channel().await?);
        let response = client.apply(request(ApplyRequest { ddl: Some(ddl(statement)) })).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Checks CQL schema statements, as Cassandra and ScyllaDB write them, and applies them in order. It is never
    /// retried. Mistakes in the text are not an `Err`: check `problems` and `failure` in the response.
    pub async fn apply_cql(&self, script: ApplySchemaRequest) -> Result<ApplySchemaResponse> {
        apply_script(self.any_channel().await?, Request::new(script)).await
    }

    /// Fetches all keyspaces, tables and types.
    pub async fn schema(&self) -> Result<Schema> {
        Ok(self.schema_with_options().await?.0)
    }

    /// Like [`Client::schema`], and also returns the inert options of the keyspaces that have any, by name.
    pub async fn schema_with_options(&self) -> Result<(Schema, BTreeMap<String, InertOptions>)> {
        describe(self.any_channel().await?, request(DescribeRequest::default())).await
    }

    /// Lists the nodes, each with its status report.
    pub async fn status(&self) -> Result<StatusResponse> {
        self.status_with_vnodes("").await
    }

    /// Like [`Client::status`], but also reports the state of each vnode of `keyspace` on each node.
    pub async fn status_with_vnodes(&self, keyspace: &str) -> Result<StatusResponse> {
        let mut client = self.cluster().await?;
        let asked = StatusRequest { vnodes_of: keyspace.to_owned(), ..StatusRequest::default() };
        let response = client.status(request(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Fetches the topology: the nodes, and the owner of each vnode in each zone.
    pub async fn ring(&self) -> Result<Topology> {
        let mut client = self.cluster().await?;
        let response = client.ring(request(RingRequest {})).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Flushes memtables to SSTables on every live node: those of `keyspace.table`, or of all tables.
    pub async fn flush(&self, table: Option<&str>) -> Result<FlushResponse> {
        let table = table.map(table_ref);
        let mut client = self.cluster().await?;
        let response = client.flush(request(FlushRequest { table, nodes: Vec::new() })).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Reports each node's running compactions, its backlog, and the read, write and space amplification of each table.
    pub async fn compaction(&self) -> Result<Vec<NodeCompaction>> {
        let response = self.cluster().await?.compaction(request(CompactionRequest::default())).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Starts a major compaction of `keyspace.table` on every node, without waiting for it to finish.
    pub async fn compact(&self, table: &str) -> Result<Vec<NodeCompaction>> {
        let asked = CompactRequest { table: Some(table_ref(table)), nodes: Vec::new() };
        let response = self.cluster().await?.compact(request(asked)).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Applies `action` to the hints that `nodes` (empty: all nodes) store for the node `target` (0: all targets), then
    /// reports these hints.
    pub async fn hints(&self, action: HintsAction, nodes: &[u32], target: u32) -> Result<Vec<NodeHints>> {
        let asked = HintsRequest { action: action.into(), nodes: nodes.to_vec(), target };
        let response = self.cluster().await?.hints(request(asked)).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Reports the vnodes of `keyspace` (empty: all keyspaces) that `nodes` (empty: all nodes) cannot rebuild because
    /// too few other replicas have them. [`RebuildAction::AcceptLoss`] first accepts the possible loss of data.
    pub async fn rebuild(&self, action: RebuildAction, nodes: &[u32], keyspace: &str) -> Result<Vec<NodeRebuild>> {
        let asked = RebuildRequest { action: action.into(), nodes: nodes.to_vec(), keyspace: keyspace.to_owned() };
        let response = self.cluster().await?.rebuild(request(asked)).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Creates a snapshot of a table, a keyspace or all tables on every node.
    pub async fn create_snapshot(&self, name: &str, of: SnapshotOf<'_>) -> Result<Vec<NodeSnapshots>> {
        let (keyspace, table) = match of {
            SnapshotOf::All => (String::new(), None),
            SnapshotOf::Keyspace(name) => (name.to_owned(), None),
            SnapshotOf::Table(name) => (String::new(), Some(table_ref(name))),
        };
        let asked = CreateSnapshotRequest { name: name.to_owned(), keyspace, table, nodes: Vec::new() };

        let mut request = Request::new(asked);
        request.set_timeout(SNAPSHOT_TIMEOUT);
        let response = self.cluster().await?.create_snapshot(request).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Lists the snapshots of every node.
    pub async fn snapshots(&self) -> Result<Vec<NodeSnapshots>> {
        let response = self.cluster().await?.list_snapshots(request(ListSnapshotsRequest::default())).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Removes a snapshot, given by name or ID, from every node that has it. Returns the removed snapshots.
    pub async fn remove_snapshot(&self, name: &str) -> Result<Vec<NodeSnapshots>> {
        let asked = RemoveSnapshotRequest { name: name.to_owned(), nodes: Vec::new() };
        let response = self.cluster().await?.remove_snapshot(request(asked)).await;
        response.map(|response| response.into_inner().nodes).map_err(|status| Error::from_status(&status))
    }

    /// Compares all replicas of `keyspace.table` and streams the progress and the differences. At most `name_at_most`
    /// differing partitions are listed. The last message covers all vnodes.
    pub async fn verify(
        &self,
        table: &str,
        name_at_most: u32,
    ) -> Result<impl Stream<Item = Result<VerifyProgress>> + Unpin + use<>> {
        let asked = VerifyRequest { table: Some(table_ref(table)), name_at_most };
        // No timeout: the call reads the whole table.
        let response = self.cluster().await?.verify(Request::new(asked)).await;
        let messages = response.map_err(|status| Error::from_status(&status))?.into_inner();
        Ok(messages.map_err(|status| Error::from_status(&status)))
    }

    async fn cluster(&self) -> Result<ClusterClient<Channel>> {
        Ok(ClusterClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}

/// The tables that a snapshot or backup covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotOf<'a> {
    /// All tables.
    All,
    /// The tables of this keyspace.
    Keyspace(&'a str),
    /// One table, as `keyspace.table`.
    Table(&'a str),
}

pub(crate) fn table_ref(name: &str) -> TableRef {
    let (keyspace, name) = name.split_once('.').unwrap_or((name, ""));
    TableRef { keyspace: keyspace.to_owned(), name: name.to_owned(), ..TableRef::default() }
}

/// The message of a response.
pub(crate) fn answer<T>(response: std::result::Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
    response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
}

pub(crate) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

pub(crate) async fn apply_script(
    channel: Channel,
    mut script: Request<ApplySchemaRequest>,
) -> Result<ApplySchemaResponse> {
    let seconds = script.get_ref().text.matches(';').count().min(SCRIPT_SECONDS_MAX);
    script.set_timeout(CALL_TIMEOUT + Duration::from_secs(seconds as u64));
    answer(CqlClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).apply_schema(script).await)
}

pub(crate) async fn describe(
    channel: Channel,
    asked: Request<DescribeRequest>,
) -> Result<(Schema, BTreeMap<String, InertOptions>)> {
    let mut client = SchemaClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let response = client.describe(asked).await;
    let described = response.map_err(|status| Error::from_status(&status))?.into_inner();

    let types = user_types_to_model(described.types)?;
    let tables = described.tables.into_iter().map(|table| {
        let keyspace = table.keyspace.clone();
        table_to_model(table, &types).map(|table| (keyspace, table))
    });
    let keyspaces = described.keyspaces.into_iter().map(keyspace_to_model).collect();
    let tables = tables.collect::<Result<_, _>>()?;
    let options = described.keyspace_options.into_iter().map(|(name, of)| (name, inert_to_model(of.inert)));
    Ok((Schema { keyspaces, tables, types }, options.collect_map()))
}
