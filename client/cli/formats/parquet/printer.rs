//! Exports the rows of a table as Parquet.

use std::collections::BTreeSet;
use std::io::{self, Write};

use trefoil_driver::Row;
use trefoil_model::{Stamp, Table, Type, Value};

use super::writer::Writer;
use crate::formats::rows::columns_of;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;

/// Prints rows as Parquet. It is the counterpart of the printer of text formats.
pub struct Printer<W: Write + Send> {
    columns: Vec<(String, Type)>,
    writer: Writer<W>,
    /// The number of stored values of zero bytes, such as an empty `int`, which Parquet cannot represent.
    empty_values: u64,
}

impl<W: Write + Send> Printer<W> {
    /// Starts a file with the columns in `names`, or with all. Its footer records the point in `time`.
    pub fn new(
        table: &Table,
        names: Option<&[String]>,
        portable: bool,
        time: Option<Stamp>,
        out: W,
    ) -> Result<Printer<W>> {
        let columns: Vec<(String, Type)> =
            columns_of(table, names)?.into_iter().map(|column| (column.name.clone(), column.ty.clone())).collect();
        let mut seen = BTreeSet::new();
        if let Some((name, _)) = columns.iter().find(|(name, _)| !seen.insert(name)) {
            return Err(Fault::of(name, "appears twice in --columns, which Parquet does not allow").into());
        }

        let mut writer = Writer::new(&columns, portable, out).map_err(failed)?;
        if let Some(time) = time {
            writer.record_time(time);
        }
        Ok(Printer { writer, columns, empty_values: 0 })
    }

    /// Adds a row.
    pub fn print(&mut self, row: &Row) -> Result<()> {
        let value = |(name, ty): &(String, Type)| {
            let Some(bytes) = row.bytes(name)? else { return Ok(None) };
            let value = Value::decode(ty, &bytes).map_err(|error| Fault::of(name, error.to_string()))?;
            self.empty_values += u64::from(value.is_none());
            Ok(value)
        };
        let values = self.columns.iter().map(value).collect::<Result<_>>()?;
        self.writer.write(values).map_err(failed)
    }

    /// Completes the file, and returns its size in bytes and the output.
    pub fn finish(self) -> Result<(u64, W)> {
        if self.empty_values > 0 {
            let values = output::count(self.empty_values, "zero-length value");
            output::note(&format!("warning: wrote {values} of a type other than text or blob as null"));
        }
        self.writer.finish().map_err(failed)
    }
}

fn failed(source: io::Error) -> Error {
    Error::write("the output", source)
}
