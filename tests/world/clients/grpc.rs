//! Runs statements through generated stubs. The Rust client would retry them, and choose their timestamps.
//!
//! Half of them use the service `Statements`, request IDs and the field `batch`, where those apply.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Status};
use trefoil_model::fingerprint;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::statement_batch::Kind;
use trefoil_proto::v1::statements_client::StatementsClient;
use trefoil_proto::v1::{
    BatchedStatement, Error, ExecuteRequest, ExecuteResponse, Outcome, PrepareRequest, RowForm, StatementBatch, Value,
    value,
};

use super::call::{Answer, BoundValue, Call, DEADLINE, Failure, PATIENCE};
use crate::cluster::Cluster;

#[derive(Default)]
pub struct Grpc {
    /// One connection to each node.
    channels: Mutex<BTreeMap<Ipv4Addr, Channel>>,
    /// The ID of each text. It is sent to all nodes, together with the text for those that do not know it.
    prepared: Mutex<BTreeMap<String, Bytes>>,
}

impl Grpc {
    pub async fn run(&self, cluster: &Cluster, call: &Call) -> Result<Answer, Failure> {
        let node = &call.route.node;
        let channel =
            self.channels.lock().entry(node.place.host).or_insert_with(|| cluster.client_channel(node)).clone();

        let mut message = message(call);
        if let Some((text, values)) = call.as_prepared() {
            message.prepared_id = self.prepare(cluster, channel.clone(), &text).await?;
            message.values = values.into_iter().map(wire_value).collect();
            message.text = text;
        }

        let id = fingerprint(call.to_string().as_bytes());
        let is_varied = id.is_multiple_of(2);
        if is_varied && call.is_read() {
            return stream(cluster, channel, message).await;
        }
        if is_varied {
            message.request_id = id.to_be_bytes().to_vec().into();
            message.batch =
                split_batch(&call.text).filter(|_| !call.route.is_prepared).inspect(|_| message.text.clear());
        }

        let mut answer = Answer::default();
        loop {
            let mut request = cluster.application_request(message.clone());
            request.set_timeout(DEADLINE);
            let response = match is_varied && call.default_timestamp.is_some() && !call.changes_counters {
                true => patiently(StatementsClient::new(channel.clone()).execute_idempotent(request)).await,
                false => patiently(CqlClient::new(channel.clone()).execute(request)).await,
            };

            let page = response?.into_inner();
            add_page(&mut answer, &page);
            if page.paging_state.is_empty() {
                return Ok(answer);
            }
            message.paging_state = page.paging_state;
        }
    }

    async fn prepare(&self, cluster: &Cluster, channel: Channel, text: &str) -> Result<Bytes, Failure> {
        if let Some(id) = self.prepared.lock().get(text) {
            return Ok(id.clone());
        }

        let request = cluster.application_request(PrepareRequest { text: text.to_owned(), ..Default::default() });
        let response = patiently(CqlClient::new(channel).prepare(request)).await;
        let id = response.map_err(|failure| Failure { may_be_applied: false, ..failure })?.into_inner().id;
        self.prepared.lock().insert(text.to_owned(), id.clone());
        Ok(id)
    }
}

/// Without a deadline, each page has the node's default timeout.
async fn stream(cluster: &Cluster, channel: Channel, message: ExecuteRequest) -> Result<Answer, Failure> {
    let mut stub = StatementsClient::new(channel);
    let mut pages = patiently(stub.execute_stream(cluster.application_request(message))).await?.into_inner();

    let mut answer = Answer::default();
    loop {
        let page =
            patiently(pages.message()).await?.ok_or_else(|| failure(&Status::unavailable("the stream broke")))?;
        add_page(&mut answer, &page);
        if page.paging_state.is_empty() {
            return Ok(answer);
        }
    }
}

async fn patiently<T>(response: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    let response = tokio::time::timeout(PATIENCE, response).await;
    response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))).map_err(|status| failure(&status))
}

fn add_page(answer: &mut Answer, page: &ExecuteResponse) {
    answer.rows.extend(page.rows.iter().map(|row| serde_json::from_str(&row.json).unwrap()));
    answer.timestamp = Some(page.timestamp_us).filter(|timestamp| *timestamp != 0);
}

fn wire_value(value: BoundValue) -> Value {
    let kind = match value {
        BoundValue::Int(number) => value::Kind::Integer(number.into()),
        BoundValue::Uuid(key) => value::Kind::Uuid(key.as_bytes().to_vec().into()),
    };
    Value { kind: Some(kind) }
}

fn split_batch(text: &str) -> Option<StatementBatch> {
    let (head, body) = text.strip_suffix("; APPLY BATCH")?.split_once(" BATCH ")?;
    let kind = match head {
        "BEGIN UNLOGGED" => Kind::Unlogged,
        "BEGIN COUNTER" => Kind::Counter,
        _ => Kind::Logged,
    };

    let statement = |text: &str| BatchedStatement { text: text.to_owned(), ..BatchedStatement::default() };
    Some(StatementBatch { kind: kind.into(), statements: body.split("; ").map(statement).collect() })
}

fn message(call: &Call) -> ExecuteRequest {
    let mut message = ExecuteRequest {
        text: call.text.clone(),
        consistency: call.route.level.into(),
        default_timestamp_us: call.default_timestamp,
        page_rows: call.page_rows,
        row_form: RowForm::Json.into(),
        ..ExecuteRequest::default()
    };
    match call.route.serial {
        Some(level) if call.is_read() => message.set_serial_read(level),
        Some(level) => message.set_serial_consistency(level),
        None => {}
    }
    message
}

fn failure(status: &Status) -> Failure {
    // Only a failure of the transport has a source.
    let is_broken = std::error::Error::source(status).is_some() || status.code() == Code::Cancelled;
    Failure {
        code: if is_broken { Code::Unavailable } else { status.code() },
        is_from_driver: false,
        may_be_applied: Error::from_status(status).outcome() != Outcome::NotApplied,
        message: status.message().to_owned(),
    }
}
