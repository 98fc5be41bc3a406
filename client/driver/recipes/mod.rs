//! Recipes built on conditional writes: [`Locks`], [`Uniqueness`] and [`Objects`].
//!
//! Each keeps its state in tables of one keyspace, and resolves unknown outcomes of its own writes. `docs/recipes.md`
//! is the guide, and `client/examples` has a program for each.
//!
//! ```no_run
//! use std::time::Duration;
//! use trefoil_client::recipes::{Locks, Recipes};
//!
//! # async fn example(client: trefoil_client::Client) -> trefoil_client::recipes::Result<()> {
//! let locks = Locks::new(&Recipes::new(&client, "app"));
//! locks.create_tables().await?;
//! let lease = locks.acquire("nightly-report", Duration::from_secs(10)).await?;
//! println!("fencing token {}", lease.token());
//! lease.release().await?;
//! # Ok(())
//! # }
//! ```

mod context;
mod error;
mod locks;
mod objects;
mod uniqueness;

pub use context::{Reach, Recipes};
pub use error::{RecipeError, Result};
pub use locks::{Lease, Locks};
pub use objects::{Manifest, Objects};
pub use uniqueness::{Claim, UniqueKey, Uniqueness};
