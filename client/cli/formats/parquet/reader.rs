//! Reads a Parquet file row by row, holding one page of each column at a time.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;

use parquet::basic::Type as Physical;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::DataType;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::reader::ChunkReader;
use parquet::schema::types::ColumnDescPtr;

use super::datum::{Datum, Meaning};
use super::file::{damaged, guarded, invalid};
use super::footer::read_footer;
use super::julian;
use super::pages::Pages;
use super::shape::{self, Kind, Shape};

/// The maximum memory of one decoded row, in bytes. A node accepts a quarter of this in one write.
const ROW_BYTES_MAX: usize = 64 << 20;
/// The maximum number of lists, maps and structs in one row. One value can stand for a container at every level of
/// nesting.
const ROW_CONTAINERS_MAX: usize = 1 << 20;
/// The number of rows that are decoded at once from a column of fixed-width values. Other columns are decoded row by
/// row.
const BATCH_ROWS: usize = 256;

/// An open file.
pub struct Reader<F = File> {
    file: Arc<F>,
    metadata: ParquetMetaData,
    columns: Vec<(Arc<str>, Shape)>,
    meanings: Vec<Meaning>,
    is_julian: bool,
    next_group: usize,
    /// The primitive columns of the current row group.
    leaves: Vec<Leaf>,
    /// The rows that remain in the current row group.
    rows_left: u64,
    rows_read: u64,
    row_bytes: usize,
}

/// One primitive column of a row group.
struct Leaf {
    reader: ColumnReader,
    column: ColumnDescPtr,
    meaning: Meaning,
    entries: VecDeque<Entry>,
}

/// A value or a null of a primitive column, with its levels.
struct Entry {
    definition: i16,
    repetition: i16,
    datum: Datum,
}

impl<F: ChunkReader + 'static> Reader<F> {
    /// Reads the footer of a file.
    pub fn open(file: F) -> io::Result<Reader<F>> {
        let metadata = read_footer(&file)?;
        let columns = shape::columns(metadata.file_metadata().schema())?;
        let leaves = metadata.file_metadata().schema_descr().columns();
        let meanings: Vec<Meaning> = leaves.iter().map(|leaf| Meaning::of(leaf)).collect::<io::Result<_>>()?;

        let mut rows = 0;
        for group in metadata.row_groups() {
            if group.num_rows() < 0 || group.columns().len() != meanings.len() {
                return Err(damaged("a row group does not match the schema"));
            }
            rows += i128::from(group.num_rows());
        }
        if rows != i128::from(metadata.file_metadata().num_rows()) {
            return Err(damaged("the row groups do not add up to the file's number of rows"));
        }

        let is_julian = julian::is_julian(metadata.file_metadata());
        let file = Arc::new(file);
        let leaves = Vec::new();
        Ok(Reader {
            file,
            metadata,
            columns,
            meanings,
            is_julian,
            leaves,
            next_group: 0,
            rows_left: 0,
            rows_read: 0,
            row_bytes: 0,
        })
    }

    /// The names of the columns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| &**name)
    }

    /// The number of rows in the file.
    pub fn rows(&self) -> u64 {
        self.metadata.file_metadata().num_rows() as u64
    }

    /// The number of the last row that was read or skipped, counted from 1.
    pub fn row_number(&self) -> u64 {
        self.rows_read
    }

    /// The approximate size of the last row's values, in bytes.
    pub fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Skips the row groups that lie within the first `rows` rows. It has no effect within a row group.
    pub fn skip_row_groups(&mut self, rows: u64) {
        while self.rows_left == 0
            && let Some(group) = self.metadata.row_groups().get(self.next_group)
            && self.rows_read + group.num_rows() as u64 <= rows
        {
            self.rows_read += group.num_rows() as u64;
            self.next_group += 1;
        }
    }

    /// The next row, with one datum per column. After an error the reader is unusable.
    pub fn next_row(&mut self) -> io::Result<Option<Vec<Datum>>> {
        while self.rows_left == 0 {
            for leaf in &mut self.leaves {
                if leaf.fill(ROW_BYTES_MAX)?.is_some() {
                    return Err(damaged("a column has more rows than its row group"));
                }
            }
            if !self.open_next_group()? {
                return Ok(None);
            }
        }

        let mut memory = 0;
        for leaf in &mut self.leaves {
            memory += leaf.fill(ROW_BYTES_MAX - memory)?.ok_or_else(short_column)?;
        }
        self.row_bytes = memory + self.leaves.len() * size_of::<i64>();

        let mut containers_left = ROW_CONTAINERS_MAX;
        let row = self.columns.iter().map(|(_, shape)| assemble(shape, &mut self.leaves, &mut containers_left));
        let row: Vec<Datum> = row.collect::<io::Result<_>>()?;
        if self.is_julian {
            row.iter().try_for_each(julian::check)?;
        }
        if self.leaves.iter().any(|leaf| leaf.entries.front().is_some_and(|entry| entry.repetition > 0)) {
            return Err(damaged("the columns of a nested field disagree"));
        }

        // Without shrinking, each column would keep the memory of its longest row.
        for leaf in &mut self.leaves {
            leaf.entries.shrink_to(BATCH_ROWS);
        }
        self.rows_left -= 1;
        self.rows_read += 1;
        Ok(Some(row))
    }

    /// The number of entries that all columns have memory for.
    #[cfg(test)]
    pub fn entry_capacity(&self) -> usize {
        self.leaves.iter().map(|leaf| leaf.entries.capacity()).sum()
    }

    fn open_next_group(&mut self) -> io::Result<bool> {
        self.leaves.clear();
        let Some(group) = self.metadata.row_groups().get(self.next_group) else { return Ok(false) };
        self.next_group += 1;
        self.rows_left = group.num_rows() as u64;

        let held = Arc::default();
        // The chunks of an empty row group may have no valid offsets.
        for (chunk, meaning) in group.columns().iter().zip(&self.meanings).filter(|_| group.num_rows() > 0) {
            let column = chunk.column_descr_ptr();
            let pages = Box::new(Pages::open(&self.file, chunk, &held)?);
            let reader = guarded(|| Ok(get_column_reader(column.clone(), pages)))?;
            self.leaves.push(Leaf { reader, column, meaning: *meaning, entries: VecDeque::new() });
        }
        Ok(true)
    }
}

