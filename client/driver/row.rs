//! The rows of a result, and access to their columns by name.

pub(crate) mod packed;

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::value::{normalised, parts, validate};
use trefoil_model::{Column, ColumnKind, Table, Type, Value};
use trefoil_proto::convert::value::{null, raw};
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{self, InvalidDetail};

use crate::error::{Error, Result};
use crate::value::{FromValue, read};
use packed::PackedRows;

/// The names and types of the columns of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heading {
    columns: Vec<(String, Type)>,
    partition: usize,
    clustering: usize,
}

impl Heading {
    /// The heading with all columns of `table`, key columns first.
    pub fn of(table: &Table) -> Heading {
        let is_key = |column: &&Column| matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_));
        let (keys, others): (Vec<&Column>, Vec<&Column>) = table.columns.iter().partition(is_key);
        let columns = keys.into_iter().chain(others).map(|column| (column.name.clone(), column.ty.clone())).collect();
        Heading { columns, partition: table.partition_key().count(), clustering: table.clustering().count() }
    }

    /// The key columns of `table`, then the non-key columns in `names`; all columns if `names` is `None`.
    pub(crate) fn new(table: &Table, names: Option<&[String]>) -> Result<Heading, InvalidDetail> {
        let mut heading = Heading::of(table);
        let Some(names) = names else { return Ok(heading) };
        heading.columns.truncate(heading.partition + heading.clustering);

        for name in names {
            let missing = || InvalidDetail::new("there is no such column").column(name);
            let column = table.column(name).ok_or_else(missing)?;
            if matches!(column.kind, ColumnKind::Static | ColumnKind::Regular) {
                heading.columns.push((column.name.clone(), column.ty.clone()));
            }
        }
        Ok(heading)
    }

    /// The heading of a statement's result. [`Row::of_values`] makes its rows.
    pub(crate) fn of_columns(columns: Vec<(String, Type)>) -> Heading {
        Heading { partition: columns.len(), clustering: 0, columns }
    }

    /// The column names and types, in the order of [`Row::values`].
    pub fn columns(&self) -> impl Iterator<Item = (&str, &Type)> {
        self.columns.iter().map(|(name, ty)| (name.as_str(), ty))
    }
}

/// The write timestamp and TTL of a value. Returned by [`Row::metadata`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CellMetadata {
    /// The write timestamp, in microseconds since 1970.
    pub timestamp_us: i64,
    /// The TTL with which the value was written, in seconds.
    pub ttl_s: Option<u32>,
    /// The time at which the value expires, in seconds since 1970.
    pub expires_at_s: Option<i64>,
}

/// The metadata of one element of a non-frozen list, set, map or user-defined type. Returned by [`Row::elements`].
#[derive(Debug, Clone, PartialEq)]
pub struct ElementMetadata {
    /// The path by which writes address the element: a map key, a set element, a field name, or the ID of a list
    /// element.
    pub path: Value,
    /// The element's write timestamp and TTL.
    pub cell: CellMetadata,
}

/// A row of a result. A [`Select`](crate::Select) returns the key columns, then the other selected columns; a
/// [`Query`](crate::Query) returns the columns of its statement.
#[derive(Clone, PartialEq)]
pub struct Row(Values);

#[derive(Clone)]
enum Values {
    Separate(WireRow),
    /// A row of a packed page. `first` is the index of its first value in the page.
    Packed {
        page: Arc<PackedRows>,
        first: usize,
    },
}

#[derive(Debug, Clone, PartialEq)]
struct WireRow {
    heading: Arc<Heading>,
    wire: v1::Row,
    /// The entry of [`v1::ReadPage::row_markers`], if the page has them.
    marker: Option<Box<v1::Cell>>,
}

impl Values {
    /// The form in which a row is compared and printed.
    fn separate(&self) -> Cow<'_, WireRow> {
        let (page, first) = match self {
            Values::Separate(row) => return Cow::Borrowed(row),
            Values::Packed { page, first } => (page, *first),
        };
        let value = |at| page.value(first + at).map_or_else(null, |bytes| raw(page.bytes.slice_ref(bytes)));
        let wire = v1::Row { partition: (0..page.heading.columns.len()).map(value).collect(), ..v1::Row::default() };
        Cow::Owned(WireRow { heading: page.heading.clone(), wire, marker: None })
    }
}

impl PartialEq for Values {
    fn eq(&self, other: &Values) -> bool {
        self.separate() == other.separate()
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WireRow { heading, wire, marker } = &*self.0.separate();
        formatter.debug_struct("Row").field("heading", heading).field("wire", wire).field("marker", marker).finish()
    }
}

/// A type that can be built from a row; see [`Row::into_typed`]. Derive it to read columns by name. A tuple of up to 16
/// values reads all columns by position.
pub trait FromRow: Sized {
    /// Builds the value from the columns of `row`, usually with [`Row::get`].
    fn from_row(row: &Row) -> Result<Self>;
}

