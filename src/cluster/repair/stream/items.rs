//! Reads a chunk of a vnode as the hashed *items* that a fill compares.
//!
//! An item is a partition tombstone, a range tombstone, a large value, or the other parts of a row that share one
//! timestamp. An update of one column therefore leaves the row's large values equal.
//!
//! **Invariant:** items come from the merge of all data at or above the floor. A tombstone is never older than what it
//! covers, so covered data is never an item.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::put_deletion;
use trefoil_model::tie::{HeldValues, RowKey};
use trefoil_model::{
    Bound, Cell, ClusteringKey, ColumnId, Complex, Deletion, Error, Fragment, Mutation, MutationBuilder, PartitionKey,
    RangeDeletion, Result, Row, Slice, Step, TableId, Timestamp, fingerprint,
};
use trefoil_storage::store::digest::Walk;

use super::Local;
use super::message::{Chunk, Cut, Filter, Position};
use crate::coordinator::Unseen;

/// A value of at least this many bytes is an item by itself. That is more than it costs to find an overwritten item.
const LARGE_VALUE_BYTES: usize = 48;

/// A [`Step::Passed`], which stands for some thousand deleted rows, counts as this many bytes of a chunk.
const PASSED_BYTES: usize = 256 << 10;

pub(super) struct Item {
    pub(super) hash: u64,
    partition: PartitionKey,
    part: Part,
}

enum Part {
    Deletion(Deletion),
    Range(RangeDeletion),
    /// The key is `None` for the static row.
    Row(Option<ClusteringKey>, Row),
}

/// The items of a chunk, or of its beginning.
#[derive(Default)]
pub(super) struct Scanned {
    pub(super) items: Vec<Item>,
    /// The size of the items with their keys, in bytes.
    pub(super) bytes: u64,
    /// Where the scan stopped, if that is before the end of the chunk.
    pub(super) cut: Option<Position>,
}

impl Item {
    /// Whether it is a partition or range tombstone that is newer than `timestamp`.
    pub(super) fn deletes_rows_after(&self, timestamp: Timestamp) -> bool {
        match &self.part {
            Part::Deletion(deletion) | Part::Range(RangeDeletion { deletion, .. }) => deletion.timestamp > timestamp,
            Part::Row(..) => false,
        }
    }
}

impl Scanned {
    pub(super) fn hashes(&self) -> BTreeSet<u64> {
        self.items.iter().map(|item| item.hash).collect()
    }

    pub(super) fn add_values_to(&self, held: &mut HeldValues) {
        for Item { partition, part, .. } in &self.items {
            if let Part::Row(key, row) = part {
                held.add(RowKey { partition, clustering: key.as_ref() }, row);
            }
        }
    }

    /// The chosen items, as one mutation per partition.
    pub(super) fn into_mutations(self, table: TableId, is_chosen: impl Fn(&Item) -> bool) -> Vec<Mutation> {
        let mut builders: BTreeMap<PartitionKey, MutationBuilder> = BTreeMap::new();
        for Item { partition, part, .. } in self.items.into_iter().filter(is_chosen) {
            let builder = builders.entry(partition).or_insert_with_key(|key| MutationBuilder::new(table, key.clone()));
            match part {
                Part::Deletion(deletion) => builder.delete_partition(deletion),
                Part::Range(range) => builder.delete_range(range.start, range.end, range.deletion),
                Part::Row(Some(key), row) => builder.add_row(key, row),
                Part::Row(None, row) => builder.add_static(row),
            }
        }
        builders.into_values().map(MutationBuilder::finish).collect()
    }
}

/// Reads a chunk until it ends, or until `limit_bytes` of rows were read, whether or not they are items. A chunk that
/// begins within a partition includes that partition's tombstone and static row. It blocks on the disk.
pub(super) fn scan(local: &Local<'_>, chunk: &Chunk) -> Result<Scanned> {
    let mut scanner = Scanner::new(chunk.filter, None);
    let (cut, _) = walk(local, chunk, &mut scanner)?;
    Ok(Scanned { cut: cut.map(|cut| cut.next), ..scanner.scanned })
}

/// Reads a chunk like `scan`, but only adds up the hashes of whole rows. Returns their sum, the place where it stopped
/// early, if any, and the number of bytes that it read.
pub(super) fn sum(local: &Local<'_>, chunk: &Chunk) -> Result<(u64, Option<Cut>, u64)> {
    let mut scanner = Scanner::new(chunk.filter, Some(0));
    let (cut, read_bytes) = walk(local, chunk, &mut scanner)?;
    Ok((scanner.sum.unwrap_or(0), cut, read_bytes))
}

