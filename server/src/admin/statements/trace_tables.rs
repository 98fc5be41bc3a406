//! Answers queries on `system_traces`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use trefoil_cluster::requests::trace::TraceStep;
use trefoil_cql::execution::{Options, Rows};
use trefoil_cql::native::consistency;
use trefoil_cql::select::Select;
use trefoil_cql::system::{SystemTable, TraceSession};
use trefoil_cql::{Error, ErrorKind, Result};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;
use uuid::Uuid;

use super::{SystemTables, off_lane};
use crate::auth::Call;
use crate::coordinate::traces::FOUND_MAX;
use crate::features::diagnosis::admin::traces::Traces;

/// One page of a query, of the traces that the caller may see.
pub(super) async fn rows(
    tables: &SystemTables,
    call: &Call,
    table: &'static SystemTable,
    select: Arc<Select>,
    options: Options,
) -> Result<Rows> {
    let traces = Traces::new(&tables.questions, call);
    let found = if select.is_scan() {
        scan(&traces, table).await?
    } else {
        let ids = named_ids(&select, &options)?;
        traces.with_ids(&ids).await
    };
    if let Some(node) = found.unreachable.first() {
        let kind = ErrorKind::Unavailable { consistency: consistency::number(options.level), required: 1, alive: 0 };
        return Err(Error::new(
            kind,
            format!("node {node} does not answer, and only it has the traces of its requests"),
        ));
    }

    let members = tables.cql_members().await;
    let addresses: BTreeMap<NodeId, SocketAddr> =
        members.into_iter().map(|member| (member.node, member.cql)).collect_map();
    off_lane(move || {
        let sessions: Vec<_> = found.traces.into_iter().filter_map(|trace| session(trace, &addresses)).collect();
        select.run_on_parts(&table.trace_parts(&sessions)?, &options)
    })
    .await
}

async fn scan(traces: &Traces<'_>, table: &SystemTable) -> Result<v1::TraceList> {
    let newest = traces.newest(FOUND_MAX).await;
    if newest.traces.len() == FOUND_MAX {
        return Err(Error::invalid(format!(
            "with {FOUND_MAX} or more traces, a query must name their session_id; `trefoil traces` lists the newest"
        )));
    }

    if !table.has_trace_steps() {
        return Ok(newest);
    }
    let ids: Vec<Uuid> = newest.traces.iter().filter_map(|trace| trace.id.parse().ok()).collect();
    let mut complete = traces.with_ids(&ids).await;
    complete.unreachable.extend(newest.unreachable);
    Ok(complete)
}

fn named_ids(select: &Select, options: &Options) -> Result<Vec<Uuid>> {
    let keys = select.named_partitions(options)?;
    if keys.len() > FOUND_MAX {
        return Err(Error::invalid(format!("a query may name {FOUND_MAX} traces, but this one names {}", keys.len())));
    }
    Ok(keys.iter().filter_map(|key| Uuid::from_slice(key.bytes()).ok()).collect())
}

/// Converts a trace to a session. A node without a CQL port gets the address 0.0.0.0, because some drivers fail on
/// null.
fn session(trace: v1::Trace, addresses: &BTreeMap<NodeId, SocketAddr>) -> Option<TraceSession> {
    let address = |node: u32| addresses.get(&NodeId(node)).copied().unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
    let step = |v1::TraceStep { node, at_us, text }: v1::TraceStep| {
        (address(node), TraceStep { node: NodeId(node), at_us, text })
    };

    let optional = [
        ("consistency_level", trace.consistency),
        ("error", trace.error),
        ("role", trace.role),
        ("traceparent", trace.traceparent),
    ];
    let present = optional.into_iter().filter(|(_, value)| !value.is_empty());
    Some(TraceSession {
        id: trace.id.parse().ok()?,
        client: trace.client.parse().ok(),
        coordinator: address(trace.coordinator),
        request: trace.request,
        parameters: present.chain([("query", trace.statement)]).collect_map(),
        started_us: trace.started_us,
        duration_us: trace.duration_us,
        steps: trace.steps.into_iter().map(step).collect(),
    })
}
