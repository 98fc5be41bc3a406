//! CQL for the server: statements, their plans, the system tables, and the codec of Cassandra's native protocol.
//!
//! Like the core, this crate does no I/O, never awaits and reads no clock.
//!
//! Applications need nothing from it: it is public only for `trefoil-server`.

pub mod conditional;
pub mod ddl;
pub mod describe;
mod error;
pub mod execution;
pub mod functions;
pub mod json;
mod lookup;
pub mod meter;
pub mod modify;
pub mod native;
pub mod restrictions;
pub mod roles;
pub mod select;
pub mod statement;
pub mod syntax;
pub mod system;
pub mod term;
mod values;

pub use error::{Error, ErrorKind, Replies, Result, WriteType};
