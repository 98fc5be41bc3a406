//! Looks into the replicas to check each step of the argument for backdated writes (docs/replication.md). Clients would
//! see most faults in these steps only after a rare coincidence, because read repair and merges hide them.

use std::collections::BTreeMap;

use trefoil_cluster::coordinator::{ReadAnswer, read_repair};
use trefoil_cluster::repair::MergeTask;
use trefoil_meta::metadata::{ClusterState, ReplicasMerged};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Direction, MutationId, PageEnd, ReadCommand, Slice, Target, Vnode};
use trefoil_storage::received;
use trefoil_storage::store::Access;

use super::cluster::Cluster;
use super::event::Event;
use super::history::newest_by_row;
use super::host::Reader;
use super::node::Node;
use super::scheduler::Sim;
use super::schema::COUNTERS;

/// From one check of the replicas' agreement to the next.
const AUDIT_US: u64 = 10_000_000;

/// By partition and row: the greatest timestamp that a replica has, and the write that it shows.
pub type Held = BTreeMap<(u8, u8), (i64, Option<u64>)>;

/// The suspension count under which each backdated mutation got its ID.
pub type Suspensions = BTreeMap<(received::Slice, MutationId), u32>;

/// A check that needs all nodes.
#[derive(Debug)]
pub enum Audit {
    Agreement,
    /// The copying of this merge has ended.
    Copied(Box<MergeTask>),
    /// This entry has taken effect.
    Merged(ReplicasMerged),
    /// A slice has entered Joint.
    Joint(received::Slice),
    /// The move of a slice has ended.
    Moved(received::Slice),
    /// A read during a suspension has seen these timestamps, by partition and row, and claims them for `replicas`.
    Answered {
        table: usize,
        vnode: Vnode,
        seen: Vec<((u8, u8), i64)>,
        replicas: usize,
    },
}

impl Sim {
    /// A node with the metadata `state` has given a mutation its ID. If it is backdated, a suspension must cover it.
    pub fn audit_stamped(&mut self, state: &ClusterState, record: &CheckedRecord) {
        let (latest, table) = (self.metadata.latest(), record.table());
        // The commit of a conditional write keeps its timestamp, however late it comes.
        if self.shape.schema.table_of(table).is_none() {
            return;
        }
        if is_ordinary(state, record) {
            return self.audit_ordinary(record);
        }
        let is_covered =
            latest.suspensions().suspended(table).is_some_and(|suspended| record.stamp() <= suspended.until);
        let (name, count) =
            (record.name(self.shape.schema.bits).unwrap(), latest.suspensions().suspension_count(table));
        self.suspensions.insert(name, count);
        if !is_covered {
            self.fail(format!("{name:?} is older than its table's lateness, and no suspension covers it"));
        }
    }

    /// A node logs a record. If that is backdated, also by the node's own lateness, the node must know its suspension.
    pub fn audit_logged(&mut self, node: usize, state: &ClusterState, record: &CheckedRecord) {
        let Some(name) = record.name(self.shape.schema.bits) else { return };
        if self
            .suspensions
            .get(&name)
            .is_some_and(|count| *count > state.suspensions().suspension_count(record.table()))
            && !is_ordinary(state, record)
        {
            self.fail(format!("n{node} logs backdated {name:?}, and may still purge"));
        }
    }

    /// A command was answered. If its whole read lay within a suspension, the tombstones that it saw must stay.
    pub fn audit_answer(&mut self, reader: &Reader, command: &ReadCommand, answer: &ReadAnswer) {
        let (latest, schema) = (self.metadata.latest(), &self.shape.schema);
        let (Target::Partition(key), Direction::Forward, []) =
            (&command.target, command.direction, &command.slices[..])
        else {
            return;
        };
        let suspension =
            latest.suspensions().suspended(command.table).map(|_| latest.suspensions().suspension_count(command.table));
        if suspension.is_none() || suspension != reader.suspension || command.after.is_some() {
            return;
        }
        if answer.end == PageEnd::Complete {
            let (table, vnode) = (schema.table_of(command.table).unwrap(), schema.bits.vnode(key.token()));
            let seen = newest_by_row(schema, &answer.fragments);
            let replicas = self.history.still_on(reader.demand, table, key.bytes()[0], reader.began_us);
            self.after(0, Event::Audit(Audit::Answered { table, vnode, seen, replicas }));
        }
    }
}

impl Cluster {
    pub fn audit(&mut self, audit: Audit) {
        match audit {
            Audit::Agreement => self.audit_agreement(),
            Audit::Copied(task) => self.note_clock_bounds(&task),
            Audit::Joint(slice) => self.note_unmerged(slice),
            Audit::Moved(slice) => self.audit_moved(slice),
            Audit::Merged(merged) => merged.vnodes.iter().for_each(|vnode| self.audit_merged(&merged, *vnode)),
            Audit::Answered { table, vnode, seen, replicas } => {
                let (held, copies) = (
                    self.held(table, vnode),
                    self.sim.holders((self.sim.shape.schema.tables[table].keyspace, vnode)).len(),
                );
                for (place, timestamp) in seen {
                    let lacking = held.iter().filter(|(_, held)| lacks(held, place, timestamp)).count();
                    if copies - lacking < replicas {
                        let read = format!("a read of {replicas} replicas has seen {timestamp}");
                        self.sim.fail(format!("table {table} {place:?}: {read}, and {lacking} of {copies} lack it"));
                    }
                }
            }
        }
    }

