//! Turns the pages of both clusters into records.
//!
//! A row of the source has its token, its key columns, and each other column of the layout, followed by its WRITETIME
//! and TTL if the source reveals them. For a non-frozen column those are lists, with one entry for each element or
//! field. A partition's static columns become one record per page.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use num_bigint::BigInt;
use trefoil_model::collection::take_apart;
use trefoil_model::value::{assembled, parts, validate};
use trefoil_model::{Column, ColumnKind, Type};
use trefoil_proto::v1::value::Kind;
use trefoil_proto::{VALUE_BYTES_MAX, v1};

use super::record::{Element, Key, Layout, Record, Rejected, Validity};

/// The values of a row of the source.
pub type RawRow = Vec<Option<Bytes>>;

/// The length that stands for null within a value.
const NULL_PART: [u8; 4] = [0xff; 4];
/// The type with which any list of write times or TTLs is split.
static TIMES: LazyLock<Type> = LazyLock::new(|| Type::List { element: Arc::new(Type::BigInt), frozen: true });

/// The decoder for the rows of one page of the source.
pub struct SourceRows<'a> {
    /// The table.
    pub layout: &'a Layout,
    /// For each of the layout's cells, whether WRITETIME and TTL are selected.
    pub timed: &'a [bool],
    /// The time from which TTLs count, in seconds since 1970.
    pub read_s: i64,
}

impl SourceRows<'_> {
    /// Decodes the rows into records. Also returns the rows that the target cannot hold.
    pub fn decode(&self, rows: &[RawRow]) -> (Vec<Record>, Vec<Rejected>) {
        let mut records = Vec::with_capacity(rows.len());
        let mut rejected = Vec::new();
        let partition = self.layout.partition_columns;
        let keys = self.layout.key_columns().len();
        let has_statics = self.layout.cells.iter().any(|column| column.kind == ColumnKind::Static);
        let mut previous = None;

        for row in rows {
            let is_first = std::mem::replace(&mut previous, row.get(..=partition)) != row.get(..=partition);
            let is_row = partition == keys || row.get(partition + 1).is_some_and(Option::is_some);
            let kinds = [(ColumnKind::Static, has_statics && is_first, partition), (ColumnKind::Regular, is_row, keys)];

            for (kind, _, key_values) in kinds.into_iter().filter(|(_, is_present, _)| *is_present) {
                match self.record(row, kind) {
                    Ok(record) if kind == ColumnKind::Static && record.cells.is_empty() => {}
                    Ok(record) => records.push(record),
                    Err(reason) => {
                        let key = self.layout.key_json(row.iter().skip(1).take(key_values).flatten());
                        rejected.push(Rejected { key, reason });
                    }
                }
            }
        }

        (records, rejected)
    }

    fn record(&self, row: &[Option<Bytes>], kind: ColumnKind) -> Result<Record, String> {
        let token = token_of(row).ok_or("the source returned no token")?;
        let key = self.key(&row[1..], kind == ColumnKind::Regular)?;

        let mut values = row.iter().skip(1 + self.layout.key_columns().len()).map(Option::as_ref);
        let mut cells = Vec::new();
        for (at, (column, is_timed)) in self.layout.cells.iter().zip(self.timed).enumerate() {
            let value = values.next().ok_or("the source returned too few columns")?;
            let times = if *is_timed { [values.next().flatten(), values.next().flatten()] } else { [None, None] };
            if let Some(value) = value.filter(|_| column.kind == kind) {
                self.add(at, value, times, &mut cells).map_err(|reason| of_column(column, &reason))?;
            }
        }

        Ok(Record { key, token, cells, marker: None })
    }

    fn key(&self, values: &[Option<Bytes>], is_row: bool) -> Result<Key, String> {
        let layout = self.layout;
        let count = if is_row { layout.key_columns().len() } else { layout.partition_columns };
        let mut partition = Vec::with_capacity(count);
        let mut is_canonical = true;
        let mut is_padded = true;

        for (column, value) in layout.key_columns().iter().zip(values).take(count) {
            let given = value.as_ref().ok_or_else(|| of_column(column, "a key cannot be null"))?;
            let value =
                canonical(&column.ty, given, EmptyFields::Refuse).map_err(|reason| of_column(column, &reason))?;
            if column.kind == ColumnKind::PartitionKey {
                is_canonical &= value == *given;
                is_padded &= padded(&column.ty, &value) == *given;
            }

            // No lookup in the source would find the row by the target's key, so a correction would delete it.
            if !(is_canonical || is_padded) {
                return Err(of_column(column, "the partition key is not in its canonical encoding"));
            }
            partition.push(value);
        }

        let clustering = partition.split_off(layout.partition_columns.min(partition.len()));
        layout.key(partition, is_row.then_some(clustering)).map_err(|error| error.to_string())
    }

    /// Adds the elements of one column, given its WRITETIME and TTL.
    fn add(
        &self,
        column: usize,
        value: &Bytes,
        times: [Option<&Bytes>; 2],
        to: &mut Vec<Element>,
    ) -> Result<(), String> {
        let ty = &self.layout.cells[column].ty;
        if !ty.is_complex() {
            let value = canonical(ty, value, EmptyFields::Null)?;
            let validity = validity(times, self.read_s)?;
            to.push(Element { column, path: Bytes::new(), value, validity });
            return Ok(());
        }

        let elements = elements(ty, value)?;
        let validities = validities(times, self.read_s)?;
        let is_fields = matches!(ty, Type::User { .. });
        if !is_fields && times[0].is_some() && validities.len() != elements.len() {
            return Err("the source returned more or fewer write times or TTLs than elements".to_owned());
        }

        for (index, (path, value)) in elements.into_iter().enumerate() {
            let at = if is_fields { field_position(&path) } else { index };
            let validity = validities.get(at).copied().flatten();
            if is_fields && is_empty_field(ty, at, &value) {
                continue;
            }

            let part = |at, bytes| canonical_part(ty, at, bytes, EmptyFields::Null);
            let (path, value) = match ty {
                Type::Set { .. } => (part(0, &path)?, value.clone()),
                Type::Map { .. } => (part(0, &path)?, part(1, &value)?),
                _ => (path.clone(), part(at, &value)?),
            };
            to.push(Element { column, path, value, validity });
        }

        Ok(())
    }
}

