//! The rows of a CSV file.

use std::borrow::Cow;
use std::io::{self, BufRead, Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use encoding_rs::Encoding;
use trefoil_model::{ColumnKind, Stamp, Table, Type, Value};

use super::encoding;
use super::input::Input;
use super::layout::{Head, Layout, Places};
use super::names::Names;
use super::source::Records;
use crate::args::point_in_time;
use crate::formats::csv::{self, Dialect, Field, Next, Quoting, Reader, Record, Syntax, cqlsh, excel};
use crate::formats::lines::{self, Lines, RECORD_BYTES_MAX};
use crate::formats::spelling::{Conventions, Spelling};
use crate::formats::write_times::{Place, Times};
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;
use crate::values::row::{Given, RowInput, checked};
use crate::values::text;

/// How to read a text file.
#[derive(Debug, Clone, Default, Args)]
pub struct CsvOptions {
    /// The options that exports have too.
    #[command(flatten)]
    pub style: csv::Style,
    /// The columns of a CSV file without a header, in order; an empty name ignores a field
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub columns: Option<Vec<String>>,
    /// Leave out the file's columns and JSON keys that the table does not have
    #[arg(long, conflicts_with = "columns")]
    pub ignore_unknown: bool,
    /// The encoding of a file without a byte order mark, such as windows-1252 [default: UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME", value_parser = encoding::named)]
    pub encoding: Option<&'static Encoding>,
    /// The time from which `ttl(COLUMN)` columns count [default: the file's modification time]
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    pub exported_at: Option<Stamp>,
    /// How far the cluster's clock is ahead of this machine's, in seconds.
    #[arg(skip)]
    pub clock_offset_s: i64,
    /// The options for values.
    #[command(flatten)]
    pub conventions: Conventions,
}

impl CsvOptions {
    /// Refuses options that contradict each other or the format.
    pub fn check(&self, is_csv: bool) -> Result<()> {
        if !is_csv && (self.columns.is_some() || self.conventions.decimal_mark.is_some()) {
            return Err(Error::Usage("--columns and --decimal-mark apply only to CSV"));
        }
        self.style.check(is_csv)
    }

    /// Refuses `--exported-at` for a file with these columns, if none of them is a TTL.
    pub fn check_exported_at(&self, places: &Places) -> Result<()> {
        let is_ttl = |place: &Option<Place>| matches!(place, Some(Place::Time(column)) if column.is_ttl());
        if self.exported_at.is_some() && !places.iter().any(is_ttl) {
            return Err(Error::Usage("--exported-at has no effect on a file without ttl(COLUMN) columns; remove it"));
        }
        Ok(())
    }

    /// The first bytes of a reject file. The file is in UTF-8, and a byte order mark lets it be imported with the same
    /// `--encoding`.
    pub fn reject_start(&self) -> Vec<u8> {
        if self.encoding.is_some() { encoding::BOM.to_vec() } else { Vec::new() }
    }
}

/// A CSV file whose header has been read.
pub struct CsvFile {
    reader: Reader<Input>,
    record: Record,
    converter: Converter,
    times: Times,
    header: Vec<u8>,
    notices: Vec<String>,
    /// Whether `--dialect` was given.
    has_dialect: bool,
    /// Whether the file starts with the byte order mark of UTF-8.
    has_mark: bool,
    /// Whether the file seems to quote every field, so that its first empty text deserves a notice.
    watches_empty_text: bool,
}

/// Converts records to rows.
struct Converter {
    table: Arc<Table>,
    syntax: Syntax,
    places: Places,
    /// Whether the user chose to ignore the fields without a name.
    ignores_unnamed: bool,
    null: String,
    spelling: Spelling,
}

impl CsvFile {
    /// Finds the layout, and reads up to the first row.
    pub fn open(
        mut input: Input,
        path: &Path,
        table: Arc<Table>,
        options: &CsvOptions,
        skip_lines: u64,
    ) -> Result<CsvFile> {
        let failed = |source| Error::file("read", path, source);
        let has_mark = input.fill_buf().map_err(failed)?.starts_with(encoding::BOM);
        let mut head = Head::new(encoding::decoded(input, options.encoding).map_err(failed)?, &table, options);
        let Layout { syntax, title, has_header, places } = head.layout(skip_lines)?;
        options.check_exported_at(&places)?;

        let (head, rest) = head.into_parts();
        let input: Input = Box::new(Cursor::new(head).chain(rest));
        let mut lines = Lines::new(input);
        let title_end = title.last().map_or(0, |(line, _)| *line);
        while lines.count < title_end && lines.read(&mut Vec::new(), RECORD_BYTES_MAX).map_err(failed)? {}

        let mut reader = Reader::new(lines, syntax);
        let mut record = Record::default();
        if has_header {
            reader.read(&mut record).map_err(failed)?;
        }

        let null = options.style.null.clone();
        // Locales with decimal commas never separate fields with commas, and only spreadsheets follow the locale.
        let may_be_local = syntax.delimiter != b',' && matches!(options.style.dialect, None | Some(Dialect::Excel));
        let spelling = Spelling::new(&options.conventions, syntax.dialect, &null, may_be_local);
        let mut times = Times::new(table.clone(), path, options.exported_at, options.clock_offset_s);

        let mut notices = Vec::new();
        if options.ignore_unknown {
            let mut names = Names::new(table.clone(), true);
            for at in 0..record.len() {
                names.place(record.field(at).map_or("\u{fffd}", |field| field.text))?;
            }
            notices.extend(names.notice());
        }

        let ignores_unnamed = options.columns.is_some() || options.ignore_unknown;
        let converter = Converter { table, syntax, places, ignores_unnamed, null, spelling };
        for (line, raw) in title.iter().filter(|(line, _)| *line > skip_lines) {
            notices.extend(converter.title_notice(*line, raw, title_end, &mut times)?);
        }

        if syntax.is_padded {
            notices.push("note: spaces around fields are removed, as in the header; --delimiter keeps them".to_owned());
        }

        let header = [options.reject_start().as_slice(), &record.raw].concat();
        let has_dialect = options.style.dialect.is_some();
        let watches_empty_text = has_header && record.raw.starts_with(b"\"") && options.style.null.is_empty();
        Ok(CsvFile { reader, record, converter, times, header, notices, has_dialect, has_mark, watches_empty_text })
    }

    fn watch_empty_text(&mut self, row: &RowInput) {
        if row.cells.iter().any(|(_, value)| matches!(value, Some(Value::Text(text)) if text.is_empty())) {
            self.watches_empty_text = false;
            let line = self.record.line;
            self.notices
                .push(format!("note: line {line}: \"\" is stored as empty text; only an unquoted field is null"));
        }
    }

    /// Refuses a record that another dialect would read differently. The traces of a spreadsheet count only beside its
    /// line end or byte order mark, which a standard export lacks.
    fn check_escapes(&self) -> Result<(), Fault> {
        let has_crlf = self.record.raw.ends_with(b"\r\n");
        let may_be_spreadsheet = has_crlf || self.has_mark;
        if may_be_spreadsheet && self.record.raw.contains(&b'+') {
            self.check_text_keys()?;
        }

        if may_be_spreadsheet && self.record.raw.contains(&b'\'') {
            let mut fields = (0..self.record.len()).filter_map(|at| self.record.field(at).ok());
            if let Some(field) = fields.find(|field| excel::unguarded(field.text) != field.text) {
                return Err(Fault::new(format!(
                    "the apostrophe in {} may only guard a formula; pass --dialect excel to remove it, or \
                     --dialect standard to keep it",
                    text::shown(field.text)
                )));
            }
        }

        if self.record.raw.contains(&b'\\') && self.has_backslash_escapes() {
            return Err(Fault::new(
                "its backslashes may be escapes; pass --dialect cqlsh or --dialect dsbulk if that tool wrote the file, \
                 or else --dialect standard",
            ));
        }
        Ok(())
    }

    /// Refuses a text key that a spreadsheet has rounded as a number, so that rows would overwrite each other.
    fn check_text_keys(&self) -> Result<(), Fault> {
        let Converter { table, places, .. } = &self.converter;
        for (at, place) in places.iter().take(self.record.len()).enumerate() {
            let (Ok(field), Some(Place::Column(place))) = (self.record.field(at), place) else { continue };
            let column = &table.columns[*place];
            let is_key = !matches!(column.kind, ColumnKind::Static | ColumnKind::Regular);
            if is_key && matches!(column.ty, Type::Ascii | Type::Text) && excel::is_rounded_number(field.text) {
                let reason = format!(
                    "the key {} looks like a long number that a spreadsheet has rounded; save the file again from \
                     cells that are formatted as text, or pass --dialect standard to keep it",
                    text::shown(field.text)
                );
                return Err(Fault::of(&column.name, reason));
            }
        }
        Ok(())
    }

    fn has_backslash_escapes(&self) -> bool {
        let Converter { table, places, .. } = &self.converter;
        let is_escaped = |(at, place): (usize, &Option<Place>)| {
            let (Ok(Field { text, quoting }), Some(Place::Column(place))) = (self.record.field(at), place) else {
                return false;
            };
            // JSON has backslashes of its own.
            let is_json = !matches!(table.columns[*place].ty, Type::Ascii | Type::Text) && !text.contains('\'');
            // Only the standard dialect doubles a quote.
            let has_bare_quote = text.match_indices('"').any(|(at, _)| !text[..at].ends_with('\\'));
            let is_standard = is_json || (quoting == Quoting::Quoted && has_bare_quote);
            !is_standard && (text.contains("\\\\") || (quoting == Quoting::None && text.contains("\\\"")))
        };

        places.iter().take(self.record.len()).enumerate().any(is_escaped)
    }
}

impl Records for CsvFile {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        loop {
            let row = match self.reader.read(&mut self.record)? {
                Next::End => return Ok(None),
                _ if self.record.line <= skip_lines => continue,
                Next::Bad(reason) => Err(Fault::new(reason)),
                Next::Unterminated => Err(Fault::new("unterminated quoted field")),
                Next::Record => match self.converter.row(&self.record, &mut self.times) {
                    Err(_) if self.record.is_blank() => continue,
                    row if self.has_dialect => row,
                    row => self.check_escapes().and(row),
                },
            };

            if let (true, Ok(row)) = (self.watches_empty_text, &row) {
                self.watch_empty_text(row);
            }

            return Ok(Some((self.record.line, row)));
        }
    }

    fn raw(&self) -> &[u8] {
        &self.record.raw
    }

    fn header(&self) -> &[u8] {
        &self.header
    }

    fn times(&mut self) -> Option<&mut Times> {
        Some(&mut self.times)
    }

    fn notice(&mut self) -> Option<String> {
        if self.notices.is_empty() { self.converter.spelling.notice() } else { Some(self.notices.remove(0)) }
    }
}

