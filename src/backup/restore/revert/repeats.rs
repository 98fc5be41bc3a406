//! Finds the records that repeat a write: retries, and further commits of a conditional write.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::mutation::{encode_mutation, unpack_mutation};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::{CheckedRecord, Reversal};
use trefoil_model::{CellKind, Deletion, LiveColumns, LivenessKind, Mutation, Result, Timestamp};

/// Whether each record is selected. One that repeats an earlier write shares that write's place inside or outside the
/// window.
pub(super) fn selected(reversal: Reversal, records: &[&CheckedRecord], columns: &LiveColumns) -> Result<Vec<bool>> {
    let is_write = |record: &CheckedRecord| record.reversal().is_none();
    let mut before = Writes::default();
    for record in records.iter().filter(|record| is_write(record) && record.stamp() <= reversal.since) {
        before.add(record)?;
    }

    let mut within = Writes::default();
    let mut selected = Vec::with_capacity(records.len());
    for record in records {
        let is_selected = super::selects(&reversal, record)? && !before.has(record, columns)?;
        if is_selected {
            within.add(record)?;
        }
        selected.push(is_selected);
    }

    for (record, is_selected) in records.iter().zip(&mut selected) {
        if is_write(record) && record.stamp() > reversal.until {
            *is_selected = within.has(record, columns)?;
        }
    }
    Ok(selected)
}

/// A set of mutations, by their newest timestamp. Few of them share it, so a digest is computed only when needed.
#[derive(Default)]
struct Writes<'a>(BTreeMap<Option<Timestamp>, SameTimestamp<'a>>);

#[derive(Default)]
struct SameTimestamp<'a> {
    without_digest: Vec<&'a CheckedRecord>,
    digests: BTreeSet<[u8; 32]>,
}

impl<'a> Writes<'a> {
    fn add(&mut self, record: &'a CheckedRecord) -> Result<()> {
        self.0.entry(record.mutation()?.newest()?).or_default().without_digest.push(record);
        Ok(())
    }

    fn has(&mut self, record: &CheckedRecord, columns: &LiveColumns) -> Result<bool> {
        let Some(group) = self.0.get_mut(&record.mutation()?.newest()?) else { return Ok(false) };
        for known in group.without_digest.drain(..) {
            group.digests.insert(digest(known, columns)?);
        }
        Ok(group.digests.contains(&digest(record, columns)?))
    }
}

/// A digest of a mutation without the fields that depend on its time of arrival: expiries and local deletion times.
pub(super) fn digest(record: &CheckedRecord, columns: &LiveColumns) -> Result<[u8; 32]> {
    let mut mutation = mutation_of(record, columns)?;
    let mut deletions: Vec<&mut Deletion> = mutation.ranges.iter_mut().map(|range| &mut range.deletion).collect();
    deletions.extend(&mut mutation.deletion);

    for row in mutation.static_row.iter_mut().chain(mutation.rows.iter_mut().map(|(_, row)| row)) {
        if let Some(LivenessKind::Expiring { expiry_s, .. }) = row.marker.as_mut().map(|marker| &mut marker.kind) {
            *expiry_s = 0;
        }
        for cell in row.all_cells_mut() {
            if let CellKind::Expiring { expiry_s: second, .. } | CellKind::Tombstone { ldt_s: second } = &mut cell.kind
            {
                *second = 0;
            }
        }
        deletions.extend(row.complex.iter_mut().filter_map(|(_, complex)| complex.deletion.as_mut()));
        deletions.extend(&mut row.deletion);
    }
    for deletion in deletions {
        deletion.ldt_s = 0;
    }

    let mut bytes = Vec::new();
    let mut digest = Sha256::new();
    encode_mutation(&mutation, &mut bytes);
    digest.update(&bytes);
    Ok(digest.finish())
}

/// The record's mutation, without dropped columns.
fn mutation_of(record: &CheckedRecord, columns: &LiveColumns) -> Result<Mutation> {
    unpack_mutation(record.bytes().slice_ref(record.encoded_mutation()), columns)
}
