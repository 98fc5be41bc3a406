//! Connections to the ports of the current generation. They pass no proxy, so cuts between nodes do not affect them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use scylla::client::session_builder::SessionBuilder;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use trefoil_client::{Client, ClientBuilder, Tls};

use super::network::{CLIENT_PORT, CQL_PORT, HTTP_PORT, PEER_PORT};
use super::security::{PASSWORD, ROLE};
use super::{Cluster, Node};
use crate::wait::until;

const TIMEOUT: Duration = Duration::from_secs(5);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl Cluster {
    /// The gRPC addresses of the nodes in one region, or in all.
    pub fn endpoints(&self, region: Option<&str>) -> Vec<String> {
        self.addresses(region, CLIENT_PORT)
    }

    fn addresses(&self, region: Option<&str>, port: u16) -> Vec<String> {
        let nodes = self.nodes().into_iter().filter(|node| region.is_none_or(|region| node.place.region == region));
        nodes.map(|node| node.address(port).to_string()).collect()
    }

    /// The application's CQL driver in a region.
    pub fn session(&self, region: &str) -> SessionBuilder {
        let builder = SessionBuilder::new()
            .known_nodes(self.addresses(Some(region), CQL_PORT))
            .prefer_datacenter(region.to_owned())
            .fetch_schema_metadata(false);
        match &self.security {
            Some(security) => builder.tls_context(Some(security.client_config(None))).user(ROLE, PASSWORD),
            None => builder,
        }
    }

    /// The application's gRPC client in a region.
    pub fn application_builder(&self, region: &str) -> ClientBuilder {
        let builder = Client::builder(self.endpoints(Some(region))).region(region);
        match &self.security {
            Some(security) => builder.tls(Tls::from_pem(security.authority())).password(ROLE, PASSWORD),
            None => builder,
        }
    }

    /// The operator's gRPC client, which has all rights.
    pub fn admin_builder(&self) -> ClientBuilder {
        let builder = Client::builder(self.endpoints(None));
        match &self.security {
            Some(security) => builder.tls(Tls::from_directory(&security.admin).unwrap()),
            None => builder,
        }
    }

    pub async fn admin(&self) -> Client {
        until("the operator connects", async || self.admin_builder().connect().await).await
    }

    /// Does nothing if the role exists or is not needed.
    pub async fn create_application_role(&self) {
        if self.security.is_none() {
            return;
        }

        let create = format!("CREATE ROLE IF NOT EXISTS {ROLE} WITH PASSWORD = '{PASSWORD}' AND LOGIN = true");
        for arguments in [&["cql", &create][..], &["role", "grant", ROLE, "read,write,schema", "--on", "*"]] {
            until("the application has its role", async || self.trefoil(arguments).await.success()).await;
        }
    }

    /// The body of a node's response, if its status is 200.
    pub async fn http(&self, node: &Node, path: &str) -> Result<String, String> {
        let address = node.address(HTTP_PORT);
        let tls = self.security.as_ref().map(|security| security.client_config(Some(security.operator())));
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");

        let mut response = String::new();
        let exchange = async {
            let mut stream = open(address, tls).await?;
            stream.write_all(request.as_bytes()).await?;
            stream.read_to_string(&mut response).await
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
        result.map_err(|error| format!("{node}: {error}"))?;

        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        if head.starts_with("HTTP/1.1 200") { Ok(body.to_owned()) } else { Err(format!("{node}: {body}")) }
    }

    /// A channel to the peer port of `to`, with a certificate of `from`.
    pub fn peer_channel(&self, from: &Node, to: &Node) -> Channel {
        let address = to.address(PEER_PORT);
        let tls = self.security.as_ref().map(|security| security.client_config(Some(security.issue(from))));
        channel(address, tls)
    }

    /// A channel to a node's client port, for [`Cluster::application_request`].
    pub fn client_channel(&self, node: &Node) -> Channel {
        channel(node.address(CLIENT_PORT), self.security.as_ref().map(|security| security.client_config(None)))
    }

    /// A gRPC request with the application's login.
    pub fn application_request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if self.security.is_some() {
            let login = BASE64_STANDARD.encode(format!("{ROLE}:{PASSWORD}"));
            request.metadata_mut().insert("authorization", format!("Basic {login}").parse().unwrap());
        }
        request
    }
}

fn channel(address: SocketAddr, tls: Option<Arc<ClientConfig>>) -> Channel {
    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move { open(address, tls).await.map(TokioIo::new) }
    });

    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_timeout(TIMEOUT).timeout(TIMEOUT).connect_with_connector_lazy(connector)
}

async fn open(address: SocketAddr, tls: Option<Arc<ClientConfig>>) -> io::Result<Box<dyn Stream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(match tls {
        Some(config) => Box::new(TlsConnector::from(config).connect(address.ip().into(), socket).await?),
        None => Box::new(socket),
    })
}
