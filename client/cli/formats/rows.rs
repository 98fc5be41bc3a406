//! Rows as lines of text: CSV or JSON, to any writer.

use std::io::{BufWriter, Write};
use std::path::Path;

use clap::ValueEnum;
use trefoil_driver::Row;
use trefoil_model::{Column, Table, Type, Value};

use super::csv;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::values::json;
use crate::values::row::place_of;

/// The formats of files of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON object per line
    Jsonl,
    /// CSV with a header
    Csv,
    /// Apache Parquet (only for imports and exports)
    Parquet,
}

impl Format {
    /// The format that a file's name indicates, with or without `.gz`. Every command that reads or writes rows uses this.
    pub fn of_file(path: &Path) -> Option<Format> {
        match extension(path)?.as_str() {
            "csv" | "tsv" => Some(Format::Csv),
            "jsonl" | "ndjson" | "json" => Some(Format::Jsonl),
            "parquet" => Some(Format::Parquet),
            _ => None,
        }
    }

    /// The format to write: that of `--format`, else that of the file's name, else the command's `default`.
    pub fn for_output(option: Option<Format>, file: Option<&Path>, default: Format) -> Format {
        option.or_else(|| file.and_then(Format::of_file)).unwrap_or(default)
    }
}

/// A file's extension in lower case, before any `.gz`.
pub fn extension(path: &Path) -> Option<String> {
    let name = if is_gzip(path) { Path::new(path.file_stem()?) } else { path };
    Some(name.extension()?.to_str()?.to_ascii_lowercase())
}

/// Whether a file's name says that it is compressed.
pub fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

/// How rows are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form<'a> {
    /// One object per line.
    JsonLines,
    /// CSV with a header.
    Csv(&'a csv::Style),
}

/// Prints rows.
pub struct Printer<'a, W: Write> {
    columns: Vec<(&'a str, &'a Type)>,
    form: Form<'a>,
    out: BufWriter<W>,
    line: String,
    scratch: String,
    /// The number of bytes written.
    pub bytes: u64,
}

/// The columns of `names`, or all of the table.
pub fn columns_of<'a>(table: &'a Table, names: Option<&[String]>) -> Result<Vec<&'a Column>, Fault> {
    match names {
        None => Ok(table.columns.iter().collect()),
        Some(names) => names.iter().map(|name| place_of(table, name).map(|place| &table.columns[place])).collect(),
    }
}

impl<'a, W: Write> Printer<'a, W> {
    /// Creates a printer of the named columns in that order, or of all columns if there are no names. For CSV it writes
    /// the header.
    pub fn new(table: &'a Table, names: Option<&[String]>, form: Form<'a>, out: W) -> Result<Printer<'a, W>> {
        let mut columns = columns_of(table, names)?;
        if let (Form::Csv(style), None) = (form, names) {
            style.order(&mut columns);
        }

        let columns = columns.into_iter().map(|column| (column.name.as_str(), &column.ty)).collect();
        let line = String::new();
        let scratch = String::new();
        let mut printer =
            Printer { columns, form, out: BufWriter::with_capacity(1 << 16, out), line, scratch, bytes: 0 };

        if let Form::Csv(style) = form {
            printer.line.push_str(style.file_start());
            for (at, (name, _)) in printer.columns.iter().enumerate() {
                style.separate(at, &mut printer.line);
                style.print_name(name, &mut printer.line);
            }
            printer.write_line()?;
        }

        Ok(printer)
    }

    /// Prints one row.
    pub fn print(&mut self, row: &Row) -> Result<()> {
        self.print_first(row, self.columns.len())
    }

    /// Prints only the first `columns` columns of a row.
    pub fn print_first(&mut self, row: &Row, columns: usize) -> Result<()> {
        match self.form {
            Form::JsonLines => self.print_json(row, columns)?,
            Form::Csv(style) => self.print_csv(row, columns, style)?,
        }
        self.write_line()
    }

    /// Flushes the buffer and returns the writer.
    pub fn finish(mut self) -> Result<W> {
        self.out.flush().map_err(failed)?;
        self.out.into_inner().map_err(|error| failed(error.into_error()))
    }

    fn print_json(&mut self, row: &Row, columns: usize) -> Result<()> {
        self.line.push('{');
        for (at, (name, ty)) in self.columns[..columns].iter().enumerate() {
            if at > 0 {
                self.line.push(',');
            }
            json::print_string(name, &mut self.line);
            self.line.push(':');
            stored(row, name, ty)?.print_json(ty, &mut self.line);
        }
        self.line.push('}');
        Ok(())
    }

    fn print_csv(&mut self, row: &Row, columns: usize, style: &csv::Style) -> Result<()> {
        for (at, (name, ty)) in self.columns[..columns].iter().enumerate() {
            style.separate(at, &mut self.line);
            match stored(row, name, ty)? {
                Stored::Null => style.print_null(&mut self.line),
                Stored::Empty => style.print_empty(&mut self.line),
                Stored::Value(value) => style.print_value(&value, ty, &mut self.scratch, &mut self.line),
            }
        }
        Ok(())
    }

    fn write_line(&mut self) -> Result<()> {
        self.line.push_str(match self.form {
            Form::JsonLines => "\n",
            Form::Csv(style) => style.line_end(),
        });
        self.bytes += self.line.len() as u64;
        let written = self.out.write_all(self.line.as_bytes());
        self.line.clear();
        written.map_err(failed)
    }
}

fn failed(source: std::io::Error) -> Error {
    Error::write("the output", source)
}

/// The content of a column of a row.
pub enum Stored {
    /// No value.
    Null,
    /// An empty value. It is legal in storage for every type, though only texts and blobs have a `Value` for it.
    Empty,
    /// A value of the column's type.
    Value(Value),
}

impl Stored {
    /// Writes it as JSON.
    pub fn print_json(&self, ty: &Type, out: &mut String) {
        match self {
            Stored::Null => out.push_str("null"),
            Stored::Empty => out.push_str("\"\""),
            Stored::Value(value) => json::print_value(value, ty, out),
        }
    }
}

/// The content of the column `name`, which has the type `ty`.
pub fn stored(row: &Row, name: &str, ty: &Type) -> Result<Stored> {
    let Some(bytes) = row.bytes(name)? else { return Ok(Stored::Null) };
    match Value::decode(ty, &bytes) {
        Ok(Some(value)) => Ok(Stored::Value(value)),
        Ok(None) => Ok(Stored::Empty),
        Err(error) => Err(Fault::of(name, error.to_string()).into()),
    }
}

/// How rows are printed in a format.
pub fn form(format: Format, style: &csv::Style) -> Result<Form<'_>> {
    style.check(format == Format::Csv)?;
    Ok(match format {
        Format::Jsonl => Form::JsonLines,
        Format::Csv => Form::Csv(style),
        Format::Parquet => return Err(Error::Usage("this command prints only text; use `trefoil export` for Parquet")),
    })
}
