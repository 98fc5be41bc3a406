//! Connecting to the cluster, and what happens when no node is listening.
//!
//! The client library retries a refused connection until its timeout. That suits a script that has just started a node,
//! but not an operator who asks whether the cluster is up, so commands that only show status fail at once.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Uri;
use trefoil_driver::Client;

use super::credentials::Credentials;
use super::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The timeout of one request, including its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of operations in flight to one node. This is the library's default.
const IN_FLIGHT_MAX: usize = 1_024;
/// How long commands other than status commands wait for a listener, unless `--connect-wait` is given.
const CONNECT_WAIT_S: u32 = 15;
/// An endpoint that neither accepts nor refuses a connection within this time is left to the client library.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

const NOTHING_BEHIND_PORT: &str = "the port closes each connection at once, as a forwarded port does if nothing \
    listens behind it; in a container, add --expose to `trefoild dev`, or give a node a client_listen of 0.0.0.0; \
    otherwise the node may be starting, or at its limit of connections";

impl Global {
    /// Connects, waiting for a node that is still starting.
    pub async fn connect(&self) -> Result<Client> {
        self.connect_with(REQUEST_TIMEOUT, IN_FLIGHT_MAX).await
    }

    /// Like [`Global::connect`], with other request limits.
    pub async fn connect_with(&self, timeout: Duration, in_flight_max: usize) -> Result<Client> {
        self.connect_as(&self.credentials, timeout, in_flight_max).await
    }

    /// Like [`Global::connect_with`], with another identity.
    pub async fn connect_as(&self, who: &Credentials, timeout: Duration, in_flight_max: usize) -> Result<Client> {
        self.wait_for_listener(CONNECT_WAIT_S).await?;
        self.client(who, self.coordinator, timeout, in_flight_max).await
    }

    /// Connects for a command that only shows status: by default it fails at once if no node is listening.
    pub async fn connect_for_status(&self) -> Result<Client> {
        self.wait_for_listener(0).await?;
        self.client(&self.credentials, self.coordinator, REQUEST_TIMEOUT, IN_FLIGHT_MAX).await
    }

    /// Connects a client that sends every request to `node`.
    pub async fn connect_to(&self, node: u32) -> Result<Client> {
        self.client(&self.credentials, Some(node), REQUEST_TIMEOUT, IN_FLIGHT_MAX).await
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.endpoint.iter().map(|endpoint| endpoint.trim()).filter(|endpoint| !endpoint.is_empty())
    }

    async fn client(
        &self,
        who: &Credentials,
        coordinator: Option<u32>,
        timeout: Duration,
        in_flight_max: usize,
    ) -> Result<Client> {
        let builder = Client::builder(self.endpoints()).consistency(self.consistency).timeout(timeout);
        let builder = if let Some(node) = coordinator { builder.coordinator(node) } else { builder };
        let builder = who.apply(self.locality.apply(builder).in_flight_max(in_flight_max))?;

        let client = match builder.connect().await {
            Ok(client) => client,
            Err(trefoil_driver::Error::Unreachable { tried, reason }) if self.all_endpoints_hang_up().await => {
                let reason = format!("{reason}; {NOTHING_BEHIND_PORT}");
                return Err(trefoil_driver::Error::Unreachable { tried, reason }.into());
            }
            Err(error) => return Err(who.explain(error)),
        };
        self.locality.check(&client).await?;

        // With --json, scripts parse stderr.
        if let Some(region) = client.local_region().filter(|_| client.is_local_region_assumed() && !self.json) {
            output::note(&format!("using region {region}, whose node answered; pass --local-region to choose one"));
        }
        Ok(client)
    }

    /// Fails if all endpoints refuse connections for the whole wait.
    async fn wait_for_listener(&self, default_wait_s: u32) -> Result<()> {
        let wait_s = self.connect_wait.unwrap_or(default_wait_s);
        let deadline = Instant::now() + Duration::from_secs(wait_s.into());
        let endpoints = self.endpoints().collect::<Vec<_>>().join(", ");

        // With --json, scripts parse stderr.
        let mut is_quiet = self.json;
        while self.all_endpoints_refuse().await {
            if Instant::now() >= deadline {
                return Err(Error::NotListening { endpoints });
            }
            if !std::mem::replace(&mut is_quiet, true) {
                output::note(&format!("no node is listening at {endpoints} yet; waiting up to {wait_s} s"));
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    async fn all_endpoints_refuse(&self) -> bool {
        let probes: FuturesUnordered<_> = self.endpoints().map(refuses).collect();
        !probes.is_empty() && probes.all(async |is_refused| is_refused).await
    }

    async fn all_endpoints_hang_up(&self) -> bool {
        let probes: FuturesUnordered<_> = self.endpoints().map(hangs_up).collect();
        !probes.is_empty() && probes.all(async |has_hung_up| has_hung_up).await
    }
}

/// Whether the endpoint accepts a connection and closes it unasked. A node sends its settings, or with TLS it waits.
async fn hangs_up(endpoint: &str) -> bool {
    let Some(address) = address_of(endpoint) else { return false };
    let probe = async { TcpStream::connect(address).await?.read_u8().await };
    let ended = timeout(PROBE_TIMEOUT, probe).await;
    matches!(ended, Ok(Err(error)) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset))
}

fn address_of(endpoint: &str) -> Option<String> {
    let uri = endpoint.parse::<Uri>().ok()?;
    Some(format!("{}:{}", uri.host()?, uri.port_u16()?))
}

/// Whether the endpoint refuses a TCP connection. The client library retries and reports all other failures.
async fn refuses(endpoint: &str) -> bool {
    let Some(address) = address_of(endpoint) else { return false };
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
