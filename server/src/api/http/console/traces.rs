//! Traces as the console shows them. Every role may ask, and sees its own; an administrator sees all.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use serde_json::{Value, json};
use tonic::{Code, Status};
use trefoil_proto::v1;

use super::{Console, Failure, json_response};
use crate::auth::Call;
use crate::features::diagnosis::admin::traces::Traces;
use crate::metrics::outcome_name;

/// The newest traces, without their steps.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Extension(caller): Extension<Arc<Call>>,
) -> Result<Response, Failure> {
    let (call, (backend, _permit)) = (caller.begin("GET /console/api/traces"), console.admit()?);
    let traces = Traces::new(&backend.admin.questions, &call);
    let record = call.record(None);
    let list = traces.list(0).await;
    record.finish(outcome_name(list.as_ref().map_or_else(Status::code, |_| Code::Ok)));
    let v1::TraceList { traces, unreachable } = list?;
    Ok(json_response(&json!({ "traces": traces.iter().map(to_json).collect::<Value>(), "unreachable": unreachable })))
}

/// One trace with its steps.
pub(super) async fn show(
    State(console): State<Arc<Console>>,
    Extension(caller): Extension<Arc<Call>>,
    Path(id): Path<String>,
) -> Result<Response, Failure> {
    let (call, (backend, _permit)) = (caller.begin("GET /console/api/traces/ID"), console.admit()?);
    let traces = Traces::new(&backend.admin.questions, &call);
    let record = call.record(None);
    let trace = traces.get(&id).await;
    record.finish(outcome_name(trace.as_ref().map_or_else(Status::code, |_| Code::Ok)));
    Ok(json_response(&to_json(&trace?)))
}

fn to_json(trace: &v1::Trace) -> Value {
    let step = |step: &v1::TraceStep| json!({ "node": step.node, "at_us": step.at_us, "text": step.text });
    json!({
        "id": trace.id, "coordinator": trace.coordinator, "role": trace.role, "client": trace.client,
        "request": trace.request, "statement": trace.statement, "consistency": trace.consistency,
        "started_us": trace.started_us, "duration_us": trace.duration_us, "error": trace.error,
        "traceparent": trace.traceparent, "steps": trace.steps.iter().map(step).collect::<Value>(),
    })
}
