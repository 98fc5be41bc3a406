//! An SSTable's statistics: counts and bounds of its contents.
//!
//! ```text
//! statistics  table 16 bytes | stamps i64, i64 | partitions, rows, cells, tombstones: varint each
//!             | flags u8 | keys | clustering | timestamps | expiries | ldts | columns | row columns
//! flags       01 must read   02 keys   04 clustering   08 timestamps   10 expiries   20 local deletion times
//!             40 nothing lasts; a part is present only if its flag is set
//! keys        first, last partition key          clustering  least, greatest     (length varint, bytes each)
//! timestamps  min, max i64                       expiries, ldts  min, max i64, seconds since 1970
//! columns     count varint | (id varint, type) ...        user-defined types with their fields
//! row columns count varint | (id, the first itself, then the difference, varint) ...       from format 2 on
//! ```
//!
//! **Invariant:** the clustering bounds include every row *and both ends of every range tombstone*. A partition
//! deletion or a static row can affect any row, and sets "must read". A read may not skip a file on weaker evidence
//! (tests `b004_*`, `b023_*`).

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::{CellView, KindView, Part, RowView};
use trefoil_model::codec::sink::Sink;
use trefoil_model::codec::types::{UserTypes, put_type, take_type};
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{
    Bound, ColumnId, Deletion, Liveness, LivenessKind, PartitionHeader, PartitionKey, Result, Stamp, TableId,
    Timestamp, Type,
};

use super::format::OLDEST_VERSION;

const MUST_READ: u8 = 0x01;
const KEYS: u8 = 0x02;
const CLUSTERING: u8 = 0x04;
const TIMESTAMPS: u8 = 0x08;
const EXPIRIES: u8 = 0x10;
const LDTS: u8 = 0x20;
const NOTHING_LASTS: u8 = 0x40;

/// Whether a row is a regular or a static one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Row,
    Static,
}

/// Statistics of one file. Bounds are inclusive, and absent where the file holds nothing of the kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stats {
    /// The table.
    pub table: TableId,
    /// The lowest and highest HLC timestamps of the records whose data the file holds.
    pub stamps: (Stamp, Stamp),
    /// The number of partitions.
    pub partitions: u64,
    /// The number of rows, including deleted ones. Static rows are not counted.
    pub rows: u64,
    /// The number of cells in rows and static rows, including tombstones. Each element of a complex column counts as
    /// one.
    pub cells: u64,
    /// The number of deletions of partitions, ranges, rows and complex columns, of cell tombstones, and of cells and
    /// row markers that are marked as expired.
    pub tombstones: u64,
    /// Whether there is a partition deletion or a static row: they concern reads outside the clustering bounds.
    pub must_read: bool,
    /// First and last partition key.
    pub keys: Option<(PartitionKey, PartitionKey)>,
    /// The lowest and highest clustering bytes of rows and of the ends of range deletions.
    pub clustering: Option<(Bytes, Bytes)>,
    /// Whether there is a value or a row marker that does not expire. If not, the whole file is obsolete once all its
    /// expiries have passed and its deletions may be purged (tests `b121_*`).
    pub lasts: bool,
    /// The lowest and highest write timestamps.
    pub timestamps: Option<(Timestamp, Timestamp)>,
    /// The earliest and latest expiry, in seconds since 1970.
    pub expiries_s: Option<(i64, i64)>,
    /// The earliest and latest local deletion time, in seconds since 1970.
    pub ldts_s: Option<(i64, i64)>,
    /// Column ids and types of the table when the file was written.
    pub columns: Vec<(ColumnId, Type)>,
    /// The columns that occur in non-static rows, in ascending order. A read that has a later version of all of them
    /// can skip the file. `None` for format 1, which does not store them.
    pub row_columns: Option<Vec<ColumnId>>,
}

impl Stats {
    /// Creates the statistics of an empty file.
    pub(super) fn new(table: TableId, stamps: (Stamp, Stamp), columns: Vec<(ColumnId, Type)>) -> Stats {
        Stats {
            table,
            stamps,
            partitions: 0,
            rows: 0,
            cells: 0,
            tombstones: 0,
            must_read: false,
            keys: None,
            clustering: None,
            lasts: false,
            timestamps: None,
            expiries_s: None,
            ldts_s: None,
            columns,
            row_columns: Some(Vec::new()),
        }
    }

    /// Empties the column list. The bounds are copied, because they share their memory with its encoded form.
    pub(super) fn forget_columns(&mut self) {
        self.columns = Vec::new();
        if let Some((first, last)) = &mut self.keys {
            (*first, *last) = (detached(first), detached(last));
        }
        if let Some((least, greatest)) = &mut self.clustering {
            (*least, *greatest) = (Bytes::copy_from_slice(least), Bytes::copy_from_slice(greatest));
        }
    }

