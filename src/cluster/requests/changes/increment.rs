//! Counter additions, and the mutation that they become once the node's current shard is known.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::Part;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, ColumnKind, Counter, Deletion, Fragment, Invalid, Mutation,
    MutationBuilder, PartitionKey, Row, Shard, Slice, Table, TableId, Timestamp, Type,
};

use super::{clustering_key, column, duplicate};

/// Additions to the counters of one row, or to the static counters of a partition.
#[derive(Debug, Clone)]
pub struct Increment {
    /// The table.
    pub table: TableId,
    /// The partition.
    pub key: PartitionKey,
    /// The row; `None` if only static counters change.
    pub clustering: Option<ClusteringKey>,
    regular: Vec<(ColumnId, Addition)>,
    statics: Vec<(ColumnId, Addition)>,
}

/// The addition to one counter.
#[derive(Debug, Clone, Copy)]
struct Addition {
    amount: i64,
    /// The timestamp of the latest deletion of the counter that any replica has shown.
    deleted_at: Option<Timestamp>,
}

impl Increment {
    /// Checks additions to columns of `table`. `clustering` may be empty if all of them are static.
    pub fn new(
        table: &Table,
        key: PartitionKey,
        clustering: &[Bytes],
        adds: Vec<(ColumnId, i64)>,
    ) -> Result<Increment, Invalid> {
        if adds.is_empty() {
            return Err(Invalid::new("the increment names no counter"));
        }

        let mut regular = Vec::new();
        let mut statics = Vec::new();
        for (id, amount) in adds {
            let add = Addition { amount, deleted_at: None };
            match column(table, id)? {
                column if column.ty != Type::Counter => {
                    return Err(Invalid::new("is not a counter").column(&column.name));
                }
                column if column.kind == ColumnKind::Static => statics.push((id, add)),
                _ => regular.push((id, add)),
            }
        }

        regular.sort_unstable_by_key(|(id, _)| *id);
        statics.sort_unstable_by_key(|(id, _)| *id);
        if let Some(id) = duplicate(&regular).or_else(|| duplicate(&statics)) {
            return Err(Invalid::new("is named twice").column(&column(table, id)?.name));
        }

        let types = table.clustering_types();
        let only_static = regular.is_empty() && clustering.is_empty() && !types.is_empty();
        let clustering = if only_static { None } else { Some(clustering_key(clustering, table, &types)?) };
        Ok(Increment { table: table.id, key, clustering, regular, statics })
    }

    /// The columns and the amounts to add.
    pub fn adds(&self) -> impl Iterator<Item = (ColumnId, i64)> {
        self.statics.iter().chain(&self.regular).map(|(id, add)| (*id, add.amount))
    }

    /// The range to read for the current values. Static columns come with any range.
    pub fn slice(&self) -> Slice {
        self.clustering.as_ref().map_or_else(Slice::all, Slice::one)
    }

    /// Notes the deletions of the counters in one fragment of a replica's answer to a read of [`Increment::slice`].
    pub(crate) fn note_deletions(&mut self, fragment: &Fragment<EncodedRow>) -> trefoil_model::Result<()> {
        match fragment {
            Fragment::Partition(header) => {
                note(self.statics.iter_mut().chain(&mut self.regular), header.deletion);
                header.static_row.as_ref().map_or(Ok(()), |row| note_row(&mut self.statics, row))
            }
            Fragment::Row(_, row) => note_row(&mut self.regular, row),
            Fragment::Change(_, deletion) => {
                note(&mut self.regular, *deletion);
                Ok(())
            }
        }
    }

    /// The latest deletion that was noted, and its counter.
    pub(crate) fn last_deletion(&self) -> Option<(Timestamp, ColumnId)> {
        self.statics.iter().chain(&self.regular).filter_map(|(id, add)| Some((add.deleted_at?, *id))).max()
    }

    /// Whether a mutation of the same partition, which only deletes, deletes one of the counters.
    pub fn is_deleted_by(&self, mutation: &Mutation) -> bool {
        let deletes = |adds: &[(ColumnId, Addition)], row: &Row| {
            row.deletion.is_some() || adds.iter().any(|(id, _)| row.cell(*id).is_some())
        };
        if mutation.deletion.is_some() || mutation.static_row.as_ref().is_some_and(|row| deletes(&self.statics, row)) {
            return true;
        }

        let Some(key) = self.clustering.as_ref().filter(|_| !self.regular.is_empty()) else { return false };
        let row = mutation.rows.binary_search_by(|(other, _)| other.cmp(key));
        row.is_ok_and(|at| deletes(&self.regular, &mutation.rows[at].1))
            || mutation.ranges.iter().any(|range| range.start.bytes() < key.bytes() && key.bytes() < range.end.bytes())
    }

    /// The mutation that adds to the shards of `fresh`'s owner, given the static row and the row of the node's own
    /// replica. Where that owner has no shard that survives the noted deletions, `fresh` is begun. It is empty, and
    /// born at `timestamp` if at all.
    pub fn mutation(&self, fresh: Shard, timestamp: Timestamp, static_row: &Row, row: &Row) -> Mutation {
        let cells = |adds: &[(ColumnId, Addition)], present: &Row| {
            let cell = |&(column, add): &(ColumnId, Addition)| {
                let shard = shard_to_continue(present.cell(column), fresh, add.deleted_at).unwrap_or(fresh);
                (column, Counter::new(advance(shard, timestamp, add.amount)).into_cell(timestamp))
            };
            Row { cells: adds.iter().map(cell).collect(), ..Row::default() }
        };

        let mut builder = MutationBuilder::new(self.table, self.key.clone());
        if !self.statics.is_empty() {
            builder.add_static(cells(&self.statics, static_row));
        }
        if let Some(key) = &self.clustering
            && !self.regular.is_empty()
        {
            builder.add_row(key.clone(), cells(&self.regular, row));
        }
        builder.finish()
    }
}

fn note<'a>(adds: impl IntoIterator<Item = &'a mut (ColumnId, Addition)>, deletion: Option<Deletion>) {
    for (_, add) in adds {
        add.deleted_at = add.deleted_at.max(deletion.map(|deletion| deletion.timestamp));
    }
}

fn note_row(adds: &mut [(ColumnId, Addition)], row: &EncodedRow) -> trefoil_model::Result<()> {
    let row = row.view()?;
    note(&mut *adds, row.deletion);
    for part in row.parts {
        if let Part::Cell(cell) = part? {
            note(adds.iter_mut().find(|(id, _)| *id == cell.column), cell.deletion());
        }
    }
    Ok(())
}

/// The youngest shard of `fresh`'s owner, unless a deletion removes it, or it lacks the birth that `fresh` has.
fn shard_to_continue(present: Option<&Cell>, fresh: Shard, deleted_at: Option<Timestamp>) -> Option<Shard> {
    let CellKind::Counter(counter) = &present?.kind else { return None };
    let youngest = counter.shards().iter().rfind(|shard| shard.owner() == fresh.owner())?;
    let is_outdated = youngest.born.is_none() && fresh.born.is_some();
    (!is_outdated && deleted_at.is_none_or(|deleted_at| youngest.survives(deleted_at))).then_some(*youngest)
}

/// The next version of a shard. A node's timestamps rise, and so does the clock that follows them.
fn advance(shard: Shard, timestamp: Timestamp, amount: i64) -> Shard {
    let clock = shard.born.map_or(shard.clock + 1, |born| timestamp.0.abs_diff(born.0));
    Shard { clock, value: shard.value.wrapping_add(amount), ..shard }
}
