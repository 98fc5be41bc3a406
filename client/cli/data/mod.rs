//! The commands that read and write schemas and rows.

pub(crate) mod changes;
pub(crate) mod cql;
pub(crate) mod delete;
pub(crate) mod element;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod increment;
#[cfg(feature = "migrate")]
pub(crate) mod migrate;
pub(crate) mod object;
pub(crate) mod put;
pub(crate) mod scan;
pub(crate) mod schema;
