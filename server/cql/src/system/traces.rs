//! The tables of `system_traces`. The caller gathers the traces from the nodes that keep them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use trefoil_cluster::requests::trace::TraceStep;
use trefoil_model::Value;
use uuid::{Builder, Uuid};

use super::catalog::{SystemTable, TRACES};
use super::fields::{Fields, Group, text, text_map};
use crate::Result;
use crate::select::Part;

/// The time from 1582, where time UUIDs begin, to 1970, in units of 100 ns.
const TICKS_TO_1970: u64 = 0x01B2_1DD2_1381_4000;

/// One trace.
pub struct TraceSession {
    /// The ID of the trace.
    pub id: Uuid,
    /// The address of the client that sent the request.
    pub client: Option<IpAddr>,
    /// The node that received the request.
    pub coordinator: SocketAddr,
    /// The kind of request.
    pub request: String,
    /// The statement and other details of the request.
    pub parameters: BTreeMap<&'static str, String>,
    /// The time at which the request arrived, in microseconds since 1970.
    pub started_us: i64,
    /// The duration of the request in microseconds, or `None` while it runs.
    pub duration_us: Option<u32>,
    /// The steps in time order, each with the address of its node.
    pub steps: Vec<(SocketAddr, TraceStep)>,
}

/// A time UUID for this many microseconds since 1970. The other arguments make it unique.
pub fn time_uuid(time_us: i64, sequence: u16, node: [u8; 6]) -> Uuid {
    let ticks = u64::try_from(time_us).unwrap_or(0).saturating_mul(10).saturating_add(TICKS_TO_1970);
    Builder::from_gregorian_timestamp(ticks, sequence, &node).into_uuid()
}

impl SystemTable {
    /// Whether its rows come from [`SystemTable::trace_parts`].
    pub fn has_traces(&self) -> bool {
        self.keyspace == TRACES
    }

    /// Whether its rows are the steps of traces.
    pub fn has_trace_steps(&self) -> bool {
        self.has_traces() && self.table.name == "events"
    }

    /// The rows of a table of `system_traces`, with one part for each trace.
    pub fn trace_parts<'a>(&'a self, sessions: &'a [TraceSession]) -> Result<Vec<Part<'a>>> {
        let rows: fn(&TraceSession) -> Vec<Fields> = if self.has_trace_steps() { events } else { summary };
        let group = |session: &'a TraceSession| {
            Group::new(vec![("session_id", Value::Uuid(session.id))], move || rows(session)).encode(&self.table)
        };
        sessions.iter().map(group).collect()
    }
}

fn summary(session: &TraceSession) -> Vec<Fields> {
    let mut row = vec![
        ("command", text("QUERY")),
        ("coordinator", Value::Inet(session.coordinator.ip())),
        ("coordinator_port", Value::Integer(session.coordinator.port().into())),
        ("parameters", text_map(&session.parameters)),
        ("request", text(&session.request)),
        ("started_at", Value::Integer(session.started_us.div_euclid(1_000))),
    ];
    row.extend(session.client.map(|client| ("client", Value::Inet(client))));
    row.extend(session.duration_us.map(|duration_us| ("duration", microseconds(duration_us))));
    vec![row]
}

fn events(session: &TraceSession) -> Vec<Fields> {
    let mut rows = Vec::new();
    for at_once in session.steps.chunk_by(|(_, one), (_, next)| one.at_us == next.at_us) {
        for (rank, (source, step)) in at_once.iter().enumerate() {
            // Time UUIDs of the same time are ordered by signed bytes.
            let rank = [0, 0, 0, 0, (rank / 128) as u8, (rank % 128) as u8];
            rows.push(vec![
                ("event_id", Value::Uuid(time_uuid(session.started_us.saturating_add(step.at_us.into()), 0, rank))),
                ("activity", text(&step.text)),
                ("source", Value::Inet(source.ip())),
                ("source_elapsed", microseconds(step.at_us)),
                ("source_port", Value::Integer(source.port().into())),
                ("thread", text(format!("node {}", step.node.0))),
            ]);
        }
    }
    rows
}

fn microseconds(time_us: u32) -> Value {
    Value::Integer(i32::try_from(time_us).unwrap_or(i32::MAX).into())
}
