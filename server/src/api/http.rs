//! The HTTP port: `/metrics` for Prometheus, `/healthz` for load balancers and other health checks, and the web
//! console.
//!
//! It opens before everything else and closes last, so that it can report a node that is starting slowly or stopping.

pub(crate) mod console;
mod guard;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::Connected;
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::{IncomingStream, Listener};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::auth::Auth;
use crate::features::status::admin::availability::WAITING;
use crate::net::accept::Acceptor;
use crate::net::connections::{self, Connection};
use crate::net::dial;
use crate::net::remote::Remote;
use crate::net::transport::Transport;
use crate::runtime::on_own_thread;

/// How long a node may take to answer a health check.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit of a health check's answer, which is more than any node sends.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// Limits the scrapes that are rendered at once. Each holds the status of every keyspace vnode.
static SCRAPES: Semaphore = Semaphore::const_new(2);

/// The node's phase of operation, as `/healthz` reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The node does not accept requests yet. The text says what it is waiting for.
    Starting(String),
    /// The node accepts requests.
    Serving,
    /// The node accepts no more requests.
    Stopping,
}

/// The node's [`Condition`], shared between the code that sets it and the code that reads it.
pub struct Health {
    condition: ArcSwap<Condition>,
}

/// Produces the text of `/metrics`; called for each request.
pub type Render = Arc<dyn Fn() -> String + Send + Sync>;

/// A condition that a query of `/healthz` can require of a serving node.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Check {
    CaughtUp,
    Healed,
    Quorum,
}

/// The problems of a serving node.
#[derive(Default, Clone)]
pub(crate) struct Diagnosis {
    /// Why the node should be sent no requests, if that is the case.
    pub(crate) fatal: Option<String>,
    /// One line for each problem that needs an operator's attention, with the check that it fails, if any.
    pub(crate) warnings: Vec<(Option<Check>, String)>,
    /// Whether the node is a parked spare, whose machine may be switched off.
    pub(crate) is_removable: bool,
}

/// Produces a node's diagnosis; called for each request.
pub(crate) type Diagnose = Arc<dyn Fn() -> Diagnosis + Send + Sync>;

#[derive(Clone)]
struct Page {
    health: Arc<Health>,
    diagnose: Diagnose,
    render: Render,
}

impl Health {
    /// The health of a node that has just begun to start.
    pub fn starting() -> Arc<Health> {
        let condition = Condition::Starting("reading the settings".to_owned());
        Arc::new(Health { condition: ArcSwap::from_pointee(condition) })
    }

    /// The node's current condition.
    pub fn condition(&self) -> Condition {
        Condition::clone(&self.condition.load())
    }

    /// Sets the node's condition.
    pub fn set(&self, condition: Condition) {
        self.condition.store(Arc::new(condition));
    }
}

/// The pages, behind `auth`.
pub(crate) fn protected_pages(
    health: Arc<Health>,
    diagnose: Diagnose,
    render: Render,
    auth: Arc<Auth>,
    allows_insecure: bool,
) -> Router {
    guard::protect(router(health, diagnose, render), auth, allows_insecure)
}

/// Serves the port until `stop` completes, then finishes the requests in progress.
pub(crate) async fn serve(
    transport: Transport,
    listener: TcpListener,
    pages: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let service = pages.into_make_service_with_connect_info::<Remote>();
    axum::serve(HttpPort(Acceptor::new(&connections::HTTP, listener, &transport)), service)
        .with_graceful_shutdown(stop)
        .await
}

/// The connections of the HTTP port, as axum takes them.
struct HttpPort(Acceptor);

impl Listener for HttpPort {
    type Io = Connection;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Connection, Option<SocketAddr>) {
        let connection = self.0.next().await;
        let address = connection.remote().address;
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        self.0.listener().local_addr().map(Some)
    }
}

impl Connected<IncomingStream<'_, HttpPort>> for Remote {
    fn connect_info(incoming: IncomingStream<'_, HttpPort>) -> Remote {
        incoming.io().remote().clone()
    }
}

fn router(health: Arc<Health>, diagnose: Diagnose, render: Render) -> Router {
    Router::new().route("/healthz", get(healthz)).route("/metrics", get(metrics)).with_state(Page {
        health,
        diagnose,
        render,
    })
}

/// A node that is catching up or lacks its peers serves what it can, so it is healthy unless the query asks for more.
async fn healthz(State(page): State<Page>, uri: Uri) -> (StatusCode, String) {
    // A misspelled check must not pass as the plain one, which would let a rolling restart go on too early.
    let letters = |word: &str| {
        percent_decode_str(word).decode_utf8_lossy().to_ascii_lowercase().replace(['-', '_', '+', ' '], "")
    };
    let words: Vec<String> = uri.query().unwrap_or_default().split(['&', '=']).map(letters).collect();
    let asks = |check: &str| words.contains(&letters(check));
    let is_obstacle = |warning: &(Option<Check>, String)| match warning.0 {
        Some(Check::CaughtUp) => asks("caught-up"),
        Some(Check::Healed) => asks("healed"),
        Some(Check::Quorum) => asks("quorum"),
        None => false,
    };

    match page.health.condition() {
        Condition::Serving if words.iter().any(|word| word.contains("remov")) => match (page.diagnose)().is_removable {
            true => (StatusCode::OK, "removable\n".to_owned()),
            false => (StatusCode::SERVICE_UNAVAILABLE, "not removable: this node is not a parked spare\n".to_owned()),
        },
        Condition::Serving => {
            let Diagnosis { fatal, mut warnings, .. } = (page.diagnose)();
            let (status, first) = match (fatal, warnings.iter().position(is_obstacle)) {
                (Some(reason), _) => (StatusCode::SERVICE_UNAVAILABLE, format!("failed: {reason}")),
                (None, Some(at)) => (StatusCode::SERVICE_UNAVAILABLE, warnings.remove(at).1),
                (None, None) => (StatusCode::OK, "serving".to_owned()),
            };

            let lines: String = warnings.iter().map(|(_, line)| format!("warning: {line}\n")).collect();
            (status, format!("{first}\n{lines}"))
        }
        Condition::Starting(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("starting: {reason}\n")),
        Condition::Stopping => (StatusCode::SERVICE_UNAVAILABLE, "stopping\n".to_owned()),
    }
}

