//! Trefoil's object store client: access to any S3-compatible endpoint, with retries and limits, and the tools that
//! read backups.
//!
//! ```text
//!   ObjectStore      get, head, create, replace, upload, list, delete         store.rs
//!     ├─ S3          any S3-compatible endpoint: retries, deadlines, limits   s3/
//!     ├─ Memory      an in-memory bucket                                      memory.rs
//!     ├─ Faulty      any of these, with injected faults                       faulty.rs
//!     └─ Below       any of these, under a key prefix                         prefixed.rs
//!   ObjectFiles      a read-only `vfs` whose files are objects                files.rs
//!   repository       reads, verifies, prunes and mirrors a cluster's backups  repository/
//!   local            an embedded S3 server on loopback (feature `local`)      local/
//! ```
//!
//! One test suite runs against all implementations. Nothing is overwritten by accident: `create` and `upload` detect an
//! existing object, and `replace` is a compare-and-swap.
//!
//! **Invariants:**
//!
//! - Object data is never staged in a local file.
//! - A response has the requested length.
//! - An error names the object, the operation and what to do.
//! - Credentials never appear in any output.
//!
//! Applications need nothing from this crate: it is public only for the server and the command line.

mod byte_rate;
mod concurrent;
mod encryption;
mod error;
mod faulty;
mod files;
mod limits;
#[cfg(feature = "local")]
pub mod local;
mod location;
mod memory;
mod prefixed;
mod read_error;
pub mod repository;
mod s3;
mod store;
#[cfg(test)]
mod tests;

pub use byte_rate::ByteRate;
pub use encryption::Encryption;
pub use error::{Cause, Class, Error, Result};
pub use faulty::{Call, Fault, Faulty};
pub use files::{Ahead, ObjectFiles, Whereabouts};
pub use limits::Limits;
pub use location::Location;
pub use memory::Memory;
pub use prefixed::Below;
pub use read_error::Damage;
pub use s3::Destruction;
pub use s3::{Asked, S3, Traffic};
pub use store::ObjectLock;
pub use store::{
    Creation, Found, KEYS_PER_PAGE, KeyPage, Listed, Object, ObjectMeta, ObjectStore, Source, Tag, UnfinishedUpload,
};
