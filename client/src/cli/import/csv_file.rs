//! The rows of a CSV file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use trefoil::model::Table;

use super::input::Input;
use super::source::Records;
use crate::cli::csv::{self, Next, Record};
use crate::cli::error::{Error, Result};
use crate::cli::row::{Fault, Given, RowInput, checked, place_of};
use crate::cli::{output, text};

/// How to read a CSV file.
#[derive(Debug, Clone, Default, Args)]
pub struct CsvOptions {
    /// The options that exports have too.
    #[command(flatten)]
    pub style: csv::Style,
}

/// A CSV file whose header has been read.
pub struct CsvFile {
    reader: csv::Reader<Input>,
    record: Record,
    table: Arc<Table>,
    /// The place in the table of each field.
    places: Vec<usize>,
    null: String,
}

impl CsvFile {
    /// Reads the header.
    pub fn open(input: Input, path: &Path, table: Arc<Table>, options: &CsvOptions) -> Result<CsvFile> {
        let failed = |source| Error::file("read", path, source);
        let mut reader = csv::Reader::new(input).map_err(failed)?;
        let mut record = Record::default();
        let places = match reader.read(&mut record).map_err(failed)? {
            Next::Record => header(&record, &table)?,
            Next::Bad(reason) => return Err(Fault::new(format!("invalid header: {reason}")).into()),
            Next::End => return Err(Fault::new("the file is empty; expected a CSV header").into()),
        };
        Ok(CsvFile { reader, record, table, places, null: options.style.null.clone() })
    }
}

impl Records for CsvFile {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        loop {
            let row = match self.reader.read(&mut self.record)? {
                Next::End => return Ok(None),
                _ if self.record.line <= skip_lines => continue,
                Next::Bad(reason) => Err(Fault::new(reason)),
                Next::Record => csv_row(&self.record, &self.places, &self.null, &self.table),
            };
            return Ok(Some((self.record.line, row)));
        }
    }

    fn raw(&self) -> &[u8] {
        &self.record.raw
    }
}

/// The places in the table of the columns of a header.
fn header(record: &Record, table: &Table) -> Result<Vec<usize>, Fault> {
    let mut places = Vec::with_capacity(record.len());
    for at in 0..record.len() {
        let name = record.field(at).map_err(|reason| Fault::new(format!("invalid header: {reason}")))?.text;
        let place = place_of(table, name)?;
        if places.contains(&place) {
            return Err(Fault::of(name, "appears twice in the header"));
        }
        places.push(place);
    }
    match table.partition_key().find(|column| !places.iter().any(|place| table.columns[*place].name == column.name)) {
        Some(column) => Err(Fault::of(&column.name, "key column is missing from the header")),
        None => Ok(places),
    }
}

fn csv_row(record: &Record, places: &[usize], null: &str, table: &Table) -> Result<RowInput, Fault> {
    if record.len() != places.len() {
        return Err(Fault::new(format!("expected {}, found {}", output::count(places.len(), "field"), record.len())));
    }
    let mut given = vec![Given::Unset; table.columns.len()];
    for (at, place) in places.iter().enumerate() {
        let column = &table.columns[*place];
        let fault = |reason| Fault::of(&column.name, reason);
        let field = record.field(at).map_err(fault)?;
        given[*place] = if !field.quoted && field.text == null {
            Given::Null
        } else {
            checked(text::parse(field.text, &column.ty).map_err(fault)?, column)?
        };
    }
    RowInput::new(table, given)
}
