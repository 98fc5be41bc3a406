//! Writes the rows of any export in the chosen format, with their expiries and write times where needed.

use std::path::Path;

use clap::{Args, ValueEnum};
use trefoil_driver::Row;
use trefoil_model::{Stamp, Table, Type};

use super::csv;
use super::destination::Destination;
use super::rows::{Form, Format, Printer, columns_of, extension, form, is_gzip};
use super::write_times::Extended;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;

/// The error of a build without the `parquet` feature.
pub const NO_PARQUET: Error =
    Error::Usage("this build of trefoil has no Parquet support; build it with `--features parquet`");

/// Ends the error of an export that would lose expiries.
const EXPIRY_ADVICE: &str = "pass --expiry keep to add columns with the expiries, or --expiry drop to lose them";

/// The extensions of well-known formats that no export writes. `gz` is one only before `.gz`, or in capitals.
const OTHER_EXTENSIONS: &[&str] = &[
    "xlsx", "xlsm", "xlsb", "xls", "ods", "avro", "orc", "arrow", "feather", "xml", "sqlite", "gz", "zst", "zstd",
    "bz2", "xz", "lz4", "snappy", "br", "zip", "7z", "tar", "tgz",
];

/// The options of all exports that belong to one format.
#[derive(Debug, Args)]
pub struct FormatOptions {
    #[command(flatten)]
    csv: csv::Style,
    /// In Parquet, write uuid, timeuuid and time values as strings, which Spark needs
    #[arg(long)]
    portable_types: bool,
}

impl FormatOptions {
    /// Uses tabs as the separator of a `.tsv` file, unless `--format` or `--delimiter` overrides the file's name.
    pub fn follow_name(&mut self, format: Option<Format>, file: Option<&Path>) {
        if format.is_none() && file.and_then(extension).is_some_and(|extension| extension == "tsv") {
            self.csv.delimiter.get_or_insert(b'\t');
        }
    }
}

/// How rows are encoded.
#[derive(Debug, Clone, Copy)]
pub enum Encoding<'a> {
    /// As lines of text.
    Text(Form<'a>),
    /// As a Parquet file.
    Parquet {
        /// With `--portable-types`.
        #[cfg_attr(not(feature = "parquet"), allow(dead_code, reason = "only the Parquet printer reads it"))]
        portable: bool,
    },
}

impl<'a> Encoding<'a> {
    /// Checks the options of an export to `file`; `None` is the standard output.
    pub fn new(format: Format, options: &'a FormatOptions, file: Option<&Path>) -> Result<Encoding<'a>> {
        if let Some(other) = file.and_then(extension).filter(|found| OTHER_EXTENSIONS.contains(&found.as_str())) {
            return Err(Error::Arguments(format!(
                "cannot write a .{other} file; name it *.csv or *.jsonl, with .gz to compress it, or *.parquet; for a \
                 spreadsheet, write *.csv with --dialect excel"
            )));
        }

        let style = &options.csv;
        let portable = options.portable_types;
        match format {
            Format::Parquet if !cfg!(feature = "parquet") => Err(NO_PARQUET),
            Format::Parquet if file.is_some_and(is_gzip) => {
                Err(Error::Usage("Parquet files are compressed internally; remove .gz from the file name"))
            }
            Format::Parquet if file.is_none_or(|file| file == "-") && is_terminal() => {
                Err(Error::Usage("Parquet is a binary format; name an output file, or redirect the output"))
            }
            Format::Parquet => style.check(false).map(|()| Encoding::Parquet { portable }),
            _ if portable => {
                Err(Error::Usage("--portable-types applies only to Parquet; remove it, or add --format parquet"))
            }
            _ => form(format, style).map(Encoding::Text),
        }
    }
}

fn is_terminal() -> bool {
    std::io::IsTerminal::is_terminal(&std::io::stdout())
}

/// Which times an export writes beside the values.
#[derive(Debug, Clone, Copy, Args)]
pub struct TimeOptions {
    /// Add the write time and expiry of every value, which `import` then keeps
    #[arg(long)]
    pub write_times: bool,
    /// Whether to add the expiry of every value [default: keep it where needed; CSV and Parquet may stop and ask]
    #[arg(long, conflicts_with = "write_times")]
    pub expiry: Option<Expiry>,
}

/// The values of `--expiry`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Expiry {
    /// Add columns, by which imported values expire at their original time
    Keep,
    /// Write only the values, which get the default TTL of the table that imports them
    Drop,
}

/// The columns of an export.
pub struct Selection<'a> {
    table: &'a Table,
    names: Option<&'a [String]>,
    extended: Option<Extended>,
    /// Whether every row gets the extra columns, and not only one that expires.
    extends_all: bool,
    /// Whether an option has decided that.
    is_chosen: bool,
    /// The point in time of all rows, if they have one.
    #[cfg_attr(not(feature = "parquet"), allow(dead_code, reason = "only the Parquet printer reads it"))]
    time: Option<Stamp>,
}

