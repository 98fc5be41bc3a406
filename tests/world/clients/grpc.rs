//! Runs statements through `Cql.Execute`. The Rust client would retry them, and choose their timestamps.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::Channel;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::{Error, ExecuteRequest, Outcome, RowForm};

use super::call::{Answer, Call, DEADLINE, Failure, PATIENCE};
use crate::cluster::Cluster;

/// One connection to each node.
#[derive(Default)]
pub struct Grpc(Mutex<BTreeMap<Ipv4Addr, Channel>>);

impl Grpc {
    pub async fn run(&self, cluster: &Cluster, call: &Call) -> Result<Answer, Failure> {
        let node = &call.route.node;
        let channel = self.0.lock().entry(node.place.host).or_insert_with(|| cluster.client_channel(node)).clone();
        let mut stub = CqlClient::new(channel);

        let mut message = message(call);
        let mut answer = Answer::default();
        loop {
            let mut request = cluster.application_request(message.clone());
            request.set_timeout(DEADLINE);
            let response = tokio::time::timeout(PATIENCE, stub.execute(request)).await;
            let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
            let page = response.map_err(|status| failure(&status))?.into_inner();

            answer.rows.extend(page.rows.iter().map(|row| serde_json::from_str(&row.json).unwrap()));
            answer.timestamp = Some(page.timestamp_us).filter(|timestamp| *timestamp != 0);
            if page.paging_state.is_empty() {
                return Ok(answer);
            }
            message.paging_state = page.paging_state;
        }
    }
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
    Failure {
        may_be_applied: Error::from_status(status).outcome() != Outcome::NotApplied,
        message: format!("{:?}: {}", status.code(), status.message()),
    }
}
