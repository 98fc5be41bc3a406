//! Write times and expiry times as extra columns of a file, so that an export and an import keep them.
//!
//! | column | content |
//! |---|---|
//! | `writetime(c)` | the write timestamp of column `c`, in microseconds since 1970 |
//! | `expiry(c)` | when the value expires, in seconds since 1970; null or 0 if it never does |
//! | `ttl(c)` | only read: the seconds that remained when the file was written, as DSBulk exports them |
//!
//! For a non-frozen column each is a list with one number per element. `*` in place of `c` names the row marker.

mod columns;
mod given;
mod plan;

pub use columns::Extended;
pub use given::{Place, TimeColumn, Times};
pub use plan::{MissingTimes, Plan};

#[cfg(test)]
mod tests;
