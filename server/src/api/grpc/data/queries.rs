//! The gRPC service `Queries`: CQL with values and rows in JSON.
//!
//! **Invariant:** a statement that could be applied twice runs only in the first attempt of a call, so a retry policy
//! may cover the method.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};
use trefoil_cql::modify::Modification;
use trefoil_cql::native::{Parameters, consistency};
use trefoil_cql::statement::{Plan, Statement};
use trefoil_cql::{Error, Result};
use trefoil_model::{Stamp, Timestamp};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::queries_server::Queries;
use trefoil_proto::v1::{self, QueryRequest, QueryResponse};

use super::cql::CqlService;
use super::execute::{adjust, check_request_id, named, page_size};
use super::headers::Headers;
use super::{answer_of, bound_values, query_result, wrong_answer_type};
use crate::api::grpc::middleware::stock_retries;
use crate::api::grpc::service::{apply, service};
use crate::api::statements::Dispatcher;
use crate::clock;
use crate::coordinate::cql::{GrpcReply, Reply, encode_error};
use crate::coordinate::traceparent::TraceParent;
use crate::coordinate::workload::Shaped;
use crate::coordinate::{self, Shared};

/// How far `timestamp_us` may be from the node's clock.
const SKEW_MAX_US: u64 = 300_000_000;

#[apply(service!)]
impl Queries for CqlService {
    async fn query(&self, request: Request<QueryRequest>) -> Result<Response<QueryResponse>, Status> {
        let is_retry = stock_retries::is_retry(request.metadata().as_ref());
        let (headers, request) = Headers::open(request)?;

        let mut dispatcher = self.dispatcher(headers.call.clone());
        let statement = dispatcher.parse(named(&request.keyspace), &request.text).await.map_err(status)?;
        let is_conditional = statement.plan.modifications().iter().any(Modification::is_conditional);

        let obstacle = obstacle_to_retry(&statement, &request);
        let executed = match obstacle {
            Some(reason) if is_retry => Err(refuse_retry(reason)),
            _ => run(dispatcher, &headers, statement, request).await,
        };

        let response = executed.and_then(|executed| query_result::convert(executed, is_conditional));
        // A retry would only replace this error, which may know the outcome, with a refusal.
        response
            .map(Response::new)
            .map_err(|error| if obstacle.is_some() { stock_retries::forbid(error) } else { error })
    }
}

/// Why a second attempt of the request could change the data again.
fn obstacle_to_retry(statement: &Statement, request: &QueryRequest) -> Option<&'static str> {
    if statement.is_read_only() {
        None
    } else if !statement.is_idempotent_with_id() {
        Some("it could be applied twice")
    } else if request.timestamp_us == 0 {
        Some("it has no timestamp_us")
    } else if !statement.is_idempotent && request.request_id.is_empty() {
        Some("it may add list elements and has no request_id")
    } else {
        None
    }
}

fn refuse_retry(reason: &str) -> Status {
    let text = format!("the call failed, and the statement may have been applied; it is not retried because {reason}");
    v1::Error::new(Code::Unavailable, text, v1::Outcome::Unknown).into_status()
}

/// Runs the statement, and returns its rows as raw values.
async fn run(
    mut dispatcher: Dispatcher,
    headers: &Headers,
    statement: Arc<Shaped>,
    request: QueryRequest,
) -> Result<v1::ExecuteResponse, Status> {
    let bytes = request.encoded_len();
    let timeout = headers.timeout().map(|timeout| timeout.min(dispatcher.shared().limits.timeout_max));
    let mut warnings = Vec::new();

    let parameters = parameters(dispatcher.shared(), &statement, &request).map_err(status)?;
    let mut bound = dispatcher.bind(statement, parameters, bytes, &mut warnings).map_err(status)?;
    adjust(&mut bound, Stamp::default(), timeout);

    let mut traceparent = String::new();
    headers.fill_traceparent(&mut traceparent);
    let (sender, receiver) = oneshot::channel();
    let mut reply = GrpcReply::new(coordinate::Reply::Unary(sender), timeout);
    reply.form = v1::RowForm::Raw;
    reply.traceparent = TraceParent::parse(&traceparent);
    reply.request_id = Bytes::copy_from_slice(request.request_id.as_bytes());
    drop(request);

    dispatcher.start(bound, bytes, Reply::grpc(reply, warnings));
    dispatcher.start_group().await;
    match answer_of(receiver).await? {
        Answer::Executed(response) => Ok(*response),
        _ => Err(wrong_answer_type()),
    }
}

fn parameters<'a>(shared: &Shared, statement: &Statement, request: &'a QueryRequest) -> Result<Parameters<'a>> {
    if let Plan::Use(_) = statement.plan {
        return Err(Error::invalid("USE has no effect, because there is no session; set keyspace in each request"));
    }
    check_request_id(request.request_id.as_bytes())?;

    let serial_level = level("serial_consistency", &request.serial_consistency, "SERIAL")?;
    if consistency::serial(serial_level).is_none() {
        return Err(Error::invalid("serial_consistency must be SERIAL or LOCAL_SERIAL"));
    }

    let paging_state = BASE64_URL_SAFE_NO_PAD.decode(&request.paging_state);
    let paging_state = paging_state.map_err(|_| Error::invalid("paging_state is not that of an earlier response"))?;
    Ok(Parameters {
        values: bound_values::from_json(statement, &request.text, &request.values)?,
        consistency: level("consistency", &request.consistency, "LOCAL_QUORUM")?,
        serial_consistency: Some(serial_level),
        page_size: (!request.unpaged).then(|| page_size(shared, request.page_rows)),
        paging_state: (!paging_state.is_empty()).then(|| paging_state.into()),
        timestamp: timestamp(request.timestamp_us)?,
        keyspace: named(&request.keyspace),
        ..Parameters::default()
    })
}

/// The native protocol's number of the level that `field` names.
fn level(field: &str, name: &str, default: &str) -> Result<u16> {
    let name = if name.is_empty() { default } else { name };
    consistency::named(name)
        .ok_or_else(|| Error::invalid(format!("{field} must be the name of a level, such as {default}")))
}

fn timestamp(timestamp_us: i64) -> Result<Option<Timestamp>> {
    if timestamp_us == 0 {
        return Ok(None);
    }

    let now_us = clock::wall_us();
    if now_us.abs_diff(timestamp_us) > SKEW_MAX_US {
        return Err(Error::invalid(format!(
            "timestamp_us must be the current time in microseconds, about {now_us}, but is {timestamp_us}; check its \
             unit and the clock, or add USING TIMESTAMP to write at another time"
        )));
    }
    Ok(Some(Timestamp(timestamp_us)))
}

fn status(error: Error) -> Status {
    encode_error(error).into_status()
}
