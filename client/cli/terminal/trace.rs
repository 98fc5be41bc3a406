//! Formats the trace of a statement.

use serde_json::{Value, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::{Trace, TraceStep};

use super::output::Align::{Left, Right};
use super::output::{escaped, table};

/// A heading, and a table of the steps.
pub fn text(trace: &Trace) -> String {
    let mut heading = format!("trace {}: node {} at {}", trace.id, trace.coordinator, Stamp(trace.started_us));
    let Trace { role, client, consistency, traceparent, .. } = trace;
    let facts = [("role", role), ("client", client), ("consistency", consistency), ("traceparent", traceparent)];
    for (name, value) in facts {
        if !value.is_empty() {
            heading += &format!(", {name} {value}");
        }
    }

    let row =
        |step: &TraceStep| vec![milliseconds(step.at_us), step.node.to_string(), escaped(&step.text).into_owned()];
    let steps = table(&[("ms", Right), ("node", Right), ("step", Left)], trace.steps.iter().map(row).collect());
    format!("{}\n{}\n{steps}", escaped(&heading), escaped(&trace.statement))
}

/// The trace as an object.
pub fn to_json(trace: &Trace) -> Value {
    let step = |step: &TraceStep| json!({ "node": step.node, "at_us": step.at_us, "text": step.text });
    json!({
        "id": trace.id, "coordinator": trace.coordinator, "role": trace.role, "client": trace.client,
        "request": trace.request, "statement": trace.statement, "consistency": trace.consistency,
        "started_us": trace.started_us, "duration_us": trace.duration_us, "error": trace.error,
        "traceparent": trace.traceparent, "steps": trace.steps.iter().map(step).collect::<Value>(),
    })
}

/// A time in milliseconds, with three decimals.
pub fn milliseconds(time_us: u32) -> String {
    format!("{}.{:03}", time_us / 1_000, time_us % 1_000)
}
