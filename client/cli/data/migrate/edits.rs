//! The writes that copy a record into the target, or correct a difference there. Sending one again changes nothing.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use trefoil_model::list::{ListEnd, ListPaths};
use trefoil_model::{TTL_MAX_S, Timestamp, Type};
use trefoil_proto::convert::value::{null, raw};
use trefoil_proto::v1::cell_write::{self, Op as CellOp};
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::value::{Entries, Items, Kind as Form};
use trefoil_proto::v1::{self, CellWrite, CounterAdd, RowRef, RowWrite, WholePartition};

use super::assumptions::{Assumed, Hidden, is_clock_time};
use super::decode::{array, field_position};
use super::difference::{Difference, Kind, Mismatch};
use super::record::{Element, Key, Layout, Record, Validity, newest_us, oldest_us};

/// The maximum bytes of values in one edit or batch, unless a single value is larger.
pub const BATCH_BYTES_MAX: usize = 512 << 10;
/// The overhead of an element in a request, besides its path and value, in bytes.
const ELEMENT_OVERHEAD_BYTES: usize = 16;

/// An element, and the validity with which it is written.
type Timed<'a> = (&'a Element, Validity);

/// One change of a row.
#[derive(Debug, Clone)]
pub struct Edit<'a> {
    /// The key of the row.
    pub key: &'a Key,
    /// The approximate size of the edit in a request, in bytes.
    pub bytes: usize,
    validity: Validity,
    op: Op,
}

impl Edit<'_> {
    /// The change, with the TTL that remains at `now_s`. A TTL of 0 overrides the table's default.
    pub fn change(&self, now_s: i64) -> v1::Change {
        let remaining_s = |expiry_s: i64| (expiry_s - now_s).clamp(1, TTL_MAX_S.into()) as u32;
        let is_write = matches!(self.op, Op::Insert(_) | Op::Update(_));
        let ttl_s = is_write.then(|| self.validity.expiry_s.map_or(0, remaining_s));
        v1::Change { timestamp_us: Some(self.validity.written_us), ttl_s, op: Some(self.op.clone()) }
    }
}

/// The edits that write a record of the source. `present` is the target's record, if [`needs_present`] asks for it.
pub fn copy<'a>(
    layout: &Layout,
    record: &'a Record,
    assumed: Assumed,
    present: Option<&Record>,
) -> Result<Vec<Edit<'a>>, Hidden> {
    copy_from(layout, record, assumed, present, i64::MIN)
}

/// Whether a record has a list that can be replaced only by deleting the target's elements one by one.
pub fn needs_present(layout: &Layout, record: &Record, assumed: Assumed) -> bool {
    let elements = record.cells.iter().filter(|cell| layout.is_list(cell.column));
    elements.filter_map(|cell| cell.validity.or(assumed.hidden.ok())).any(|it| !is_clock_time(it.written_us))
}

fn copy_from<'a>(
    layout: &Layout,
    record: &'a Record,
    assumed: Assumed,
    present: Option<&Record>,
    floor_us: i64,
) -> Result<Vec<Edit<'a>>, Hidden> {
    let all = timed(&record.cells, assumed.hidden, floor_us)?;
    let mut builder = Builder { layout, changes: BTreeMap::new() };
    for elements in all.chunk_by(|(one, _), (other, _)| one.column == other.column) {
        let column = elements[0].0.column;
        let replaced = present.map(|present| among(present.column(column), elements)).unwrap_or_default();
        builder.write(column, elements, &replaced);
    }

    let of_cells = all.iter().map(|(_, validity)| *validity).reduce(Validity::widest);
    let marker = if record.key.clustering.is_some() { assumed.marker(of_cells)? } else { None };
    Ok(builder.finish(&record.key, marker.map(|marker| raised(marker, floor_us))))
}