impl Converter {
    fn row(&self, record: &Record, times: &mut Times) -> Result<RowInput, Fault> {
        times.clear();
        if record.len() != self.places.len() {
            let expected = output::count(self.places.len(), "field");
            return Err(Fault::new(format!("expected {expected}, found {}", record.len())));
        }

        let mut given = vec![Given::Unset; self.table.columns.len()];
        for (at, place) in self.places.iter().enumerate() {
            let place = match *place {
                Some(Place::Column(place)) => place,
                Some(Place::Time(column)) => {
                    let text = record.field(at).and_then(|field| self.text(field)).map_err(Fault::new)?;
                    times.set(column, text.as_deref().filter(|text| *text != self.null))?;
                    continue;
                }
                None => {
                    self.check_unnamed(record, at)?;
                    continue;
                }
            };

            let column = &self.table.columns[place];
            let fault = |reason| Fault::of(&column.name, reason);
            let value = match self.text(record.field(at).map_err(fault)?).map_err(fault)? {
                Some(text) => self.spelling.watching(|| self.spelling.field(&text, &column.ty).map_err(fault))?,
                None => None,
            };
            given[place] = value.map_or(Ok(Given::Null), |value| checked(value, column))?;
        }

        RowInput::new(&self.table, given)
    }

    /// The text of a field without the dialect's escapes; `None` for null.
    fn text<'a>(&self, mut field: Field<'a>) -> Result<Option<Cow<'a, str>>, String> {
        if field.quoting == Quoting::None {
            if self.syntax.is_padded {
                field.text = field.text.trim_end_matches(' ');
            }
            if field.text == self.null {
                return Ok(None);
            }
        }

        Ok(Some(match self.syntax.dialect {
            Dialect::Standard | Dialect::Dsbulk => Cow::Borrowed(field.text),
            Dialect::Cqlsh => cqlsh::unescape(field, self.syntax.delimiter)?,
            Dialect::Excel => Cow::Borrowed(excel::unguarded(field.text)),
        }))
    }

    fn check_unnamed(&self, record: &Record, at: usize) -> Result<(), Fault> {
        if self.ignores_unnamed || record.field(at).is_ok_and(|field| field.text.trim().is_empty()) {
            return Ok(());
        }
        Err(Fault::new(format!(
            "field {} has a value, but no name in the header; to ignore it, pass --ignore-unknown",
            at + 1
        )))
    }

    /// The notice for a line above the header. A line that could be a row is an error, so that it is not skipped
    /// silently.
    fn title_notice(&self, line: u64, raw: &[u8], title_end: u64, times: &mut Times) -> Result<Option<String>, Fault> {
        let mut record = Record::default();
        let is_record = Reader::new(Lines::new(raw), self.syntax).read(&mut record).is_ok_and(|it| it == Next::Record);
        if is_record && record.is_blank() {
            return Ok(None);
        }

        let shown = text::shown(&String::from_utf8_lossy(lines::content(raw)));
        let filled = (0..record.len()).filter(|at| record.field(*at).is_ok_and(|field| !field.text.is_empty()));
        if is_record && filled.count() > 1 && self.row(&record, times).is_ok() {
            return Err(Fault::new(format!(
                "line {line}, {shown}, is above the header but could be a row; move it, or pass --skip-lines {title_end}"
            )));
        }

        Ok(Some(format!("note: skipped line {line} above the header: {shown}")))
    }
}
