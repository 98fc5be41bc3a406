//! Finds the layout of a CSV file from its first lines: the separator, the header, and a title above it.
//!
//! The table decides. The header is the first line that, split by some separator, names only columns of the table and
//! includes its partition key.

use std::io::BufRead;

use trefoil_model::{Column, Table};

use super::csv_file::CsvOptions;
use super::names::{find, place_named};
use crate::formats::csv::{Dialect, Next, Reader, Record, Syntax};
use crate::formats::lines::{self, Lines};
use crate::formats::write_times::Place;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::values::row::place_of;
use crate::values::text;

/// The header must be within this many non-empty lines, and `HEAD_BYTES_MAX` bytes, of the start.
const HEAD_LINES_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 1 << 20;
/// The separators that are detected, in order of preference.
const DELIMITERS: &[u8] = b",;\t|";

/// The destination of each field; `None` for a field without a name.
pub type Places = Vec<Option<Place>>;

/// How a file is laid out.
#[derive(Debug)]
pub struct Layout {
    /// How to split its records.
    pub syntax: Syntax,
    /// The lines before the header, with their numbers, except for empty ones.
    pub title: Vec<(u64, Vec<u8>)>,
    /// Whether the record after the title is a header.
    pub has_header: bool,
    /// The columns of the fields.
    pub places: Places,
}

/// A record, split by one separator and read as a header.
struct Candidate {
    syntax: Syntax,
    /// The column that each field names, if any.
    named: Places,
    places: Result<Places, Fault>,
}

impl Candidate {
    /// The number of fields that name a column.
    fn known(&self) -> usize {
        self.named.iter().flatten().count()
    }

    /// Whether it has the wanted column in each field that is not ignored.
    fn agrees_with(&self, wanted: &Places) -> bool {
        let agrees = |(named, wanted): (&Option<Place>, &Option<Place>)| wanted.is_none() || named == wanted;
        self.named.len() == wanted.len() && self.named.iter().zip(wanted).all(agrees)
    }
}

/// The first lines of a file.
pub struct Head<'a, R> {
    lines: Lines<R>,
    bytes: Vec<u8>,
    table: &'a Table,
    options: &'a CsvOptions,
}

