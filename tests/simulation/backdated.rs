//! Backdated writes, in a quarter of the seeds (an eighth where the ring changes): the workload that provokes their races. `audit.rs` and
//! `merge_audit.rs` have the checks.
//!
//! ```text
//!   one replica purges ─► a burst of backdated writes and deletions ─► replicas purge again, at any moment
//!                         meanwhile one node may miss the metadata
//! ```
//!
//! They go to the *cold* partitions, which otherwise get only a rare deletion, so that a difference between replicas is
//! not overwritten at once. One table may never be read, so that read repair does not heal it either.

use trefoil_meta::metadata::Entry;
use trefoil_model::{Stamp, TableId};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::received::exchange::Exchange;

use super::audit::Audit;
use super::cluster::Cluster;
use super::event::{Event, Read, ReadTarget};
use super::faults::Fault;
use super::history::{Change, Kind};
use super::merge_audit::MergeAudit;
use super::node::Node;
use super::scheduler::{EPOCH_US, Sim};
use super::schema::{COUNTERS, PARTITIONS, ROWS};
use super::shape::is_moving;

/// How long a suspension lasts, in microseconds.
const LEASE_US: i64 = 4_000_000;

/// The longest time from the rows of a merge to the rollback that loses them, in microseconds.
const ROLLBACK_US_MAX: u64 = 500_000;

/// The partitions below this number are cold.
const COLD: u8 = 4;

const YEAR_US: i64 = 365 * 86_400 * 1_000_000;

/// Whether the tables of a seed take backdated writes.
pub fn is_backdating(seed: u64) -> bool {
    seed % if is_moving(seed) { 8 } else { 4 } == 3
}

#[derive(Default)]
pub struct Backdating {
    /// The table of the latest burst, and its end.
    table: usize,
    until_us: u64,
    /// No client reads this table. It may be one that no client reads anyway.
    unread: usize,
    pub audit: MergeAudit,
    /// When a node last held back purging for logged batches. No merge can start meanwhile.
    pub held_at_us: u64,
}

impl Sim {
    /// Moves a client's write to the hot partitions, or makes it one for the cold ones.
    pub fn backdate(&mut self, change: Change) -> Change {
        let now_us = EPOCH_US + self.now_us as i64;
        let cold = self.random.below(u64::from(COLD)) as u8;
        if self.now_us < self.backdating.until_us && !self.random.one_in(3) {
            let most_us = *self.random.pick(&[40_000_000, 200_000_000, 3 * YEAR_US]);
            let timestamp_us = Some(now_us - self.random.between(3_000_000, most_us));
            return Change { table: self.backdating.table, partition: cold, timestamp_us, ..change };
        }
        // Well within the lateness, or purging would never resume.
        let timestamp_us = change.timestamp_us.map(|timestamp_us| timestamp_us.max(now_us - 500_000));
        match self.random.below(40) {
            0 => Change { partition: cold, kind: Kind::DeletePartition, rows: 0..ROWS, timestamp_us, ..change },
            1 => Change { partition: cold, timestamp_us, ..change },
            _ => Change { partition: COLD + change.partition % (PARTITIONS - COLD), timestamp_us, ..change },
        }
    }

    /// Directs a client's read at a recent burst, and away from the table that nobody reads.
    pub fn aim_read(&mut self, mut read: Read) -> Read {
        if self.now_us < self.backdating.until_us + 10_000_000 && self.random.one_in(2) {
            read.table = self.backdating.table;
            read.target = ReadTarget::Partition(self.random.below(u64::from(COLD)) as u8);
        }
        if read.table == self.backdating.unread {
            read.table = (read.table + 1) % COUNTERS;
        }
        read
    }

