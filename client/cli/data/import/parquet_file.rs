//! The rows of Parquet files. A row's number, counted across all files, takes the place of a line number.

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::{Stamp, Table};

use super::csv_file::CsvOptions;
use super::input::Position;
use super::layout::{Places, places_of};
use super::names::Names;
use super::parquet_directory::{files, partition_values};
use super::source::Records;
use crate::formats::parquet::{Datum, Reader, to_value};
use crate::formats::rows::is_gzip;
use crate::formats::spelling::Spelling;
use crate::formats::write_times::{Place, Times};
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::values::json;
use crate::values::row::{Given, RowInput, checked};

/// One file, or the files of a directory, read one after the other.
pub struct ParquetFiles {
    /// The size of all files.
    pub total_bytes: u64,
    opener: Opener,
    file: OpenFile,
    /// The files that have not been opened yet, with their sizes.
    pending: std::vec::IntoIter<(PathBuf, u64)>,
    /// The rows and bytes of the earlier files.
    rows_before: u64,
    bytes_before: u64,
    table: Arc<Table>,
    spelling: Spelling,
    position: Position,
    /// The values of the last row read.
    data: Vec<Datum>,
    /// The last row as a line of JSON Lines, built on first use.
    line: OnceCell<String>,
}

/// Opens files, and matches their columns to those of the table.
struct Opener {
    root: PathBuf,
    names: Names,
    exported_at: Option<Stamp>,
    clock_offset_s: i64,
}

struct OpenFile {
    reader: Reader,
    bytes: u64,
    /// The values that the names of its directories add to each row.
    constants: Vec<Datum>,
    /// The destination of each column of the file, then of each constant; `None` if it is ignored.
    places: Places,
    times: Times,
    /// A suffix for messages that names the file; empty unless a directory is imported.
    origin: String,
}

impl Opener {
    fn open(&mut self, (path, bytes): (PathBuf, u64), table: &Arc<Table>) -> Result<OpenFile> {
        let reader = File::open(&path).and_then(Reader::open).map_err(|source| Error::file("read", &path, source))?;
        let origin = if path == self.root { String::new() } else { format!(" (in {})", path.display()) };
        let mut constants = partition_values(&self.root, &path);
        constants.retain(|(name, _)| reader.names().all(|own| own != name.as_str()));

        let names = reader.names().chain(constants.iter().map(|(name, _)| name.as_str())).collect();
        let places =
            self.places(names, table).map_err(|fault| Fault { reason: fault.reason + origin.as_str(), ..fault })?;
        let constants = constants.into_iter().map(|(_, datum)| datum).collect();
        let times = Times::new(table.clone(), &path, self.exported_at, self.clock_offset_s);

        Ok(OpenFile { reader, bytes, constants, places, times, origin })
    }

    fn places(&mut self, mut names: Vec<&str>, table: &Table) -> Result<Places, Fault> {
        for name in names.iter_mut().filter(|name| !name.trim().is_empty()) {
            // pandas adds the labels of a data frame's rows.
            let is_row_label = name.starts_with("__index_level_") && table.column(name).is_none();
            if is_row_label || self.names.place(name)?.is_none() {
                *name = "";
            }
        }
        places_of(&names, table, "the file")
    }
}

impl ParquetFiles {
    /// Lists the files, and reads the footer of the first.
    pub fn open(path: &Path, table: Arc<Table>, options: &CsvOptions, position: &Position) -> Result<ParquetFiles> {
        let failed = |source| Error::file("read", path, source);
        let metadata = if path == "-" { None } else { Some(std::fs::metadata(path).map_err(failed)?) };
        let files = match metadata {
            Some(metadata) if metadata.is_dir() => files(path)?,
            Some(metadata) if metadata.is_file() && !is_gzip(path) => vec![(path.to_owned(), metadata.len())],
            _ => {
                return Err(Error::Usage(
                    "Parquet is read only from a regular file or a directory, not a pipe or .gz file",
                ));
            }
        };

        let total_bytes = files.iter().fold(0, |sum, (_, bytes)| u64::saturating_add(sum, *bytes));
        let mut pending = files.into_iter();
        let first =
            pending.next().ok_or_else(|| Fault::new(format!("{} contains no Parquet files", path.display())))?;

        let names = Names::new(table.clone(), options.ignore_unknown);
        let mut opener = Opener {
            root: path.to_owned(),
            names,
            exported_at: options.exported_at,
            clock_offset_s: options.clock_offset_s,
        };
        let file = opener.open(first, &table)?;
        options.check_exported_at(&file.places)?;

        Ok(ParquetFiles {
            file,
            spelling: Spelling::standard(&options.conventions),
            position: position.clone(),
            rows_before: 0,
            bytes_before: 0,
            data: Vec::new(),
            line: OnceCell::new(),
            total_bytes,
            opener,
            pending,
            table,
        })
    }

