//! The rows of a JSON Lines file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::Table;

use super::csv_file::CsvOptions;
use super::encoding;
use super::input::Input;
use super::names::Names;
use super::source::Records;
use crate::formats::csv::ENCODING_HINT;
use crate::formats::lines::{self, Lines, RECORD_BYTES_MAX};
use crate::formats::spelling::Spelling;
use crate::formats::write_times::{Place, Times};
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::values::json;
use crate::values::row::RowInput;

/// A JSON Lines file.
pub struct JsonFile {
    lines: Lines<Input>,
    table: Arc<Table>,
    spelling: Spelling,
    names: Names,
    times: Times,
    header: Vec<u8>,
    raw: Vec<u8>,
}

impl JsonFile {
    /// Detects the encoding and prepares to read the first line.
    pub fn open(input: Input, path: &Path, table: Arc<Table>, options: &CsvOptions) -> Result<JsonFile> {
        let input = encoding::decoded(input, options.encoding).map_err(|source| Error::file("read", path, source))?;
        let spelling = Spelling::standard(&options.conventions);
        let times = Times::new(table.clone(), path, options.exported_at, options.clock_offset_s);
        Ok(JsonFile {
            lines: Lines::new(input),
            names: Names::new(table.clone(), options.ignore_unknown),
            table,
            spelling,
            times,
            header: options.reject_start(),
            raw: Vec::new(),
        })
    }

    fn row(&mut self) -> Result<RowInput, Fault> {
        self.times.clear();
        let text = std::str::from_utf8(&self.raw).map_err(|error| {
            Fault::new(format!("invalid UTF-8 at byte {} of the line; {ENCODING_HINT}", error.valid_up_to()))
        })?;

        if text.starts_with('[') || text.trim_end() == "{" {
            return Err(Fault::new(
                "expected one complete JSON object per line; convert an array with `jq -c '.[]'`, \
                 and indented objects with `jq -c`",
            ));
        }

        let mut place = |name: &str, value: &serde_json::Value| -> Result<Option<usize>, Fault> {
            match self.names.place(name)? {
                Some(Place::Column(place)) => Ok(Some(place)),
                Some(Place::Time(column)) => {
                    let text =
                        (!value.is_null()).then(|| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                    self.times.set(column, text.as_deref()).map(|()| None)
                }
                None => Ok(None),
            }
        };
        self.spelling.watching(|| json::read_imported_row(text.trim_end(), &self.table, &self.spelling, &mut place))
    }
}

impl Records for JsonFile {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        loop {
            self.raw.clear();
            if !self.lines.read(&mut self.raw, RECORD_BYTES_MAX)? {
                return Ok(None);
            }
            if self.raw.len() >= RECORD_BYTES_MAX {
                return Err(lines::too_long(self.lines.count));
            }

            if self.lines.count > skip_lines && !self.raw.trim_ascii().is_empty() {
                return Ok(Some((self.lines.count, self.row())));
            }
        }
    }

    fn raw(&self) -> &[u8] {
        &self.raw
    }

    fn header(&self) -> &[u8] {
        &self.header
    }

    fn times(&mut self) -> Option<&mut Times> {
        Some(&mut self.times)
    }

    fn notice(&mut self) -> Option<String> {
        self.names.notice().or_else(|| self.spelling.notice())
    }
}
