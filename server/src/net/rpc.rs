//! Unary calls between nodes, as used by the metadata log and by bootstrap.
//!
//! A node makes these calls over `trefoil.v1.Peer/Call`. Tests use an in-process network.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::{Code, Status};
use trefoil_model::NodeId;
use trefoil_proto::v1::CallKind;

/// Makes calls to other nodes.
pub trait PeerRpc: Send + Sync + 'static {
    /// Calls a node of the cluster, and waits up to `timeout` for its answer.
    fn call(
        &self,
        target: NodeId,
        kind: CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>>;

    /// Calls the node at `host:port`. It is used before nodes have IDs.
    fn call_address<'a>(
        &'a self,
        address: &'a str,
        kind: CallKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>>;
}

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call was certainly not handled, because there is no connection or no address.
    #[error("unreachable: {0}")]
    NotSent(String),
    /// The call may have been handled: the connection broke, or the timeout expired after the call was sent.
    #[error("not responding: {0}")]
    Lost(String),
    /// The other side reports that it did nothing, for this reason.
    #[error("refusing the request: {0}")]
    Refused(String),
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        let text = error.to_string();
        match error {
            CallError::Refused(reason) => Status::failed_precondition(reason),
            CallError::NotSent(_) => Status::unavailable(text),
            CallError::Lost(_) => Status::unknown(text),
        }
    }
}

/// A status without a source error was sent by the other side. One with a source was created locally from that error.
impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented => CallError::Refused(text),
            Code::Unavailable if status.source().is_none() => CallError::Refused(text),
            _ if never_connected(&status) => CallError::NotSent(text),
            _ => CallError::Lost(text),
        }
    }
}

/// Only a failed attempt to connect proves that nothing was sent. A connection that broke may have carried the request.
fn never_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::{Caller, PeerClient};

    #[tokio::test]
    async fn only_what_never_left_is_not_sent() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let closed = listener.local_addr().expect("its address").to_string();
        drop(listener);
        let asked = PeerClient::default()
            .call(&Caller::default(), &closed, CallKind::Birth, Bytes::new(), Duration::from_secs(5))
            .await;
        let error = CallError::from(asked.expect_err("nobody listens"));
        assert!(matches!(error, CallError::NotSent(_)), "{error}");

        let refused = CallError::Refused("not now".into());
        assert_eq!(CallError::from(Status::from(refused.clone())), refused);
        assert!(matches!(CallError::from(Status::deadline_exceeded("late")), CallError::Lost(_)));
        let broken = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        assert!(matches!(CallError::from(broken), CallError::Lost(_)));
    }
}
