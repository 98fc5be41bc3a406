//! The connection to one node: a channel with one pipe, reconnected for as long as the node is in the cluster.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::{PipeResponse, pipe_operation};

use crate::cluster_check;
use crate::pipe::{Answer, Deadlines, Pipe};
use crate::retry::{Failure, backoff};
use crate::transport::{Broken, CONNECT_TIMEOUT, Channel, Transport};

/// A node and its connection. Dropping it ends the connection.
#[derive(Debug)]
pub(crate) struct Node {
    /// The address that the node advertises.
    pub(crate) address: String,
    state: Arc<State>,
    task: JoinHandle<()>,
}

/// The state that the connection's task shares with requests.
#[derive(Debug, Default)]
struct State {
    up: ArcSwapOption<Up>,
    /// A connection through an endpoint, for when the node's own address does not work.
    detour: ArcSwapOption<Up>,
    /// Why the last attempt to connect failed.
    failure: ArcSwapOption<String>,
}

/// An established connection that is not known to have failed.
#[derive(Debug)]
struct Up {
    address: String,
    channel: Channel,
    pipe: Arc<Pipe>,
}

/// A new connection whose answers are not being read yet.
pub(crate) struct Connection {
    up: Arc<Up>,
    answers: tonic::Streaming<PipeResponse>,
}

/// Ends a detour when it is dropped.
struct DetourGuard(Arc<State>);

impl Drop for DetourGuard {
    fn drop(&mut self) {
        if let Some(up) = self.0.detour.swap(None) {
            up.pipe.close("the connection through the endpoint has ended");
        }
    }
}

impl Node {
    /// Connects to a node of `cluster`, and again whenever the connection ends. `changed` is notified of every change.
    pub(crate) fn start(
        address: String,
        cluster: Bytes,
        transport: Transport,
        in_flight_max: usize,
        changed: watch::Sender<()>,
    ) -> Node {
        let state = Arc::new(State::default());
        let connecting = stay_connected(address.clone(), cluster, transport, in_flight_max, state.clone(), changed);
        let task = tokio::spawn(connecting);
        Node { address, state, task }
    }

    /// Why the last attempt to connect failed, if it did and there is no detour.
    pub(crate) fn failure(&self) -> Option<String> {
        let reason = self.state.failure.load_full().filter(|_| !self.has_detour())?;
        Some(format!("{}: {reason}", self.address))
    }

    /// Whether there is a connection.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up_directly() || self.has_detour()
    }

    /// Whether there is a connection to the node's own address.
    pub(crate) fn is_up_directly(&self) -> bool {
        self.state.up.load().is_some()
    }

    pub(crate) fn has_detour(&self) -> bool {
        self.state.detour.load().is_some()
    }

    fn up(&self) -> Option<Arc<Up>> {
        self.state.up.load_full().or_else(|| self.state.detour.load_full())
    }

    /// The address to use for a further connection: that of the working connection, or else the advertised one.
    pub(crate) fn working_address(&self) -> String {
        self.up().map_or_else(|| self.address.clone(), |up| up.address.clone())
    }

    /// The channel, for calls that do not use the pipe.
    pub(crate) fn channel(&self) -> Option<Channel> {
        self.up().map(|up| up.channel.clone())
    }

    /// Makes `connection` the node's detour until the connection ends or the returned future is dropped. The node must
    /// not have a detour already.
    pub(crate) fn take_detour(&self, Connection { up, answers }: Connection) -> impl Future<Output = String> + use<> {
        self.state.detour.store(Some(up.clone()));
        let lent = DetourGuard(self.state.clone());
        async move {
            let _lent = lent;
            read_answers(&up.pipe, answers).await
        }
    }

    /// See [`Pipe::call`].
    #[expect(clippy::result_large_err, reason = "an answer is as large as a failure")]
    pub(crate) async fn call(&self, op: pipe_operation::Op, now: Instant, deadlines: &Deadlines) -> Answer {
        match self.up() {
            Some(up) => up.pipe.call(op, now, deadlines).await,
            None => Err(Failure::NotSent(format!("no connection to {}", self.address))),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(up) = self.state.up.swap(None) {
            up.pipe.close("the node has left the cluster");
        }
    }
}

async fn stay_connected(
    address: String,
    cluster: Bytes,
    transport: Transport,
    in_flight_max: usize,
    state: Arc<State>,
    changed: watch::Sender<()>,
) {
    let mut failures = 0;
    loop {
        match connect(&address, &cluster, &transport, in_flight_max).await {
            Ok(Connection { up, answers }) => {
                failures = 0;
                let pipe = up.pipe.clone();
                state.failure.store(None);
                state.up.store(Some(up));
                changed.send_replace(());

                let reason = read_answers(&pipe, answers).await;
                state.up.store(None);
                pipe.close(&reason);
                tracing::debug!(target: crate::LOG_TARGET, %address, reason, "connection ended");
            }
            Err(broken) => {
                tracing::debug!(target: crate::LOG_TARGET, %address, reason = broken.reason(), "cannot connect");
                state.failure.store(Some(Arc::new(broken.reason().to_owned())));
            }
        }

        changed.send_replace(());
        failures += 1;
        // Wait at least half of the delay, so as not to hammer a node that accepts connections and then drops them.
        sleep(backoff(failures + 1, rand::random_range(0.5..=1.0))).await;
    }
}

impl Connection {
    pub(crate) fn channel(&self) -> &Channel {
        &self.up.channel
    }
}

/// Connects to a node of `cluster`.
pub(crate) async fn connect(
    address: &str,
    cluster: &[u8],
    transport: &Transport,
    in_flight_max: usize,
) -> Result<Connection, Broken> {
    let channel = transport.connect(address, Some(cluster)).await?;
    let pipe = Pipe::new(in_flight_max);
    let mut client = DataClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);

    let opened = timeout(CONNECT_TIMEOUT, client.pipe(pipe.outgoing())).await;
    let answers = opened.map_err(|_| Broken::Transient("timed out opening the request stream".to_owned()))?;
    let answers = answers.map_err(Broken::of_status)?;

    cluster_check::confirm(&channel, answers.metadata(), cluster).await?;
    Ok(Connection { up: Arc::new(Up { address: address.to_owned(), channel, pipe }), answers: answers.into_inner() })
}

/// Delivers answers to their callers until the stream ends. Returns the reason why it ended.
async fn read_answers(pipe: &Pipe, mut answers: tonic::Streaming<PipeResponse>) -> String {
    loop {
        match answers.message().await {
            Ok(Some(response)) => match response.decode() {
                Ok(answers) => pipe.answer(answers),
                Err(error) => return format!("cannot decode a response: {error}"),
            },
            Ok(None) => return "the node closed the stream".to_owned(),
            Err(status) => return status.message().to_owned(),
        }
    }
}
