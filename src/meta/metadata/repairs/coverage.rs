//! The vnodes and tables that one nightly audit has tried and proven, in a form whose size does not multiply tables by
//! vnodes.
//!
//! Tables with the same result in every vnode form a *class*, which stores that result once. Only failures separate
//! classes, and their number is bounded: the surplus is merged into one class that claims the least of its parts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Result, TableId, Vnode, wire_struct};

use crate::metadata::ClusterState;
use crate::ring::Ring;

/// The maximum number of classes in an entry and in the state.
const CLASSES_MAX: usize = 16;

/// One value per vnode, run-length encoded: each run is a length and a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Runs<T>(Vec<(u32, T)>);

impl<T: Copy + Ord> Runs<T> {
    /// A list with no vnodes.
    pub(super) fn empty() -> Runs<T> {
        Runs(Vec::new())
    }

    /// The value of each vnode.
    pub(super) fn values(&self) -> impl Iterator<Item = T> {
        self.0.iter().flat_map(|(length, value)| repeat_n(*value, *length as usize))
    }

    /// The number of vnodes with this value.
    pub(super) fn count(&self, value: T) -> usize {
        self.values().filter(|other| *other == value).count()
    }

    pub(super) fn combine<U: Copy + Ord>(&self, other: &Runs<U>, both: impl Fn(T, U) -> T) -> Runs<T> {
        self.values().zip(other.values()).map(|(own, other)| both(own, other)).collect()
    }
}

impl<T: PartialEq> FromIterator<T> for Runs<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Runs<T> {
        let mut runs: Vec<(u32, T)> = Vec::new();
        for value in values {
            match runs.last_mut() {
                Some((length, last)) if *last == value => *length += 1,
                _ => runs.push((1, value)),
            }
        }
        Runs(runs)
    }
}

impl<T: Wire> Wire for Runs<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Runs<T>> {
        Vec::<(u32, T)>::read(reader).map(Runs)
    }
}

/// The common result of some tables in each vnode, and those tables. A greater value claims more.
pub(super) type Class<T> = (Runs<T>, BTreeSet<TableId>);

/// Reduces the classes to at most [`CLASSES_MAX`]. The smallest are merged, but never the class of the tables without a
/// failure, whose result is `best`.
pub(super) fn bounded<T: Copy + Ord>(classes: BTreeMap<Runs<T>, BTreeSet<TableId>>, best: &Runs<T>) -> Vec<Class<T>> {
    let mut classes: Vec<Class<T>> = classes.into_iter().collect();
    classes.cold_sort_by_key(|(result, tables)| (result != best, Reverse(tables.len())));
    let surplus = classes.split_off(classes.len().min(CLASSES_MAX));
    if let Some((least, merged)) = classes.last_mut() {
        for (result, tables) in surplus {
            *least = least.combine(&result, T::min);
            merged.extend(tables);
        }
    }
    classes
}

/// The index of a table's class.
pub(super) fn class_of<T>(classes: &[Class<T>], table: TableId) -> Option<usize> {
    classes.iter().position(|(_, tables)| tables.contains(&table))
}

/// Whether the classes are within their limit, and they and `best` have one value for each vnode of the ring.
pub(super) fn fits<T>(ring: &Ring, best: &Runs<T>, classes: &[Class<T>]) -> bool {
    let vnodes = u64::from(ring.vnode_bits().count());
    let is_complete = |runs: &Runs<T>| runs.0.iter().map(|(length, _)| u64::from(*length)).sum::<u64>() == vnodes;
    classes.len() <= CLASSES_MAX && is_complete(best) && classes.iter().all(|(result, _)| is_complete(result))
}

/// The vnodes that one nightly audit has tried, and among them the vnodes in which each table was proven.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditCoverage {
    pub(super) tried: Runs<bool>,
    pub(super) proven: Vec<Class<bool>>,
}

wire_struct!(AuditCoverage { tried, proven });

impl AuditCoverage {
    /// `tables` has each table with a function that says whether it was proven in a vnode.
    pub fn new<F: Fn(Vnode) -> bool>(
        state: &ClusterState,
        is_tried: impl Fn(Vnode) -> bool,
        tables: impl Iterator<Item = (TableId, F)>,
    ) -> AuditCoverage {
        let tried: Runs<bool> = state.ring().vnodes().map(&is_tried).collect();
        let mut classes: BTreeMap<Runs<bool>, BTreeSet<TableId>> = BTreeMap::new();
        for (table, is_proven) in tables {
            let proven: Runs<bool> = state.ring().vnodes().map(|vnode| is_tried(vnode) && is_proven(vnode)).collect();
            classes.entry(proven).or_default().insert(table);
        }
        AuditCoverage { proven: bounded(classes, &tried), tried }
    }
}
