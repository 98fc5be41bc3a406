//! The Rust client of Trefoil.
//!
//! Depend on it with `default-features = false`: the default features only build the `trefoil`
//! command line. The client needs a Tokio runtime. `docs/rust.md` is its guide, and `client/examples` has complete
//! programs. All of this crate is for applications. Beyond it they need only
//! the messages of [`trefoil_proto::v1`] that administrative methods take and return, and the schema types of
//! [`trefoil::model`].
//!
//! A [`Client`] tracks the cluster's topology and sends each request directly to a replica of its key, preferably in
//! the client's own zone, over one persistent stream per node. It retries failed requests on other nodes when that is
//! safe, with exponential backoff, within the request's deadline and a retry budget. The client timestamps every write,
//! which makes retries idempotent and orders the write after everything that the client has read. After a failed write,
//! [`Error::outcome`] says whether it may have been applied.
//!
//! ```no_run
//! use futures_util::TryStreamExt;
//! use trefoil_client::{Client, Consistency};
//!
//! # async fn example() -> trefoil_client::Result<()> {
//! // CREATE TABLE app.delays (origin text, day int, minutes int, PRIMARY KEY (origin, day))
//! let client = Client::builder(["127.0.0.1:9440"]).zone("a").connect().await?;
//!
//! client.insert("app.delays").key("origin", "JFK").key("day", 3).value("minutes", 12).ttl_s(3_600).send().await?;
//!
//! if let Some(row) = client.select("app.delays").key("origin", "JFK").key("day", 3).one().await? {
//!     assert_eq!(row.get::<Option<i32>>("minutes")?, Some(12));
//! }
//!
//! let recent = client.select("app.delays").key("origin", "JFK").at_least("day", 2);
//! let mut rows = recent.consistency(Consistency::One).stream();
//! while let Some(row) = rows.try_next().await? {
//!     println!("{}", row.get::<i32>("day")?);
//! }
//!
//! let worst = client.query("SELECT max(minutes) AS worst FROM app.delays WHERE origin = ?").bind("JFK");
//! if let Some(row) = worst.one().await? {
//!     println!("{}", row.get::<i32>("worst")?);
//! }
//!
//! client.delete("app.delays").key("origin", "JFK").send().await?;
//! # Ok(())
//! # }
//! ```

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
pub use metrics::Metrics;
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
/// Parses CQL schema statements for [`Client::apply`].
pub use trefoil::cql::parse as parse_cql;
pub use trefoil::metadata::{
    AdaptiveLimit, BucketPath, Grant, Quota, Right, Scope, Subject as QuotaSubject, TrafficLimits,
};
pub use trefoil::model::{Token, TokenRange, Type, Value};
#[cfg(feature = "certs")]
#[doc(inline)]
pub use trefoil_certs as certs;
pub use trefoil_derive::{FromRow, FromValue, IntoValue, ToRow};
pub use trefoil_proto::v1::{
    ApplySchemaRequest, ApplySchemaResponse, Consistency, Outcome, ReadCost, SerialConsistency, WriteResult,
};
pub use value::{FromValue, IntoValue};

// The command line belongs to the binary, which a fuzz target cannot link.
#[cfg(feature = "fuzzing")]
extern crate self as trefoil_client;
#[cfg(feature = "fuzzing")]
#[allow(dead_code, reason = "only the parsers are called")]
mod cli;
#[cfg(feature = "fuzzing")]
pub use cli::fuzz;
