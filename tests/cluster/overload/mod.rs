//! Admission control, and requests that are interrupted. This file starts the nodes.
//!
//! ```text
//!   connection.rs  many requests in flight over gRPC (pipe.rs) or CQL (native.rs), never retried
//!   heavy.rs       expensive requests on all ports
//!   open_loop.rs   requests at a fixed rate
//! ```
//!
//! The other files are tests. Without authentication a tenant is a client address, so they connect from 127.0.0.x.

mod connection;
mod fixed_limit;
mod floods;
mod heavy;
mod interruptions;
mod memory;
mod native;
mod open_loop;
mod pipe;
mod process_memory;
mod quotas;

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;

use trefoil_client::Client;
use trefoil_meta::metadata::{AdaptiveLimit, Quota, Subject};
use trefoil_proto::v1::LimitsChanged;

use crate::cluster::Cluster;
use crate::process::{Settings, free_run};
use crate::wait::until;

use connection::{Connection, Protocol, Tenant};

/// Limits under which no request times out on a busy machine. CQL has no timeout per request.
const LONG_TIMEOUT: &str = "timeout_default_ms = 60000\n";

/// A cluster with CQL ports and the tables `app.kv` and `app.other`.
struct Nodes {
    cluster: Cluster,
    cql_addresses: Vec<SocketAddr>,
    admin: Client,
}

impl Nodes {
    /// One node at full speed.
    async fn single() -> Nodes {
        Nodes::start(&[0], LONG_TIMEOUT).await
    }

    /// One node per entry, each in its own zone, which sleeps for that many microseconds per request that it
    /// coordinates. `limits` are lines of that section of the settings.
    async fn start(slow_us: &[u64], limits: &str) -> Nodes {
        Nodes::start_in(&crate::cluster::ZONES[..slow_us.len()], slow_us, limits, &[]).await
    }

    async fn start_in(zones: &[&str], slow_us: &[u64], limits: &str, variables: &[(&str, &str)]) -> Nodes {
        let settings = Settings { limits: limits.to_owned(), ..Settings::default() };
        let mut cluster = Cluster::prepare_in(zones, settings);
        let mut cql_addresses = Vec::new();
        for (id, slow_us) in cluster.ids().zip(slow_us) {
            let (node, address) = (cluster.node_mut(id), SocketAddr::from((Ipv4Addr::LOCALHOST, free_run(1))));
            node.set_variable("TREFOIL_NODE_CQL_ADDRESS", &address.to_string());
            variables.iter().for_each(|(name, value)| node.set_variable(name, value));
            if *slow_us > 0 {
                node.set_variable("TREFOIL_SLOW_US", &slow_us.to_string());
            }
            cql_addresses.push(address);
        }
        cluster.begin().await;
        cluster.door(1).apply("CREATE TABLE app.other (k bigint PRIMARY KEY, v bigint)").await.unwrap();
        cluster.whole().await;
        let admin = cluster.client().await;
        Nodes { cluster, cql_addresses, admin }
    }

    async fn connect(&self, id: u32, protocol: Protocol, tenant: Tenant) -> Connection {
        match protocol {
            Protocol::Grpc => pipe::connect(self.cluster.node(id).place.client, tenant).await,
            Protocol::Cql => native::connect(self.cql_addresses[id as usize - 1], tenant).await,
        }
    }

    /// Sets a quota on all nodes. Zero means no limit.
    async fn set_quota(&self, subject: &Subject, rate: u32, concurrency: u32) {
        let quota = Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(concurrency) };
        until("all nodes have the quota", async || confirmed(self.admin.set_quota(subject, quota).await)).await;
    }

    async fn set_adaptive_limit(&self, limit: Option<AdaptiveLimit>) {
        until("all nodes have the adaptive limit", async || confirmed(self.admin.set_adaptive_limit(limit).await))
            .await;
    }

    /// Waits until a series of node 1's metrics has an accepted value.
    async fn until_metric(&self, series: &str, accept: impl Fn(usize) -> bool) {
        until(&format!("{series} has the expected value"), async || {
            let text = self.cluster.node(1).get("/metrics").await.map_err(|error| error.to_string())?;
            let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
            value.filter(|value| accept(*value)).ok_or(format!("{value:?}"))
        })
        .await;
    }
}

fn confirmed(changed: trefoil_client::Result<LimitsChanged>) -> Result<(), String> {
    let behind = changed.map_err(|error| error.to_string())?.nodes_behind;
    if behind.is_empty() { Ok(()) } else { Err(format!("nodes {behind:?} have not confirmed it")) }
}

/// The series that counts the refusals by one kind of limit.
fn refusals(limit: &str) -> String {
    format!("trefoil_requests_refused_total{{limit=\"{limit}\"}}")
}