/// Takes one value of a field from the entries of its primitive columns.
fn assemble(shape: &Shape, leaves: &mut [Leaf], containers_left: &mut usize) -> io::Result<Datum> {
    let first = shape.leaves.start;
    let definition = leaves[first].entries.front().ok_or_else(short_column)?.definition;
    if !matches!(shape.kind, Kind::Primitive) {
        *containers_left = containers_left.checked_sub(1).ok_or_else(large_row)?;
    }

    match &shape.kind {
        Kind::Primitive => Ok(leaves[first].entries.pop_front().ok_or_else(short_column)?.datum),
        _ if definition < shape.definition => skip(shape, leaves).map(|()| Datum::Null),
        Kind::Struct(fields) => {
            let fields =
                fields.iter().map(|(name, shape)| Ok((name.clone(), assemble(shape, leaves, containers_left)?)));
            fields.collect::<io::Result<_>>().map(Datum::Struct)
        }
        Kind::Repeated { element, is_map } => {
            let mut elements = Vec::new();
            let mut has_next = definition > shape.definition;
            if !has_next {
                skip(shape, leaves)?;
            }
            while has_next {
                elements.push(assemble(element, leaves, containers_left)?);
                has_next = leaves[first].entries.front().is_some_and(|entry| entry.repetition == element.repetition);
            }

            if !is_map {
                return Ok(Datum::List(elements));
            }
            let pairs = elements.into_iter().map(pair).collect::<Option<_>>();
            pairs.map(Datum::Map).ok_or_else(|| damaged("a map has a null entry"))
        }
    }
}

/// Takes the entries of a null or empty field: one per column, except that DuckDB writes one for each element of a null
/// array of fixed size.
fn skip(shape: &Shape, leaves: &mut [Leaf]) -> io::Result<()> {
    let is_padding = |entry: &Entry| entry.repetition > shape.repetition && entry.datum == Datum::Null;
    for leaf in &mut leaves[shape.leaves.clone()] {
        leaf.entries.pop_front().ok_or_else(short_column)?;
        while leaf.entries.front().is_some_and(is_padding) {
            leaf.entries.pop_front();
        }
    }
    Ok(())
}

