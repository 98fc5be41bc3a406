//! The tables whose partitions can be rewound.

use trefoil_model::{PurgeBy, Table, Type};

/// Fails for a table whose partitions cannot be replaced by a write with the present time as its timestamp.
pub fn check_rewindable(table: &Table) -> Result<(), &'static str> {
    if table.columns.iter().any(|column| column.ty == Type::Counter) {
        return Err("it has counters, which can only be incremented or deleted");
    }
    if table.options.purge_by == PurgeBy::DeletionTime {
        return Err("with purge_by = 'deletion_time' its timestamps need not be times");
    }
    Ok(())
}
