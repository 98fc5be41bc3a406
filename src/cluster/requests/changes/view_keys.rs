//! Refuses a write that would give a row an oversized key in a materialized view. Replicas send such keys whole.

use trefoil_model::{Mutation, Table, View};
use trefoil_storage::index::{RowKey, ViewKeys};

use trefoil_model::Invalid;

/// A row whose keys and values have no more bytes than this is within every limit. The lowest is that of a decimal.
const SAFE_BYTES: usize = 512;

/// Checks the rows of a mutation against one view of its table.
pub(super) fn check(table: &Table, view: &View, mutation: &Mutation, now_s: i64) -> Result<(), Invalid> {
    let names = view.partition_key.iter().chain(view.clustering.iter().map(|(name, _)| name));
    let mut keys = None;

    for (clustering, row) in &mutation.rows {
        let values = names.clone().filter_map(|name| row.cell(table.column(name)?.id)?.value_at(now_s));
        let bytes: usize = values.chain([mutation.key.bytes(), clustering.bytes()]).map(|value| value.len()).sum();
        if bytes <= SAFE_BYTES || !row.is_visible_at(now_s) {
            continue;
        }

        let base = RowKey { partition: mutation.key.clone(), clustering: clustering.clone() };
        let checked = keys.get_or_insert_with(|| ViewKeys::of(table, view)).check_length(&base, row, now_s);
        checked
            .map_err(|error| Invalid::new(format!("the row does not fit the key of view {}: {error}", view.name)))?;
    }
    Ok(())
}
