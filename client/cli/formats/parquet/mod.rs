//! Parquet files of rows. `docs/import-export.md` lists the type mapping and the limits.
//!
//! ```text
//! export   printer ─► writer (values to columns, by `schema`) ─► row groups
//! import   footer, pages (within limits) ─► reader (columns to data, by `shape`) ─► datum ─► convert ─► values
//! ```
//!
//! This uses the column API of the `parquet` crate. Its Arrow API would drop the months of an `INTERVAL` and wrap
//! `INT96` timestamps after the year 2262, both without an error.

mod codec;
mod convert;
mod datum;
mod file;
mod footer;
mod julian;
mod overhead;
mod pages;
mod printer;
mod reader;
mod schema;
mod shape;
mod thrift;
mod writer;

pub use convert::to_value;
pub use datum::Datum;
pub use footer::recorded_time;
pub use printer::Printer;
pub use reader::Reader;

#[cfg(test)]
mod tests;