/// The edits that make the target's record equal to the source's.
///
/// They use the source's timestamps where those win, and otherwise the lowest timestamps that win, so that they never
/// hide a later write of the application. A value that is only newer in the target cannot be corrected.
///
/// Reads do not show tombstones. To win against one, values are written at `floor_us` or later.
pub fn correct<'a>(
    layout: &Layout,
    difference: &Difference<'a>,
    assumed: Assumed,
    floor_us: i64,
) -> Result<Vec<Edit<'a>>, Hidden> {
    // The copy may have guessed a TTL, and data that has expired since wins a tie, so write one step later. But where
    // timestamps are versions, elements must not take the next version: they would survive an overwrite that has that
    // version too.
    let is_key_only = difference.source.is_some_and(|source| source.cells.is_empty());
    let step = |written_us: i64| i64::from(is_key_only || is_clock_time(written_us));
    let hidden = assumed.hidden.map(|it| raised(it, it.written_us.saturating_add(step(it.written_us))));

    let Some(target) = difference.target else {
        let copy = |source| copy_from(layout, source, Assumed { hidden, ..assumed }, None, floor_us);
        return difference.source.map_or(Ok(Vec::new()), copy);
    };

    let key = &target.key;
    let newest = target.newest_us().unwrap_or_default();
    if difference.source.is_none() && key.clustering.is_some() {
        let op = match layout.clustering.is_empty() {
            true => Op::DeletePartition(WholePartition {}),
            false => Op::DeleteRow(RowRef { clustering: key.wire_clustering() }),
        };
        return Ok(vec![Edit { key, bytes: key_bytes(key), validity: permanent(newest), op }]);
    }

    let hidden = hidden.map(|it| raised(it, newest.saturating_add(1).max(floor_us)));
    let mut builder = Builder { layout, changes: BTreeMap::new() };
    for &Mismatch { column, kind, source, target } in &difference.mismatches {
        let mut elements = timed(source, hidden, floor_us)?;
        let present_us = newest_us(target);
        match (elements.first_mut(), present_us) {
            _ if layout.is_list(column) => {
                // An overwrite has left a tombstone just below the target's elements.
                let lowest_us = oldest_us(target);
                if kind == Kind::WriteTime && lowest_us > oldest_us(source) {
                    continue;
                }
                elements = timed(source, hidden, floor_us.max(lowest_us.unwrap_or(floor_us)))?;
            }
            (None, Some(present_us)) => builder.delete(&target[0], present_us),
            (Some((_, validity)), Some(present_us)) if present_us >= validity.written_us => {
                if kind == Kind::WriteTime {
                    continue;
                }
                validity.written_us = present_us.saturating_add(1);
            }
            _ => {}
        }

        builder.write(column, &elements, target);
    }

    // The target has missed a write, which may have been an INSERT.
    let has_missed = key.clustering.is_some() && !builder.changes.is_empty();
    let marker = match (difference.source.filter(|_| has_missed), target.marker) {
        (Some(source), None) if source.cells.is_empty() => Some(hidden?),
        (Some(source), None) => assumed.marker(source.widest().or(hidden.ok()))?,
        (Some(_), Some(marker)) if marker.expiry_s.is_some() && assumed.markers.keeps_rows() => {
            Some(permanent(marker.written_us.saturating_add(1)))
        }
        _ => None,
    };
    Ok(builder.finish(key, marker.map(|marker| raised(marker, floor_us))))
}

/// The edit that gives a row of the target the marker that a copy would, if it has none. Its cells may be equal
/// although it has missed an INSERT of only the key.
pub fn mark<'a>(layout: &Layout, source: &'a Record, target: &Record, assumed: Assumed) -> Option<Edit<'a>> {
    if target.marker.is_some() || source.key.clustering.is_none() || layout.has_counters() {
        return None;
    }

    let marker = assumed.marker(source.widest().or(target.widest())).ok()?;
    Builder { layout, changes: BTreeMap::new() }.finish(&source.key, marker).pop()
}

/// The increments that make the target's counters equal to the source's.
pub fn increments(layout: &Layout, difference: &Difference<'_>) -> Vec<CounterAdd> {
    let count = |side: &[Element]| side.first().and_then(|cell| array(&cell.value)).map_or(0, i64::from_be_bytes);
    let increment = |mismatch: &Mismatch<'_>| CounterAdd {
        column: layout.cells[mismatch.column].name.clone(),
        add: count(mismatch.source).wrapping_sub(count(mismatch.target)),
    };
    difference.mismatches.iter().map(increment).collect()
}

