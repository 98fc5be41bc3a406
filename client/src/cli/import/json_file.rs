//! The rows of a JSON Lines file.

use std::io::{self, BufRead, Read};
use std::path::Path;
use std::sync::Arc;

use trefoil::model::Table;

use super::csv_file::CsvOptions;
use super::input::Input;
use super::source::Records;
use crate::cli::error::Result;
use crate::cli::json;
use crate::cli::row::{Fault, RowInput};

/// The longest line, in bytes.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// A JSON Lines file.
pub struct JsonFile {
    input: Input,
    table: Arc<Table>,
    line: u64,
    raw: Vec<u8>,
}

impl JsonFile {
    /// Starts to read.
    pub fn open(input: Input, _path: &Path, table: Arc<Table>, _options: &CsvOptions) -> Result<JsonFile> {
        Ok(JsonFile { input, table, line: 0, raw: Vec::new() })
    }
}

impl Records for JsonFile {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        loop {
            self.raw.clear();
            if self.input.as_mut().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.raw)? == 0 {
                return Ok(None);
            }
            self.line += 1;
            if self.raw.len() as u64 == LINE_BYTES_MAX && !self.raw.ends_with(b"\n") {
                let reason = format!("line {} is longer than {LINE_BYTES_MAX} bytes", self.line);
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            if self.line > skip_lines && !self.raw.trim_ascii().is_empty() {
                return Ok(Some((self.line, json_row(&self.raw, &self.table))));
            }
        }
    }

    fn raw(&self) -> &[u8] {
        &self.raw
    }
}

fn json_row(raw: &[u8], table: &Table) -> Result<RowInput, Fault> {
    match std::str::from_utf8(raw) {
        Ok(text) => json::read_row(text.trim_end(), table),
        Err(error) => Err(Fault::new(format!("invalid UTF-8 at byte {} of the line", error.valid_up_to()))),
    }
}