impl FromRow for Row {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(row.clone())
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $($name:ident)*) => {
        #[expect(non_snake_case, reason = "each index has the name of its column's type")]
        impl<$first: FromValue, $($name: FromValue),*> FromRow for ($first, $($name,)*) {
            fn from_row(row: &Row) -> Result<Self> {
                let [$first, $($name),*] = row.indexes()?;
                Ok((row.get_at($first)?, $(row.get_at($name)?,)*))
            }
        }

        tuples!($($name)*);
    };
}

tuples!(A B C D E F G H I J K L M N O P);

impl Row {
    /// Wraps a wire row whose values are in raw form. Fails if the number of values does not match `heading`.
    pub fn new(heading: &Arc<Heading>, wire: v1::Row) -> Result<Row> {
        let cells = heading.columns.len() - heading.partition - heading.clustering;
        let clustering = if wire.static_only { 0 } else { heading.clustering };
        let found = (wire.partition.len(), wire.clustering.len(), wire.cells.len());
        let expected = (heading.partition, clustering, cells);
        if found != expected {
            let reason =
                format!("a row has {found:?} (partition key, clustering, other) values, expected {expected:?}");
            return Err(Error::Column { column: String::new(), reason });
        }

        Ok(Row(Values::Separate(WireRow { heading: heading.clone(), wire, marker: None })))
    }

    /// A row of a statement's result. Its values have no metadata, so they are kept like those of a key.
    pub(crate) fn of_values(heading: &Arc<Heading>, values: Vec<v1::Value>) -> Result<Row> {
        Row::new(heading, v1::Row { partition: values, ..v1::Row::default() })
    }

    /// Attaches the row's entry of [`v1::ReadPage::row_markers`].
    pub fn with_marker(self, marker: Option<v1::Cell>) -> Row {
        let row = match self.0 {
            Values::Separate(row) => row,
            packed @ Values::Packed { .. } => packed.separate().into_owned(),
        };
        Row(Values::Separate(WireRow { marker: marker.map(Box::new), ..row }))
    }

    /// The names and types of the row's columns.
    pub fn heading(&self) -> &Heading {
        match &self.0 {
            Values::Separate(row) => &row.heading,
            Values::Packed { page, .. } => &page.heading,
        }
    }

    /// Whether the row holds only the static columns of its partition. Its clustering columns are then null.
    pub fn is_static_only(&self) -> bool {
        self.wire_row().is_some_and(|row| row.wire.static_only)
    }

    /// Returns a column as `T`. Null is an error unless `T` is an `Option` or a collection. A stored zero-length value
    /// reads as null if its type has no empty value; [`Row::bytes`] distinguishes the two.
    pub fn get<T: FromValue>(&self, name: &str) -> Result<T> {
        self.get_at(self.position(name)?)
    }

    fn get_at<T: FromValue>(&self, at: usize) -> Result<T> {
        let (name, ty) = &self.heading().columns[at];
        read(Some(ty), self.value_at(at)?).map_err(|reason| Error::Column { column: name.clone(), reason })
    }

    /// The indexes of the columns, if there are exactly `N`.
    fn indexes<const N: usize>(&self) -> Result<[usize; N]> {
        if self.heading().columns.len() != N {
            let names: Vec<&str> = self.heading().columns().map(|(name, _)| name).collect();
            let reason = format!("a tuple of {N} does not match the columns {}", names.join(", "));
            return Err(Error::Column { column: String::new(), reason });
        }
        Ok(std::array::from_fn(|at| at))
    }

    /// Returns the stored bytes of a column, or `None` if it is null.
    pub fn bytes(&self, name: &str) -> Result<Option<Bytes>> {
        Ok(self.bytes_at(self.position(name)?))
    }

    /// Returns the write timestamp and TTL of a column. `None` if the column is null or part of the key, or if the read
    /// did not request metadata.
    pub fn metadata(&self, name: &str) -> Result<Option<CellMetadata>> {
        Ok(self.cell_at(self.position(name)?).and_then(metadata_of))
    }

    /// Returns the write timestamp and TTL of the row marker, which an insert leaves so that the row exists without any
    /// value. `None` if the row has no marker. Fails unless the read requested elements from a node that reports
    /// markers.
    pub fn marker(&self) -> Result<Option<CellMetadata>> {
        let reason = "the response has no row markers; they need a read with elements and upgraded nodes";
        let missing = || Error::Column { column: "*".to_owned(), reason: reason.to_owned() };
        self.wire_row().and_then(|row| row.marker.as_deref()).map(metadata_of).ok_or_else(missing)
    }

