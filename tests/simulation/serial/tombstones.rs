//! Compacts the tables of conditional writes, and checks that no tombstone is purged while a replica still needs it.
//!
//! A history shows that fault only if the replica is read before it has caught up, which is rare.

use trefoil_cluster::coordinator::read_repair;
use trefoil_model::{Direction, Fragment, ReadCommand, Row, Slice, Target, Timestamp};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::Access;

use super::calls::table_of;
use super::{PARTITIONS, tables};
use crate::cluster::Cluster;
use crate::node::Node;
use crate::shape::place_of;

impl Node {
    /// The row of a partition with its tombstones, or an empty one. `None` if the node cannot read it now.
    pub(super) fn stored_row(&self, partition: u8) -> Option<Row> {
        let command = ReadCommand {
            table: tables::id(&self.state, table_of(partition)),
            target: Target::Partition(tables::key(partition)),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        let page = self.process.as_ref()?.store.read(&command, Access::Disk).ok()?;
        let row = read_repair::decode(&page, &command).unwrap().into_iter().find_map(|fragment| match fragment {
            Fragment::Row(_, row) => Some(row.decode().unwrap()),
            _ => None,
        });
        Some(row.unwrap_or_default())
    }
}

impl Cluster {
    pub(super) fn purge_deletions(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let deletion = |partition| Some((partition, node.stored_row(partition)?.deletion?));
        let deletions: Vec<_> = (0..PARTITIONS).filter_map(deletion).collect();

        let now_s = node.wall_us(&self.sim) / 1_000_000;
        let Some(store) = node.process.as_ref().map(|process| &process.store) else { return };
        let compact = |table| store.merger().compact_table(tables::id(&node.state, table), now_s, &Unpaced);
        let outcome = store.flush(None).and_then(|()| {
            self.sim.synced(at);
            (0..tables::BATCHES).try_for_each(compact)
        });
        node.on_background(&mut self.sim, "compaction", outcome);

        for (partition, deletion) in deletions {
            // Proposals hold these back for longer than most runs last, so a purge is rare unless it is wrong.
            self.sim.count("conditional deletions compacted");
            if self.nodes[at].stored_row(partition).is_some_and(|row| row.deletion.is_none()) {
                self.check_deleted_everywhere(partition, deletion.timestamp);
            }
        }
    }

    fn check_deleted_everywhere(&mut self, partition: u8, deleted: Timestamp) {
        let keyspace = tables::view(&self.nodes[0], table_of(partition)).keyspace.id;
        let slice = (keyspace, self.sim.shape.schema.bits.vnode(tables::key(partition).token()));

        for holder in self.sim.holders(slice) {
            let Some(row) = self.nodes[place_of(holder)].stored_row(partition) else { continue };
            let is_intact = self.sim.oracle.is_intact(holder, slice) && self.sim.damaged != Some(place_of(holder));
            if is_intact && row.cells.iter().any(|(_, cell)| cell.timestamp <= deleted) {
                self.sim.fail(format!("{deleted:?} is purged in partition {partition}, but {holder} has {row:?}"));
            }
        }
    }
}
