//! The two internal tables that every keyspace has, and the change logs of its tables.
//!
//! They are derived from the keyspace and never stored in the metadata. Their rows are replicated, moved and rebuilt
//! like any others, but they have no name that a statement could use. Snapshots omit them, except that a backup has the
//! batches from level 3 on. A row lies in the vnode of the user's partition, so both have the same replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::cold::CollectMap;
use trefoil_model::{
    Column, ColumnId, ColumnKind, InternalTable, KeyspaceId, Order, Table, TableId, TableOptions, Type, change_log,
};

use super::{KnownTable, Schema};
use crate::metadata::Level;
use crate::metadata::change_streams::ChangeStreams;

/// The lateness of both tables, in seconds. It must exceed the commit window of a proposal.
const LATENESS_S: u32 = 120;

/// The only regular column of both tables.
pub const VALUE_COLUMN: ColumnId = ColumnId(4);

impl Schema {
    /// The tables that a replica stores: the internal tables, then the user tables by ascending ID.
    ///
    /// Never audit the internal ones: healing drops the values of expired cells, and so of proposals.
    pub fn stored_tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.internal.values().map(|known| &known.table).chain(self.tables())
    }

    pub(super) fn known_table(&self, id: TableId) -> Option<&KnownTable> {
        self.tables.get(&id).or_else(|| self.internal.get(&id))
    }

    pub(in crate::metadata) fn derive_internal_tables(
        &self,
        level: Level,
        change_streams: &ChangeStreams,
    ) -> BTreeMap<TableId, KnownTable> {
        let keyspaces = self.keyspaces.keys().filter(|_| level >= Level::TWO);
        let tables =
            keyspaces.flat_map(|id| [InternalTable::Proposals, InternalTable::Batches].map(|it| table(*id, it)));
        let logs = change_streams.iter().filter_map(|(id, it)| Some(change_log::table(it.log(), self.table(id)?)));

        let known = |table: Table| {
            let next_column = table.columns.iter().map(|column| column.id.0).max().unwrap_or(0) + 1;
            (table.id, KnownTable { table: Arc::new(table), next_column })
        };
        tables.chain(logs).map(known).collect_map()
    }
}

fn table(keyspace: KeyspaceId, kind: InternalTable) -> Table {
    let (name, first, second) = match kind {
        InternalTable::Proposals => ("$proposals", "table_id", "placement"),
        InternalTable::Batches => ("$batches", "batch_id", "logged_at"),
    };

    let column = |id, name: &str, ty, kind| Column { id: ColumnId(id), name: name.to_owned(), ty, kind };
    Table {
        id: TableId::internal(keyspace, kind),
        keyspace,
        name: name.to_owned(),
        version: 1,
        columns: vec![
            column(1, "key", Type::Blob, ColumnKind::PartitionKey),
            column(2, first, Type::Blob, ColumnKind::Clustering(Order::Ascending)),
            column(3, second, Type::BigInt, ColumnKind::Clustering(Order::Descending)),
            column(VALUE_COLUMN.0, "value", Type::Blob, ColumnKind::Regular),
        ],
        options: TableOptions { lateness_s: LATENESS_S, ..TableOptions::default() },
    }
}