fn walk(local: &Local<'_>, chunk: &Chunk, scanner: &mut Scanner) -> Result<(Option<Cut>, u64)> {
    let tokens = (local.state)().ring().vnode_bits().range(chunk.scope.vnode);
    if chunk.from.as_ref().is_some_and(|from| !tokens.contains(from.partition.token())) {
        return Err(Error::invalid("chunk of a fill", "it begins outside its vnode"));
    }

    let rest = chunk.from.iter().map(|from| Slice { start: from.bound.clone(), end: Bound::top() });
    let slices: Vec<Slice> = rest.filter(|slice| !slice.is_empty()).collect();
    let first = chunk.from.as_ref().map(|from| (&from.partition, &slices[..]));
    let walk = Walk { table: chunk.scope.table, tokens, first, continues: true, now_s: 0 };

    let mut last = chunk.from.clone();
    let mut cut = None;
    let mut read_bytes = 0_u64;
    local.store.reader().walk_from_floor(&walk, scanner.floor, |step| {
        let Some((position, bytes)) = locate(&step, last.as_ref()) else { return Ok(true) };
        if let Some(to) = chunk.to.as_ref().filter(|to| position >= **to) {
            scanner.change(&position.partition, &to.bound, None);
            return Ok(false);
        }

        let is_further = Some(&position) > last.as_ref();
        if is_further && read_bytes >= chunk.limit_bytes.max(1) {
            scanner.change(&position.partition, &position.bound, None);
            cut = Some(Cut { last: last.clone().unwrap_or_else(|| position.clone()), next: position });
            return Ok(false);
        }

        // A repeated header is free. Otherwise a large static row would leave room for only one row per chunk.
        if is_further || !matches!(step, Step::Fragment(Fragment::Partition(_))) {
            read_bytes += bytes as u64;
        }
        if let Step::Fragment(fragment) = step {
            scanner.take(&position.partition, fragment)?;
        }
        if is_further {
            last = Some(position);
        }
        Ok(true)
    })?;
    Ok((cut, read_bytes))
}

/// The position just before a step, and its size. `last` is a position in the current partition.
fn locate(step: &Step<EncodedRow>, last: Option<&Position>) -> Option<(Position, usize)> {
    let (partition, bound, bytes) = match step {
        Step::Fragment(Fragment::Partition(header)) => {
            let static_bytes = header.static_row.as_ref().map_or(0, |row| row.bytes().len());
            (&header.key, Bound::bottom(), header.key.bytes().len() + static_bytes)
        }
        Step::Fragment(Fragment::Row(key, row)) => (&last?.partition, key.before(), row.bytes().len()),
        Step::Fragment(Fragment::Change(bound, _)) => (&last?.partition, bound.clone(), size_of::<Deletion>()),
        Step::Passed(bound) => (&last?.partition, bound.clone(), PASSED_BYTES),
        Step::PassedPartition(_) | Step::End => return None,
    };
    let bytes = bytes + bound.bytes().len();
    Some((Position { partition: partition.clone(), bound }, bytes))
}

struct Scanner {
    floor: Timestamp,
    unseen: Unseen,
    /// A hash of the current partition's key.
    seed: [u8; 16],
    /// The start of the range tombstone that is in force.
    open: Option<(Bound, Deletion)>,
    scanned: Scanned,
    /// If set, hashes are added to this sum instead of to `scanned`, and rows are not split into items.
    sum: Option<u64>,
    /// Reused for the input of each hash.
    buffer: Vec<u8>,
}

impl Scanner {
    fn new(Filter { floor_us, purgeable_us, now_s }: Filter, sum: Option<u64>) -> Scanner {
        let unseen = Unseen { now_s, below: purgeable_us.map(Timestamp) };
        let scanned = Scanned::default();
        let buffer = Vec::new();
        Scanner { floor: Timestamp(floor_us), unseen, seed: [0; 16], open: None, scanned, sum, buffer }
    }

    fn take(&mut self, partition: &PartitionKey, fragment: Fragment<EncodedRow>) -> Result<()> {
        match fragment {
            Fragment::Partition(header) => {
                self.seed = fingerprint(partition.bytes()).to_le_bytes();
                if let Some(deletion) = self.compared(header.deletion) {
                    let mut content = Vec::new();
                    put_deletion(&mut content, deletion);
                    self.add(partition, &content, Part::Deletion(deletion));
                }
                header.static_row.map_or(Ok(()), |row| self.row(partition, None, &row))
            }
            Fragment::Row(key, row) => self.row(partition, Some(&key), &row),
            Fragment::Change(bound, deletion) => {
                self.change(partition, &bound, deletion);
                Ok(())
            }
        }
    }

