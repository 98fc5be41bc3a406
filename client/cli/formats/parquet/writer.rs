//! Writes rows as a Parquet file: splits values into primitive columns, and flushes a row group when they fill it.

use std::io::{self, Write};
use std::mem::take;
use std::sync::Arc;

use parquet::basic::{Compression, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedFileWriter, TrackedWrite};
use trefoil_model::{Stamp, Type, Value};

use super::footer::TIME_KEY;
use super::schema::{self, DURATION_FIELDS};
use crate::values::json;

/// A row group is written once its values take this many bytes of memory.
const ROW_GROUP_BYTES: usize = 64 << 20;
/// The memory of a buffered string or blob beyond its content, in bytes.
const BYTE_ARRAY_OVERHEAD_BYTES: usize = 64;

/// Writes one file. The file is valid only after [`Writer::finish`].
pub struct Writer<W: Write + Send> {
    file: SerializedFileWriter<TrackedWrite<W>>,
    types: Vec<Type>,
    group: RowGroup,
    group_bytes_max: usize,
}

/// The rows that are not written yet.
#[derive(Default)]
struct RowGroup {
    leaves: Vec<Leaf>,
    portable: bool,
    bytes: usize,
}

/// The entries of one primitive column. It uses the one vector of values that has its physical type.
#[derive(Default)]
struct Leaf {
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    booleans: Vec<bool>,
    ints: Vec<i32>,
    longs: Vec<i64>,
    floats: Vec<f32>,
    doubles: Vec<f64>,
    arrays: Vec<ByteArray>,
    uuids: Vec<FixedLenByteArray>,
}

/// Where a value lies in its row, in Parquet's terms.
#[derive(Clone, Copy, Default)]
struct Levels {
    definition: i16,
    repetition: i16,
    /// The number of lists and maps around the value.
    depth: i16,
}

impl<W: Write + Send> Writer<W> {
    /// Starts a file with these columns; see [`schema::message`].
    pub fn new(columns: &[(String, Type)], portable: bool, out: W) -> io::Result<Writer<W>> {
        Writer::with_row_groups_of(ROW_GROUP_BYTES, columns, portable, out)
    }

    pub(super) fn with_row_groups_of(
        bytes: usize,
        columns: &[(String, Type)],
        portable: bool,
        out: W,
    ) -> io::Result<Writer<W>> {
        // Page indexes would stay in memory until the file ends.
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_offset_index_disabled(true)
            .build();

        let message = schema::message(columns, portable).map_err(to_io)?;
        let file = SerializedFileWriter::new(TrackedWrite::new(out), message, Arc::new(properties)).map_err(to_io)?;

        let leaves = file.schema_descr().columns().iter().map(|_| Leaf::default()).collect();
        let types = columns.iter().map(|(_, ty)| ty.clone()).collect();
        Ok(Writer { file, types, group: RowGroup { leaves, portable, bytes: 0 }, group_bytes_max: bytes })
    }

    /// Records the point in time of the rows in the footer.
    pub fn record_time(&mut self, time: Stamp) {
        self.file.append_key_value_metadata(KeyValue::new(TIME_KEY.to_owned(), time.0.to_string()));
    }

    /// Adds a row with one value per column, each valid for its type; `None` is null.
    pub fn write(&mut self, row: Vec<Option<Value>>) -> io::Result<()> {
        let mut leaf = 0;
        for (ty, value) in self.types.iter().zip(row) {
            leaf = self.group.optional(leaf, ty, value, Levels::default());
        }

        if self.group.bytes >= self.group_bytes_max {
            self.flush().map_err(to_io)?;
        }
        Ok(())
    }

    /// Writes the remaining rows and the footer. Returns the size of the file in bytes, and the output.
    pub fn finish(mut self) -> io::Result<(u64, W)> {
        self.flush().map_err(to_io)?;
        let out = self.file.into_inner().map_err(to_io)?;
        Ok((out.bytes_written() as u64, out.into_inner().map_err(to_io)?))
    }

    fn flush(&mut self) -> Result<(), ParquetError> {
        if take(&mut self.group.bytes) == 0 {
            return Ok(());
        }

        let mut group = self.file.next_row_group()?;
        for leaf in &mut self.group.leaves {
            let Some(mut column) = group.next_column()? else { break };
            take(leaf).write(column.untyped())?;
            column.close()?;
        }
        group.close().map(drop)
    }
}

/// Each method adds one value to the leaves that begin at index `leaf`, and returns the index after them.
impl RowGroup {
    fn optional(&mut self, leaf: usize, ty: &Type, value: Option<Value>, at: Levels) -> usize {
        match value {
            Some(value) => self.required(leaf, ty, value, Levels { definition: at.definition + 1, ..at }),
            None => self.absent(leaf, ty, at),
        }
    }