    #[inline]
    fn place(&mut self, place: &[u8]) {
        match &mut self.clustering {
            Some((least, greatest)) if &least[..] <= place && place <= &greatest[..] => {}
            Some((least, _)) if place < &least[..] => *least = Bytes::copy_from_slice(place),
            Some((_, greatest)) => *greatest = Bytes::copy_from_slice(place),
            None => self.clustering = Some((Bytes::copy_from_slice(place), Bytes::copy_from_slice(place))),
        }
    }

    fn contents(&mut self, row: &[u8], kind: Kind) -> Result<()> {
        let RowView { marker, deletion, parts, .. } = RowView::new(row)?;
        if let Some(marker) = &marker {
            self.marker(marker);
        }
        if let Some(deletion) = &deletion {
            self.deletion(deletion);
        }

        for part in parts {
            let part = part?;
            if let (Kind::Row, Part::Cell(CellView { column, .. }) | Part::Complex { column, .. }) = (kind, part) {
                self.row_column(column);
            }
            match part {
                Part::Cell(cell) | Part::Element(_, cell) => self.cell(&cell),
                Part::Complex { deletion, .. } => {
                    if let Some(deletion) = &deletion {
                        self.deletion(deletion);
                    }
                }
            }
        }
        Ok(())
    }

    fn row_column(&mut self, column: ColumnId) {
        if let Some(columns) = &mut self.row_columns
            && let Err(at) = columns.binary_search(&column)
        {
            columns.insert(at, column);
        }
    }

    fn deletion(&mut self, deletion: &Deletion) {
        self.tombstones += 1;
        widen(&mut self.timestamps, deletion.timestamp);
        widen(&mut self.ldts_s, deletion.ldt_s);
    }

    fn marker(&mut self, marker: &Liveness) {
        widen(&mut self.timestamps, marker.timestamp);
        match marker.kind {
            LivenessKind::Live => self.lasts = true,
            LivenessKind::Expiring { expiry_s, .. } => widen(&mut self.expiries_s, expiry_s),
            LivenessKind::Expired { expiry_s, .. } => {
                self.tombstones += 1;
                widen(&mut self.expiries_s, expiry_s);
            }
        }
    }

    fn cell(&mut self, cell: &CellView<'_>) {
        self.cells += 1;
        widen(&mut self.timestamps, cell.timestamp);
        match cell.kind {
            KindView::Live(_) => self.lasts = true,
            KindView::Counter(_) => {
                self.lasts = true;
                cell.deletion().iter().for_each(|deletion| self.deletion(deletion));
            }
            KindView::Expiring { expiry_s, .. } => widen(&mut self.expiries_s, expiry_s),
            KindView::Expired { expiry_s, .. } => {
                self.tombstones += 1;
                widen(&mut self.expiries_s, expiry_s);
            }
            KindView::Tombstone { ldt_s } => {
                self.tombstones += 1;
                widen(&mut self.ldts_s, ldt_s);
            }
        }
    }

    /// The section's bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(self.table.0.as_bytes());
        put_pair(&mut out, (self.stamps.0.0, self.stamps.1.0));
        for count in [self.partitions, self.rows, self.cells, self.tombstones] {
            put_varint(&mut out, count);
        }

        out.push(self.flags());
        if let Some((first, last)) = &self.keys {
            put_bytes(&mut out, first.bytes());
            put_bytes(&mut out, last.bytes());
        }
        if let Some((least, greatest)) = &self.clustering {
            put_bytes(&mut out, least);
            put_bytes(&mut out, greatest);
        }
        let timestamps = self.timestamps.map(|(min, max)| (min.0, max.0));
        for pair in [timestamps, self.expiries_s, self.ldts_s].into_iter().flatten() {
            put_pair(&mut out, pair);
        }

