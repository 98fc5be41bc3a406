//! The statistics of tables: every node reports its part (`report`), and this one adds them up (`totals`).

mod report;
mod totals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use trefoil_meta::metadata::{ClusterState, Object, Right};
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{NodeId, Table, TableId};
use trefoil_proto::convert::schema::table_id_to_model;
use trefoil_proto::v1;

use super::DiagnosisAdmin;
use crate::admin::names::{keyspace_named, named_nodes, table_named};
use crate::auth::Call;
use crate::cluster::Cluster;

use totals::Totals;

/// The most partitions that are listed for a table.
const PARTITIONS_MAX: u32 = 20;

/// How long a node may take to answer. It stops reading indexes well before that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

impl DiagnosisAdmin {
    /// The statistics of the named tables, or of all. Keys are shown only for the tables that `call` may read.
    pub(crate) async fn table_statistics(
        &self,
        call: &Call,
        mut request: v1::TableStatisticsRequest,
    ) -> Result<v1::TableStatisticsResponse, Status> {
        let state = self.cluster.state();
        let tables = selected(&state, &request)?;
        let nodes = named_nodes(&self.cluster, std::mem::take(&mut request.nodes))?;
        let limit = request.partitions as usize;

        let mut totals: BTreeMap<TableId, Totals> =
            tables.iter().map(|table| (table.id, Totals::default())).collect_map();
        let question = v1::NodeQuestion { tables: Some(request), ..v1::NodeQuestion::default() };
        let take = |node: NodeId, answer: v1::NodeTables| {
            // A zone is numbered by its first node.
            let own = state.ring().node(node).map(|node| &node.zone);
            let zone = state.ring().nodes().position(|other| Some(&other.zone) == own).unwrap_or(usize::MAX);
            for table in answer.tables {
                if let Some(total) = table_id_to_model(&table.id).ok().and_then(|id| totals.get_mut(&id)) {
                    total.add(zone, table, answer.window_us, limit);
                }
            }
        };
        let nodes = self.questions.ask_all(nodes, &question, ANSWER_TIMEOUT, take).await;

        let describe = |table: &Arc<Table>| {
            let keyspace = &state.schema().keyspace(table.keyspace)?.name;
            let shows_keys = call.may(Right::Read, Object::Table(keyspace, &table.name));
            Some(totals.remove(&table.id)?.finish(keyspace, table, state.ring().vnode_bits().count(), shows_keys))
        };
        let mut tables: Vec<v1::TableStatistics> = tables.iter().filter_map(describe).collect();
        let size = |table: &v1::TableStatistics| table.disk_bytes.saturating_add(table.memtable_bytes);
        tables.cold_sort_by(|a, b| (size(b), &a.keyspace, &a.table).cmp(&(size(a), &b.keyspace, &b.table)));
        Ok(v1::TableStatisticsResponse { tables, nodes })
    }
}

/// This node's part of the statistics.
pub(super) async fn own_tables(
    cluster: &Cluster,
    request: v1::TableStatisticsRequest,
) -> Result<v1::NodeTables, Status> {
    let tables = selected(&cluster.state(), &request)?;
    let report = report::collect(cluster.shared.clone(), tables, request.partitions as usize);
    tokio::time::timeout(ANSWER_TIMEOUT, report).await.unwrap_or_else(|_| {
        Err(Status::unavailable("reading the indexes of SSTables takes too long; ask for no partitions"))
    })
}

/// Checks a request, and returns the tables that it names.
fn selected(state: &ClusterState, request: &v1::TableStatisticsRequest) -> Result<Vec<Arc<Table>>, Status> {
    let v1::TableStatisticsRequest { keyspace, table, partitions, .. } = request;
    if *partitions > PARTITIONS_MAX {
        let reason = format!("at most {PARTITIONS_MAX} partitions of a table can be listed, not {partitions}");
        return Err(v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status());
    }

    if !table.is_empty() {
        let named = v1::TableRef { keyspace: keyspace.clone(), name: table.clone(), ..v1::TableRef::default() };
        return Ok(state.schema().table(table_named(state, &named)?).into_iter().cloned().collect());
    }

    let keyspace = if keyspace.is_empty() { None } else { Some(keyspace_named(state, keyspace)?) };
    let tables =
        state.schema().tables().filter(|table| !table.is_staged() && keyspace.is_none_or(|id| table.keyspace.0 == id));
    Ok(tables.cloned().collect())
}
