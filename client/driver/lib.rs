//! The code of the Rust client. Applications use it as `trefoil-client`, the package that also installs the command line
//! (`docs/decisions/0170-crates-are-the-layers.md`).

// A request passes through the modules in this order: request or query (the builders); schema and request::place (names
// and values to keys and cells); client and retry (the retry loop); routing (the order of nodes); node; pipe.
mod admin;
pub mod changes;
mod client;
mod cluster_check;
mod coordinator;
#[doc(hidden)]
pub mod derived;
mod error;
mod metrics;
mod node;
mod pipe;
mod query;
pub mod recipes;
mod request;
mod retry;
mod routing;
mod row;
mod schema;
mod schema_fetch;
mod telemetry;
#[cfg(test)]
mod tests;
mod timestamps;
mod tls;
mod transport;
mod value;
mod wrong_port;

pub use admin::general::{Schema, SnapshotOf};
pub use client::{Client, ClientBuilder};
pub use coordinator::with_coordinator;
pub use error::{Error, Result};
/// The version of `jiff` whose types convert to column values.
#[cfg(feature = "jiff")]
pub use jiff;
pub use metrics::Metrics;
/// The integers of [`Value::VarInt`] and [`Value::Decimal`].
pub use num_bigint::BigInt;
pub use query::{BatchKind, IntoValues, Prepared, Query, QueryPage, QueryPages, ResultKind};
pub use request::condition::{Condition, Subject};
pub use request::conditional::{ConditionalResult, ConditionalWrite};
pub use request::increment::Increment;
pub use request::select::{Page, Pages, Rows, Select};
pub use request::write::{Batch, ToRow, Write};
pub use retry::Repetition;
pub use row::{CellMetadata, ElementMetadata, FromRow, Heading, Row, path_type};
pub use schema::TableView;
pub use tls::Tls;
#[cfg(feature = "certs")]
#[doc(inline)]
pub use trefoil_certs as certs;
pub use trefoil_derive::{FromRow, FromValue, IntoValue, ToRow};
/// Parses CQL schema statements for [`Client::apply`].
pub use trefoil_meta::cql::parse as parse_cql;
pub use trefoil_meta::metadata::{
    AdaptiveLimit, BucketPath, Grant, Quota, Right, Scope, Subject as QuotaSubject, TrafficLimits,
};
pub use trefoil_model::{Token, TokenRange, Type, Value};
pub use trefoil_proto::v1::{
    ApplySchemaRequest, ApplySchemaResponse, Consistency, Outcome, ReadCost, SerialConsistency, WriteResult,
};
pub use value::{FromValue, IntoValue};

/// The `tracing` target of the client's events: the crate's name as applications know it.
const LOG_TARGET: &str = "trefoil_client";
