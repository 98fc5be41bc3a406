//! The options that all commands share for CSV, and how fields are written under them.

use clap::{Args, ValueEnum};
use trefoil_model::{Column, Type, Value};

use super::{cqlsh, dsbulk, excel};
use crate::terminal::error::{Error, Result};
use crate::values::json;

/// The escapes and literals of a tool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Dialect {
    /// RFC 4180, with collections as JSON
    #[default]
    Standard,
    /// COPY TO and COPY FROM of Cassandra's shell
    Cqlsh,
    /// DataStax Bulk Loader
    Dsbulk,
    /// Spreadsheets: no cell runs as a formula
    Excel,
}

impl Dialect {
    /// Whether a quote in a field is written `\"` instead of doubled.
    pub fn escapes_with_backslash(self) -> bool {
        matches!(self, Dialect::Cqlsh | Dialect::Dsbulk)
    }
}

/// The syntax of a CSV file that is read or written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Style {
    /// The text that represents null in CSV [default: an empty field]
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub null: String,
    /// The tool whose CSV escapes and literals to use [default: standard]
    #[arg(long)]
    pub dialect: Option<Dialect>,
    /// The CSV separator: one character, or `tab` [default: a comma; an import detects it]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub delimiter: Option<u8>,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !byte.is_ascii_alphanumeric() && !b"\"'\\\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character that is no letter, digit, quote or backslash".to_owned()),
    }
}

impl Style {
    /// The dialect in effect.
    pub fn dialect(&self) -> Dialect {
        self.dialect.unwrap_or_default()
    }

    fn separator(&self) -> char {
        char::from(self.delimiter.unwrap_or(b','))
    }

    /// Refuses options that contradict each other or the format.
    pub fn check(&self, is_csv: bool) -> Result<()> {
        let problem = if !is_csv && (self.dialect.is_some() || self.delimiter.is_some()) {
            "--dialect and --delimiter apply only to CSV; remove them, or add --format csv"
        } else if self.null.contains(['"', ',', '\n', '\r']) {
            "--null must not contain quotes, commas or line breaks"
        } else if self.null.contains(self.separator()) {
            "--null must not contain the --delimiter"
        } else if self.dialect() == Dialect::Cqlsh && self.null.contains('\\') {
            "with --dialect cqlsh, --null must not contain a backslash"
        } else if self.dialect() == Dialect::Excel && excel::needs_guard(&self.null) {
            "with --dialect excel, --null must not start like a formula"
        } else {
            return Ok(());
        };
        Err(Error::Usage(problem))
    }

    /// Puts all columns of a table in the order that the dialect's tool expects.
    pub fn order(&self, columns: &mut [&Column]) {
        if self.dialect() == Dialect::Cqlsh {
            cqlsh::order(columns);
        }
    }

    /// The first bytes of a file. Without a byte order mark, Excel does not read UTF-8.
    pub fn file_start(&self) -> &'static str {
        if self.dialect() == Dialect::Excel { "\u{feff}" } else { "" }
    }

    /// The line end of a record.
    pub fn line_end(&self) -> &'static str {
        if matches!(self.dialect(), Dialect::Excel | Dialect::Cqlsh) { "\r\n" } else { "\n" }
    }

    /// Writes the separator that precedes field `at` of a record.
    pub fn separate(&self, at: usize, line: &mut String) {
        if at > 0 {
            line.push(self.separator());
        }
    }

    /// Writes a field of the header.
    pub fn print_name(&self, name: &str, line: &mut String) {
        self.print_value(&Value::Text(name.to_owned()), &Type::Text, &mut String::new(), line);
    }

    /// Writes a null.
    pub fn print_null(&self, line: &mut String) {
        line.push_str(&self.null);
    }

    /// Writes a value of zero bytes.
    pub fn print_empty(&self, line: &mut String) {
        self.print_field("", line);
    }

    /// Writes a value; `scratch` is a buffer to reuse.
    pub fn print_value(&self, value: &Value, ty: &Type, scratch: &mut String, line: &mut String) {
        scratch.clear();
        match self.dialect() {
            Dialect::Standard => json::print_text(value, ty, scratch),
            Dialect::Cqlsh => cqlsh::print(value, ty, scratch),
            Dialect::Dsbulk => dsbulk::print(value, ty, scratch),
            Dialect::Excel => excel::print(value, ty, scratch),
        }
        self.print_field(scratch, line);
    }

    /// Quotes a field where the syntax requires it, and where it would be read as null.
    fn print_field(&self, text: &str, line: &mut String) {
        let dialect = self.dialect();
        let separator = self.separator();
        if dialect == Dialect::Cqlsh && text.contains('\\') {
            return cqlsh::print_verbatim(text, separator, line);
        }

        let is_special = |character| matches!(character, '"' | '\n' | '\r') || character == separator;
        // A spreadsheet may be set to split at any of these.
        let may_split = dialect == Dialect::Excel && text.contains([',', ';', '\t']);
        let is_like_null = text == self.null || (text.is_empty() && dialect != Dialect::Standard);
        if !is_like_null && !may_split && !text.contains(is_special) {
            return line.push_str(text);
        }

        line.push('"');
        for character in text.chars() {
            match (character, dialect.escapes_with_backslash()) {
                ('"' | '\\', true) => line.push('\\'),
                ('"', false) => line.push('"'),
                _ => {}
            }
            line.push(character);
        }
        line.push('"');
    }
}