/// The validity of a cell, given its WRITETIME and TTL at `read_s`.
pub fn validity([written, ttl]: [Option<&Bytes>; 2], read_s: i64) -> Result<Option<Validity>, String> {
    let Some(written) = written else { return Ok(None) };
    let malformed = || "the source returned a malformed write time or TTL".to_owned();
    let ttl_s = ttl.map(|ttl| array(ttl).map(i32::from_be_bytes).ok_or_else(malformed)).transpose()?;
    let written_us = array(written).map(i64::from_be_bytes).ok_or_else(malformed)?;
    Ok(Some(Validity { written_us, expiry_s: ttl_s.map(|ttl_s| read_s + i64::from(ttl_s)) }))
}

/// The validity of each element or field of a non-frozen column, given its WRITETIME and TTL lists.
pub fn validities([written, ttls]: [Option<&Bytes>; 2], read_s: i64) -> Result<Vec<Option<Validity>>, String> {
    let split =
        |list: Option<&Bytes>| list.map(|list| parts(&TIMES, list).map_err(|error| error.to_string())).transpose();
    let written = split(written)?.unwrap_or_default();
    let ttls = split(ttls)?.unwrap_or_else(|| vec![None; written.len()]);

    if ttls.len() != written.len() {
        return Err("the source returned more or fewer TTLs than write times".to_owned());
    }
    written.iter().zip(&ttls).map(|(written, ttl)| validity([written.as_ref(), ttl.as_ref()], read_s)).collect()
}

/// The records of a page of the target that was read with its elements.
pub fn target_records(layout: &Layout, page: &v1::ReadPage) -> Result<Vec<Record>, String> {
    let mut records: Vec<Record> = Vec::with_capacity(page.rows.len());
    let values = |values: &[v1::Value]| values.iter().filter_map(raw_bytes).cloned().collect::<Vec<_>>();
    let has_statics = layout.cells.iter().any(|column| column.kind == ColumnKind::Static);

    if page.row_markers.len() != page.rows.len() {
        return Err("the response has no row markers; upgrade the nodes".to_owned());
    }

    let mut previous = None;
    for (row, marker) in page.rows.iter().zip(&page.row_markers) {
        let is_first = previous.replace(&row.partition) != Some(&row.partition);
        let kinds = [(ColumnKind::Static, has_statics && is_first), (ColumnKind::Regular, !row.static_only)];
        for (kind, _) in kinds.into_iter().filter(|(_, is_present)| *is_present) {
            let is_row = kind == ColumnKind::Regular;
            let cells = target_cells(layout, row, kind)?;
            if is_row || !cells.is_empty() {
                let key = layout.key(values(&row.partition), is_row.then(|| values(&row.clustering)));
                let key = key.map_err(|error| error.to_string())?;
                records.push(Record {
                    token: key.token().0,
                    key,
                    cells,
                    marker: validity_of(marker).filter(|_| is_row),
                });
            }
        }
    }

    Ok(records)
}

fn target_cells(layout: &Layout, row: &v1::Row, kind: ColumnKind) -> Result<Vec<Element>, String> {
    let mut cells = Vec::new();
    for (column, (definition, cell)) in layout.cells.iter().zip(&row.cells).enumerate() {
        let Some(value) = cell.value.as_ref().and_then(raw_bytes).filter(|_| definition.kind == kind) else { continue };
        if !definition.ty.is_complex() {
            let validity = validity_of(cell).filter(|_| definition.ty != Type::Counter);
            cells.push(Element { column, path: Bytes::new(), value: value.clone(), validity });
            continue;
        }

        for ((path, value), element) in elements(&definition.ty, value)?.into_iter().zip(&cell.elements) {
            let validity = Some(Validity { written_us: element.timestamp_us, expiry_s: element.expires_at_s });
            let id = element.path.as_ref().and_then(raw_bytes).filter(|_| layout.is_list(column));
            cells.push(Element { column, path: id.cloned().unwrap_or(path), value, validity });
        }
    }

    Ok(cells)
}

