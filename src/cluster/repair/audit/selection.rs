//! The rows that an incremental audit compares at a time: one page of the changes of all replicas.

use std::collections::BTreeMap;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{PartitionKey, Result, Stamp, wire_struct};
use trefoil_storage::store::Slices;

use super::plan::Unit;

/// The size that is charged for an entry besides its key and slices. It also bounds the number of entries.
const ENTRY_BYTES: usize = 16;

/// A page ends after this many changes of the base between its units.
const BASES_MAX: usize = 16 << 10;

/// A partition of a unit. Without a partition, it precedes them all and stands for the whole unit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Key {
    pub(super) unit: Unit,
    pub(super) partition: Option<PartitionKey>,
}

wire_struct!(Key { unit, partition });

impl Key {
    pub(super) fn whole(unit: Unit) -> Key {
        Key { unit, partition: None }
    }
}

/// Selected rows. The tombstone and the static row of each listed partition are selected too.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Selection {
    entries: BTreeMap<Key, Slices>,
    /// The first key after the page; `None` if the page extends to the end of the plan.
    until: Option<Key>,
    /// Only in the nearest replica's list: the start time of the job that last proved a unit. An entry applies to all
    /// units up to the next entry.
    bases: BTreeMap<Unit, Stamp>,
    bytes: usize,
}

impl Selection {
    /// An empty page with the same end.
    pub(super) fn emptied(&self) -> Selection {
        Selection { until: self.until.clone(), ..Selection::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn reaches(&self, key: &Key) -> bool {
        self.until.as_ref().is_none_or(|until| key < until)
    }

    /// The start time of the job that last proved `unit`. The unit's changes were listed from that proof on.
    pub(super) fn base_of(&self, unit: Unit) -> Option<Stamp> {
        self.bases.range(..=unit).next_back().map(|(_, base)| *base)
    }

    /// Sets the base of `unit`, which must follow all units that have one.
    pub(super) fn set_base(&mut self, unit: Unit, base: Stamp) {
        if self.base_of(unit) != Some(base) {
            self.bases.insert(unit, base);
        }
        if self.bases.len() >= BASES_MAX {
            self.end_before(Key::whole(unit + 1));
        }
    }

    /// Adds rows, unless they lie after the page.
    pub(super) fn add(&mut self, key: Key, slices: Slices) {
        if !self.reaches(&key) {
            return;
        }

        self.bytes -= self.entries.get(&key).map_or(0, |known| size_of_entry(&key, known));
        let entry = self.entries.entry(key.clone()).or_default();
        entry.add(slices);
        self.bytes += size_of_entry(&key, entry);
    }

    /// Adds another page with the same start. The union ends where the shorter one does.
    pub(super) fn unite(&mut self, other: Selection) {
        if let Some(until) = other.until {
            self.end_before(until);
        }
        for (key, slices) in other.entries {
            self.add(key, slices);
        }
    }

    /// Shortens the page, unless it ends earlier.
    pub(super) fn end_before(&mut self, until: Key) {
        if self.reaches(&until) {
            let removed = self.entries.split_off(&until);
            self.bytes -= removed.iter().map(|(key, slices)| size_of_entry(key, slices)).sum::<usize>();
            self.until = Some(until);
        }
    }

    /// Shortens the page to about `bytes_max`, but not below one entry.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && self.entries.len() > 1
            && let Some((key, slices)) = self.entries.pop_last()
        {
            self.bytes -= size_of_entry(&key, &slices);
            self.until = Some(key);
        }
    }

    /// The entries of this page that `known` does not cover.
    pub(super) fn without(self, known: &Selection) -> Selection {
        let mut rest = Selection { until: self.until, bases: self.bases, ..Selection::default() };
        for (key, slices) in self.entries {
            if !known.is_whole(key.unit) && !known.entries.get(&key).is_some_and(|known| known.covers(&slices)) {
                rest.add(key, slices);
            }
        }
        rest
    }

    pub(super) fn is_whole(&self, unit: Unit) -> bool {
        self.entries.contains_key(&Key::whole(unit))
    }

    pub(super) fn whole_units(&self) -> impl Iterator<Item = Unit> {
        self.entries.keys().filter(|key| key.partition.is_none()).map(|key| key.unit)
    }

    /// Whether any row of a unit is selected.
    pub(super) fn touches(&self, unit: Unit) -> bool {
        self.entries.range(Key::whole(unit)..).next().is_some_and(|(key, _)| key.unit == unit)
    }

    /// The selected partitions of a unit, beginning with `first`.
    pub(super) fn partitions(
        &self,
        unit: Unit,
        first: Option<PartitionKey>,
    ) -> impl Iterator<Item = (&PartitionKey, &Slices)> {
        let entries = self.entries.range(Key { unit, partition: first }..).take_while(move |(key, _)| key.unit == unit);
        entries.filter_map(|(key, slices)| Some((key.partition.as_ref()?, slices)))
    }

    /// Where the next page begins; `None` if this is the last.
    pub(super) fn next_page(&self) -> Option<Key> {
        let until = self.until.clone()?;
        Some(if self.is_whole(until.unit) { Key::whole(until.unit.saturating_add(1)) } else { until })
    }
}

fn size_of_entry(key: &Key, slices: &Slices) -> usize {
    ENTRY_BYTES + key.partition.as_ref().map_or(0, |partition| partition.bytes().len()) + slices.bytes()
}

impl Wire for Selection {
    fn put(&self, out: &mut Vec<u8>) {
        self.entries.put(out);
        self.until.put(out);
        self.bases.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Selection> {
        let entries = BTreeMap::<Key, Slices>::read(reader)?;
        let bytes = entries.iter().map(|(key, slices)| size_of_entry(key, slices)).sum();
        let selection = Selection { entries, until: Wire::read(reader)?, bases: Wire::read(reader)?, bytes };

        if selection.entries.last_key_value().is_some_and(|(last, _)| !selection.reaches(last)) {
            return Err(reader.corrupt("a page of changed rows has an entry after its end").into());
        }
        Ok(selection)
    }
}