impl<'a> Selection<'a> {
    /// The columns in `names`, or all. Counters have no times, so their tables get no extra columns.
    pub fn new(table: &'a Table, names: Option<&'a [String]>, times: TimeOptions) -> Result<Selection<'a>> {
        let has_counters = table.columns.iter().any(|column| column.ty == Type::Counter);
        let has_times = !has_counters && times.expiry != Some(Expiry::Drop);
        let extended = has_times.then(|| Extended::new(table, names, times.write_times)).transpose()?;

        let is_chosen = times.write_times || times.expiry.is_some();
        // Under a default TTL, a permanent value must be marked too.
        let extends_all = is_chosen || table.options.default_ttl_s > 0;
        Ok(Selection { table, names, extended, extends_all, is_chosen, time: None })
    }

    /// Sets the point in time of the rows, which a Parquet file records.
    #[must_use]
    #[cfg_attr(not(feature = "backup"), allow(dead_code, reason = "only a backup has one time"))]
    pub fn at_time(self, time: Stamp) -> Selection<'a> {
        Selection { time: Some(time), ..self }
    }

    /// The table that is exported.
    pub fn table(&self) -> &Table {
        self.table
    }

    /// Whether rows must be read with the metadata of their elements and markers.
    pub fn needs_metadata(&self) -> bool {
        self.extended.is_some()
    }
}

/// An export in progress.
pub struct Sink<'a> {
    selection: &'a Selection<'a>,
    /// The number of columns without the extra ones, in a format whose rows may differ in their columns.
    plain_columns: Option<usize>,
    output: Output<'a>,
}

enum Output<'a> {
    Text(Box<Printer<'a, Destination>>),
    #[cfg(feature = "parquet")]
    Parquet(Box<super::parquet::Printer<Destination>>),
}

impl<'a> Sink<'a> {
    /// Starts the output.
    pub fn new(selection: &'a Selection<'a>, encoding: Encoding<'a>, out: Destination) -> Result<Sink<'a>> {
        let is_json = matches!(encoding, Encoding::Text(Form::JsonLines));
        // Cassandra's tools cannot load the extra columns.
        let is_for_cassandra =
            matches!(encoding, Encoding::Text(Form::Csv(style)) if style.dialect().escapes_with_backslash());
        if is_for_cassandra && selection.extended.is_some() && !selection.is_chosen && selection.extends_all {
            return Err(Fault::new(format!("table {} has a default TTL; {EXPIRY_ADVICE}", selection.table.name)).into());
        }

        let plain_columns = is_json.then_some(columns_of(selection.table, selection.names)?.len());
        let extended = selection.extended.as_ref().filter(|_| selection.extends_all || is_json);
        let (table, names) =
            extended.map_or((selection.table, selection.names), |extended| (&extended.table, Some(&extended.names)));

        let output = match encoding {
            Encoding::Text(form) => Output::Text(Box::new(Printer::new(table, names, form, out)?)),
            #[cfg(feature = "parquet")]
            Encoding::Parquet { portable } => {
                Output::Parquet(Box::new(super::parquet::Printer::new(table, names, portable, selection.time, out)?))
            }
            #[cfg(not(feature = "parquet"))]
            Encoding::Parquet { .. } => return Err(NO_PARQUET),
        };
        Ok(Sink { selection, plain_columns, output })
    }

    /// Adds a row.
    pub fn write(&mut self, row: &Row) -> Result<()> {
        let Selection { table, extended, extends_all, .. } = self.selection;
        let Some(extended) = extended else { return self.print(row) };
        if *extends_all {
            return self.print(&extended.row(row)?);
        }

        match (extended.expires(row)?, self.plain_columns, &mut self.output) {
            (true, Some(_), _) => self.print(&extended.row(row)?),
            (true, None, _) => {
                Err(Fault::new(format!("table {} has rows that expire; {EXPIRY_ADVICE}", table.name)).into())
            }
            (false, Some(columns), Output::Text(printer)) => printer.print_first(row, columns),
            (false, ..) => self.print(row),
        }
    }

    fn print(&mut self, row: &Row) -> Result<()> {
        match &mut self.output {
            Output::Text(printer) => printer.print(row),
            #[cfg(feature = "parquet")]
            Output::Parquet(printer) => printer.print(row),
        }
    }

    /// Completes the output, and returns its size in bytes before any gzip compression.
    pub fn finish(self) -> Result<u64> {
        let (bytes, out) = match self.output {
            Output::Text(printer) => (printer.bytes, printer.finish()?),
            #[cfg(feature = "parquet")]
            Output::Parquet(printer) => printer.finish()?,
        };
        out.finish().map(|()| bytes)
    }
}
