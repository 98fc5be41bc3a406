//! The Rust client of Trefoil.
//!
//! Depend on it with `default-features = false`: the default features only build the `trefoil`
//! command line. The client needs a Tokio runtime. `docs/rust.md` is its guide, and `client/examples` has complete
//! programs. Beyond this crate, applications need only the messages of `trefoil_proto::v1` that administrative methods
//! take and return, and the schema types of `trefoil-model`.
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

pub use trefoil_driver::*;