/// Divides items into runs of at most `items_max` and [`BATCH_BYTES_MAX`]; a larger item stands alone.
pub fn batches<T>(items: &[T], items_max: usize, bytes: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut sum = 0;
    for (at, item) in items.iter().enumerate() {
        if at > start && (at - start == items_max || sum + bytes(item) > BATCH_BYTES_MAX) {
            batches.push(&items[start..at]);
            (start, sum) = (at, 0);
        }
        sum += bytes(item);
    }

    batches.extend(Some(&items[start..]).filter(|rest| !rest.is_empty()));
    batches
}

fn timed(elements: &[Element], hidden: Result<Validity, Hidden>, floor_us: i64) -> Result<Vec<Timed<'_>>, Hidden> {
    elements.iter().map(|it| it.validity.map_or(hidden, Ok).map(|validity| (it, raised(validity, floor_us)))).collect()
}

/// The elements of the target that the source has returned too. The others were written after the source was read.
fn among(present: &[Element], source: &[Timed<'_>]) -> Vec<Element> {
    let known: HashSet<(&[u8], i64)> =
        source.iter().map(|(it, validity)| (&it.value[..], validity.written_us)).collect();
    let is_known = |it: &&Element| it.validity.is_some_and(|own| known.contains(&(&it.value[..], own.written_us)));
    present.iter().filter(is_known).cloned().collect()
}

fn raised(validity: Validity, floor_us: i64) -> Validity {
    Validity { written_us: validity.written_us.max(floor_us), ..validity }
}

fn permanent(written_us: i64) -> Validity {
    Validity { written_us, expiry_s: None }
}

fn size(element: &Element) -> usize {
    element.path.len() + element.value.len() + ELEMENT_OVERHEAD_BYTES
}

fn key_bytes(key: &Key) -> usize {
    key.values().map(Bytes::len).sum()
}

/// The cells of one change.
#[derive(Default)]
struct Cells {
    writes: Vec<CellWrite>,
    /// A change names each column only once.
    last_column: Option<usize>,
    bytes: usize,
}

/// Packs the writes to one row into few changes. Columns must be given in ascending order.
struct Builder<'a> {
    layout: &'a Layout,
    changes: BTreeMap<Validity, Vec<Cells>>,
}

