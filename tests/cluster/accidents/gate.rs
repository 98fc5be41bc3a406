//! A relay in front of any S3 server. It holds back one kind of request, which stops a command at a known step.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::wait::{until, until_within};

/// For a command whose requests each wait for a check.
const BEGIN_PATIENCE: Duration = Duration::from_secs(300);

/// A method, and a part of the path.
pub type Requests = (&'static str, &'static str);

pub struct Gate {
    pub endpoint: String,
    state: Arc<State>,
    task: JoinHandle<()>,
}

struct State {
    server: SocketAddr,
    held: watch::Sender<Option<Requests>>,
    /// The kind of the last request that had to wait.
    waiting: Mutex<Option<Requests>>,
    /// The number of requests so far, and how many of the first ones are never held.
    arrived: AtomicU64,
    exempt: AtomicU64,
}

impl Gate {
    pub async fn open(server: SocketAddr) -> Gate {
        assert!(server.ip().is_loopback(), "the S3 server {server} is not on loopback");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(State {
            server,
            held: watch::Sender::new(None),
            waiting: Mutex::new(None),
            arrived: 0.into(),
            exempt: 0.into(),
        });
        let shared = state.clone();
        let task = tokio::spawn(async move {
            loop {
                // Errors come from killed nodes, and end only their connections.
                if let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(relay(client, shared.clone()));
                }
            }
        });
        Gate { endpoint, state, task }
    }

    /// Holds back these requests in place of the former ones. Returns when one has arrived.
    pub async fn hold(&self, requests: Requests, what: &str) {
        self.state.held.send_replace(Some(requests));
        until(what, async || match *self.state.waiting.lock() {
            Some(waiting) if waiting == requests => Ok(()),
            _ => Err(format!("no request {requests:?} has arrived")),
        })
        .await;
    }

    /// Holds back these requests from when `has_begun` is true. Each earlier one passes after a check.
    pub async fn hold_from(&self, requests: Requests, what: &str, has_begun: impl AsyncFn() -> bool) {
        self.state.held.send_replace(Some(requests));
        until_within(BEGIN_PATIENCE, what, async || {
            let arrived = self.state.arrived.load(Ordering::SeqCst);
            if has_begun().await {
                return Ok(());
            }
            self.state.exempt.store(arrived, Ordering::SeqCst);
            self.state.held.send_replace(Some(requests));
            Err("it has not begun")
        })
        .await;
    }

    pub fn release(&self) {
        self.state.held.send_replace(None);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Passes on one request. The server is asked to close the connection, so that the next request has its own.
async fn relay(client: TcpStream, state: Arc<State>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (mut client, mut line, mut changes) = (BufReader::new(client), String::new(), state.held.subscribe());
    if client.read_line(&mut line).await? == 0 {
        return Ok(());
    }
    let number = state.arrived.fetch_add(1, Ordering::SeqCst);
    let may_pass = |held: &Option<Requests>| {
        let is_held = held.is_some_and(|(method, path)| line.starts_with(method) && line.contains(path))
            && number >= state.exempt.load(Ordering::SeqCst);
        if is_held {
            *state.waiting.lock() = *held;
        }
        !is_held
    };
    // The guard is not `Send`, so it must not outlive this statement.
    changes.wait_for(may_pass).await.map(drop).map_err(io::Error::other)?;
    let mut server = TcpStream::connect(state.server).await?;
    server.set_nodelay(true)?;
    server.write_all(format!("{line}Connection: close\r\n").as_bytes()).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