        put_columns(&mut out, &self.columns);
        if let Some(columns) = &self.row_columns {
            put_varint(&mut out, columns.len() as u64);
            let mut before = 0;
            for ColumnId(column) in columns {
                put_varint(&mut out, u64::from(column - before));
                before = *column;
            }
        }
        out
    }

    fn flags(&self) -> u8 {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        flag(self.must_read, MUST_READ)
            | flag(self.keys.is_some(), KEYS)
            | flag(self.clustering.is_some(), CLUSTERING)
            | flag(self.timestamps.is_some(), TIMESTAMPS)
            | flag(self.expiries_s.is_some(), EXPIRIES)
            | flag(self.ldts_s.is_some(), LDTS)
            | flag(!self.lasts, NOTHING_LASTS)
    }

    /// Decodes the section of a file with this format version.
    pub(super) fn decode(bytes: Bytes, version: u32) -> Result<Stats> {
        let mut reader = Reader::new("SSTable statistics section", bytes);
        let table = TableId(super::format::uuid(&mut reader)?);
        let stamps = (Stamp(reader.i64()?), Stamp(reader.i64()?));
        let mut stats = Stats::new(table, stamps, Vec::new());
        for count in [&mut stats.partitions, &mut stats.rows, &mut stats.cells, &mut stats.tombstones] {
            *count = reader.varint()?;
        }

        let flags = reader.u8()?;
        if flags & 0x80 != 0 {
            return Err(reader.corrupt(format!("unknown flags {flags:#04x}")).into());
        }
        stats.must_read = flags & MUST_READ != 0;
        stats.lasts = flags & NOTHING_LASTS == 0;

        if flags & KEYS != 0 {
            let first = reader.bytes()?;
            let last = reader.bytes()?;
            stats.keys = Some((PartitionKey::from_bytes(first), PartitionKey::from_bytes(last)));
        }
        if flags & CLUSTERING != 0 {
            stats.clustering = Some((reader.bytes()?, reader.bytes()?));
        }
        let timestamps = pair(&mut reader, flags & TIMESTAMPS)?;
        stats.timestamps = timestamps.map(|(min, max)| (Timestamp(min), Timestamp(max)));
        stats.expiries_s = pair(&mut reader, flags & EXPIRIES)?;
        stats.ldts_s = pair(&mut reader, flags & LDTS)?;

        stats.columns = read_columns(&mut reader)?;
        stats.row_columns = if version > OLDEST_VERSION { Some(read_ids(&mut reader)?) } else { None };
        reader.end()?;
        Ok(stats)
    }
}

/// Updates the statistics with each fragment, and stores no data.
impl Sink for Stats {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        self.partitions += 1;
        let first = self.keys.take().map_or_else(|| header.key.clone(), |(first, _)| first);
        self.keys = Some((first, header.key.clone()));

        self.must_read |= header.says_something();
        if let Some(deletion) = &header.deletion {
            self.deletion(deletion);
        }
        header.static_row.iter().try_for_each(|row| self.contents(row.bytes(), Kind::Static))
    }

    #[inline]
    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        self.rows += 1;
        self.place(key);
        self.contents(row, Kind::Row)
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        self.place(bound.bytes());
        if let Some(deletion) = &deletion {
            self.deletion(deletion);
        }
        Ok(())
    }
}

/// A copy of a key that shares no memory with it.
pub(super) fn detached(key: &PartitionKey) -> PartitionKey {
    PartitionKey::with_token(key.token(), Bytes::copy_from_slice(key.bytes()))
}

fn read_ids(reader: &mut Reader) -> Result<Vec<ColumnId>> {
    let mut ids: Vec<ColumnId> = Vec::new();
    for _ in 0..reader.varint()? {
        let step = reader.varint_u32()?;
        let next = match ids.last() {
            None => Some(step),
            Some(ColumnId(before)) => before.checked_add(step).filter(|_| step > 0),
        };
        ids.push(ColumnId(next.ok_or_else(|| reader.corrupt("column IDs are not in ascending order"))?));
    }
    Ok(ids)
}

/// Appends column ids and types.
pub fn put_columns(out: &mut Vec<u8>, columns: &[(ColumnId, Type)]) {
    put_varint(out, columns.len() as u64);
    for (id, ty) in columns {
        put_varint(out, u64::from(id.0));
        put_type(out, ty, UserTypes::Whole);
    }
}

/// Reads what [`put_columns`] wrote.
pub fn read_columns(reader: &mut Reader) -> Result<Vec<(ColumnId, Type)>> {
    let mut columns = Vec::new();
    for _ in 0..reader.varint()? {
        columns.push((ColumnId(reader.varint_u32()?), take_type(reader, UserTypes::Whole)?));
    }
    Ok(columns)
}

fn widen<T: Copy + Ord>(bounds: &mut Option<(T, T)>, value: T) {
    let (min, max) = bounds.unwrap_or((value, value));
    *bounds = Some((min.min(value), max.max(value)));
}

fn put_pair(out: &mut Vec<u8>, (min, max): (i64, i64)) {
    out.extend_from_slice(&min.to_le_bytes());
    out.extend_from_slice(&max.to_le_bytes());
}

fn pair(reader: &mut Reader, flag: u8) -> Result<Option<(i64, i64)>> {
    if flag == 0 {
        return Ok(None);
    }
    Ok(Some((reader.i64()?, reader.i64()?)))
}
