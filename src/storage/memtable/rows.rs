//! The rows of one partition, sorted by key: a single row inline, up to a few hundred in a vector, and more in leaves.
//!
//! ```text
//! One    place
//! Few    places, ascending by the keys in the arena
//! Many   leaves, none of them empty; every key of a leaf is below every key of the next one
//! ```
//!
//! Most partitions have one row or a handful. A single row needs no allocation and no extra cache miss. A conventional
//! tree would store keys or handles to them; here each row takes eight bytes, so shifting a vector is as fast as
//! searching a tree node.

use std::iter::{Chain, Flatten};
use std::ops::Range;
use std::slice;

use trefoil_model::codec::row::{self, Touch};
use trefoil_model::{Bound, Deletion, Direction, Result, Slice};

use super::arena::{Arena, Place};

/// The maximum number of rows in a leaf. An insertion moves eight bytes per later row, a kilobyte on average.
const LEAF_ROWS: usize = 256;

/// The number of rows per leaf that are sampled to estimate its size.
const SIZED_ROWS: usize = 4;

#[derive(Debug)]
pub(super) enum Rows {
    One(Place),
    Few(Vec<Place>),
    #[expect(clippy::box_collection, reason = "partitions are many, those with so many rows few: the slot stays small")]
    Many(Box<Vec<Vec<Place>>>),
}

impl Default for Rows {
    fn default() -> Self {
        Rows::Few(Vec::new())
    }
}

impl Rows {
    /// Merges a row into the one stored under the clustering key `key`. The key and the row are copied into the arena.
    pub(super) fn put(&mut self, key: &[u8], row: &[u8], arena: &mut Arena) -> Result<()> {
        let (leaf, found) = match self {
            Rows::One(held) => (0, search(slice::from_ref(held), key, arena)),
            Rows::Few(rows) => (0, search(rows, key, arena)),
            Rows::Many(leaves) => {
                let leaf = leaf_of(leaves, key, arena);
                (leaf, search(&leaves[leaf], key, arena))
            }
        };

        match found {
            Ok(at) => arena.merge_row(self.place_mut(leaf, at), key, row)?,
            Err(at) => {
                let place = arena.put_row(key, row);
                self.insert(leaf, at, place, arena);
            }
        }
        Ok(())
    }

    fn place_mut(&mut self, leaf: usize, at: usize) -> &mut Place {
        match self {
            Rows::One(held) => held,
            Rows::Few(rows) => &mut rows[at],
            Rows::Many(leaves) => &mut leaves[leaf][at],
        }
    }

    /// Inserts a row with a new key at index `at` of leaf `leaf`.
    fn insert(&mut self, leaf: usize, at: usize, place: Place, arena: &mut Arena) {
        match self {
            Rows::Few(rows) if rows.is_empty() => *self = Rows::One(place),
            Rows::One(held) => {
                let mut rows = Vec::with_capacity(2);
                rows.push(*held);
                rows.insert(at, place);
                arena.account(rows.capacity() * size_of::<Place>());
                *self = Rows::Few(rows);
            }
            Rows::Few(rows) if rows.len() < LEAF_ROWS => insert_into(rows, at, place, arena),
            Rows::Few(rows) => {
                let mut leaves = vec![std::mem::take(rows)];
                insert_into_leaves(&mut leaves, leaf, at, place, arena);
                *self = Rows::Many(Box::new(leaves));
            }
            Rows::Many(leaves) => insert_into_leaves(leaves, leaf, at, place, arena),
        }
    }

    /// Drops the data that `deletion` covers from the rows within `slice`.
    pub(super) fn shadow(&mut self, slice: &Slice, deletion: Deletion, arena: &mut Arena) -> Result<()> {
        if slice.start >= slice.end {
            return Ok(());
        }

        match self {
            Rows::One(held) if within(slice::from_ref(held), slice, arena).is_empty() => {}
            Rows::One(held) => match surviving_row(*held, deletion, arena)? {
                Some(left) => *held = left,
                None => *self = Rows::default(),
            },
            Rows::Few(rows) => shadow_leaf(rows, slice, deletion, arena)?,
            Rows::Many(leaves) => {
                let first = leaf_of(leaves, slice.start.bytes(), arena);
                let last = leaf_of(leaves, slice.end.bytes(), arena);
                let shadowed =
                    leaves[first..=last].iter_mut().try_for_each(|leaf| shadow_leaf(leaf, slice, deletion, arena));
                leaves.retain(|leaf| !leaf.is_empty());
                if leaves.is_empty() {
                    *self = Rows::default();
                }
                shadowed?;
            }
        }
        Ok(())
    }

    /// The number of rows, and their size in bytes as estimated from a few rows of each leaf.
    pub(super) fn size(&self, arena: &Arena) -> (u64, u64) {
        let of_leaf = |leaf: &[Place]| {
            let mut bytes = 0;
            for run in leaf.chunks(leaf.len().div_ceil(SIZED_ROWS).max(1)) {
                let (key, row) = arena.fields(run[0]);
                bytes += (key.len() + row.len()) * run.len();
            }
            (leaf.len() as u64, bytes as u64)
        };

        match self {
            Rows::One(held) => of_leaf(slice::from_ref(held)),
            Rows::Few(rows) => of_leaf(rows),
            Rows::Many(leaves) => {
                leaves.iter().map(|leaf| of_leaf(leaf)).fold((0, 0), |sum, leaf| (sum.0 + leaf.0, sum.1 + leaf.1))
            }
        }
    }