impl Builder<'_> {
    /// Writes elements of one column. A list is replaced, including the elements `present` in the target.
    fn write(&mut self, column: usize, elements: &[Timed<'_>], present: &[Element]) {
        let layout = self.layout;
        match &layout.cells[column].ty {
            Type::List { frozen: false, .. } => self.replace_list(column, elements, present),
            Type::Set { frozen: false, .. } => self.append(column, elements, false),
            Type::Map { frozen: false, .. } => self.append(column, elements, true),
            ty => {
                for (element, validity) in elements {
                    let op = match ty.is_complex() {
                        true => set_element(self.path(element), element),
                        false => CellOp::Value(raw(element.value.clone())),
                    };
                    self.add(column, *validity, op, size(element));
                }
            }
        }
    }

    /// Replaces a list. The target may have the same elements from dual writes, under different IDs. So the list is
    /// deleted at its newest timestamp, and written one microsecond later.
    fn replace_list(&mut self, column: usize, elements: &[Timed<'_>], present: &[Element]) {
        let times = elements.iter().map(|(_, validity)| validity.written_us);
        let Some(newest) = times.chain(newest_us(present)).max() else { return };
        if !is_clock_time(newest) {
            return self.replace_versioned_list(column, elements, present);
        }

        self.add(column, permanent(newest), CellOp::Value(null()), ELEMENT_OVERHEAD_BYTES);
        // These IDs sort before those of all later appends.
        let mut ids = ListPaths::new(b"migrate");
        for (element, validity) in elements {
            let op = set_element(raw(ids.next(ListEnd::Back, Timestamp(newest)).unwrap_or_default()), element);
            self.add(column, Validity { written_us: newest + 1, ..*validity }, op, size(element));
        }
    }

    /// Replaces a list whose timestamps are versions. The next version belongs to the application's next write, so the
    /// elements keep their timestamps, and the target's elements are deleted by their IDs.
    fn replace_versioned_list(&mut self, column: usize, elements: &[Timed<'_>], present: &[Element]) {
        for element in present {
            self.delete(element, element.validity.map_or(0, |validity| validity.written_us));
        }

        // This tombstone hides a delayed overwrite with an older version.
        let oldest = elements.iter().map(|(_, validity)| validity.written_us).min();
        if let Some(oldest) = oldest.filter(|oldest| *oldest > Timestamp::MIN.0) {
            self.add(column, permanent(oldest - 1), CellOp::Value(null()), ELEMENT_OVERHEAD_BYTES);
        }

        // The new IDs differ from every ID that was ever deleted, and sort between all prepends and all appends.
        let mut ids = ListPaths::new(&rand::random::<[u8; 8]>());
        for (element, validity) in elements {
            let op = set_element(raw(ids.next(ListEnd::Back, Timestamp(0)).unwrap_or_default()), element);
            self.add(column, *validity, op, size(element));
        }
    }

    fn append(&mut self, column: usize, elements: &[Timed<'_>], is_map: bool) {
        let mut sorted = elements.to_vec();
        sorted.sort_by_key(|(_, validity)| *validity);

        for alike in sorted.chunk_by(|(_, one), (_, other)| one == other) {
            for batch in batches(alike, usize::MAX, |(element, _)| size(element)) {
                let keys = batch.iter().map(|(element, _)| raw(element.path.clone())).collect();
                let values = batch.iter().map(|(element, _)| raw(element.value.clone()));
                let form = match is_map {
                    true => Form::Map(Entries { keys, values: values.collect() }),
                    false => Form::Set(Items { items: keys }),
                };

                let bytes = batch.iter().map(|(element, _)| size(element)).sum();
                self.add(column, batch[0].1, CellOp::Append(v1::Value { kind: Some(form) }), bytes);
            }
        }
    }

    /// Deletes an element at `written_us`. A tombstone wins against a value with the same timestamp.
    fn delete(&mut self, element: &Element, written_us: i64) {
        let op = match self.layout.cells[element.column].ty.is_complex() {
            true => CellOp::DeleteElement(self.path(element)),
            false => CellOp::Value(null()),
        };
        self.add(element.column, permanent(written_us), op, element.path.len() + ELEMENT_OVERHEAD_BYTES);
    }

    fn path(&self, element: &Element) -> v1::Value {
        match self.layout.cells[element.column].ty {
            Type::User { .. } => v1::Value { kind: Some(Form::Integer(field_position(&element.path) as i64)) },
            _ => raw(element.path.clone()),
        }
    }

    fn add(&mut self, column: usize, validity: Validity, op: CellOp, bytes: usize) {
        let write = CellWrite { column: self.layout.cells[column].name.clone(), op: Some(op) };
        let bytes = bytes + write.column.len();
        let changes = self.changes.entry(validity).or_default();
        match changes.last_mut() {
            Some(last) if last.last_column != Some(column) && last.bytes + bytes <= BATCH_BYTES_MAX => {
                last.writes.push(write);
                (last.last_column, last.bytes) = (Some(column), last.bytes + bytes);
            }
            _ => changes.push(Cells { writes: vec![write], last_column: Some(column), bytes }),
        }
    }

    fn finish<'k>(mut self, key: &'k Key, mut marker: Option<Validity>) -> Vec<Edit<'k>> {
        if let Some(marker) = marker {
            self.changes.entry(marker).or_insert_with(|| vec![Cells::default()]);
        }

        let mut edits = Vec::new();
        for (validity, changes) in self.changes {
            for Cells { writes, bytes, .. } in changes {
                let write = RowWrite { clustering: key.wire_clustering(), cells: writes };
                let is_insert = marker.take_if(|marker| *marker == validity).is_some();
                let op = if is_insert { Op::Insert(write) } else { Op::Update(write) };
                edits.push(Edit { key, bytes: bytes + key_bytes(key), validity, op });
            }
        }

        edits
    }
}

fn set_element(path: v1::Value, element: &Element) -> CellOp {
    CellOp::SetElement(cell_write::Element { path: Some(path), value: Some(raw(element.value.clone())) })
}
