//! The service `grpc.health.v1.Health`: NOT_SERVING whenever `/healthz` answers 503. The service names
//! `caught-up` and `quorum` follow `/healthz?caught-up` and `/healthz?quorum`.
//!
//! Unlike load balancers, gRPC's clients send nothing when no node is healthy. So a node that refuses writes fails
//! `quorum` only while it is on probation, and it stays on probation only as long as enough other nodes are healthy.
//!
//! The service of `tonic-health` never ends a `Watch`, so with it a stopping node could not know that its watchers have
//! been notified.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::SERVICES;
use crate::coordinate::Shared;
use crate::features::status::admin::availability::{client_obstacle, restart_obstacle};

/// How often the node's state is polled.
const POLL: Duration = Duration::from_millis(200);

/// How long a stopping node waits for its watchers to receive the last status.
const WATCHER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// Until the first poll.
    #[default]
    Starting,
    Serving {
        is_caught_up: bool,
        has_quorum: bool,
    },
    Failed {
        has_quorum: bool,
    },
    /// The state never changes again.
    Stopping,
}

/// The condition that a caller requires of a serving node.
#[derive(Debug, Clone, Copy)]
enum Check {
    Plain,
    CaughtUp,
    Quorum,
}

/// The service; all clones report the same status.
#[derive(Clone, Default)]
pub(crate) struct HealthService {
    state: watch::Sender<State>,
}

impl HealthService {
    /// Keeps the status in line with the node, until the task is dropped.
    pub(crate) async fn follow(self, shared: Arc<Shared>) {
        let mut ticks = crate::clock::in_step(POLL);
        loop {
            let has_quorum = client_obstacle(&shared).is_none();
            self.set(match shared.write_failure() {
                Some(_) => State::Failed { has_quorum },
                None => State::Serving {
                    is_caught_up: shared.replication.catching_up().is_none() && restart_obstacle(&shared).is_none(),
                    has_quorum,
                },
            });
            ticks.tick().await;
        }
    }

    /// Reports NOT_SERVING permanently, and waits until every `Watch` has sent that and ended.
    pub(crate) async fn stop(&self) {
        self.set(State::Stopping);
        // A watcher that does not read must not keep the node from stopping.
        let _ = tokio::time::timeout(WATCHER_TIMEOUT, self.state.closed()).await;
    }

    /// Waits until the node begins to stop.
    pub(crate) async fn stopping(&self) {
        // This cannot fail, because `self` is a sender.
        let _ = self.state.subscribe().wait_for(|state| *state == State::Stopping).await;
    }

    fn set(&self, new: State) {
        self.state.send_if_modified(|state| *state != State::Stopping && std::mem::replace(state, new) != new);
    }
}

impl State {
    fn response(self, check: Check) -> HealthCheckResponse {
        let is_serving = match (self, check) {
            (State::Starting | State::Serving { .. }, Check::Plain) => true,
            (State::Serving { is_caught_up, .. }, Check::CaughtUp) => is_caught_up,
            (State::Serving { has_quorum, .. } | State::Failed { has_quorum }, Check::Quorum) => has_quorum,
            (State::Starting | State::Failed { .. } | State::Stopping, _) => false,
        };
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }
}

/// The check that the request names. The empty name stands for the whole server.
fn check_of(request: &HealthCheckRequest) -> Result<Check, Status> {
    match request.service.as_str() {
        "caught-up" | "caught_up" => Ok(Check::CaughtUp),
        "quorum" => Ok(Check::Quorum),
        name if name.is_empty() || SERVICES.contains(&name) => Ok(Check::Plain),
        _ => Err(Status::not_found("service not registered")),
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let check = check_of(request.get_ref())?;
        Ok(Response::new(self.state.borrow().response(check)))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let check = check_of(request.get_ref())?;
        let mut receiver = self.state.subscribe();
        receiver.mark_changed();

        let statuses = stream::unfold((receiver, None, false), move |(mut receiver, sent, has_ended)| async move {
            if has_ended {
                return None;
            }
            loop {
                receiver.changed().await.ok()?;
                let state = *receiver.borrow_and_update();
                let response = state.response(check);
                if sent != Some(response.status) || state == State::Stopping {
                    let sent = Some(response.status);
                    return Some((Ok(response), (receiver, sent, state == State::Stopping)));
                }
            }
        });
        Ok(Response::new(statuses.boxed()))
    }
}
