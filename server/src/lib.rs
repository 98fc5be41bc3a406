//! A Trefoil node: the threads, sockets and timers around the core (crate `trefoil`), which makes the decisions.
//!
//! A module imports only from the layers below it. `tests/layering` checks that; `docs/architecture.md` explains it.
//!
//! ```text
//!   serve  dev  join  recover  node  config          composition
//!   api::{cql, grpc, http}                           front ends
//!   admin                                            operations that the front ends share
//!   auth                                             identities, rights and the audit log
//!   jobs::{backup, restore, catch_up, verify, ..}    background work
//!   cluster                                          handles that jobs share
//!   coordinate                                       requests in flight
//!   replication  archive                             state, without tasks of its own
//!   replica  hints  peers  metadata_log  bootstrap   one node's storage and links
//!   settings                                         the values and sources of a running node's settings
//!   net                                              listen, dial, connection limits
//!   memory                                           the memory of requests and connections
//!   clients                                          the driver, role and requests of each open connection
//!   clock  runtime  metrics  allocator  ..           the process
//! ```
//!
//! Applications need nothing from this crate: they run `trefoild` and depend on `trefoil-client`. Its modules are
//! public only for that binary and for the tests of the workspace.

mod admin;
pub mod allocator;
mod api;
mod archive;
mod auth;
mod bootstrap;
mod clients;
pub mod clock;
mod cluster;
pub mod config;
pub mod coordinate;
mod descriptors;
pub mod dev;
mod disk_space;
mod event_queue;
mod features;
pub mod foreground;
#[cfg(test)]
mod generated_page;
pub mod hints;
pub mod huge_pages;
#[cfg(test)]
mod in_process;
mod join;
mod log_output;
mod memory;
pub mod metadata_log;
pub mod metrics;
mod net;
pub mod node;
pub mod peers;
pub mod priority;
pub mod recover;
pub mod replica;
pub mod replication;
pub mod runtime;
pub mod serve;
mod settings;
pub mod signal;
mod sstable_file;
mod systemd;
pub mod version;

// For `tests/fuzz`.
pub use crate::features::clock::timekeeping::ClockBoundFile;
pub use crate::features::restore::job::task::Order;
pub use api::grpc::request_memory;
pub use bootstrap::introduction_again;

#[cfg(test)]
#[path = "../../tests/soak/mod.rs"]
mod soak;