    /// Moves to the next row of the open file after `skip_lines`, and returns its number among those of all files.
    fn advance(&mut self, skip_lines: u64) -> io::Result<Option<u64>> {
        let OpenFile { reader, bytes, constants, origin, .. } = &mut self.file;
        let located = |error: io::Error| io::Error::new(error.kind(), format!("{error}{origin}"));
        let skipped = skip_lines.saturating_sub(self.rows_before);
        reader.skip_row_groups(skipped);

        while let Some(mut data) = reader.next_row().map_err(located)? {
            let number = reader.row_number();
            if number > skipped {
                let share = u128::from(*bytes) * u128::from(number) / u128::from(reader.rows());
                self.position.add_packed((self.bytes_before + share as u64).saturating_sub(self.position.packed()));
                data.extend_from_slice(constants);
                (self.data, self.line) = (data, OnceCell::new());
                return Ok(Some(self.rows_before.saturating_add(number)));
            }
        }
        Ok(None)
    }

    fn row(&mut self) -> Result<RowInput, Fault> {
        self.file.times.clear();
        let mut given = vec![Given::Unset; self.table.columns.len()];
        for (place, datum) in self.file.places.iter().zip(&self.data) {
            match *place {
                Some(Place::Column(place)) => {
                    let column = &self.table.columns[place];
                    let read =
                        || to_value(datum, &column.ty, &self.spelling).map_err(|why| Fault::of(&column.name, why));
                    let value = self.spelling.watching(read)?;
                    given[place] = value.map_or(Ok(Given::Null), |value| checked(value, column))?;
                }
                Some(Place::Time(column)) => {
                    self.file.times.set(column, (*datum != Datum::Null).then(|| datum.text()).as_deref())?;
                }
                None => {}
            }
        }

        RowInput::new(&self.table, given)
    }

    /// The last row in a form that can be imported once the bad value in it is corrected.
    fn json(&self) -> String {
        let mut line = String::from("{");

        for (place, datum) in self.file.places.iter().zip(&self.data) {
            let Some(place) = *place else { continue };
            let column = if let Place::Column(place) = place { Some(&self.table.columns[place]) } else { None };
            line.push_str(if line.len() > 1 { "," } else { "" });
            json::print_string(&place.name(&self.table), &mut line);
            line.push(':');
            match column.map(|column| (to_value(datum, &column.ty, &self.spelling), &column.ty)) {
                Some((Ok(Some(value)), ty)) => json::print_value(&value, ty, &mut line),
                _ => datum.print_json(&mut line),
            }
        }

        line + "}\n"
    }
}

impl Records for ParquetFiles {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        loop {
            if let Some(number) = self.advance(skip_lines)? {
                let row =
                    self.row().map_err(|fault| Fault { reason: fault.reason + self.file.origin.as_str(), ..fault });
                return Ok(Some((number, row)));
            }

            let Some(next) = self.pending.next() else { return Ok(None) };
            self.rows_before = self.rows_before.saturating_add(self.file.reader.rows());
            self.bytes_before += self.file.bytes;
            self.file = self.opener.open(next, &self.table).map_err(|error| io::Error::other(error.to_string()))?;
        }
    }

    fn raw(&self) -> &[u8] {
        self.line.get_or_init(|| self.json()).as_bytes()
    }

    fn bytes(&self) -> usize {
        self.file.reader.row_bytes()
    }

    fn times(&mut self) -> Option<&mut Times> {
        Some(&mut self.file.times)
    }

    fn notice(&mut self) -> Option<String> {
        self.opener.names.notice().or_else(|| self.spelling.notice())
    }
}