    /// Adds a null, or an empty list or map.
    fn absent(&mut self, leaf: usize, ty: &Type, at: Levels) -> usize {
        let end = leaf + schema::leaves(ty);
        for leaf in leaf..end {
            self.levels(leaf, at);
        }
        end
    }

    fn required(&mut self, leaf: usize, ty: &Type, value: Value, at: Levels) -> usize {
        match value {
            Value::List(values) | Value::Set(values) => self.repeated(leaf, ty, values.into_iter().map(|v| [v]), at),
            Value::Map(pairs) => self.repeated(leaf, ty, pairs.into_iter().map(<[Value; 2]>::from), at),
            Value::Tuple(values) => {
                let mut values = values.into_iter();
                ty.parts().into_iter().fold(leaf, |leaf, ty| self.optional(leaf, ty, values.next().flatten(), at))
            }
            Value::Duration { months, days, nanos } => {
                let fields = DURATION_FIELDS.into_iter().zip([months.into(), days.into(), nanos]);
                fields.fold(leaf, |leaf, ((_, ty), part)| self.required(leaf, &ty, Value::Integer(part), at))
            }
            scalar => {
                self.levels(leaf, at);
                self.bytes += self.leaves[leaf].push(ty, scalar, self.portable);
                leaf + 1
            }
        }
    }

    fn repeated<const N: usize>(
        &mut self,
        leaf: usize,
        ty: &Type,
        entries: impl Iterator<Item = [Value; N]>,
        at: Levels,
    ) -> usize {
        let types = ty.parts();
        let mut end = None;
        let mut inner = Levels { definition: at.definition + 1, depth: at.depth + 1, ..at };
        for entry in entries {
            end = Some(types.iter().zip(entry).fold(leaf, |leaf, (ty, value)| self.required(leaf, ty, value, inner)));
            inner.repetition = inner.depth;
        }
        end.unwrap_or_else(|| self.absent(leaf, ty, at))
    }

    fn levels(&mut self, leaf: usize, at: Levels) {
        self.leaves[leaf].definitions.push(at.definition);
        self.leaves[leaf].repetitions.push(at.repetition);
        self.bytes += 2 * size_of::<i16>();
    }
}

impl Leaf {
    /// Adds a scalar and returns the memory that it takes, in bytes.
    fn push(&mut self, ty: &Type, value: Value, portable: bool) -> usize {
        match value {
            Value::Boolean(value) => self.booleans.push(value),
            Value::Integer(value) if matches!(ty, Type::TinyInt | Type::SmallInt | Type::Int | Type::Date) => {
                self.ints.push(value as i32);
            }
            Value::Integer(value) if !portable || *ty != Type::Time => self.longs.push(value),
            Value::Float(value) => self.floats.push(value),
            Value::Double(value) => self.doubles.push(value),
            Value::Uuid(value) if !portable => {
                self.uuids.push(value.as_bytes().to_vec().into());
                return BYTE_ARRAY_OVERHEAD_BYTES;
            }
            Value::Text(value) => return self.push_array(value.into_bytes()),
            // A copy, because the blob shares the memory of a whole page of rows.
            Value::Blob(value) => return self.push_array(value.to_vec()),
            other => {
                let mut printed = String::new();
                json::print_text(&other, ty, &mut printed);
                return self.push_array(printed.into_bytes());
            }
        }
        size_of::<i64>()
    }

    fn push_array(&mut self, bytes: Vec<u8>) -> usize {
        let memory = bytes.capacity() + BYTE_ARRAY_OVERHEAD_BYTES;
        self.arrays.push(bytes.into());
        memory
    }

    fn write(self, column: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        let definitions = Some(&self.definitions[..]);
        let repetitions = Some(&self.repetitions[..]);
        match column {
            ColumnWriter::BoolColumnWriter(out) => out.write_batch(&self.booleans, definitions, repetitions),
            ColumnWriter::Int32ColumnWriter(out) => out.write_batch(&self.ints, definitions, repetitions),
            ColumnWriter::Int64ColumnWriter(out) => out.write_batch(&self.longs, definitions, repetitions),
            ColumnWriter::FloatColumnWriter(out) => out.write_batch(&self.floats, definitions, repetitions),
            ColumnWriter::DoubleColumnWriter(out) => out.write_batch(&self.doubles, definitions, repetitions),
            ColumnWriter::ByteArrayColumnWriter(out) => out.write_batch(&self.arrays, definitions, repetitions),
            ColumnWriter::FixedLenByteArrayColumnWriter(out) => out.write_batch(&self.uuids, definitions, repetitions),
            ColumnWriter::Int96ColumnWriter(_) => unreachable!("the schema has no INT96 column"),
        }
    }
}

/// Unwraps an error of the operating system, so that callers can recognise a closed pipe.
pub(super) fn to_io(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(inner) => inner.downcast::<io::Error>().map_or_else(io::Error::other, |inner| *inner),
        other => io::Error::other(other),
    }
}