    /// A coordinator has a backdated write.
    pub fn on_backdated(&mut self, table: TableId, stamp: Stamp) {
        let latest = self.metadata.latest();
        let Some(entry) = latest.suspensions().suspension_needed(table, stamp, LEASE_US) else { return };
        let what = if latest.suspensions().suspended(table).is_some() { "suspensions extended" } else { "suspensions" };
        self.count(what);
        self.propose(&entry);
    }

    /// A merge gives rows to `node`. Its disk may be rolled back to before them, so soon that the handshake misses it.
    pub fn aim_rollback(&mut self, node: usize) {
        if self.shape.is_losing && self.now_us + ROLLBACK_US_MAX < self.shape.turmoil_us && self.random.one_in(2) {
            let after_us = self.delay(20_000, ROLLBACK_US_MAX);
            self.count("rollbacks aimed at merges");
            self.after(0, Event::Fault(Fault::SetBack(node, after_us)));
        }
    }

    /// Commits the result of merges.
    pub fn record_merges(&mut self, entry: &Entry, exchange: &Exchange) {
        let (Entry::ReplicasMerged(merged), epoch) = (entry, self.metadata.latest().epoch()) else { return };
        self.audit_merges_confirmed(merged, exchange);
        self.propose(entry);
        if self.metadata.latest().epoch() == epoch {
            return;
        }
        self.audit_merges_recorded(merged);
        self.after(0, Event::Audit(Audit::Merged(merged.clone())));
        if self.metadata.latest().suspensions().suspended(merged.table).is_none() {
            self.count("suspensions ended");
        }
    }
}

impl Cluster {
    pub fn begin_backdating(&mut self) {
        self.sim.backdating.unread = self.sim.random.below(COUNTERS as u64 + 1) as usize;
        self.sim.after(30_000_000, Event::Burst);
        self.sim.after(0, Event::Audit(Audit::Agreement));
    }

    pub fn burst(&mut self) {
        let (sim, nodes) = (&mut self.sim, self.nodes.len() as u64);
        let table = sim.random.below(COUNTERS as u64) as usize;
        (sim.backdating.table, sim.backdating.until_us) = (table, sim.now_us + sim.delay(500_000, 8_000_000));
        for node in &mut self.nodes {
            if sim.random.one_in(2) {
                node.purge(sim, table);
            }
        }
        let late = sim.random.below(nodes) as usize;
        if sim.random.one_in(2) {
            self.nodes[late].deaf_until_us = sim.shape.turmoil_us.min(sim.now_us + sim.delay(1_000_000, 20_000_000));
        }
        for node in [late, late, sim.random.below(nodes) as usize, sim.random.below(nodes) as usize] {
            let most_us = *sim.random.pick(&[10_000_000, 60_000_000]);
            let delay = sim.delay(100_000, most_us);
            sim.after(delay, Event::Purge { node, table });
        }
        if sim.altering.is_some() && sim.random.one_in(2) {
            let delay = sim.delay(0, 8_000_000);
            sim.at(sim.shape.turmoil_us.min(sim.now_us + delay), Event::Alter { table });
        }
        let delay = sim.delay(8_000_000, 45_000_000);
        if sim.now_us + delay < sim.shape.turmoil_us {
            sim.after(delay, Event::Burst);
        }
    }
}

impl Node {
    /// Flushes and compacts a whole table.
    pub fn purge(&mut self, sim: &mut Sim, table: usize) {
        let (id, now_s) = (sim.shape.schema.tables[table].id, self.wall_us(sim) / 1_000_000);
        let Some(process) = &self.process else { return };
        let before = self.state.suspensions().suspended(id).map(|_| self.held_of_table(sim, table));
        let purged =
            process.store.flush(Some(id)).and_then(|_| process.store.merger().compact_table(id, now_s, &Unpaced));
        // A flush syncs the log, and may release it.
        sim.synced(self.at);
        sim.note(|| format!("n{} flushes and compacts table {table}", self.at));
        self.on_background(sim, "compaction", purged);
        before.iter().for_each(|before| self.check_nothing_purged(sim, table, before));
    }
}
