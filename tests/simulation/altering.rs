//! ALTER TABLE of `lateness`, `timestamps` and `purge_by`, in a third of the seeds with backdated writes. A change
//! falls into a burst of late writes, while one node may miss the metadata.
//!
//! The history finds the rows that come back, and the audits those on which replicas differ. Both need a coincidence, so
//! the premise of purging is also checked directly: no mutation above a purge watermark lies below that watermark's
//! horizon, unless it is backdated.

use std::collections::BTreeMap;

use trefoil_meta::metadata::Entry;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{AlterTable, OptionChanges, PurgeBy, Stamp, TableId, Timestamp, Timestamps, Vnode};

use super::backdated::is_backdating;
use super::node::Node;
use super::scheduler::Sim;
use super::schema::COUNTERS;
use super::shape::{is_archiving, is_serial};

/// The values that a lateness is changed to, in seconds. No table begins with more than the last.
const LATENESS_S: [u32; 3] = [3, 8, 30];

pub fn is_altering(seed: u64) -> bool {
    is_backdating(seed) && seed.is_multiple_of(3) && !is_serial(seed) && !is_archiving(seed)
}

pub struct Altering {
    /// Only this table changes its `purge_by`. It becomes bounded and keeps its lateness, because purging by deletion
    /// time promises nothing about backdated writes.
    timely: usize,
    /// The HLC timestamp and the oldest timestamp of the mutations that were not backdated and are not reconciled.
    ordinary: BTreeMap<(TableId, Vnode), Vec<(Stamp, Timestamp)>>,
    /// The highest horizon that any node has had, and the purge watermark that gave it.
    horizons: BTreeMap<(TableId, Vnode), (Timestamp, Stamp)>,
}

impl Sim {
    pub fn begin_altering(&mut self) {
        let timely = self.random.below(COUNTERS as u64 + 1) as usize;
        self.altering = Some(Altering { timely, ordinary: BTreeMap::new(), horizons: BTreeMap::new() });
        for table in &mut self.shape.schema.tables {
            table.lateness_us = i64::from(LATENESS_S[2]) * 1_000_000;
        }
    }

    /// Changes one option of a table.
    pub fn alter(&mut self, table: usize) {
        let Some(Altering { timely, .. }) = self.altering else { return };
        let latest = self.metadata.latest();
        let known = latest.schema().table(self.shape.schema.tables[table].id).unwrap().clone();
        let keyspace = latest.schema().keyspace(known.keyspace).unwrap().name.clone();
        let options = &known.options;
        let mut set = OptionChanges::default();
        if table == timely {
            let is_by_timestamp = options.purge_by == PurgeBy::Timestamp;
            set.purge_by = Some(if is_by_timestamp { PurgeBy::DeletionTime } else { PurgeBy::Timestamp });
            set.timestamps = Some(Timestamps::Bounded);
            self.count("purge_by altered");
        } else if self.random.one_in(4) {
            let is_bounded = options.timestamps == Timestamps::Bounded;
            set.timestamps = Some(if is_bounded { Timestamps::Any } else { Timestamps::Bounded });
            self.count("timestamps altered");
        } else {
            let others: Vec<u32> = LATENESS_S.into_iter().filter(|other| *other != options.lateness_s).collect();
            let lateness_s = *self.random.pick(&others);
            set.lateness_s = Some(lateness_s);
            self.count(if lateness_s > options.lateness_s { "lateness raised" } else { "lateness lowered" });
        }
        self.propose(&Entry::from(AlterTable { keyspace, name: known.name.clone(), set, ..AlterTable::default() }));
    }

    /// A coordinator has given an ID to a mutation that it does not take for backdated.
    pub fn audit_ordinary(&mut self, record: &CheckedRecord) {
        let (key, stamp) = ((record.table(), self.shape.schema.bits.vnode(record.token())), record.stamp());
        // A node that was declared down may still run by old metadata, but nobody accepts its mutations.
        let (_, name) = record.name(self.shape.schema.bits).unwrap();
        let is_member = self.metadata.latest().ring().is_member(name.origin);
        let Some(altering) = self.altering.as_mut().filter(|_| is_member) else { return };
        let Some(oldest) = record.mutation().unwrap().oldest().unwrap() else { return };
        altering.ordinary.entry(key).or_default().push((stamp, oldest));
        if let Some((horizon, watermark)) = altering.horizons.get(&key).copied()
            && stamp > watermark
            && oldest < horizon
        {
            self.fail(format!("{key:?} admits {oldest:?} at {stamp:?}, and may have purged below {horizon:?}"));
        }
    }

    /// A node may purge below `horizon`, by the purge watermark `watermark`.
    fn audit_horizon(&mut self, node: usize, key: (TableId, Vnode), horizon: Timestamp, watermark: Stamp) {
        let Some(altering) = &mut self.altering else { return };
        let highest = altering.horizons.entry(key).or_insert((horizon, watermark));
        *highest = (horizon, watermark).max(*highest);
        let open = altering.ordinary.entry(key).or_default();
        open.retain(|(stamp, _)| *stamp > watermark);
        if let Some(late) = open.iter().find(|(_, oldest)| *oldest < horizon).copied() {
            self.fail(format!("n{node} purges {key:?} below {horizon:?}, but {late:?} may still be on its way"));
        }
    }
}

impl Node {
    /// Confirms the changes that this node has applied, and checks its horizons.
    pub fn follow_purge_rules(&mut self, sim: &mut Sim) {
        let (own, wall) = (self.id(), Stamp(self.wall_us(sim)));
        let Some(process) = self.process.as_mut().filter(|_| sim.altering.is_some()) else { return };
        let (now, closed) = (wall.max(process.stamper.seen()), process.exchange.published());
        if let Some(entry) = process.confirmation.due(own, &self.state, now, closed) {
            sim.count("purge rules confirmed");
            sim.propose(&entry);
        }
        for table in self.state.schema().tables() {
            for vnode in self.state.ring().vnodes() {
                let watermark = process.exchange.purged((table.keyspace, vnode));
                if watermark > self.state.purge_gate(table.id) {
                    let horizon = Timestamp(watermark.0 - i64::from(table.options.lateness_s) * 1_000_000);
                    sim.audit_horizon(self.at, (table.id, vnode), horizon, watermark);
                }
            }
        }
    }
}
