//! The settings of a client.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use trefoil_proto::v1::Consistency;

use super::Client;
use crate::error::Result;
use crate::routing::Home;
use crate::telemetry::TraceparentHook;
use crate::tls::Tls;
use crate::transport::{Credentials, Transport};

/// The settings of a [`Client`]. All of them have defaults.
#[derive(Debug, Clone)]
pub struct ClientBuilder {
    pub(super) endpoints: Vec<String>,
    pub(super) home: Home,
    pub(super) coordinator: Option<u32>,
    pub(super) consistency: Consistency,
    pub(super) timeout: Duration,
    pub(super) attempt_timeout: Duration,
    pub(super) in_flight_max: usize,
    pub(super) requests_max: usize,
    pub(super) transport: Transport,
    pub(super) traceparent: Option<TraceparentHook>,
}

impl ClientBuilder {
    pub(super) fn new(endpoints: Vec<String>) -> ClientBuilder {
        ClientBuilder {
            endpoints,
            home: Home::default(),
            coordinator: None,
            consistency: Consistency::LocalQuorum,
            timeout: Duration::from_secs(15),
            attempt_timeout: Duration::from_secs(3),
            in_flight_max: 1_024,
            requests_max: 250_000,
            transport: Transport::default(),
            traceparent: None,
        }
    }

    /// Connects to all nodes with TLS, whatever the scheme of the endpoints. Without this, the client uses TLS only if
    /// an endpoint begins with `https://`, and then trusts the operating system's CAs.
    pub fn tls(mut self, tls: Tls) -> ClientBuilder {
        self.transport.tls = Some(tls);
        self
    }

    /// Authenticates as the role `user`. The password is sent with every call, so without TLS the client connects only
    /// to loopback addresses.
    pub fn password(mut self, user: impl AsRef<str>, password: impl AsRef<str>) -> ClientBuilder {
        self.transport.credentials = Credentials::basic(user.as_ref(), password.as_ref());
        self
    }

    /// Allows sending the password to other hosts without TLS, for clusters that set `node.allow_insecure`.
    pub fn allow_plaintext_password(mut self) -> ClientBuilder {
        self.transport.allows_plaintext_password = true;
        self
    }

    /// Sets the client's region. Its nodes are preferred, and requests at LOCAL_ONE and LOCAL_QUORUM go to no others.
    ///
    /// The default is the region of the first endpoint, even while it is down. If that cannot be determined in a cluster
    /// with several regions, because the endpoint is down and is not a node's advertised address, such requests fail
    /// with [`Error::Unreachable`](crate::Error::Unreachable) until it responds. They always fail if its name resolves
    /// to nodes in several regions.
    pub fn region(mut self, region: impl Into<String>) -> ClientBuilder {
        self.home.region = Some(region.into());
        self
    }

    /// Sets the client's availability zone, whose replicas are preferred. By default requests rotate over the replicas
    /// in the client's region.
    pub fn zone(mut self, zone: impl Into<String>) -> ClientBuilder {
        self.home.zone = Some(zone.into());
        self
    }

    /// Sends every request to the node with this ID, to see the cluster as that node does. Requests fail while it is
    /// down, and LOCAL levels refer to its region. The endpoints alone do not decide which node answers.
    pub fn coordinator(mut self, node: u32) -> ClientBuilder {
        self.coordinator = Some(node);
        self
    }

    /// Sets the default consistency level of requests. The default is LOCAL_QUORUM.
    pub fn consistency(mut self, consistency: Consistency) -> ClientBuilder {
        self.consistency = consistency;
        self
    }

    /// Sets the default time limit of a request, including all its attempts. The default is 15 s.
    pub fn timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.timeout = timeout;
        self
    }

    /// Sets the time limit of one attempt, excluding its wait in the client's queue. The default is 3 s.
    pub fn attempt_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.attempt_timeout = timeout;
        self
    }

    /// Limits the operations in flight to one node; further requests wait in a queue. The default is 1,024.
    ///
    /// A request waits for one node for at most the attempt timeout, then tries the next node. It fails without being
    /// sent when its remaining time is less than both the attempt timeout and half of its own timeout.
    pub fn in_flight_max(mut self, operations: usize) -> ClientBuilder {
        self.in_flight_max = operations.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Limits the requests that are in flight or queued, over all nodes. Further requests fail at once with
    /// [`Error::Overloaded`](crate::Error::Overloaded). The default is 250,000.
    pub fn requests_max(mut self, requests: usize) -> ClientBuilder {
        self.requests_max = requests.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Sends the W3C `traceparent` that `current` returns with each read, write and statement, for the cluster's traces
    /// and slow log. It is called within the request's `tracing` span, possibly once per attempt, and must not block.
    /// `docs/rust.md` shows the function for `tracing-opentelemetry`.
    pub fn traceparent(mut self, current: impl Fn() -> Option<String> + Send + Sync + 'static) -> ClientBuilder {
        self.traceparent = Some(TraceparentHook(Arc::new(current)));
        self
    }

    /// Connects to the cluster. Returns once the topology is known and one node is connected.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if no node is reached within [`ClientBuilder::timeout`]. Until then it keeps trying,
    /// unless every endpoint is the wrong kind of port, rejects the client's certificate or presents an untrusted one.
    /// [`Error::Refused`] if every endpoint rejects the client's credentials. [`Error::Tls`] if the TLS settings are
    /// invalid.
    ///
    /// [`Error::Unreachable`]: crate::Error::Unreachable
    /// [`Error::Refused`]: crate::Error::Refused
    /// [`Error::Tls`]: crate::Error::Tls
    pub async fn connect(mut self) -> Result<Client> {
        if self.endpoints.iter().any(|endpoint| endpoint.to_ascii_lowercase().starts_with("https://")) {
            self.transport.tls.get_or_insert_with(Tls::system_roots);
        }
        self.transport.tls.as_ref().map(Tls::load).transpose()?;
        Client::connect_with(self).await
    }
}
