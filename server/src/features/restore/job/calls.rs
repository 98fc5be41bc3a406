//! The calls between nodes about restore tasks: both the requests and this node's answers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::task::JoinError;
use tonic::Status;
use trefoil_backup::restore::{TaskProgress, TaskState};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use uuid::Uuid;

use super::task::{Order, OrderError, TaskError};
use super::{RestoreContext, precheck, undo_guard};
use crate::net::rpc::CallError;
use crate::runtime::erased::spawn_blocking;

/// How long a node may take to start, query or end its task. These calls move no data.
const TASK_CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a plan waits for a node to name the damaged log chunks that it knows.
const DAMAGE_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a call about a node's restore task has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskCallError {
    /// The call was not sent, because the other node is not seen alive.
    #[error("it is down or unreachable")]
    NodeDown,
    /// The other node has not answered, or has sent its own error as text.
    #[error(transparent)]
    Peer(#[from] CallError),
    #[error(transparent)]
    UndecodableAnswer(#[from] prost::DecodeError),

    // The remaining errors arise on the node that answers.
    #[error(transparent)]
    InvalidId(uuid::Error),
    #[error("the restore call has no action")]
    NoAction,
    #[error("the call to start a restore task does not say what to restore")]
    NoOrder,
    #[error(transparent)]
    InvalidOrder(#[from] OrderError),
    #[error("{}", .0.message)]
    Precheck(Box<v1::Error>),
    #[error(transparent)]
    Task(#[from] TaskError),
    /// The blocking thread has panicked, or the runtime is shutting down.
    #[error(transparent)]
    Aborted(#[from] JoinError),
}

impl RestoreContext {
    /// Starts, queries or ends the restore task of a node, which may be this one.
    pub(crate) async fn call_task(
        &self,
        node: NodeId,
        call: v1::RestoreCall,
    ) -> Result<v1::RestoreShare, TaskCallError> {
        self.call_within(TASK_CALL_TIMEOUT, node, call).await
    }

    /// Like `call_task`, with another timeout.
    pub(super) async fn call_within(
        &self,
        timeout: Duration,
        node: NodeId,
        call: v1::RestoreCall,
    ) -> Result<v1::RestoreShare, TaskCallError> {
        if node == self.cluster.node() {
            return self.own_task(call).await;
        }
        if !self.cluster.shared.peers.alive().contains(&node) {
            return Err(TaskCallError::NodeDown);
        }

        let body = Bytes::from(call.encode_to_vec());
        let answer = self.cluster.rpc.call(node, v1::CallKind::Restore, body, timeout).await?;
        Ok(v1::RestoreShare::decode(answer)?)
    }

    /// The keys of the log chunks whose damage has stopped the recent tasks of any node that answers.
    pub(crate) async fn damaged_chunks(&self) -> BTreeSet<String> {
        let look = |node| self.call_within(DAMAGE_CALL_TIMEOUT, node, call(Uuid::nil(), v1::RestoreAction::Look, None));
        let looks: Vec<_> = self.cluster.shared.live_data_nodes().into_iter().map(look).collect();
        join_all(looks).await.into_iter().flatten().flat_map(|share| share.damaged_chunks).collect()
    }

    pub(crate) async fn answer(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::RestoreCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let share = self.own_task(call).await.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Bytes::from(share.encode_to_vec()))
    }

    async fn own_task(&self, call: v1::RestoreCall) -> Result<v1::RestoreShare, TaskCallError> {
        let restore = Uuid::from_slice(&call.restore).map_err(TaskCallError::InvalidId)?;
        if let Some(check) = call.check {
            let checked = precheck::answer(self, restore, check)
                .await
                .map_err(|error| TaskCallError::Precheck(Box::new(error)))?;
            return Ok(v1::RestoreShare { checked: Some(checked), ..v1::RestoreShare::default() });
        }

        let tasks = self.tasks.clone();
        let state = self.cluster.state();
        let action = call.action();
        let answered = spawn_blocking(move || match action {
            v1::RestoreAction::Begin => {
                let order = call.order.ok_or(TaskCallError::NoOrder)?;
                Ok(tasks.start(restore, Order::from_proto(order)?, &state)?)
            }
            v1::RestoreAction::Look if restore.is_nil() => {
                Ok(v1::RestoreShare { damaged_chunks: tasks.damaged_chunks(), ..v1::RestoreShare::default() })
            }
            v1::RestoreAction::Look => Ok(tasks.look(restore)),
            v1::RestoreAction::End => {
                tasks.remove(restore)?;
                Ok(tasks.look(restore))
            }
            v1::RestoreAction::Unspecified => Err(TaskCallError::NoAction),
        });

        let share = answered.await??;
        Ok(if action == v1::RestoreAction::Look { undo_guard::guarded(self, restore, share).await } else { share })
    }
}

/// Converts a node's answer from its protobuf form.
pub(super) fn progress(share: v1::RestoreShare) -> TaskProgress {
    let state = match share.state() {
        v1::RestoreShareState::Running => TaskState::Running,
        v1::RestoreShareState::Done => TaskState::Done,
        v1::RestoreShareState::Stopped => TaskState::Stopped { error: share.error, retry: share.retry },
        _ => TaskState::Absent,
    };
    TaskProgress { state, bytes_loaded: share.bytes_loaded }
}

/// Builds a call about a node's restore task.
pub(crate) fn call(restore: Uuid, action: v1::RestoreAction, order: Option<v1::RestoreOrder>) -> v1::RestoreCall {
    v1::RestoreCall { restore: Bytes::copy_from_slice(restore.as_bytes()), action: action.into(), order, check: None }
}
