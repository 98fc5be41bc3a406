//! The snapshot that keeps a table's data when the table is dropped or truncated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::Result;
use trefoil_model::cold::ColdSort;

use super::Snapshotter;
use crate::snapshot::{Cause, PARTIAL_SUFFIX, TableLabel};
use crate::store::Content;
use crate::store::tables::table::Table;

/// The maximum number of these snapshots on a node, unless the limit for one table name is higher.
const SNAPSHOTS_MAX: usize = 2_000;

/// The positions of the snapshots that must be removed early, given the names of their tables, newest first. A table
/// that is truncated often displaces only its own snapshots, because another may be the only copy of its table.
pub(super) fn beyond_limits<N: Ord>(names: impl Iterator<Item = N>, per_name_max: usize) -> BTreeSet<usize> {
    let mut counts: BTreeMap<N, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for (position, name) in names.enumerate() {
        let count = counts.entry(name).or_default();
        *count += 1;
        ranked.push((*count, position));
    }
    ranked.cold_sort_by_key(|entry| *entry);

    let within = ranked.partition_point(|(rank, _)| *rank <= per_name_max);
    let kept = within.min(SNAPSHOTS_MAX.max(per_name_max));
    ranked[kept..].iter().map(|(_, position)| *position).collect()
}

impl Snapshotter<'_> {
    /// Takes the snapshot of a dropped or truncated table, unless the table is empty or an attempt before a crash or
    /// failure has already taken it.
    pub(in crate::store) fn snapshot_dropped_table(&self, table: &Arc<Table>, now_us: i64) -> Result<()> {
        self.flusher.flush_table(table)?;
        let files: Vec<_> = table.view().files.iter().map(|file| file.meta.id).collect();
        let spec = table.spec();
        let is_kept = self.snapshots.list().whole.values().any(|snapshot| {
            snapshot.cause.is_own()
                && snapshot.tables.iter().any(|info| info.id == spec.id)
                && files.iter().all(|id| snapshot.files.binary_search_by_key(id, |file| file.id).is_ok())
        });
        if files.is_empty() && table.view().quarantined.is_empty() || is_kept {
            return Ok(());
        }

        let TableLabel { keyspace, table: name, .. } = &spec.label;
        let is_same = |other: &Arc<Table>| {
            let label = &other.spec().label;
            !name.is_empty() && (&label.keyspace, &label.table) == (keyspace, name)
        };
        let (cause, verb) = match self.memory.tables.load().values().any(is_same) {
            true => (Cause::BeforeTruncate, "truncated"),
            false => (Cause::BeforeDrop, "dropped"),
        };

        let named = if name.is_empty() { String::new() } else { format!("{keyspace}.{name}-") };
        let mut name = format!("{verb}-{named}{}", spec.id);
        if spec.content == Content::Loading {
            name += PARTIAL_SUFFIX;
            tracing::warn!(
                snapshot = name,
                "the table was still being restored, so its snapshot may lack rows and \
                deletions; restore it from a backup instead"
            );
        }

        let made = self.take_snapshot(&name, cause, now_us, self.current_coverage()?, std::slice::from_ref(table))?;
        tracing::info!(snapshot = made.name, id = %made.id, bytes = made.bytes(), "saved a snapshot of a dropped or \
            truncated table");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, SNAPSHOTS_MAX, beyond_limits};

    #[test]
    fn a_full_node_first_gives_up_the_older_snapshots_of_a_name() {
        let names = [0, 0].into_iter().chain(1..SNAPSHOTS_MAX);
        assert_eq!(beyond_limits(names, 100), BTreeSet::from([1]));
        assert_eq!(beyond_limits(0..=SNAPSHOTS_MAX, 100), BTreeSet::from([SNAPSHOTS_MAX]));
    }
}
