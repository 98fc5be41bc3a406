//! Splits CSV into records and fields; `style` writes them.
//!
//! The `csv` crate does not report whether a field was quoted, which distinguishes null from text, and it accepts
//! misplaced quotes and records of any length. This reader also keeps each record's line number and raw bytes, for
//! messages and the reject file.

pub mod cqlsh;
pub mod dsbulk;
pub mod excel;
pub mod literal;
mod style;

use std::io::{self, BufRead};

use super::lines::{self, Lines, RECORD_BYTES_MAX};
pub use style::{Dialect, Style};

/// The maximum number of fields in a record, which is the number of columns of a spreadsheet.
const FIELDS_MAX: usize = 16_384;

/// How records are split into fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Syntax {
    /// The separator.
    pub delimiter: u8,
    /// The dialect, which decides how a quote is escaped.
    pub dialect: Dialect,
    /// Whether spaces around fields are padding, and not part of the value.
    pub is_padded: bool,
}

/// Where in a record the reader is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote inside a quoted field: its end, or the first half of a doubled one.
    Quote,
    /// After a backslash in a plain field.
    PlainEscape,
    /// After a backslash in a quoted field.
    QuotedEscape,
}

/// How a field was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quoting {
    /// Without quotes. Only such a field can be null.
    #[default]
    None,
    /// In quotes.
    Quoted,
    /// After a pair of quotes; see [`cqlsh`].
    Verbatim,
}

/// Reads records.
#[derive(Debug)]
pub struct Reader<R> {
    lines: Lines<R>,
    syntax: Syntax,
}

/// One record. It is reused for its buffers.
#[derive(Debug, Default)]
pub struct Record {
    /// The line where it starts, counted from 1.
    pub line: u64,
    /// Its original bytes, with the line end.
    pub raw: Vec<u8>,
    text: Vec<u8>,
    /// The end of each field in `text`.
    fields: Vec<(usize, Quoting)>,
    /// The quoting of the field that is being read.
    quoting: Quoting,
}

/// A field of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its text, without quotes.
    pub text: &'a str,
    /// Whether the field was quoted.
    pub quoting: Quoting,
}

/// The result of reading a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// A record.
    Record,
    /// A malformed record; the next line may start a valid one.
    Bad(String),
    /// The input ends within a quoted field.
    Unterminated,
    /// The input has ended.
    End,
}

impl<R: BufRead> Reader<R> {
    /// Reads records from the remaining lines.
    pub fn new(lines: Lines<R>, syntax: Syntax) -> Reader<R> {
        Reader { lines, syntax }
    }

    /// Reads the next record; empty lines are skipped.
    pub fn read(&mut self, record: &mut Record) -> io::Result<Next> {
        record.clear();
        let mut state = State::FieldStart;

        loop {
            let begin = record.raw.len();
            if !self.lines.read(&mut record.raw, RECORD_BYTES_MAX)? {
                return Ok(if begin == 0 { Next::End } else { Next::Unterminated });
            }
            if begin == 0 {
                record.line = self.lines.count;
                if lines::content(&record.raw).is_empty() {
                    record.raw.clear();
                    continue;
                }
            }

            if record.raw.len() >= RECORD_BYTES_MAX {
                return Err(lines::too_long(record.line));
            }

            match record.take_line(begin, &mut state, self.syntax) {
                Ok(true) => return Ok(Next::Record),
                Ok(false) => {}
                Err(reason) => return Ok(Next::Bad(format!("field {}: {reason}", record.len() + 1))),
            }
        }
    }
}

impl Record {
    fn clear(&mut self) {
        self.raw.clear();
        self.text.clear();
        self.fields.clear();
        self.quoting = Quoting::None;
    }

