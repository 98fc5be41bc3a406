//! The metadata log without Raft: one list of entries. Nodes apply them late, and serve only some of the states.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::topology::Duties;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, apply};
use trefoil_model::{AlterTable, ColumnDefinition, ColumnKind, Instant, Stamp, Type};

use super::event::{Event, Timer};
use super::node::{Node, Process};
use super::scheduler::Sim;
use super::schema::{COUNTERS, specs};
use super::shape::place_of;

/// How long metadata takes to reach a node at most, if nothing is wrong.
pub const FAULTLESS_LAG_US: u64 = 300_000;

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
    /// The places of the cluster's members.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.metadata.latest.ring().members().map(|node| place_of(node.id))
    }

    /// Commits an entry, unless it would change nothing. Only the driver's entries may be refused, as they can be late.
    pub fn propose(&mut self, entry: &Entry) {
        let epoch = self.metadata.latest.epoch();
        let next = match apply(&self.metadata.latest, Epoch { index: epoch.index + 1, ..epoch }, entry) {
            (next, Ok(Applied::Changed)) => next,
            (_, Err(refusal)) if !matches!(entry, Entry::Topology(_)) => panic!("{entry:?} is refused: {refusal:?}"),
            _ => return,
        };
        assert_eq!(ClusterState::decode(next.encode().into()).unwrap(), next, "a state survives its encoding");
        self.note(|| format!("committed {entry:?}, placements {:?}", next.ring().placements()));
        self.metadata.entries.push((next.epoch(), entry.encode().into()));
        let before = std::mem::replace(&mut self.metadata.latest, next);
        self.on_committed(&before, entry);
        self.note_moved_partitions(&before);
        if let Entry::Topology(change) = entry {
            self.aim_at(&before, change);
        }
        let longest_us = if self.shape.is_faultless() { FAULTLESS_LAG_US } else { 5_000_000 };
        for node in 0..self.shape.nodes() {
            let most = *self.random.pick(&[20_000, 20_000, longest_us]);
            let delay = self.delay(500, most);
            self.after(delay, Event::Learn { node });
        }
    }

    /// Adds a column to a table. Nodes that know it write to it, so their records reach replicas that do not.
    pub fn add_column(&mut self) {
        let id = self.shape.schema.tables[self.random.below(COUNTERS as u64) as usize].id;
        let table = self.metadata.latest.schema().table(id).unwrap();
        let column =
            ColumnDefinition { name: format!("c{}", table.version), ty: Type::Blob, kind: ColumnKind::Regular };
        let alter = AlterTable {
            keyspace: self.metadata.latest.schema().keyspace(table.keyspace).unwrap().name.clone(),
            name: table.name.clone(),
            add: vec![column],
            ..AlterTable::default()
        };
        self.count("columns added");
        self.propose(&Entry::from(alter));
    }
}

impl Node {
    /// Applies the entries that this node lacks, or only the first of them.
    pub fn learn(&mut self, sim: &mut Sim) {
        if self.process.is_none() {
            return;
        }
        if sim.now_us < self.deaf_until_us {
            return sim.at(self.deaf_until_us, Event::Learn { node: self.at });
        }
        let lacking = sim.metadata.entries.iter().filter(|(epoch, _)| *epoch > self.state.epoch());
        let is_stepping = sim.shape.is_moving && lacking.clone().count() > 1 && sim.random.one_in(2);
        let mut state = ClusterState::clone(&self.state);
        for (epoch, entry) in lacking.take(if is_stepping { 1 } else { usize::MAX }) {
            state = apply(&state, *epoch, &Entry::decode(entry.clone()).unwrap()).0;
        }
        assert!(is_stepping || state == sim.metadata.latest, "all nodes compute the same metadata");
        if let Err(error) = self.take_up(sim, &state).and_then(|()| self.archive_state(sim, &state)) {
            sim.note(|| format!("n{} cannot follow the metadata: {error}", self.at));
            return sim.after(500_000, Event::Learn { node: self.at });
        }
        self.state = Arc::new(state);
        sim.note(|| format!("n{} serves placements {:?}", self.at, self.state.ring().placements()));
        let longest_us = if sim.shape.is_faultless() { FAULTLESS_LAG_US / 10 } else { 1_000_000 };
        let delay = sim.delay(100, longest_us);
        self.timer(sim, delay, Timer::LetGo);
        if is_stepping {
            let delay = sim.delay(100, longest_us);
            sim.after(delay, Event::Learn { node: self.at });
        }
    }

    /// Prepares the store and the exchange for a state.
    fn take_up(&mut self, sim: &mut Sim, state: &ClusterState) -> trefoil_model::Result<()> {
        let (own, at, time, before) = (self.id(), self.at, Stamp(self.wall_us(sim)), self.state.clone());
        let Process { store, exchange, .. } = self.running();
        store.purge_rules().set_purge_rules(|table| state.purge_rule(table));
        store.table_lifecycle().set_tables(&specs(state))?;
        store.indexer().set_indexes(state.schema().tables());
        store.purge_rules().set_purge_rules(|table| state.purge_rule(table));
        let duties = Duties::of(state, own, &store.marks());
        duties.take_up(store, || &mut *exchange, Instant(sim.now_us), time)?;
        // A new placement version brings the exchange's set up to date.
        for (slice, set) in store.received() {
            if exchange.is_intact(slice) && before.ring().placement(slice.1) < state.ring().placement(slice.1) {
                sim.reported(at, slice, &set);
            }
        }
        (duties.lost() > 0).then(|| sim.count("moved vnodes lost by a rollback"));
        Ok(())
    }

    /// Gives up the vnodes that have moved away. After a plan, that ends the incarnation.
    pub fn let_go(&mut self, sim: &mut Sim) {
        let (own, state, wall_us) = (self.id(), self.state.clone(), self.wall_us(sim));
        let Process { store, watermarks, stamper, exchange, .. } = self.running();
        let mut is_done = Duties::of(&state, own, &store.marks()).let_go(store).is_ok();
        let marks = store.marks();
        watermarks.forget(|slice| marks.is_foreign(*slice));
        if is_done && state.topology().plan().is_none() && state.topology().ended_plan().is_some() {
            match stamper.next(Stamp::default(), || wall_us).map(|guard| guard.renew(|slice| marks.is_foreign(slice))) {
                Ok(renewed) => renewed.into_iter().for_each(|incarnation| exchange.renew(incarnation)),
                Err(_) => is_done = false,
            }
        }
        if !is_done {
            self.timer(sim, 500_000, Timer::LetGo);
        }
    }
}
