//! The metadata log without Raft: one list of entries. Every node applies each of them, some nodes late.

use std::sync::Arc;

use bytes::Bytes;
use trefoil::metadata::{Applied, ClusterState, Entry, Epoch, apply};
use trefoil::model::{AlterTable, ColumnDefinition, ColumnKind, Instant, Type};

use super::event::Event;
use super::node::Node;
use super::scheduler::Sim;
use super::schema::{COUNTERS, specs};

/// The committed entries.
pub struct MetadataLog {
    /// The encoded entries by index, after those that every node starts with.
    entries: Vec<(Epoch, Bytes)>,
    latest: ClusterState,
}

impl MetadataLog {
    pub fn new(first: &ClusterState) -> MetadataLog {
        MetadataLog { entries: Vec::new(), latest: first.clone() }
    }

    pub fn latest(&self) -> &ClusterState {
        &self.latest
    }
}

/// The state after one more entry, and whether the entry changed anything.
pub fn applied(state: &ClusterState, entry: &Entry) -> (ClusterState, Applied) {
    let (next, verdict) = apply(state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, entry);
    (next, verdict.unwrap())
}

impl Sim {
    /// Commits an entry, unless it would change nothing.
    pub fn propose(&mut self, entry: &Entry) {
        let (next, Applied::Changed) = applied(&self.metadata.latest, entry) else { return };
        self.note(|| format!("committed {entry:?}"));
        self.metadata.entries.push((next.epoch(), entry.encode().into()));
        self.metadata.latest = next;
        for node in 0..self.shape.nodes() {
            let most = *self.random.pick(&[20_000, 20_000, 5_000_000]);
            let delay = self.delay(500, most);
            self.after(delay, Event::Learn { node });
        }
    }

    /// Adds a column to a table. Nodes that know it write to it, so their records reach replicas that do not.
    pub fn add_column(&mut self) {
        let id = self.shape.schema.tables[self.random.below(COUNTERS as u64) as usize].id;
        let table = self.metadata.latest.table(id).unwrap();
        let column =
            ColumnDefinition { name: format!("c{}", table.version), ty: Type::Blob, kind: ColumnKind::Regular };
        let alter = AlterTable {
            keyspace: self.metadata.latest.keyspace(table.keyspace).unwrap().name.clone(),
            name: table.name.clone(),
            add: vec![column],
            ..AlterTable::default()
        };
        self.count("columns added");
        self.propose(&Entry::AlterTable(alter));
    }
}

impl Node {
    /// Applies the entries that this node lacks.
    pub fn learn(&mut self, sim: &mut Sim) {
        let Some(process) = &mut self.process else { return };
        if sim.now_us < self.deaf_until_us {
            return sim.at(self.deaf_until_us, Event::Learn { node: self.at });
        }
        let mut state = ClusterState::clone(&self.state);
        for (epoch, entry) in sim.metadata.entries.iter().filter(|(epoch, _)| *epoch > self.state.epoch()) {
            state = apply(&state, *epoch, &Entry::decode(entry.clone()).unwrap()).0;
        }
        assert_eq!(state, sim.metadata.latest, "all nodes compute the same metadata");
        if process.store.set_tables(&specs(&state)).is_err() {
            return sim.after(500_000, Event::Learn { node: self.at });
        }
        process.store.set_purge_gates(|table| state.purge_gate(table));
        self.state = Arc::new(state);
        for slice in sim.shape.slices() {
            let replicas = sim.shape.replicas_of(slice);
            if replicas.contains(&super::shape::node_id(self.at)) {
                process.exchange.place(slice, self.state.ring().placement(slice.1), &replicas, Instant(sim.now_us));
            }
        }
    }
}
