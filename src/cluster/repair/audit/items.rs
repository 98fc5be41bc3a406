//! The data of a unit as a sequence of hashed *items*: partition tombstones, static rows, rows, and the bounds of range
//! tombstones.
//!
//! Hashes cover the normal form, without expired values and without tombstones below the plan's purge bound, so they do
//! not depend on compaction. They are added up, so the sum of a range does not depend on how it is divided.

use std::cmp::Ordering;
use std::ops::AddAssign;

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::tie::RowKey;
use trefoil_model::{Bound, ClusteringKey, Deletion, Fragment, PartitionKey, Result, Slice, fingerprint, wire_struct};
use trefoil_storage::store::Store;
use trefoil_storage::store::digest::Walk;

use super::plan::{Scope, Unit};
use super::selection::Selection;
use super::wire::{Body, Hash};

/// The base-2 logarithm of the average number of children of a branch of the tree.
pub(super) const FANOUT_BITS: u32 = 3;

/// The cost that is charged for starting a read, in bytes.
pub(super) const SEEK_BYTES: u64 = 1 << 10;

/// The cost that is charged for an item besides its key and content, in bytes.
const ITEM_BYTES: u64 = 8;

/// The place of an item within its partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    Deletion,
    Static,
    Row(ClusteringKey),
    Bound(Bound),
}

/// The place of an item within its unit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) partition: PartitionKey,
    pub(super) place: Place,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub(super) unit: Unit,
    pub(super) position: Position,
}

/// The items of a unit after one position, up to and including another. An absent side is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) unit: Unit,
    pub(super) after: Option<Position>,
    pub(super) through: Option<Position>,
}

/// The sum of the hashes of some items, and their count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Sum {
    pub(super) hash: Hash,
    pub(super) items: u64,
}

wire_struct!(Position { partition, place });
wire_struct!(Item { unit, position });
wire_struct!(Span { unit, after, through });
wire_struct!(Sum { hash, items });

impl AddAssign for Sum {
    fn add_assign(&mut self, other: Sum) {
        self.hash.0 = self.hash.0.wrapping_add(other.hash.0);
        self.items = self.items.wrapping_add(other.items);
    }
}

impl Place {
    fn sort_key(&self) -> (u8, &[u8]) {
        match self {
            Place::Deletion => (0, &[]),
            Place::Static => (1, &[]),
            Place::Row(key) => (2, key.bytes()),
            Place::Bound(bound) => (2, bound.bytes()),
        }
    }

    /// Whether the item is a tombstone that can cover other items.
    pub(super) fn is_covering(&self) -> bool {
        matches!(self, Place::Deletion | Place::Bound(_))
    }
}

impl Ord for Place {
    fn cmp(&self, other: &Place) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Place) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Wire for Place {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Place::Deletion => out.push(0),
            Place::Static => out.push(1),
            Place::Row(key) => (2_u8, key.clone()).put(out),
            Place::Bound(bound) => (3_u8, bound.clone()).put(out),
        }
    }

    fn read(reader: &mut Reader) -> Result<Place> {
        match reader.u8()? {
            0 => Ok(Place::Deletion),
            1 => Ok(Place::Static),
            2 => Wire::read(reader).map(Place::Row),
            3 => Wire::read(reader).map(Place::Bound),
            kind => Err(reader.corrupt(format!("unknown kind of item {kind}")).into()),
        }
    }
}

impl Position {
    /// A copy that does not keep a block or a message in memory.
    pub(super) fn detached(&self) -> Position {
        Position::decode(self.encode()).unwrap_or_else(|_| self.clone())
    }

    /// The key of the row at this position, or else of the partition's static row.
    pub(super) fn row_key(&self) -> RowKey<'_> {
        let clustering = if let Place::Row(key) = &self.place { Some(key) } else { None };
        RowKey { partition: &self.partition, clustering }
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.partition.bytes().len() + self.place.sort_key().1.len()
    }
}

/// An item as a scan finds it.
#[derive(Debug)]
pub(super) struct Hashed {
    pub(super) position: Position,
    pub(super) sum: Sum,
    /// The item ends a branch on every level up to this one. It depends only on the key, so replicas agree on it.
    pub(super) rank: u8,
}

/// The rows of a unit that are compared.
#[derive(Clone, Copy)]
pub(super) struct Rows<'a> {
    pub(super) store: &'a Store,
    pub(super) scope: &'a Scope,
    /// `None` for all rows.
    pub(super) selection: Option<&'a Selection>,
}

