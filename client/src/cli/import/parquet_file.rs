//! The rows of a Parquet file. A row's number takes the place of a line number.

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use jiff::tz::TimeZone;
use trefoil::model::Table;

use super::csv_file::CsvOptions;
use super::input::Position;
use super::layout::{Places, places_of};
use super::source::Records;
use crate::cli::error::{Error, Result};
use crate::cli::json;
use crate::cli::parquet::{Datum, Reader, to_value};
use crate::cli::row::{Fault, Given, RowInput, checked};
use crate::cli::rows::is_gzip;
use crate::cli::write_times::{Place, Times};

/// An open file whose columns are matched to those of a table.
pub struct ParquetFile {
    reader: Reader,
    table: Arc<Table>,
    /// For each column of the file; `None` for the row labels of a pandas data frame.
    places: Places,
    zone: TimeZone,
    times: Times,
    notice: Option<String>,
    position: Position,
    file_bytes: u64,
    /// The last row.
    data: Vec<Datum>,
    /// The last row as a line of JSON Lines, once it is asked for.
    line: OnceCell<String>,
}

impl ParquetFile {
    /// Reads the footer.
    pub fn open(path: &Path, table: Arc<Table>, options: &CsvOptions, position: &Position) -> Result<ParquetFile> {
        let failed = |source| Error::file("read", path, source);
        let metadata = if path == "-" { None } else { Some(std::fs::metadata(path).map_err(failed)?) };
        let Some(metadata) = metadata.filter(|metadata| metadata.is_file() && !is_gzip(path)) else {
            return Err(Error::Usage("Parquet is read only from one regular file, not a pipe, directory or .gz file"));
        };
        let reader = File::open(path).and_then(Reader::open).map_err(failed)?;
        let zone = options.conventions.time_zone.clone();
        let notice =
            "note: the file has timestamps without a time zone; they are read as UTC, unless you pass --time-zone";
        Ok(ParquetFile {
            places: places(&reader, &table)?,
            notice: (zone.is_none() && reader.has_local_timestamps()).then(|| notice.to_owned()),
            zone: zone.unwrap_or(TimeZone::UTC),
            times: Times::new(table.clone(), path, options.exported_at),
            position: position.clone(),
            file_bytes: metadata.len(),
            data: Vec::new(),
            line: OnceCell::new(),
            reader,
            table,
        })
    }

    fn row(&mut self) -> Result<RowInput, Fault> {
        self.times.clear();
        let mut given = vec![Given::Unset; self.table.columns.len()];
        for (place, datum) in self.places.iter().zip(&self.data) {
            match *place {
                Some(Place::Column(place)) => {
                    let column = &self.table.columns[place];
                    let value = to_value(datum, &column.ty, &self.zone).map_err(|why| Fault::of(&column.name, why))?;
                    given[place] = value.map_or(Ok(Given::Null), |value| checked(value, column))?;
                }
                Some(Place::Time(column)) => {
                    self.times.set(column, (*datum != Datum::Null).then(|| datum.text()).as_deref())?;
                }
                None => {}
            }
        }
        RowInput::new(&self.table, given)
    }

    /// The last row in a form that can be imported once the bad value in it is corrected.
    fn json(&self) -> String {
        let mut line = String::from("{");
        for ((name, place), datum) in self.reader.names().zip(&self.places).zip(&self.data) {
            let column = match place {
                Some(Place::Column(place)) => Some(&self.table.columns[*place]),
                Some(Place::Time(_)) => None,
                None => continue,
            };
            line.push_str(if line.len() > 1 { "," } else { "" });
            json::print_string(column.map_or(name, |column| &column.name), &mut line);
            line.push(':');
            match column.map(|column| (to_value(datum, &column.ty, &self.zone), &column.ty)) {
                Some((Ok(Some(value)), ty)) => json::print_value(&value, ty, &mut line),
                _ => datum.print_json(&mut line),
            }
        }
        line + "}\n"
    }
}

fn places(reader: &Reader, table: &Table) -> Result<Places, Fault> {
    let is_row_label = |name: &str| name.starts_with("__index_level_") && table.column(name).is_none();
    let names: Vec<&str> = reader.names().map(|name| if is_row_label(name) { "" } else { name }).collect();
    places_of(&names, table, "the file")
}

impl Records for ParquetFile {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        self.reader.skip_row_groups(skip_lines);
        while let Some(data) = self.reader.next_row()? {
            let number = self.reader.row_number();
            if number > skip_lines {
                let share = u128::from(self.file_bytes) * u128::from(number) / u128::from(self.reader.rows());
                self.position.add_packed((share as u64).saturating_sub(self.position.packed()));
                (self.data, self.line) = (data, OnceCell::new());
                return Ok(Some((number, self.row())));
            }
        }
        Ok(None)
    }

    fn raw(&self) -> &[u8] {
        self.line.get_or_init(|| self.json()).as_bytes()
    }

    fn bytes(&self) -> usize {
        self.reader.row_bytes()
    }

    fn times(&mut self) -> Option<&mut Times> {
        Some(&mut self.times)
    }

    fn notice(&mut self) -> Option<String> {
        self.notice.take()
    }
}
