//! What must hold at the end of a run with conditional writes and logged batches:
//!
//! - Every partition can be read at SERIAL again, and its history is linearizable.
//! - All parts of a batch are applied exactly once, or none is. The answer to the client, if it knew, was true.
//! - Replicas are equal, and have purged all proposals and batch entries.

use std::collections::BTreeMap;

use trefoil_cluster::coordinator::{Consistency, read_repair};
use trefoil_model::{Direction, Fragment, InternalTable, ReadCommand, Slice, TableId, Target, TokenRange, Vnode};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::Access;

use super::PARTITIONS;
use super::calls::{Request, is_local};
use super::tables::{self, BATCHES, TABLES};
use crate::cluster::Cluster;
use crate::linearizability::{self, Row};
use crate::scheduler::EPOCH_US;

impl Cluster {
    /// Starts a last read of each partition, unless that was done before. Returns whether it did.
    pub fn start_last_reads(&mut self) -> bool {
        if self.sim.serial.last_reads.is_some() {
            return false;
        }
        if self.sim.shape.awaits_purge {
            self.check_purged();
        }
        let mut calls = Vec::new();
        for partition in 0..PARTITIONS {
            let is_member = |node: &usize| self.sim.members().any(|member| member == *node);
            let Some(node) = self.coordinators(is_local(partition)).into_iter().find(is_member) else { continue };
            calls.push(self.nodes[node].call(&mut self.sim, Request::Read(partition), Consistency::Quorum));
        }
        self.sim.serial.last_reads = Some(calls);
        true
    }

    pub fn inspect_serial(&mut self) {
        let checked = self
            .check_histories()
            .and_then(|()| self.check_batches())
            .and_then(|()| (0..BATCHES).try_for_each(|table| self.rows(table).map(|_| ())));
        checked.unwrap_or_else(|fault| self.sim.fail(fault));
    }

    pub(super) fn check_histories(&mut self) -> Result<(), String> {
        for partition in 0..PARTITIONS {
            let history = self.sim.serial.calls.history(partition);
            linearizability::check(&history).map_err(|fault| format!("partition {partition}: {fault}"))?;
            self.sim.count("histories");
            *self.sim.tally.entry("operations in histories").or_default() += history.len() as u64;
        }
        let mut last = self.sim.serial.last_reads.iter().flatten().map(|number| &self.sim.serial.calls.all[*number]);
        last.find(|call| call.result().is_none()).map_or(Ok(()), |call| Err(format!("a last read failed: {call:?}")))
    }

    pub(super) fn check_batches(&mut self) -> Result<(), String> {
        let mut applied: BTreeMap<u64, Vec<(usize, u8)>> = BTreeMap::new();
        for table in BATCHES..TABLES.len() {
            for (partition, row) in self.rows(table)? {
                let [number] = row.list[..] else { return Err(format!("a part of a batch has left {row:?}")) };
                applied.entry(number).or_default().push((table, partition));
            }
        }
        let mut finished = 0;
        for (number, call) in (0..).zip(&self.sim.serial.calls.all) {
            let Request::Batch(parts) = &call.request else { continue };
            let found = applied.remove(&number).unwrap_or_default();
            let is_whole = parts.iter().all(|part| found.contains(part));
            let is_right = match call.result() {
                Some(_) => is_whole,
                None => found.is_empty() || (is_whole && call.is_unknown()),
            };
            if !is_right {
                return Err(format!("of batch {number}, the parts {found:?} are applied: {call:?}"));
            }
            finished += usize::from(is_whole && call.is_unknown());
        }
        (0..finished).for_each(|_| self.sim.count("unknown batches finished"));
        Ok(())
    }

    /// The visible rows of a table with their partitions. Fails if its replicas differ.
    pub(super) fn rows(&mut self, table: usize) -> Result<Vec<(u8, Row)>, String> {
        let (id, now_s) = (tables::id(self.sim.metadata.latest(), table), self.now_s());
        let (mut rows, mut partition) = (Vec::new(), 0);
        for vnode in (0..self.sim.shape.schema.bits.count()).map(Vnode) {
            for fragment in self.compare_replicas(id, vnode, now_s)? {
                match fragment {
                    Fragment::Partition(header) => partition = header.key.bytes()[0],
                    Fragment::Row(_, row) => rows.push((partition, tables::values(&row.decode().unwrap(), now_s))),
                    Fragment::Change(..) => {}
                }
            }
        }
        rows.retain(|(_, row)| *row != Row::default());
        Ok(rows)
    }

    /// After a compaction, no node has a file of a hidden table.
    pub(super) fn check_purged(&mut self) {
        let now_s = self.now_s();
        self.sim.count("hidden tables purged");
        for node in self.nodes.iter().filter(|node| !node.is_retired) {
            let Some(process) = &node.process else { continue };
            process.store.flush(None).unwrap();
            self.sim.synced(node.at);
            // Only these compactions remove the data of vnodes that have moved away.
            while process.store.compactor().compact_next(now_s, &Unpaced).unwrap() {}
            for table in node.state.schema().stored_tables().filter(|table| table.id.is_internal()) {
                process.store.merger().compact_table(table.id, now_s, &Unpaced).unwrap();
                if process.store.live_files().iter().any(|(file, _)| file.table == table.id) {
                    self.sim.fail(format!("n{} has not purged {} of {:?}", node.at, table.name, table.keyspace));
                }
            }
        }
    }

    /// A stored proposal never loses its value, although its cell has expired.
    pub fn check_proposals(&mut self) {
        for at in 0..if self.sim.shape.is_serial { self.nodes.len() } else { 0 } {
            for row in self.proposals(at) {
                if row.cells.iter().any(|(_, cell)| cell.value_at(0).is_none()) {
                    self.sim.fail(format!("n{at} has a proposal without a value: {row:?}"));
                }
            }
        }
    }

    /// The proposals that a node stores, if it runs.
    pub(super) fn proposals(&self, at: usize) -> Vec<trefoil_model::Row> {
        let (node, mut rows) = (&self.nodes[at], Vec::new());
        let Some(process) = &node.process else { return rows };
        for keyspace in node.state.schema().keyspaces() {
            let command = ReadCommand {
                table: TableId::internal(keyspace.id, InternalTable::Proposals),
                target: Target::Scan(TokenRange::ALL),
                slices: vec![Slice::all()],
                direction: Direction::Forward,
                after: None,
                now_s: 0,
                limit_rows: u32::MAX,
                limit_bytes: u32::MAX,
            };
            let Ok(page) = process.store.read(&command, Access::Disk) else { continue };
            for fragment in read_repair::decode(&page, &command).unwrap() {
                if let Fragment::Row(_, row) = fragment {
                    rows.push(row.decode().unwrap());
                }
            }
        }
        rows
    }

    fn now_s(&self) -> i64 {
        (EPOCH_US + self.sim.now_us as i64) / 1_000_000
    }
}