/// Whether this text of `/healthz` warns that the node waits, as it does until it reaches its peers.
pub(crate) fn is_waiting(text: &str) -> bool {
    text.contains(&format!("\nwarning: {WAITING}"))
}

async fn metrics(State(page): State<Page>) -> impl IntoResponse {
    // A scrape visits every table, SSTable and keyspace vnode, and this runtime also runs Raft.
    let render = page.render;
    let text = on_own_thread(&SCRAPES, move || render()).await;
    text.map(|text| ([(CONTENT_TYPE, "text/plain; version=0.0.4")], text)).ok_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Asks a node for its health. Returns the HTTP status and the body.
pub(crate) async fn ask_health(transport: &Transport, address: SocketAddr) -> io::Result<(u16, String)> {
    let asked = tokio::time::timeout(ASK_TIMEOUT, ask(transport, address, "/healthz"));
    let answer = asked.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer from the HTTP port"))??;

    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP");
    let (head, body) = answer.split_once("\r\n\r\n").ok_or_else(malformed)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).ok_or_else(malformed)?;
    Ok((status, body.trim_end().to_owned()))
}

/// Sends a GET request and returns the whole response.
async fn ask(transport: &Transport, address: SocketAddr, path: &str) -> io::Result<String> {
    let uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    let (mut stream, _) = dial::connect(transport, uri, None).await.map_err(io::Error::other)?;

    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;

    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    String::from_utf8(answer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn health_follows_the_node_and_metrics_are_rendered_when_asked() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health = Health::starting();
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async { drop(stopped.await) };
        let trouble = Arc::new(ArcSwap::from_pointee(Diagnosis::default()));
        let looked = trouble.clone();
        let diagnose: Diagnose = Arc::new(move || Diagnosis::clone(&looked.load()));
        let pages = router(health.clone(), diagnose, Arc::new(|| "up 1\n".to_owned()));
        let served = tokio::spawn(serve(Transport::default(), listener, pages, stopped));
        let plain = Transport::default();

        health.set(Condition::Starting("2 of 3 members answer".to_owned()));
        assert_eq!(ask_health(&plain, address).await.unwrap(), (503, "starting: 2 of 3 members answer".to_owned()));
        health.set(Condition::Serving);
        assert_eq!(ask_health(&plain, address).await.unwrap(), (200, "serving".to_owned()));
        let warnings = vec![(None, "a file".to_owned()), (None, "another".to_owned())];
        trouble.store(Arc::new(Diagnosis { warnings, ..Diagnosis::default() }));
        let body = "serving\nwarning: a file\nwarning: another".to_owned();
        assert_eq!(ask_health(&plain, address).await.unwrap(), (200, body));
        for (kind, warning, fails, passes, waits) in [
            (Check::CaughtUp, "catching up, 1 of 2 vnodes done", "caught-up", "quorum", false),
            (Check::CaughtUp, "waiting: for node 2", "caught-up", "quorum", true),
            (Check::CaughtUp, "waiting: for node 2", "caught_up", "Quorum", true),
            (Check::CaughtUp, "waiting: for node 2", "caughtUp=1", "verbose", true),
            (Check::Quorum, "unavailable: no peers", "quorum", "caught-up", false),
        ] {
            let warnings = vec![(Some(kind), warning.to_owned())];
            trouble.store(Arc::new(Diagnosis { warnings, ..Diagnosis::default() }));
            for (check, start) in [(fails, "HTTP/1.1 503"), (passes, "HTTP/1.1 200")] {
                let answer = ask(&plain, address, &format!("/healthz?{check}")).await.unwrap();
                assert!(answer.starts_with(start), "{answer}");
            }
            assert_eq!(is_waiting(&ask_health(&plain, address).await.unwrap().1), waits);
        }
        trouble.store(Arc::new(Diagnosis { fatal: Some("the log".to_owned()), ..Diagnosis::default() }));
        assert_eq!(ask_health(&plain, address).await.unwrap(), (503, "failed: the log".to_owned()));
        health.set(Condition::Stopping);
        assert_eq!(ask_health(&plain, address).await.unwrap(), (503, "stopping".to_owned()));
        assert!(ask(&plain, address, "/metrics").await.unwrap().ends_with("up 1\n"));
        assert!(ask(&plain, address, "/other").await.unwrap().starts_with("HTTP/1.1 404"));

        stop.send(()).unwrap();
        served.await.unwrap().unwrap();
    }
}