    /// All rows, in order.
    pub(super) fn all(&self) -> impl Iterator<Item = Place> {
        let (few, leaves): (&[Place], &[Vec<Place>]) = match self {
            Rows::One(held) => (slice::from_ref(held), &[]),
            Rows::Few(rows) => (rows, &[]),
            Rows::Many(leaves) => (&[], leaves),
        };
        few.iter().chain(leaves.iter().flatten()).copied()
    }

    /// The rows within `slice`, in `direction`.
    pub(super) fn within<'a>(&'a self, slice: &Slice, direction: Direction, arena: &Arena) -> RowsWithin<'a> {
        let (first, leaves, last): (&[Place], &[Vec<Place>], &[Place]) = match self {
            _ if slice.start >= slice.end => (&[], &[], &[]),
            Rows::One(held) => {
                let one = slice::from_ref(held);
                (&one[within(one, slice, arena)], &[], &[])
            }
            Rows::Few(rows) => (&rows[within(rows, slice, arena)], &[], &[]),
            Rows::Many(leaves) => {
                let first = leaf_of(leaves, slice.start.bytes(), arena);
                let last = leaf_of(leaves, slice.end.bytes(), arena);
                let from = within(&leaves[first], slice, arena);
                match last - first {
                    0 => (&leaves[first][from], &[], &[]),
                    _ => {
                        let to = within(&leaves[last], slice, arena);
                        (&leaves[first][from], &leaves[first + 1..last], &leaves[last][to])
                    }
                }
            }
        };
        RowsWithin { places: first.iter().chain(leaves.iter().flatten()).chain(last), direction }
    }
}

/// The index of a key in `rows`, or else the index at which it would be inserted.
fn search(rows: &[Place], key: &[u8], arena: &Arena) -> Result<usize, usize> {
    rows.binary_search_by(|held| arena.key(*held).cmp(key))
}

/// The leaf in which a key or bound belongs: the last one that does not start above it, or else the first.
fn leaf_of(leaves: &[Vec<Place>], key: &[u8], arena: &Arena) -> usize {
    let behind = leaves.partition_point(|leaf| leaf.first().is_some_and(|first| arena.key(*first) <= key));
    behind.saturating_sub(1)
}

/// The indices of the rows within `slice`. A bound never equals a key, so it does not matter whether the ends are
/// inclusive.
fn within(rows: &[Place], slice: &Slice, arena: &Arena) -> Range<usize> {
    let is_below = |held: &Place, bound: &Bound| arena.key(*held) < bound.bytes();
    let search = |bound: &Bound| rows.partition_point(|held| is_below(held, bound));

    // Most slices are open at one end or both, and each step of a search is a cache miss.
    let start = if rows.first().is_some_and(|first| is_below(first, &slice.start)) { search(&slice.start) } else { 0 };
    let end = if rows.last().is_some_and(|last| is_below(last, &slice.end)) { rows.len() } else { search(&slice.end) };
    start..end
}

fn insert_into(rows: &mut Vec<Place>, at: usize, place: Place, arena: &mut Arena) {
    let before = rows.capacity();
    rows.insert(at, place);
    arena.account((rows.capacity() - before) * size_of::<Place>());
}

fn insert_into_leaves(leaves: &mut Vec<Vec<Place>>, leaf: usize, at: usize, place: Place, arena: &mut Arena) {
    if leaves[leaf].len() < LEAF_ROWS {
        return insert_into(&mut leaves[leaf], at, place, arena);
    }

    arena.account(size_of::<Vec<Place>>() * 2);
    let is_behind_all = at == LEAF_ROWS && leaf + 1 == leaves.len();
    // Split at the end when keys arrive in ascending order, so that they leave full leaves.
    let cut = if is_behind_all { LEAF_ROWS } else { LEAF_ROWS / 2 };

    let mut upper = Vec::with_capacity(LEAF_ROWS);
    arena.account(LEAF_ROWS * size_of::<Place>());
    upper.extend(leaves[leaf].drain(cut..));

    if at < cut || (at == cut && !is_behind_all) {
        leaves[leaf].insert(at, place);
    } else {
        upper.insert(at - cut, place);
    }
    leaves.insert(leaf + 1, upper);
}

fn shadow_leaf(rows: &mut Vec<Place>, slice: &Slice, deletion: Deletion, arena: &mut Arena) -> Result<()> {
    let within = within(rows, slice, arena);
    let mut outcome = Ok(());
    // A row may move, so its place is replaced at once, whatever happens to the others.
    let is_gone = |held: &mut Place| match surviving_row(*held, deletion, arena) {
        Ok(left) => {
            *held = left.unwrap_or(*held);
            left.is_none()
        }
        Err(error) => {
            outcome = Err(error);
            false
        }
    };
    rows.extract_if(within, is_gone).for_each(drop);
    outcome
}

/// The remains of a row under a deletion, if any.
fn surviving_row(held: Place, deletion: Deletion, arena: &mut Arena) -> Result<Option<Place>> {
    Ok(match row::touched(arena.row_bytes(held), deletion)? {
        Touch::Not => Some(held),
        Touch::Wholly => None,
        Touch::Partly(left) => Some(arena.detach_row(held, left.bytes())?),
    })
}

/// See [`Rows::within`].
#[derive(Clone)]
pub(super) struct RowsWithin<'a> {
    places: Places<'a>,
    direction: Direction,
}

/// The tail of one leaf, any number of full leaves, and the head of another.
type Places<'a> = Chain<Chain<slice::Iter<'a, Place>, Flatten<slice::Iter<'a, Vec<Place>>>>, slice::Iter<'a, Place>>;

impl Iterator for RowsWithin<'_> {
    type Item = Place;

    fn next(&mut self) -> Option<Place> {
        match self.direction {
            Direction::Forward => self.places.next(),
            Direction::Reverse => self.places.next_back(),
        }
        .copied()
    }
}