fn pair(entry: Datum) -> Option<(Datum, Datum)> {
    let Datum::Struct(fields) = entry else { return None };
    let [(_, key), (_, value)] = <[_; 2]>::try_from(fields).ok()?;
    Some((key, value))
}

fn large_row() -> io::Error {
    invalid(format!(
        "the next row takes more than {ROW_BYTES_MAX} bytes of memory, or has more than {ROW_CONTAINERS_MAX} lists, \
         maps and structs"
    ))
}

fn short_column() -> io::Error {
    damaged("a column ends early")
}

impl Leaf {
    /// Decodes at least one row, unless entries remain. Returns the memory of the variable-length data that it decoded,
    /// or `None` at the end of the column.
    fn fill(&mut self, bytes_max: usize) -> io::Result<Option<usize>> {
        if !self.entries.is_empty() {
            return Ok(Some(0));
        }

        let meaning = self.meaning;
        let batch = Batch { column: &self.column, entries: &mut self.entries, bytes_max };
        let bytes = match &mut self.reader {
            ColumnReader::BoolColumnReader(reader) => batch.read(reader, |_| 0, |value| Datum::Boolean(*value)),
            ColumnReader::Int32ColumnReader(reader) => {
                batch.read(reader, |_| 0, |value| meaning.integer((*value).into(), (*value as u32).into()))
            }
            ColumnReader::Int64ColumnReader(reader) => {
                batch.read(reader, |_| 0, |value| meaning.integer(*value, *value as u64))
            }
            ColumnReader::Int96ColumnReader(reader) => batch.read(reader, |_| 0, Datum::of_int96),
            ColumnReader::FloatColumnReader(reader) => batch.read(reader, |_| 0, |value| Datum::Float(*value)),
            ColumnReader::DoubleColumnReader(reader) => batch.read(reader, |_| 0, |value| Datum::Double(*value)),
            ColumnReader::ByteArrayColumnReader(reader) => {
                batch.read(reader, |value| value.len(), |value| meaning.bytes(value.data()))
            }
            ColumnReader::FixedLenByteArrayColumnReader(reader) => {
                batch.read(reader, |value| value.len(), |value| meaning.bytes(value.data()))
            }
        }?;
        Ok((!self.entries.is_empty()).then_some(bytes))
    }
}

/// One call of a column's decoder.
struct Batch<'a> {
    column: &'a ColumnDescPtr,
    entries: &'a mut VecDeque<Entry>,
    bytes_max: usize,
}

impl Batch<'_> {
    fn read<T: DataType>(
        self,
        reader: &mut ColumnReaderImpl<T>,
        length: impl Fn(&T::T) -> usize,
        datum: impl Fn(&T::T) -> Datum,
    ) -> io::Result<usize> {
        let is_array = matches!(self.column.physical_type(), Physical::BYTE_ARRAY | Physical::FIXED_LEN_BYTE_ARRAY);
        let is_repeated = self.column.max_rep_level() > 0;
        let rows = if is_array || is_repeated { 1 } else { BATCH_ROWS };
        let mut definitions = Vec::new();
        let mut repetitions = Vec::new();
        let mut values = Vec::new();
        let (_, _, count) =
            guarded(|| reader.read_records(rows, Some(&mut definitions), Some(&mut repetitions), &mut values))?;

        // The values still share the memory of their page or dictionary; a datum is a copy.
        let elements = if is_repeated { count } else { 0 };
        let bytes = values.iter().map(length).sum::<usize>() + elements * size_of::<Datum>();
        if bytes > self.bytes_max {
            return Err(large_row());
        }

        let mut values = values.iter();
        let present = self.column.max_def_level();
        for at in 0..count {
            let definition = definitions.get(at).copied().unwrap_or(present);
            if definition > present {
                return Err(damaged("invalid definition level"));
            }
            let datum =
                if definition == present { datum(values.next().ok_or_else(short_column)?) } else { Datum::Null };
            self.entries.push_back(Entry { definition, repetition: repetitions.get(at).copied().unwrap_or(0), datum });
        }
        Ok(bytes)
    }
}