    /// Returns the metadata of each element of a non-frozen column, in the order of its value, omitting null fields of
    /// a user-defined type. Empty if the column has no elements or the read did not request them.
    pub fn elements(&self, name: &str) -> Result<Vec<ElementMetadata>> {
        let at = self.position(name)?;
        let Some(cell) = self.cell_at(at) else { return Ok(Vec::new()) };

        let ty = path_type(&self.heading().columns[at].1);
        let fault = |reason: String| Error::Column { column: name.to_owned(), reason };
        let element = |element: &v1::CellElement| {
            let Some(Kind::Raw(bytes)) = element.path.as_ref().and_then(|path| path.kind.as_ref()) else {
                return Err(fault("an element in the response has no path".to_owned()));
            };
            let path = Value::decode(&ty, bytes).map_err(|error| fault(error.to_string()))?;
            let path = path.ok_or_else(|| fault("an element in the response has an empty path".to_owned()))?;
            let v1::CellElement { timestamp_us, ttl_s, expires_at_s, .. } = *element;
            Ok(ElementMetadata { path, cell: CellMetadata { timestamp_us, ttl_s, expires_at_s } })
        };
        cell.elements.iter().map(element).collect()
    }

    /// Returns all columns in the order of the heading; `None` is null. A list that holds a null, as the result of
    /// `ttl()` may, is a [`Value::Tuple`].
    pub fn values(&self) -> Result<Vec<Option<Value>>> {
        (0..self.heading().columns.len()).map(|at| self.value_at(at)).collect()
    }

    /// Converts the row with [`FromRow`].
    pub fn into_typed<T: FromRow>(self) -> Result<T> {
        T::from_row(&self)
    }

    fn position(&self, name: &str) -> Result<usize> {
        let found = self.heading().columns.iter().position(|(column, _)| column == name);
        found.ok_or_else(|| Error::Column {
            column: name.to_owned(),
            reason: "not in the result; check its name and the selected columns".to_owned(),
        })
    }

    #[inline]
    fn value_at(&self, at: usize) -> Result<Option<Value>> {
        let (name, ty) = &self.heading().columns[at];
        let decoded = match self.raw_at(at) {
            Some((memory, bytes)) if ty.is_scalar() => Value::decode_within(ty, memory, bytes),
            _ => self.bytes_at(at).map_or(Ok(None), |bytes| decode_composite(ty, &bytes)),
        };
        decoded.map_err(|error| Error::Column { column: name.clone(), reason: error.to_string() })
    }

    fn bytes_at(&self, at: usize) -> Option<Bytes> {
        let bytes = self.raw_at(at).map(|(memory, bytes)| memory.slice_ref(bytes))?;
        // The result of a statement writes out the trailing null fields of user-defined values, which `Value` omits.
        let ty = &self.heading().columns[at].1;
        let is_padded = !ty.is_scalar() && validate(ty, &bytes).is_err();
        is_padded.then(|| normalised(ty, bytes.clone()).ok()).flatten().or(Some(bytes))
    }

    /// The buffer that holds a value, and the bytes of the value as they arrived.
    #[inline]
    fn raw_at(&self, at: usize) -> Option<(&Bytes, &[u8])> {
        let wire = match &self.0 {
            Values::Packed { page, first } => return Some((&page.bytes, page.value(first + at)?)),
            Values::Separate(row) => &row.wire,
        };

        let value = match (at.checked_sub(self.heading().partition), self.cell_at(at)) {
            (None, _) => wire.partition.get(at),
            (_, Some(cell)) => cell.value.as_ref(),
            (Some(at), None) => wire.clustering.get(at),
        };
        // The client requests values only in raw form.
        let Kind::Raw(bytes) = value?.kind.as_ref()? else { return None };
        Some((bytes, bytes))
    }

    /// The cell of a column that is not part of the key.
    fn cell_at(&self, at: usize) -> Option<&v1::Cell> {
        let WireRow { heading, wire, .. } = self.wire_row()?;
        wire.cells.get(at.checked_sub(heading.partition + heading.clustering)?)
    }

    fn wire_row(&self) -> Option<&WireRow> {
        if let Values::Separate(row) = &self.0 { Some(row) } else { None }
    }
}

/// Decodes a value. Unlike a stored list, the result of `ttl()` or `writetime()` may hold nulls.
fn decode_composite(ty: &Type, bytes: &Bytes) -> trefoil_model::Result<Option<Value>> {
    Value::decode(ty, bytes).or_else(|error| {
        let Type::List { element, .. } = ty else { return Err(error) };
        let parts = parts(ty, bytes)?;
        if !parts.contains(&None) {
            return Err(error);
        }

        let decode = |part: Option<Bytes>| part.map_or(Ok(None), |part| Value::decode(element, &part));
        Ok(Some(Value::Tuple(parts.into_iter().map(decode).collect::<trefoil_model::Result<_>>()?)))
    })
}

fn metadata_of(cell: &v1::Cell) -> Option<CellMetadata> {
    Some(CellMetadata { timestamp_us: cell.timestamp_us?, ttl_s: cell.ttl_s, expires_at_s: cell.expires_at_s })
}

/// The type of [`ElementMetadata::path`] in a column of type `ty`.
pub fn path_type(ty: &Type) -> Type {
    match ty {
        Type::Map { key: named, .. } | Type::Set { element: named, .. } => Type::clone(named),
        Type::List { .. } => Type::TimeUuid,
        _ => Type::Text,
    }
}