    /// After a merge, every replica has all old data and tombstones that any has.
    fn audit_merged(&mut self, merged: &ReplicasMerged, vnode: Vnode) {
        let Some(table) = self.sim.shape.schema.table_of(merged.table) else { return };
        let (held, old_us) =
            (self.held(table, vnode), merged.until.0 - self.sim.shape.schema.tables[table].lateness_us);
        for (place, (newest, _)) in held.iter().flat_map(|(_, held)| held).filter(|(_, (newest, _))| *newest < old_us) {
            if let Some((node, _)) = held.iter().find(|(_, other)| lacks(other, *place, *newest)) {
                self.sim.fail(format!("table {table} {place:?} counts as merged, but n{node} lacks {newest}"));
            }
        }
    }

    /// What the intact replicas of a vnode have, by node.
    pub fn held(&self, table: usize, vnode: Vnode) -> Vec<(usize, Held)> {
        self.nodes.iter().filter_map(|node| Some((node.at, node.held(&self.sim, table, vnode)?))).collect()
    }

    /// While a table's purging is not suspended, its replicas agree on every backdated write.
    fn audit_agreement(&mut self) {
        self.sim.after(AUDIT_US, Event::Audit(Audit::Agreement));
        for table in 0..COUNTERS {
            if self.sim.metadata.latest().suspensions().suspended(self.sim.shape.schema.tables[table].id).is_none() {
                (0..self.sim.shape.schema.bits.count()).for_each(|vnode| self.audit_vnode(table, Vnode(vnode)));
            }
        }
    }

    fn audit_vnode(&mut self, table: usize, vnode: Vnode) {
        let (sim, of) = (&self.sim, &self.sim.shape.schema.tables[table]);
        let held = self.held(table, vnode);
        // Anything newer may still be on its way.
        let settled_us = sim.reconciled((of.keyspace, vnode)).0 - of.lateness_us;
        let shown = held.iter().flat_map(|(node, held)| held.iter().map(move |(place, (_, id))| (*node, *place, *id)));
        let mut backdated = shown.filter_map(|(node, place, id)| Some((node, place, id?)));
        let fault = backdated.find_map(|(node, place, id)| {
            let differs = |(_, other): &&(usize, Held)| {
                other.get(&place).is_none_or(|(newest, shown)| *shown != Some(id) && *newest < settled_us)
            };
            let (other, has) = held.iter().find(differs).filter(|_| sim.history.is_lasting_backdated(id))?;
            let has = has.get(&place);
            Some(format!("table {table} {place:?}: n{node} shows backdated write {id}, but n{other} has {has:?}"))
        });
        if let Some(fault) = fault {
            self.sim.fail(fault);
        }
    }
}

impl Node {
    /// What this node has of each vnode of a table.
    pub fn held_of_table(&self, sim: &Sim, table: usize) -> Vec<Option<Held>> {
        (0..sim.shape.schema.bits.count()).map(|vnode| self.held(sim, table, Vnode(vnode))).collect()
    }

    /// A node that knows of a suspension has compacted the table: it must still have all that it had.
    pub fn check_nothing_purged(&self, sim: &mut Sim, table: usize, before: &[Option<Held>]) {
        for (before, after) in before.iter().zip(self.held_of_table(sim, table)) {
            let (Some(before), Some(after)) = (before, after) else { continue };
            if let Some(gone) = before.iter().find(|(place, (newest, _))| lacks(&after, **place, *newest)) {
                sim.fail(format!("n{} has purged {gone:?} of table {table} during a suspension", self.at));
            }
        }
    }

    /// What this node has of a vnode, if it is an intact replica.
    fn held(&self, sim: &Sim, table: usize, vnode: Vnode) -> Option<Held> {
        let (slice, process) = ((sim.shape.schema.tables[table].keyspace, vnode), self.process.as_ref()?);
        let is_intact = sim.damaged != Some(self.at) && process.exchange.may_answer(slice);
        (is_intact && sim.holders(slice).contains(&self.id())).then(|| self.stored(sim, table, vnode))?
    }

    /// What this node's store has of a vnode, if it can be read.
    pub fn stored(&self, sim: &Sim, table: usize, vnode: Vnode) -> Option<Held> {
        let (schema, process) = (&sim.shape.schema, self.process.as_ref()?);
        let command = ReadCommand {
            table: schema.tables[table].id,
            target: Target::Scan(schema.bits.range(vnode)),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        let fragments = read_repair::decode(&process.store.read(&command, Access::Disk).ok()?, &command).ok()?;
        let mut held: Held =
            newest_by_row(schema, &fragments).into_iter().map(|(place, newest)| (place, (newest, None))).collect();
        for (partition, row, id) in schema.shown(&fragments, 0) {
            held.get_mut(&(partition, row))?.1 = Some(id);
        }
        Some(held)
    }
}

/// Whether a record is within its table's lateness, as far as `state` knows.
fn is_ordinary(state: &ClusterState, record: &CheckedRecord) -> bool {
    let lateness_s = state.lateness_at(state.schema().table(record.table()).unwrap(), record.stamp());
    record.may_be_named_at(record.stamp(), lateness_s).unwrap()
}

pub fn lacks(held: &Held, place: (u8, u8), timestamp: i64) -> bool {
    held.get(&place).is_none_or(|(newest, _)| *newest < timestamp)
}
