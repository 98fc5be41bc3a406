//! Runs one page of a CQL statement for the data explorer.
//!
//! Values are sent as text, because JavaScript's numbers cannot hold a `bigint` or a `decimal`.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tonic::Code;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cql::native::{Parameters, consistency};
use trefoil_cql::{Error, json};
use trefoil_model::Type;
use trefoil_proto::convert::types;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::value::Kind;

use super::{BODY_BYTES_MAX, Backend, Console, Failure, json_response};
use crate::api::statements::{Bound, Dispatcher};
use crate::auth::Call;
use crate::coordinate;
use crate::coordinate::cql::{GrpcReply, Reply, encode_error};
use crate::memory::{self, count_response};
use crate::runtime::erased::spawn_blocking;

/// The most rows of a page.
const PAGE_ROWS_MAX: u32 = 1_000;

/// The kind of request, as a trace names it.
const TRACED_REQUEST: &str = "Execute CQL3 query from the console";

/// The body of a request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    text: String,
    keyspace: Option<String>,
    consistency: String,
    page_rows: u32,
    /// The paging state of the previous page, in Base64.
    paging_state: Option<String>,
    #[serde(default)]
    trace: bool,
}

pub(super) async fn execute(
    State(console): State<Arc<Console>>,
    Extension(call): Extension<Arc<Call>>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Failure> {
    let body = body.map_err(|rejection| {
        Failure(rejection.status(), format!("cannot read the request, which may have {BODY_BYTES_MAX} bytes at most"))
    })?;
    let query: Query = serde_json::from_slice(&body)
        .map_err(|error| Failure(StatusCode::BAD_REQUEST, format!("the request is not valid: {error}")))?;

    let (backend, permit) = console.admit()?;
    let open = call.meter.account(backend.lane.shared().admission.memory()).open_call().ok_or_else(memory::refusal)?;

    // The task keeps the permit if the browser disconnects.
    let task = backend.runtime.clone().spawn(async move { (run(backend, call, query).await, permit) });
    let (response, _permit) = task.await.map_err(|_| stopping())?;
    let response = response?;
    spawn_blocking(move || Ok(count_response(json_response(&page(response)?), open))).await.map_err(|_| stopping())?
}

/// Runs the statement. Must be called on the lane's runtime.
async fn run(backend: Backend, call: Arc<Call>, query: Query) -> Result<v1::ExecuteResponse, Failure> {
    let mut dispatcher = Dispatcher::new(backend.lane, backend.admin, backend.prepared, call);
    let mut warnings = Vec::new();
    let bound = bind(&mut dispatcher, &query, &mut warnings).await?;

    // Only a statement that was accepted is traced.
    let recording = query.trace.then(|| dispatcher.begin_trace(TRACED_REQUEST));
    if let Some(recording) = &recording {
        let level = Consistency::from_name(&query.consistency).map(consistency::number);
        dispatcher.describe_trace(recording, &[(&b""[..], query.text.as_str())], level);
    }

    let (sender, receiver) = oneshot::channel();
    let mut reply = GrpcReply::new(coordinate::Reply::Unary(sender), None);
    reply.form = v1::RowForm::Raw;
    reply.recording = recording;
    dispatcher.start(bound, query.text.len(), Reply::grpc(reply, warnings));
    dispatcher.start_group().await;

    match receiver.await {
        Ok(Answer::Executed(response)) => Ok(*response),
        Ok(Answer::Error(error)) => Err((*error).into()),
        _ => Err(stopping()),
    }
}

async fn bind(dispatcher: &mut Dispatcher, query: &Query, warnings: &mut Vec<String>) -> Result<Bound, Error> {
    let level = Consistency::from_name(&query.consistency).ok_or_else(|| {
        Error::invalid(format!("consistency must be one of {}", Consistency::EVERY.map(Consistency::name).join(", ")))
    })?;
    if !(1..=PAGE_ROWS_MAX).contains(&query.page_rows) {
        return Err(Error::invalid(format!("page_rows must be from 1 to {PAGE_ROWS_MAX}")));
    }

    let paging_state = query.paging_state.as_ref().map(|state| STANDARD.decode(state)).transpose();
    let paging_state = paging_state.map_err(|_| Error::invalid("paging_state is not that of a previous page"))?;
    let parameters = Parameters {
        consistency: consistency::number(level),
        page_size: Some(query.page_rows),
        paging_state: paging_state.map(Bytes::from),
        keyspace: query.keyspace.as_deref(),
        ..Parameters::default()
    };

    let statement = dispatcher.parse(parameters.keyspace, &query.text).await?;
    let mut bound = dispatcher.bind(statement, parameters, query.text.len(), warnings)?;
    // A page of large values ends early, instead of sending the browser many megabytes.
    if let Bound::Data(_, options, _) = &mut bound {
        options.full_page_bytes = options.full_page_bytes.min(options.page_bytes as usize);
    }
    Ok(bound)
}

fn page(response: v1::ExecuteResponse) -> Result<Value, Failure> {
    let columns = response.columns.into_iter().map(types::result_column_to_model).collect::<Result<Vec<_>, _>>();
    let columns: Vec<(String, Type)> = columns.map_err(v1::Error::invalid)?;

    let mut text_bytes = 0;
    let mut cell = |(value, (_, ty)): (&v1::Value, &(String, Type))| -> Result<Option<String>, Error> {
        let Some(Kind::Raw(bytes)) = &value.kind else { return Ok(None) };
        let text = json::display(ty, bytes)?;

        text_bytes += text.len();
        if text_bytes > json::TEXT_BYTES_MAX {
            let limit = json::TEXT_BYTES_MAX >> 20;
            return Err(Error::invalid(format!("as text, the page exceeds {limit} MiB; select fewer rows or columns")));
        }
        Ok(Some(text))
    };
    let row = |row: &v1::ResultRow| row.values.iter().zip(&columns).map(&mut cell).collect::<Result<Vec<_>, _>>();
    let rows = response.rows.iter().map(row).collect::<Result<Vec<_>, _>>()?;

    let columns: Vec<Value> =
        columns.iter().map(|(name, ty)| json!({ "name": name, "type": ty.to_string() })).collect();
    Ok(json!({
        "columns": columns, "rows": rows, "warnings": response.warnings,
        "paging_state": (!response.paging_state.is_empty()).then(|| STANDARD.encode(&response.paging_state)),
        "keyspace": (!response.keyspace.is_empty()).then_some(&response.keyspace),
        "schema_changed": response.schema_change.is_some(),
        "trace_id": (!response.trace_id.is_empty()).then_some(&response.trace_id),
    }))
}

fn stopping() -> Failure {
    Failure::new(Code::Unavailable, "the node is stopping; the statement may or may not have been applied".to_owned())
}

impl From<v1::Error> for Failure {
    fn from(error: v1::Error) -> Failure {
        let caveat = if error.outcome() == v1::Outcome::Unknown { " (it may still have been applied)" } else { "" };
        Failure::new(error.status_code(), format!("{}{caveat}", error.message))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        encode_error(error).into()
    }
}
