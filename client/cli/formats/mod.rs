//! Files of rows and of statements: CSV, JSON Lines, Parquet and CQL.

pub(crate) mod cql_file;
pub(crate) mod csv;
pub(crate) mod destination;
pub(crate) mod lines;
pub(crate) mod merged;
#[cfg(feature = "parquet")]
pub(crate) mod parquet;
pub(crate) mod row_changes;
pub(crate) mod rows;
pub(crate) mod sink;
pub(crate) mod spelling;
pub(crate) mod write_times;