    /// Splits the line that starts at `begin` of the raw bytes. Returns whether it completes the record.
    fn take_line(&mut self, begin: usize, state: &mut State, syntax: Syntax) -> Result<bool, String> {
        let Record { raw, text, fields, quoting, .. } = self;
        let Syntax { delimiter, dialect, is_padded } = syntax;
        let is_cqlsh = dialect == Dialect::Cqlsh;
        let content = lines::content(&raw[begin..]);

        for &byte in content {
            *state = match (*state, byte) {
                (State::FieldStart | State::Plain | State::Quote, _) if byte == delimiter => {
                    if fields.len() + 1 == FIELDS_MAX {
                        return Err(format!("a record can have at most {FIELDS_MAX} fields"));
                    }
                    fields.push((text.len(), std::mem::take(quoting)));
                    State::FieldStart
                }
                (State::FieldStart, b'"') => {
                    *quoting = Quoting::Quoted;
                    State::Quoted
                }
                (State::FieldStart | State::Quote, b' ') if is_padded => *state,
                (State::FieldStart | State::Plain, b'\\') if is_cqlsh => State::PlainEscape,
                (State::FieldStart | State::Plain, _) => push(text, byte, State::Plain),
                (State::Quoted, b'"') => State::Quote,
                (State::Quoted, b'\\') if dialect.escapes_with_backslash() => State::QuotedEscape,
                (State::Quoted, _) => push(text, byte, State::Quoted),
                (State::Quote, b'"') if !is_cqlsh => push(text, byte, State::Quoted),
                (State::Quote, _) if is_cqlsh && text.len() == fields.last().map_or(0, |(end, _)| *end) => {
                    *quoting = Quoting::Verbatim;
                    if byte == b'\\' { State::PlainEscape } else { push(text, byte, State::Plain) }
                }
                (State::Quote, _) => return Err(misplaced_quote(dialect, content)),
                (State::PlainEscape | State::QuotedEscape, _) => {
                    if !matches!(byte, b'"' | b'\\') && *quoting != Quoting::Verbatim {
                        if is_cqlsh {
                            return Err(cqlsh::OLD_ESCAPES.to_owned());
                        }
                        text.push(b'\\');
                    }
                    push(text, byte, if *state == State::PlainEscape { State::Plain } else { State::Quoted })
                }
            };
        }

        *state = match *state {
            State::Quoted => State::Quoted,
            State::QuotedEscape => push(text, b'\\', State::Quoted),
            State::PlainEscape => State::Plain,
            State::FieldStart | State::Plain | State::Quote => {
                fields.push((text.len(), *quoting));
                return Ok(true);
            }
        };
        text.extend_from_slice(&raw[begin + content.len()..]);
        Ok(false)
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether all fields are empty or white space, as in a spreadsheet's empty row.
    pub fn is_blank(&self) -> bool {
        self.text.trim_ascii().is_empty()
    }

    /// The field at an index below [`Record::len`]. Fails if it is not valid UTF-8.
    pub fn field(&self, at: usize) -> Result<Field<'_>, String> {
        let begin = at.checked_sub(1).map_or(0, |before| self.fields[before].0);
        let (end, quoting) = self.fields[at];
        match std::str::from_utf8(&self.text[begin..end]) {
            Ok(text) => Ok(Field { text, quoting }),
            Err(error) => Err(format!("invalid UTF-8 at byte {} of the field; {ENCODING_HINT}", error.valid_up_to())),
        }
    }
}

/// Advice for bytes that are not UTF-8. Single-byte encodings cannot be told apart without guessing.
pub const ENCODING_HINT: &str = "name the file's encoding, such as --encoding windows-1252";

fn push(text: &mut Vec<u8>, byte: u8, next: State) -> State {
    text.push(byte);
    next
}

fn misplaced_quote(dialect: Dialect, line: &[u8]) -> String {
    let advice = if dialect.escapes_with_backslash() {
        "this dialect writes a quote inside a field as \\\""
    } else if line.windows(2).any(|pair| pair == b"\\\"") {
        "for quotes escaped with a backslash, pass --dialect cqlsh or --dialect dsbulk"
    } else {
        "double any quote inside a field"
    };
    format!("text after the closing quote; {advice}")
}

#[cfg(test)]
mod tests;
