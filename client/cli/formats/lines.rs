//! Splits a stream into lines of bounded length.
//!
//! The first line shows how lines end. Unless it ends with a lone CR, only LF ends a line and a CR may be data.

use std::io::{self, BufRead, Read};

/// The longest line of JSON or CSV record, in bytes.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ends {
    Unknown,
    Lf,
    CrOrLf,
}

/// A reader of lines.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    ends: Ends,
    /// The number of lines read so far.
    pub count: u64,
}

impl<R: BufRead> Lines<R> {
    /// Reads from `input`.
    pub fn new(input: R) -> Lines<R> {
        Lines { input, ends: Ends::Unknown, count: 0 }
    }

    /// The rest of the input.
    pub fn into_inner(self) -> R {
        self.input
    }

    /// Appends the next line with its end, stopping once `out` has `limit` bytes. Returns false at the end of the input.
    pub fn read(&mut self, out: &mut Vec<u8>, limit: usize) -> io::Result<bool> {
        let begin = out.len();
        if self.ends == Ends::Lf {
            (&mut self.input).take(limit.saturating_sub(begin) as u64).read_until(b'\n', out)?;
        } else {
            self.read_to_any_end(out, limit)?;
            if self.ends == Ends::Unknown {
                self.ends = if out.ends_with(b"\r") { Ends::CrOrLf } else { Ends::Lf };
            }
        }

        let is_line = out.len() > begin;
        self.count += u64::from(is_line);
        Ok(is_line)
    }

    fn read_to_any_end(&mut self, out: &mut Vec<u8>, limit: usize) -> io::Result<()> {
        loop {
            let buffer = self.input.fill_buf()?;
            let buffer = &buffer[..buffer.len().min(limit.saturating_sub(out.len()))];
            let end = buffer.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            let taken = end.map_or(buffer.len(), |end| end + 1);
            out.extend_from_slice(&buffer[..taken]);
            self.input.consume(taken);

            if end.is_some() && out.ends_with(b"\r") && self.input.fill_buf()?.starts_with(b"\n") {
                out.push(b'\n');
                self.input.consume(1);
            }
            if end.is_some() || taken == 0 {
                return Ok(());
            }
        }
    }
}

/// A line without its end.
pub fn content(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// The error for a record that reaches [`RECORD_BYTES_MAX`]. It stops the whole file, because the start of the next
/// record is unknown.
pub fn too_long(line: u64) -> io::Error {
    let reason = format!("the record that starts at line {line} is longer than {RECORD_BYTES_MAX} bytes");
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
