//! One replica's hash tree over all units of an audit.
//!
//! The branches of level r end at the items of rank r or higher. Ranks depend only on keys, so replicas divide their
//! data alike without agreeing on boundaries, and a wide partition is divided like any other run of items. The scan
//! keeps the lowest level that fits in its memory; higher levels are sums of it, and lower ones are read again.

use trefoil_model::{PartitionKey, Result, wire_struct};

use super::items::{Hashed, Position, Rows, Span, Sum, scan};
use super::plan::Unit;

/// A list of branches ends after this many, or after this many bytes of keys.
const BRANCHES_MAX: usize = 256;
const BRANCH_KEY_BYTES_MAX: usize = 64 << 10;

/// A span, divided at the items of some rank.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Branches {
    /// The last position of each branch, and its sum.
    pub(super) list: Vec<(Position, Sum)>,
    /// The remainder of the span; `None` if a limit ended the list.
    pub(super) rest: Option<Sum>,
}

wire_struct!(Branches { list, rest });

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The units that are scanned or being scanned.
    pub(super) units: Vec<Scanned>,
    /// Where the scan of the last unit continues; `None` if it is complete.
    resume: Option<Position>,
    /// The last partition that was counted.
    partition: Option<PartitionKey>,
    /// Leaves end at the items above this rank.
    merged_rank: u8,
    leaf_bytes: usize,
    leaf_bytes_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct Scanned {
    pub(super) sum: Sum,
    pub(super) partitions: u64,
    leaves: Vec<Hashed>,
    /// The items after the last leaf.
    rest: Sum,
}

impl Tree {
    pub(super) fn new(leaf_bytes_max: usize) -> Tree {
        Tree { leaf_bytes_max, ..Tree::default() }
    }

    /// The unit that the scan continues with.
    pub(super) fn next_unit(&self) -> usize {
        self.units.len() - usize::from(self.resume.is_some())
    }

    /// Scans the next unit until it ends or the budget is used up.
    pub(super) fn grow(&mut self, rows: Rows<'_>, budget: (&mut u64, u64)) -> Result<()> {
        let span = Span { unit: self.next_unit() as Unit, after: self.resume.take(), through: None };
        if span.after.is_none() {
            self.units.push(Scanned::default());
            self.partition = None;
        }
        self.resume = scan(rows, &span, budget, |item| {
            self.add(item);
            true
        })?;
        Ok(())
    }

    /// Skips the next unit, or the rest of it if its scan has begun.
    pub(super) fn skip(&mut self) {
        if self.resume.take().is_none() {
            self.units.push(Scanned::default());
        }
    }

    fn add(&mut self, item: Hashed) {
        let Some(unit) = self.units.last_mut() else { return };
        if self.partition.as_ref() != Some(&item.position.partition) {
            self.partition = Some(item.position.partition.clone());
            unit.partitions += 1;
        }

        unit.sum += item.sum;
        unit.rest += item.sum;
        if item.rank > self.merged_rank {
            let leaf = Hashed { position: item.position.detached(), sum: std::mem::take(&mut unit.rest), ..item };
            self.leaf_bytes += leaf_bytes(&leaf);
            unit.leaves.push(leaf);
        }

        while self.leaf_bytes > self.leaf_bytes_max {
            self.drop_lowest_level();
        }
    }

    fn drop_lowest_level(&mut self) {
        self.merged_rank += 1;
        for unit in &mut self.units {
            let mut carried = Sum::default();
            unit.leaves.retain_mut(|leaf| {
                carried += leaf.sum;
                if leaf.rank > self.merged_rank {
                    leaf.sum = std::mem::take(&mut carried);
                }
                leaf.rank > self.merged_rank
            });
            unit.leaves.shrink_to_fit();
            unit.rest += carried;
        }
        self.leaf_bytes = self.units.iter().flat_map(|unit| &unit.leaves).map(leaf_bytes).sum();
    }

    /// The branches of a span from memory, if the tree has that level and both ends of the span.
    pub(super) fn branches(&self, span: &Span, rank: u8) -> Option<Branches> {
        let unit = self.units.get(span.unit as usize).filter(|_| rank > self.merged_rank)?;
        let after = |position: &Position| unit.leaves.binary_search_by(|leaf| leaf.position.cmp(position)).ok();
        let start = span.after.as_ref().map_or(Some(0), |position| Some(after(position)? + 1))?;
        let end = span.through.as_ref().map_or(Some(unit.leaves.len()), |position| Some(after(position)? + 1))?;

        let mut builder = Builder::default();
        if !unit.leaves.get(start..end)?.iter().all(|leaf| builder.add(leaf, rank)) {
            return Some(Branches { list: builder.list, rest: None });
        }

        if span.through.is_none() {
            builder.open += unit.rest;
        }
        Some(Branches { list: builder.list, rest: Some(builder.open) })
    }
}

fn leaf_bytes(leaf: &Hashed) -> usize {
    size_of::<Hashed>() + leaf.position.key_bytes()
}

/// The branches of a span from the data as it is now.
pub(super) fn read_branches(rows: Rows<'_>, span: &Span, rank: u8, budget: (&mut u64, u64)) -> Result<Branches> {
    let mut builder = Builder::default();
    let cut = scan(rows, span, budget, |item| builder.add(&item, rank))?;

    let Builder { mut list, open, .. } = builder;
    let Some(cut) = cut else { return Ok(Branches { list, rest: Some(open) }) };
    if list.last().is_none_or(|(last, _)| *last != cut) {
        list.push((cut, open));
    }
    Ok(Branches { list, rest: None })
}

#[derive(Default)]
struct Builder {
    list: Vec<(Position, Sum)>,
    open: Sum,
    key_bytes: usize,
}

impl Builder {
    /// Returns false once the list is full.
    fn add(&mut self, item: &Hashed, rank: u8) -> bool {
        self.open += item.sum;
        if item.rank >= rank {
            self.key_bytes += item.position.key_bytes();
            self.list.push((item.position.clone(), std::mem::take(&mut self.open)));
        }
        self.list.len() < BRANCHES_MAX && self.key_bytes < BRANCH_KEY_BYTES_MAX
    }
}