    fn compared(&self, deletion: Option<Deletion>) -> Option<Deletion> {
        self.unseen.deletion(deletion).filter(|deletion| deletion.timestamp >= self.floor)
    }

    /// Ends the open range tombstone at `bound`, and opens `next`.
    fn change(&mut self, partition: &PartitionKey, bound: &Bound, next: Option<Deletion>) {
        if let Some((start, deletion)) = self.open.take().filter(|(start, _)| start < bound) {
            let mut content = bound.bytes().to_vec();
            put_deletion(&mut content, deletion);
            self.add(partition, &content, Part::Range(RangeDeletion { start, end: bound.clone(), deletion }));
        }
        self.open = self.compared(next).map(|deletion| (bound.clone(), deletion));
    }

    fn row(&mut self, partition: &PartitionKey, key: Option<&ClusteringKey>, row: &EncodedRow) -> Result<()> {
        if row.newest_timestamp()? < self.floor {
            return Ok(());
        }

        if self.sum.is_some() {
            if let Some(normal) = self.unseen.row(row.clone())? {
                self.add(partition, normal.bytes(), Part::Row(key.cloned(), Row::default()));
            }
            return Ok(());
        }

        for ((timestamp, _), part) in split(row.decode()?, self.unseen.now_s) {
            // An expired value is hashed as if compaction had removed it, but sent as it is stored.
            if timestamp >= self.floor
                && let Some(normal) = self.unseen.row(EncodedRow::encode(&part))?
            {
                self.add(partition, normal.bytes(), Part::Row(key.cloned(), part));
            }
        }
        Ok(())
    }

    fn add(&mut self, partition: &PartitionKey, content: &[u8], part: Part) {
        let (kind, key): (u8, &[u8]) = match &part {
            Part::Deletion(_) => (0, &[]),
            Part::Row(None, _) => (1, &[]),
            Part::Row(Some(key), _) => (2, &key.bytes()[..]),
            Part::Range(range) => (3, &range.start.bytes()[..]),
        };

        let place = hash_of(&mut self.buffer, &[&self.seed, &[kind], key]).to_le_bytes();
        let hash = hash_of(&mut self.buffer, &[&place, content]) as u64;
        if let Some(sum) = &mut self.sum {
            *sum = sum.wrapping_add(hash);
            return;
        }

        self.scanned.bytes += (partition.bytes().len() + key.len() + content.len()) as u64;
        self.scanned.items.push(Item { hash, partition: partition.clone(), part });
    }
}

/// The fingerprint of the concatenated `parts`.
fn hash_of(buffer: &mut Vec<u8>, parts: &[&[u8]]) -> u128 {
    buffer.clear();
    for part in parts {
        buffer.extend_from_slice(part);
    }
    fingerprint(buffer)
}

/// The items of a row, by their timestamp and a number that is 0 for all but large values.
type Parts = BTreeMap<(Timestamp, usize), Row>;

fn split(Row { marker, deletion, cells, complex }: Row, now_s: i64) -> Parts {
    let mut parts = Parts::new();
    if let Some(marker) = marker {
        parts.entry((marker.timestamp, 0)).or_default().marker = Some(marker);
    }
    if let Some(deletion) = deletion {
        parts.entry((deletion.timestamp, 0)).or_default().deletion = Some(deletion);
    }

    for (column, cell) in cells {
        part_for(&mut parts, &cell, 0, now_s).cells.push((column, cell));
    }

    for (column, Complex { deletion, cells: elements }) in complex {
        if let Some(deletion) = deletion {
            last_complex(parts.entry((deletion.timestamp, 0)).or_default(), column).deletion = Some(deletion);
        }
        for (path, cell) in elements {
            last_complex(part_for(&mut parts, &cell, path.len(), now_s), column).cells.push((path, cell));
        }
    }
    parts
}

fn part_for<'a>(parts: &'a mut Parts, cell: &Cell, path_bytes: usize, now_s: i64) -> &'a mut Row {
    let is_large = path_bytes + cell.value_at(now_s).map_or(0, Bytes::len) >= LARGE_VALUE_BYTES;
    let number = if is_large { parts.len() + 1 } else { 0 };
    parts.entry((cell.timestamp, number)).or_default()
}

/// The row's last complex column, after adding `column` if that is another one.
fn last_complex(row: &mut Row, column: ColumnId) -> &mut Complex {
    if row.complex.last().is_none_or(|(last, _)| *last != column) {
        row.complex.push((column, Complex::default()));
    }
    let last = row.complex.len() - 1;
    &mut row.complex[last].1
}