fn validity_of(cell: &v1::Cell) -> Option<Validity> {
    Some(Validity { written_us: cell.timestamp_us?, expiry_s: cell.expires_at_s })
}

fn raw_bytes(value: &v1::Value) -> Option<&Bytes> {
    match &value.kind {
        Some(Kind::Raw(bytes)) => Some(bytes),
        _ => None,
    }
}

fn elements(ty: &Type, value: &Bytes) -> Result<Vec<(Bytes, Bytes)>, String> {
    take_apart(ty, value, || Ok(Bytes::new())).map_err(|error| error.to_string())
}

fn of_column(column: &Column, reason: &str) -> String {
    format!("column {}: {reason}", column.name)
}

/// The bytes, if there are exactly `N`.
pub fn array<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}

/// The token of a row of the source.
pub fn token_of(row: &[Option<Bytes>]) -> Option<i64> {
    array(row.first()?.as_ref()?).map(i64::from_be_bytes)
}

/// The position of a field, given its path.
pub fn field_position(path: &[u8]) -> usize {
    array(path).map_or(usize::MAX, |bytes| u16::from_be_bytes(bytes).into())
}

/// How to treat an empty field of a type for which the target cannot store an empty value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptyFields {
    /// Treat it as null, as the target does when a driver writes it.
    Null,
    /// Refuse it. This applies in a primary key, where null would identify another row of the source.
    Refuse,
}

fn is_empty_field(whole: &Type, at: usize, part: &[u8]) -> bool {
    matches!(whole, Type::Tuple(_) | Type::User { .. })
        && part.is_empty()
        && whole.part(at).is_some_and(|ty| !ty.has_empty_value())
}

/// Converts a value to the canonical encoding, the only one that the target stores. Cassandra keeps the encoding that
/// the client sent.
fn canonical(ty: &Type, value: &Bytes, empty_fields: EmptyFields) -> Result<Bytes, String> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("a value of {} bytes exceeds the limit of {VALUE_BYTES_MAX}", value.len()));
    }

    let Err(error) = validate(ty, value) else { return Ok(value.clone()) };
    let shortest = |number: &[u8]| BigInt::from_signed_bytes_be(number).to_signed_bytes_be();
    match ty {
        Type::Boolean if value.len() == 1 => Ok(Bytes::from_static(&[1])),
        Type::VarInt => Ok(shortest(value).into()),
        Type::Decimal if value.len() > 4 => Ok([&value[..4], shortest(&value[4..]).as_slice()].concat().into()),
        _ if ty.is_scalar() => Err(error.to_string()),
        _ => {
            let given = parts(ty, value).map_err(|error| error.to_string())?.into_iter().enumerate();
            let given = given.map(|(at, part)| {
                let part = part.filter(|part| empty_fields == EmptyFields::Refuse || !is_empty_field(ty, at, part));
                part.map(|part| canonical_part(ty, at, &part, empty_fields)).transpose()
            });
            assembled(ty, given.collect::<Result<_, _>>()?).map_err(|error| error.to_string())
        }
    }
}

/// Like `canonical`, for a part of a value of type `whole`. All NaNs get the same encoding there.
fn canonical_part(whole: &Type, at: usize, part: &Bytes, empty_fields: EmptyFields) -> Result<Bytes, String> {
    match whole.part(at).ok_or_else(|| format!("the value has more parts than the type {whole}"))? {
        Type::Float if array(part).is_some_and(|bytes| f32::from_be_bytes(bytes).is_nan()) => {
            Ok(Bytes::from_static(&[0x7f, 0xc0, 0, 0]))
        }
        Type::Double if array(part).is_some_and(|bytes| f64::from_be_bytes(bytes).is_nan()) => {
            Ok(Bytes::from_static(&[0x7f, 0xf8, 0, 0, 0, 0, 0, 0]))
        }
        ty if part.is_empty() && !ty.has_empty_value() => Err(format!("a nested value of type {ty} cannot be empty")),
        ty => canonical(ty, part, empty_fields),
    }
}

/// A canonical value as drivers encode it: user-defined values keep the null fields at their end.
pub fn padded(ty: &Type, value: &Bytes) -> Bytes {
    let (mut bytes, fields) = match ty {
        Type::User { definition, .. } => (Vec::new(), definition.fields.len()),
        Type::Tuple(_) => (Vec::new(), 0),
        Type::List { .. } | Type::Set { .. } | Type::Map { .. } => (value.iter().copied().take(4).collect(), 0),
        _ => return value.clone(),
    };

    let Ok(mut given) = parts(ty, value) else { return value.clone() };
    given.resize(fields.max(given.len()), None);
    for (at, part) in given.iter().enumerate() {
        match part.as_ref().zip(ty.part(at)).map(|(part, ty)| padded(ty, part)) {
            Some(part) => bytes.extend((part.len() as i32).to_be_bytes().into_iter().chain(part)),
            None => bytes.extend(NULL_PART),
        }
    }

    bytes.into()
}
