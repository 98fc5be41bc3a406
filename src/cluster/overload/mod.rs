//! Overload control: which client requests a node admits, and in which order a request thread starts them.
//!
//! ```text
//!   request ─► room in its flow? ─► fixed limit ─► quotas ─► fair queue ─► window ─► started
//!              queue_limit.rs       shares.rs      quotas.rs  queue.rs      window.rs
//! ```
//!
//! `docs/overload.md` describes the behaviour, and decision 0072 the reasons.

mod budget;
mod queue;
mod queue_limit;
mod quotas;
mod shares;
#[cfg(test)]
mod tests;
mod window;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use trefoil_meta::metadata::Subject;

pub use budget::{Budget, Charge, SMALL_BYTES};
pub use queue::{Batch, FairQueue, FlowKey, Next, TURN_US};
pub use quotas::{Claim, Quotas};
pub use shares::Shares;
pub use window::Running;

/// The retry delay of limits that cannot predict when they will have room, in microseconds.
const RETRY_AFTER_US: u64 = 20_000;

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Its role, if it has authenticated.
    pub role: Option<Arc<str>>,
    /// Its address in canonical form, if it came over a socket.
    pub address: Option<IpAddr>,
}

/// The unit of fairness.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenant {
    /// All callers with this role.
    Role(Arc<str>),
    /// All callers without a role at this address.
    Address(IpAddr),
    /// Callers with neither, such as nodes that forward writes.
    Internal,
}

/// A limit that can refuse a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Limit {
    /// The fixed number of requests in flight.
    Requests,
    /// The fixed size of the requests in flight.
    Bytes,
    /// The part of the fixed number that scans may use.
    Scans,
    /// The adaptive length of a queue.
    Queue,
    /// The rate of a quota.
    Rate(Subject),
    /// The concurrency of a quota.
    Concurrency(Subject),
}

/// Why a request was not admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The limit that was reached.
    pub limit: Limit,
    /// How long the client should wait before it retries, in microseconds.
    pub retry_after_us: u64,
}

impl Caller {
    /// The role, or else the address.
    pub fn tenant(&self) -> Tenant {
        self.role.clone().map(Tenant::Role).or(self.address.map(Tenant::Address)).unwrap_or(Tenant::Internal)
    }
}

impl Limit {
    /// The names of all kinds of limit.
    pub const KINDS: [&str; 6] = ["requests", "bytes", "scans", "queue", "rate", "concurrency"];

    /// The position of this limit's kind in [`Limit::KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Limit::Requests => 0,
            Limit::Bytes => 1,
            Limit::Scans => 2,
            Limit::Queue => 3,
            Limit::Rate(_) => 4,
            Limit::Concurrency(_) => 5,
        }
    }
}

impl From<Limit> for Refusal {
    fn from(limit: Limit) -> Refusal {
        Refusal { limit, retry_after_us: RETRY_AFTER_US }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = Limit::KINDS[self.kind()];
        match self {
            Limit::Rate(subject) | Limit::Concurrency(subject) => write!(f, "{kind} of {subject}"),
            _ => f.write_str(kind),
        }
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tenant::Role(name) => write!(f, "role {name}"),
            Tenant::Address(address) => write!(f, "address {address}"),
            Tenant::Internal => f.write_str("internal"),
        }
    }
}
