//! Reads the footer. The schema is measured first: the library recurses once per level of its nesting, and copies the
//! names of all enclosing fields for each column.

use std::io;

use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader};
use parquet::file::reader::ChunkReader;

use super::file::{damaged, guarded, invalid, too_large};
use super::shape::{DEPTH_MAX, too_deep};
use super::thrift::{BINARY, BYTE, FALSE, I32, LIST, STRUCT, TRUE, Thrift, malformed};

/// The maximum size of the footer, and also of the full names of all columns together, in bytes.
const FOOTER_BYTES_MAX: u64 = 64 << 20;
/// The maximum number of fields in a schema, including nested ones.
const FIELDS_MAX: u64 = 10_000;
/// The maximum number of groups around a field: the root, and two for each list.
const GROUPS_MAX: usize = 2 * DEPTH_MAX + 1;

const MAGIC: &[u8] = b"PAR1";
const ENCRYPTED_MAGIC: &[u8] = b"PARE";
const SCHEMA_FIELD: i16 = 2;

/// The key of the point in time of an export from a backup, in microseconds since 1970.
pub const TIME_KEY: &str = "trefoil.as_of_us";

/// The point in time that a file records, if any.
pub fn recorded_time(file: &impl ChunkReader) -> io::Result<Option<i64>> {
    let footer = read_footer(file)?;
    let entry = footer.file_metadata().key_value_metadata().into_iter().flatten().find(|entry| entry.key == TIME_KEY);
    Ok(entry.and_then(|entry| entry.value.as_ref()?.parse().ok()))
}

/// Reads the footer of a file.
pub fn read_footer(file: &impl ChunkReader) -> io::Result<ParquetMetaData> {
    let not_parquet = || invalid("this is not a Parquet file; check --format");
    let length = file.len();
    if length < 12 {
        return Err(not_parquet());
    }

    let (head, tail) = guarded(|| Ok((file.get_bytes(0, 4)?, file.get_bytes(length - 8, 8)?)))?;
    match (&head[..], &tail[4..]) {
        (MAGIC, MAGIC) => {}
        (_, ENCRYPTED_MAGIC) => return Err(invalid("encrypted Parquet files are not supported")),
        (MAGIC, _) => return Err(invalid("the Parquet file has no footer; it is truncated or still being written")),
        _ => return Err(not_parquet()),
    }

    let size = u64::from(u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]));
    let start = (length - 8).checked_sub(size).ok_or_else(|| damaged("the footer is longer than the file"))?;
    if size > FOOTER_BYTES_MAX {
        return Err(too_large("bytes in its footer", size, FOOTER_BYTES_MAX));
    }

    let footer = guarded(|| file.get_bytes(start, size as usize))?;
    check_schema(&mut Thrift(&footer[..]))?;
    // The library reserves memory by the declared length of a list, so the elements must exist.
    Thrift(&footer[..]).skip(STRUCT)?;
    guarded(|| {
        // Given the first schema, the library skips any other in the footer.
        let options = ParquetMetaDataOptions::new().with_schema(ParquetMetaDataReader::decode_schema(&footer)?);
        ParquetMetaDataReader::decode_metadata_with_options(&footer, Some(&options))
    })
}

/// Checks the footer's first schema: its fields in depth-first order, each with its number of children.
fn check_schema(thrift: &mut Thrift<&[u8]>) -> io::Result<()> {
    let mut last = 0;
    loop {
        match thrift.field(last)?.ok_or_else(malformed)? {
            (SCHEMA_FIELD, LIST) => break,
            (SCHEMA_FIELD, _) => return Err(malformed()),
            (id, kind) => {
                thrift.skip(kind)?;
                last = id;
            }
        }
    }

    let (fields, _) = thrift.list()?;
    if fields > FIELDS_MAX {
        return Err(too_large("fields", fields, FIELDS_MAX));
    }

    // For each enclosing group: its remaining children, and the length of its full name.
    let mut groups = Vec::<(u32, u64)>::new();
    let mut name_bytes = 0;
    for _ in 0..fields {
        let (children, mut name) = element(thrift)?;
        while groups.pop_if(|(remaining, _)| *remaining == 0).is_some() {}
        if let Some((remaining, prefix)) = groups.last_mut() {
            *remaining -= 1;
            name += *prefix;
        }

        if groups.len() > GROUPS_MAX {
            return Err(too_deep());
        }
        groups.push((children, name));
        name_bytes += name;
    }

    if name_bytes > FOOTER_BYTES_MAX {
        return Err(too_large("bytes in the full names of its fields", name_bytes, FOOTER_BYTES_MAX));
    }
    Ok(())
}

/// A field's number of children and the length of its name.
///
/// The library reads known fields by their ID, whatever type they declare. Wrong types are therefore refused here and
/// below: they would let it see another schema in the same bytes.
fn element(thrift: &mut Thrift<&[u8]>) -> io::Result<(u32, u64)> {
    let mut children = 0;
    let mut name = 0;
    thrift.fields(|thrift, id, kind| match (id, kind) {
        (4, BINARY) => thrift.skip_binary().map(|length| name = length),
        (5, I32) => thrift.count().map(|count| children = count),
        (10, STRUCT) => thrift.fields(logical_type),
        (1..=3 | 6..=9, I32) | (11.., _) => thrift.skip(kind),
        _ => Err(malformed()),
    })?;
    Ok((children, name))
}

/// Skips a variant of the union of logical types.
fn logical_type(thrift: &mut Thrift<&[u8]>, variant: i16, kind: u8) -> io::Result<()> {
    let parameters: &[u8] = match variant {
        5 => &[I32, I32],          // decimal
        7 | 8 => &[TRUE, STRUCT],  // time, timestamp
        10 => &[BYTE, TRUE],       // integer
        16 => &[BYTE],             // variant
        17 | 18 => &[BINARY, I32], // geometry, geography
        _ => &[],
    };

    if kind != STRUCT {
        return Err(malformed());
    }
    thrift.fields(|thrift, id, kind| match (1..).zip(parameters).find(|(known, _)| *known == id) {
        Some((_, expected)) if *expected != if kind == FALSE { TRUE } else { kind } => Err(malformed()),
        // A time unit is a union of empty structs.
        Some((_, &STRUCT)) => thrift.fields(|thrift, _, kind| logical_type(thrift, 0, kind)),
        _ => thrift.skip(kind),
    })
}