impl<'a, R: BufRead> Head<'a, R> {
    /// Wraps the input, without reading from it yet.
    pub fn new(input: R, table: &'a Table, options: &'a CsvOptions) -> Head<'a, R> {
        Head { lines: Lines::new(input), bytes: Vec::new(), table, options }
    }

    /// The bytes that were read, and the rest of the input.
    pub fn into_parts(self) -> (Vec<u8>, R) {
        (self.bytes, self.lines.into_inner())
    }

    /// Detects the layout, reading no more lines than necessary. Lines up to `skip_lines` may contradict `--columns`.
    pub fn layout(&mut self, skip_lines: u64) -> Result<Layout> {
        if let Some(names) = &self.options.columns {
            let places =
                places_of(names, self.table, "--columns").map_err(|fault| Error::Arguments(fault.to_string()))?;
            return self.with_optional_header(places, skip_lines);
        }

        if self.options.style.dialect() != Dialect::Cqlsh {
            return self.with_header();
        }

        let mut columns: Vec<&Column> = self.table.columns.iter().collect();
        self.options.style.order(&mut columns);
        let places = columns.iter().map(|column| place_of(self.table, &column.name).ok().map(Place::Column)).collect();
        self.with_optional_header(places, skip_lines)
    }

    fn with_header(&mut self) -> Result<Layout> {
        let mut title = Vec::new();
        let mut closest: Option<Candidate> = None;

        for _ in 0..HEAD_LINES_MAX {
            let Some(start) = self.next_line()? else { break };
            // A header without a title may span lines.
            for (from, title_lines) in [(0, 0), (start, title.len())] {
                for candidate in self.candidates(from).into_iter().flatten() {
                    if let Ok(places) = candidate.places {
                        title.truncate(title_lines);
                        return Ok(Layout { syntax: candidate.syntax, title, has_header: true, places });
                    }
                    if candidate.known() > closest.as_ref().map_or(0, Candidate::known) {
                        closest = Some(candidate);
                    }
                }
            }

            title.push((self.lines.count, self.bytes[start..].to_vec()));
        }

        Err(match (closest.and_then(|closest| self.header_fault(closest)), title.first()) {
            (Some(fault), _) => fault.into(),
            (None, Some((line, first))) => self.missing_header(*line, first).into(),
            (None, None) => Fault::new("the file is empty; expected a CSV header").into(),
        })
    }

    fn header_fault(&self, header: Candidate) -> Option<Fault> {
        let mut fault = header.places.err()?;
        let name = |place: &Option<Place>| place.map_or_else(String::new, |place| place.name(self.table));
        let names: Vec<String> = header.named.iter().map(name).collect();
        if places_of(&names, self.table, "").is_ok() {
            fault.reason +=
                &format!("\nto ignore unknown columns, pass --columns '{}' or --ignore-unknown", names.join(","));
        }
        Some(fault)
    }

    fn missing_header(&self, line: u64, first: &[u8]) -> Fault {
        let names: Vec<&str> = self.table.columns.iter().map(|column| column.name.as_str()).collect();
        Fault::new(format!(
            "the header is missing: line {line}, {}, names no column of table {} ({})\n\
             name the fields with --columns, or pass --dialect cqlsh for a file from COPY TO; \
             if there is a header, check --delimiter and --encoding",
            text::shown(&String::from_utf8_lossy(lines::content(first))),
            self.table.name,
            names.join(", ")
        ))
    }

    /// The layout of a file whose fields are `places`, unless its first record is a header.
    fn with_optional_header(&mut self, places: Places, skip_lines: u64) -> Result<Layout> {
        let mut first_line = None;
        let mut candidates = Vec::new();
        for _ in 0..HEAD_LINES_MAX {
            if self.next_line()?.is_none() {
                break;
            }
            first_line = first_line.or(Some(self.lines.count));
            candidates = self.candidates(0);
            if candidates.iter().all(Option::is_some) {
                break;
            }
        }

        let is_named = self.options.columns.is_some();
        let is_skipped = first_line.is_some_and(|line| line <= skip_lines);
        let mut fitting = Vec::new();
        for candidate in candidates.into_iter().flatten() {
            let syntax = candidate.syntax;
            let fields = candidate.named.len();
            let known = candidate.known();
            let with_header = |places| Ok(Layout { syntax, title: Vec::new(), has_header: true, places });
            if is_named && candidate.agrees_with(&places) {
                return with_header(places);
            }

            match candidate.places {
                Ok(header) if !is_named => return with_header(header),
                _ if is_named && is_skipped => {}
                // Too few names for a header.
                _ if known == 0 || known * 2 < fields + usize::from(is_named) => {}
                Err(fault) if !is_named => return Err(fault.into()),
                _ => {
                    let reason = "the first line looks like a header, but differs from --columns; \
                                  remove that option, or skip the line with --skip-lines";
                    return Err(Fault::new(reason).into());
                }
            }

            if fields == places.len() {
                fitting.push(syntax.delimiter);
            }
        }

        if fitting.len() > 1 && places.len() > 1 {
            let [one, other] = [fitting[0], fitting[1]].map(char::from);
            return Err(
                Fault::new(format!("both {one:?} and {other:?} could be the separator; pass --delimiter")).into()
            );
        }

        let delimiter = fitting.first().filter(|_| places.len() > 1).unwrap_or(&self.delimiters()[0]);
        Ok(Layout { syntax: self.syntax(*delimiter), title: Vec::new(), has_header: false, places })
    }

    /// Reads up to the next non-empty line, and returns its offset.
    fn next_line(&mut self) -> Result<Option<usize>> {
        loop {
            let start = self.bytes.len();
            let read = self.lines.read(&mut self.bytes, HEAD_BYTES_MAX);
            if !read.map_err(|source| Error::io("read", "the file", source))? {
                return Ok(None);
            }
            if !lines::content(&self.bytes[start..]).is_empty() {
                return Ok(Some(start));
            }
        }
    }

    fn delimiters(&self) -> &[u8] {
        self.options.style.delimiter.as_ref().map_or(DELIMITERS, std::slice::from_ref)
    }

    fn syntax(&self, delimiter: u8) -> Syntax {
        Syntax { delimiter, dialect: self.options.style.dialect(), is_padded: false }
    }

    /// Parses the record at an offset with each separator. An entry is `None` if the record continues on the next line.
    fn candidates(&self, from: usize) -> Vec<Option<Candidate>> {
        let candidate = |delimiter: &u8| {
            let mut syntax = self.syntax(*delimiter);
            let mut record = Record::default();
            match Reader::new(Lines::new(&self.bytes[from..]), syntax).read(&mut record).ok()? {
                Next::Record => {}
                Next::Bad(reason) => {
                    return Some(Candidate { syntax, named: Vec::new(), places: Err(Fault::new(reason)) });
                }
                Next::Unterminated | Next::End => return None,
            }

            let mut names: Vec<&str> =
                (0..record.len()).map(|at| record.field(at).map_or("\u{fffd}", |it| it.text)).collect();
            let is_padding = |name: &&str| name.starts_with(' ') && self.table.column(name).is_none();
            syntax.is_padded =
                self.options.style.delimiter.is_none() && names.len() > 1 && names[1..].iter().all(is_padding);

            let named = names.iter().map(|name| place_named(name, self.table).ok()).collect();
            if self.options.ignore_unknown {
                for name in names.iter_mut().filter(|name| find(name, self.table) == Ok(None)) {
                    *name = "";
                }
            }
            Some(Candidate { syntax, named, places: places_of(&names, self.table, "the header") })
        };

        self.delimiters().iter().map(candidate).collect()
    }
}

/// Maps column names to their destinations. The names must include the partition key. `origin` names their source in
/// errors.
pub fn places_of(names: &[impl AsRef<str>], table: &Table, origin: &str) -> Result<Places, Fault> {
    let mut places = Vec::with_capacity(names.len());
    for name in names.iter().map(AsRef::as_ref) {
        let place = match place_named(name, table) {
            Ok(place) if places.contains(&Some(place)) => {
                return Err(Fault::of(name, format!("appears twice in {origin}")));
            }
            Ok(place) => Some(place),
            Err(_) if name.trim().is_empty() => None,
            Err(fault) => return Err(fault),
        };
        places.push(place);
    }

    match table.partition_key().find(|column| !places.contains(&place_of(table, &column.name).ok().map(Place::Column)))
    {
        Some(column) => Err(Fault::of(&column.name, format!("key column is missing from {origin}"))),
        None => Ok(places),
    }
}
