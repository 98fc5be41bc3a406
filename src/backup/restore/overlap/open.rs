//! Finds the logged batches and conditional writes from before the announcement of an undo that are not complete. They
//! could be completed after the comparison, and be overridden by old rows or mixed with them.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_cluster::requests::{archived_parts, unsettled_write};
use trefoil_meta::metadata::{ClusterState, UndoNotice, VALUE_COLUMN};
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::mutation::{MutationParts, decode_mutation};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{
    Cell, Direction, Fragment, InternalTable, KeyspaceId, PageEnd, PartitionKey, ReadCommand, Result, Slice, Stamp,
    TableId, Target, Vnode,
};
use trefoil_storage::store::{Access, Store};
use uuid::Uuid;

use super::LiveBatch;

/// The bytes of one page of a scan.
const PAGE_BYTES: u32 = 1 << 20;

/// Searches one replica. All methods block on the disk.
pub struct OpenWrites<'a> {
    /// The replica's store.
    pub store: &'a Store,
    /// Metadata that includes the announcement.
    pub state: &'a ClusterState,
    /// The ID of the undo.
    pub undo: Uuid,
    /// Later proposals were made under the announcement.
    pub through: Stamp,
}

impl OpenWrites<'_> {
    /// The partitions that the open writes in one vnode would change. A batch may be stored in any keyspace.
    pub fn find(
        &self,
        (keyspace, vnode): (KeyspaceId, Vnode),
        reconciled: Stamp,
    ) -> Result<BTreeSet<(TableId, PartitionKey)>> {
        let mut found = BTreeSet::new();
        self.scan(TableId::internal(keyspace, InternalTable::Batches), vnode, &mut |cell| {
            for part in cell.value_at(0).cloned().map(archived_parts).transpose()?.unwrap_or_default() {
                if self.may_be_overridden(part.mutation())? {
                    let mutation = decode_mutation(part.mutation().clone())?;
                    found.insert((mutation.table, mutation.key));
                }
            }
            Ok(())
        })?;

        self.scan(TableId::internal(keyspace, InternalTable::Proposals), vnode, &mut |cell| {
            let Some((stamp, bytes)) = unsettled_write(cell, reconciled)? else { return Ok(()) };
            let mutation = decode_mutation(bytes)?;
            if stamp <= self.through && self.is_open_proposal(&mutation, stamp)? {
                found.insert((mutation.table, mutation.key));
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn notice(&self, table: TableId) -> Option<&UndoNotice> {
        UndoNotice::in_force(self.state, table).filter(|notice| notice.undo == self.undo)
    }

    fn may_be_overridden(&self, mutation: &Bytes) -> Result<bool> {
        let view = MutationView::new(mutation)?;
        let old = self.notice(view.table).and_then(|notice| notice.old.of(view.token()));
        Ok(view.oldest()?.is_some_and(|oldest| Some(oldest) <= old) || (old.is_some() && view.has_removal_mark()?))
    }

    /// A proposal stays stored after its commit, so only the rows show whether it is open.
    fn is_open_proposal(&self, mutation: &MutationParts, stamp: Stamp) -> Result<bool> {
        let Some(notice) = self.notice(mutation.table) else { return Ok(false) };
        let is_below_old = Some(stamp.timestamp()) <= notice.old.of(mutation.key.token());
        if !is_below_old && notice.old_through.is_none() {
            return Ok(false);
        }
        if is_below_old && !mutation.ranges.is_empty() {
            return Ok(true);
        }

        let command = ReadCommand {
            slices: mutation.rows.iter().map(|(key, _)| Slice::one(key)).collect(),
            limit_rows: if mutation.rows.is_empty() { 1 } else { u32::MAX },
            limit_bytes: u32::MAX,
            ..command(mutation.table, Target::Partition(mutation.key.clone()))
        };
        let mut stored = LiveBatch::default();
        stored.add(fragments(self.store.read(&command, Access::Disk)?.entries)?);
        Ok(!stored.partitions.remove(&mutation.key).unwrap_or_default().includes(mutation)?)
    }

    /// Visits the value of each row of an internal table.
    fn scan(&self, table: TableId, vnode: Vnode, visit: &mut dyn FnMut(&Cell) -> Result<()>) -> Result<()> {
        if !self.store.has_rows(table) {
            return Ok(());
        }

        let mut command = command(table, Target::Scan(self.state.ring().vnode_bits().range(vnode)));
        loop {
            let page = self.store.read(&command, Access::Disk)?;
            for fragment in fragments(page.entries)? {
                if let Fragment::Row(_, row) = fragment
                    && let Some(cell) = row.decode()?.cell(VALUE_COLUMN)
                {
                    visit(cell)?;
                }
            }
            let PageEnd::At(position) = page.end else { return Ok(()) };
            command.after = Some(position);
        }
    }
}

/// A read command at time 0, so that no cell has expired.
fn command(table: TableId, target: Target) -> ReadCommand {
    ReadCommand {
        table,
        target,
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: u32::MAX,
        limit_bytes: PAGE_BYTES,
    }
}

fn fragments(entries: Bytes) -> Result<Vec<Fragment<EncodedRow>>> {
    let mut reader = Reader::new("open writes", entries);
    let mut fragments = Vec::new();
    while reader.remaining() > 0 {
        fragments.push(read_entry(&mut reader, Trust::Trusted)?);
    }
    Ok(fragments)
}
