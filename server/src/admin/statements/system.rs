//! The facts of this node that the system tables and DESCRIBE show.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;
use trefoil_cql::Result;
use trefoil_cql::describe::Describer;
use trefoil_cql::execution::{Options, Rows};
use trefoil_cql::select::Select;
use trefoil_cql::syntax::Describe;
use trefoil_cql::system::{self, Facts, Member, SystemTable, Viewer};
use trefoil_meta::metadata::{ClusterState, Epoch, Object};
use trefoil_meta::ring::NodeState;
use trefoil_model::{Instant, NodeId};
use uuid::Uuid;

use super::{denied, off_lane, trace_tables, view_builds};
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::diagnosis::admin::questions::Questions;
use crate::features::status::admin::indexes;

/// How long the address of a DNS name is used before the name is resolved again.
const NAME_LIFETIME: Duration = Duration::from_secs(5);

/// How long resolving a name may take. After that, its previous address is used.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Facts that are too costly to find for each query.
#[derive(Default)]
struct SystemCache {
    version: Mutex<Option<Version>>,
    /// The last address found for each node that advertises a DNS name, and when to resolve that again.
    resolved: Mutex<BTreeMap<NodeId, (Option<SocketAddr>, Instant)>>,
}

/// The schema version of the epochs from `since` to `epoch`.
#[derive(Clone, Copy)]
struct Version {
    id: Uuid,
    since: Epoch,
    epoch: Epoch,
}

impl SystemCache {
    fn version(&self, state: &ClusterState) -> Version {
        let mut known = self.version.lock();
        let epoch = state.epoch();
        if let Some(version) = known.filter(|version| version.epoch == epoch) {
            return version;
        }
        let id = system::schema_version(state);
        let since = known.filter(|version| version.id == id).map_or(epoch, |version| version.since.min(epoch));
        *known.insert(Version { id, since, epoch })
    }

    async fn resolve(&self, node: NodeId, address: &str) -> Option<SocketAddr> {
        if let Ok(address) = address.parse() {
            return Some(address);
        }

        let known = self.resolved.lock().get(&node).copied();
        if let Some((address, _)) = known.filter(|(_, until)| clock::now() < *until) {
            return address;
        }

        let found = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await.ok().and_then(Result::ok);
        // The lowest address, and so IPv4 before IPv6: all nodes must publish the same one.
        let address = found.and_then(Iterator::min).or(known.and_then(|(address, _)| address));
        self.resolved.lock().insert(node, (address, clock::after(NAME_LIFETIME)));
        address
    }
}

impl Viewer for Call {
    fn sees(&self, object: Object<'_>) -> bool {
        Call::sees(self, object)
    }

    fn sees_all_of(&self, keyspace: &str) -> bool {
        Call::sees_all_of(self, keyspace)
    }

    fn sees_role(&self, name: &str) -> bool {
        Call::sees_role(self, name)
    }
}

/// Answers queries on the system tables, and DESCRIBE.
pub(crate) struct SystemTables {
    cluster: Arc<Cluster>,
    pub(super) questions: Arc<Questions>,
    cache: SystemCache,
}

impl SystemTables {
    pub(in crate::admin) fn new(cluster: Arc<Cluster>, questions: Arc<Questions>) -> SystemTables {
        SystemTables { cluster, questions, cache: SystemCache::default() }
    }

    /// One page of a query on a system table, of the rows that the caller of `session` may see.
    pub(crate) async fn system_rows(
        self: &Arc<Self>,
        session: &Call,
        table: &'static SystemTable,
        select: Arc<Select>,
        options: Options,
    ) -> Result<Rows> {
        let tables = self.clone();
        let call = session.begin("Cql/Select");
        call.require_identity().map_err(|denial| denied(&self.cluster, denial))?;
        if table.has_traces() {
            return trace_tables::rows(self, &call, table, select, options).await;
        }
        let mut warnings = Vec::new();
        let builds = match table.keyspace {
            system::DISTRIBUTED => Some(view_builds::gather(&self.cluster, &self.questions, &mut warnings).await),
            _ => None,
        };

        let members = self.cql_members().await;
        off_lane(move || {
            let state = tables.cluster.state();
            let facts = Facts {
                state: &state,
                schema_version: tables.cache.version(&state).id,
                own: tables.cluster.node(),
                members: &members,
                viewer: &call,
                estimates: &|table| tables.cluster.shared.replica.store().vnode_estimates(table),
            };

            let built = || indexes::built(tables.cluster.shared.replica.store());
            let parts = match &builds {
                Some(builds) => builds.parts(table, &facts)?,
                None => table.parts(&facts, &built)?,
            };
            let mut rows = select.run_on_parts(&parts, &options)?;
            rows.warnings.extend(warnings);
            Ok(rows)
        })
        .await
    }

    pub(super) async fn describe_statement(
        &self,
        call: Call,
        keyspace: Option<&str>,
        statement: &Describe,
    ) -> Result<Rows> {
        call.require_identity().map_err(|denial| denied(&self.cluster, denial))?;
        let members = self.cql_members().await;
        let state = self.cluster.state();
        let keyspace = keyspace.map(str::to_owned);
        let statement = statement.clone();
        off_lane(move || {
            Describer { state: &state, keyspace: keyspace.as_deref(), viewer: &call, members: &members }
                .describe(&statement)
        })
        .await
    }

    /// This node and the others, if they have announced a CQL port.
    pub(crate) async fn cql_members(&self) -> Vec<Member> {
        let state = self.cluster.state();
        let peers = &self.cluster.shared.peers;
        let alive = peers.alive().clone();
        let behind = peers.behind(state.ring(), self.cache.version(&state).since);
        let alive = &alive;
        let behind = &behind;

        let member = |node: NodeId| async move {
            let addresses = peers.addresses();
            let address = if node == self.cluster.node() { addresses.own_cql() } else { addresses.cql_of(node) }?;
            let cql = self.cache.resolve(node, &address).await?;
            let is_up = alive.contains(&node) && !peers.health.causes().contains_key(&node);
            Some(Member { node, cql, is_up, lags: behind.contains(&node) })
        };

        let nodes: Vec<NodeId> =
            state.ring().nodes().filter(|node| node.state != NodeState::Gone).map(|node| node.id).collect();
        join_all(nodes.into_iter().map(member)).await.into_iter().flatten().collect()
    }
}