/// Passes the items of a span to `take`, until that returns false or `read_bytes` reaches `limit_bytes`. Returns the
/// position at which it stopped, or `None` if the span is complete.
pub(super) fn scan(
    rows: Rows<'_>,
    span: &Span,
    (read_bytes, limit_bytes): (&mut u64, u64),
    mut take: impl FnMut(Hashed) -> bool,
) -> Result<Option<Position>> {
    let Scope { table, tokens, unseen, .. } = *rows.scope;
    let after = span.after.as_ref();

    let Some(selection) = rows.selection.filter(|selection| !selection.is_whole(span.unit)) else {
        let rest = after.map(|after| Slice { start: resume_at(&after.place), end: Bound::top() });
        let slices = Vec::from_iter(rest.filter(|slice| !slice.is_empty()));
        let first = after.map(|after| (&after.partition, &slices[..]));
        let walk = Walk { table, tokens, first, continues: true, now_s: unseen.now_s };
        return scan_walk(rows, &walk, span, (read_bytes, limit_bytes), &mut take);
    };

    for (key, slices) in selection.partitions(span.unit, after.map(|after| after.partition.clone())) {
        let end = Position { partition: key.clone(), place: Place::Bound(Bound::top()) };
        if span.through.as_ref().is_some_and(|through| through.partition < *key) {
            break;
        }
        if after == Some(&end) || !tokens.contains(key.token()) {
            continue;
        }

        let resumed = after.filter(|after| after.partition == *key);
        let slices = slices.after(&resumed.map_or_else(Bound::bottom, |after| resume_at(&after.place)));
        let walk = Walk { table, tokens, first: Some((key, &slices)), continues: false, now_s: unseen.now_s };
        if let Some(cut) = scan_walk(rows, &walk, span, (read_bytes, limit_bytes), &mut take)? {
            return Ok(Some(cut));
        }

        // Selected partitions may have no items, and their lookups count too.
        if *read_bytes >= limit_bytes && span.through.as_ref().is_none_or(|through| end <= *through) {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

/// Like [`scan`], for the part of a span that one walk visits.
fn scan_walk(
    Rows { store, scope, .. }: Rows<'_>,
    walk: &Walk<'_>,
    span: &Span,
    (read_bytes, limit_bytes): (&mut u64, u64),
    take: &mut impl FnMut(Hashed) -> bool,
) -> Result<Option<Position>> {
    *read_bytes += SEEK_BYTES;
    let mut cut = None;
    let mut visit = |partition: &Partition, place: Place, size: usize, content: Option<Bytes>| {
        let position = Position { partition: partition.key.clone(), place };
        if span.after.as_ref().is_some_and(|after| position <= *after) {
            return true;
        }
        if span.through.as_ref().is_some_and(|through| position > *through) {
            return false;
        }

        *read_bytes += ITEM_BYTES + (size + position.place.sort_key().1.len()) as u64;
        let wants_more = content.is_none_or(|content| take(partition.hashed(position.clone(), &content)));
        cut = (!wants_more || *read_bytes >= limit_bytes).then_some(position);
        cut.is_none()
    };

    let mut open = None;
    let compared = |deletion| scope.unseen.deletion(deletion);
    let normal = |row| -> Result<Option<Bytes>> { Ok(scope.unseen.row(row)?.map(|row| row.bytes().clone())) };
    store.reader().walk(walk, |fragment| {
        Ok(match (fragment, &mut open) {
            (Fragment::Partition(header), open) => {
                let partition = open.insert(Partition::new(scope, header.key));
                let deletion = compared(header.deletion).map(|deletion| deletion.encode());
                (header.deletion.is_none() || visit(partition, Place::Deletion, 0, deletion))
                    && match header.static_row {
                        Some(row) => visit(partition, Place::Static, row.bytes().len(), normal(row)?),
                        None => true,
                    }
            }
            (Fragment::Row(key, row), Some(partition)) => {
                visit(partition, Place::Row(key), row.bytes().len(), normal(row)?)
            }
            (Fragment::Change(bound, deletion), Some(partition)) => {
                let deletion = compared(deletion);
                let changes = std::mem::replace(&mut partition.in_force, deletion) != deletion;
                visit(partition, Place::Bound(bound), 0, changes.then(|| deletion.encode()))
            }
            (_, None) => true,
        })
    })?;
    Ok(cut)
}

/// The bound at which a read starts in order to continue after `place`. The read includes `place`, so that the bound at
/// which it reopens a range tombstone is skipped along with it, and is not mistaken for an item.
fn resume_at(place: &Place) -> Bound {
    match place {
        Place::Deletion | Place::Static => Bound::bottom(),
        Place::Row(key) => key.before(),
        Place::Bound(bound) => bound.clone(),
    }
}

/// The partition that is being scanned.
struct Partition {
    key: PartitionKey,
    /// A hash of the table and the key.
    seed: [u8; 16],
    in_force: Option<Deletion>,
}

impl Partition {
    fn new(scope: &Scope, key: PartitionKey) -> Partition {
        let seed = fingerprint(&[&scope.table.0.as_bytes()[..], key.bytes()].concat()).to_le_bytes();
        Partition { key, seed, in_force: None }
    }

    fn hashed(&self, position: Position, content: &[u8]) -> Hashed {
        let (kind, key) = position.place.sort_key();
        let key = fingerprint(&[&self.seed[..], &[kind], key].concat());
        let hash = Hash(fingerprint(&[&key.to_le_bytes()[..], content].concat()) as u64);
        Hashed { position, sum: Sum { hash, items: 1 }, rank: ((key as u64).trailing_zeros() / FANOUT_BITS) as u8 }
    }
}
