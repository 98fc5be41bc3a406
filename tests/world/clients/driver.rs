//! Runs statements on the CQL port, through the `scylla` driver.

use std::ops::ControlFlow;
use std::sync::Arc;

use scylla::client::session::Session;
use scylla::errors::{DbError, ExecutionError, RequestAttemptError, WriteType};
use scylla::policies::load_balancing::{NodeIdentifier, SingleTargetLoadBalancingPolicy};
use scylla::policies::retry::FallthroughRetryPolicy;
use scylla::response::PagingState;
use scylla::response::query_result::QueryRowsResult;
use scylla::statement::{Consistency, SerialConsistency, Statement};
use scylla::value::{CqlValue, Row};
use serde_json::Value;
use tokio::sync::Mutex;
use trefoil_proto::v1;

use super::call::{Answer, Call, Failure, Object, PATIENCE};
use crate::cluster::{CQL_PORT, Cluster};

/// A session, and the generation of the cluster that it belongs to.
#[derive(Default)]
pub struct Driver(Mutex<Option<(u32, Arc<Session>)>>);

impl Driver {
    pub async fn run(&self, cluster: &Cluster, call: &Call) -> Result<Answer, Failure> {
        let session = self.session(cluster).await.map_err(|message| Failure { may_be_applied: false, message })?;

        let mut position = PagingState::start();
        let mut answer = Answer::default();
        loop {
            let result = session.query_single_page(statement(call), (), position).await;
            let (page, next) = result.map_err(|error| failure(&error))?;
            if page.is_rows() {
                answer.rows.extend(objects(&page.into_rows_result().unwrap()));
            }
            match next.into_paging_control_flow() {
                ControlFlow::Continue(next) => position = next,
                ControlFlow::Break(()) => return Ok(answer),
            }
        }
    }

    async fn session(&self, cluster: &Cluster) -> Result<Arc<Session>, String> {
        let mut current = self.0.try_lock().map_err(|_| "the driver is connecting")?;
        let generation = cluster.generation();
        if let Some((_, session)) = current.as_ref().filter(|(own, _)| *own == generation) {
            return Ok(session.clone());
        }

        let builder = cluster.session(cluster.regions()[0]);
        let result = tokio::time::timeout(PATIENCE, builder.build()).await.map_err(|_| "the driver cannot connect")?;
        let session = Arc::new(result.map_err(|error| error.to_string())?);
        *current = Some((generation, session.clone()));
        Ok(session)
    }
}

fn statement(call: &Call) -> Statement {
    let coordinator = NodeIdentifier::NodeAddress((call.route.node.place.host, CQL_PORT).into());
    let mut statement = Statement::new(call.text.replacen("SELECT", "SELECT JSON", 1));
    statement.set_load_balancing_policy(Some(SingleTargetLoadBalancingPolicy::new(coordinator, None)));
    statement.set_retry_policy(Some(Arc::new(FallthroughRetryPolicy::new())));
    statement.set_request_timeout(Some(PATIENCE));
    statement.set_page_size(call.page_rows as i32);
    statement.set_timestamp(call.default_timestamp);

    statement.set_consistency(match call.route.level {
        v1::Consistency::One => Consistency::One,
        v1::Consistency::Two => Consistency::Two,
        v1::Consistency::Three => Consistency::Three,
        v1::Consistency::Quorum => Consistency::Quorum,
        v1::Consistency::All => Consistency::All,
        v1::Consistency::EachQuorum => Consistency::EachQuorum,
        v1::Consistency::LocalOne => Consistency::LocalOne,
        v1::Consistency::LocalQuorum | v1::Consistency::Unspecified => Consistency::LocalQuorum,
    });
    match (call.route.serial, call.is_read()) {
        (None, _) => {}
        (Some(v1::SerialConsistency::LocalSerial), true) => statement.set_consistency(Consistency::LocalSerial),
        (Some(_), true) => statement.set_consistency(Consistency::Serial),
        (Some(v1::SerialConsistency::LocalSerial), false) => {
            statement.set_serial_consistency(Some(SerialConsistency::LocalSerial));
        }
        (Some(_), false) => statement.set_serial_consistency(Some(SerialConsistency::Serial)),
    }
    statement
}

/// The rows of a `SELECT JSON`, or the booleans and integers in the answer to a conditional write.
fn objects(result: &QueryRowsResult) -> Vec<Object> {
    let object = |row: Row| {
        if let [Some(CqlValue::Text(json))] = &row.columns[..] {
            return serde_json::from_str(json).unwrap();
        }
        let values = row.columns.into_iter().map(|value| match value {
            Some(CqlValue::Boolean(value)) => value.into(),
            Some(CqlValue::Int(value)) => value.into(),
            _ => Value::Null,
        });
        result.column_specs().iter().map(|column| column.name().to_owned()).zip(values).collect()
    };
    result.rows::<Row>().unwrap().map(|row| object(row.unwrap())).collect()
}

/// Follows the table of errors in docs/cql.md.
fn failure(error: &ExecutionError) -> Failure {
    let is_refusal = match error {
        ExecutionError::EmptyPlan | ExecutionError::ConnectionPoolError(_) => true,
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(error, _)) => matches!(
            error,
            DbError::Unavailable { .. }
                | DbError::Overloaded
                | DbError::IsBootstrapping
                | DbError::Invalid
                | DbError::Unauthorized
                | DbError::WriteTimeout { write_type: WriteType::BatchLog, .. }
        ),
        _ => false,
    };
    Failure { may_be_applied: !is_refusal, message: error.to_string() }
}
