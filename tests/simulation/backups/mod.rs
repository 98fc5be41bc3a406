//! Backups and restores in the cluster simulation, on the core's `archive` and `restore` modules.
//!
//! ```text
//!   archiving   every node uploads log chunks and parts; a backup completes ─► bucket
//!   here        picks a backup and a time, and plans a restore
//!   target      a new cluster of another shape runs it, through crashes and bucket outages ─► History::check_restored
//!   instant     one node serves reads and writes while it loads, through crashes and bucket outages
//!   undo        one node merges it into open tables, through crashes
//! ```
//!
//! The invariants:
//!
//! - A restore to T has every write that a quorum acknowledged with an HLC timestamp up to T, and no write with a later
//!   one. As a dependent write has a later timestamp, no restore has it without the write that it depends on.
//! - That holds for every backup that accepts T, and on every replica from the moment its tables open.
//! - A restore that requires only one region has every such write that a quorum of that region acknowledged.
//! - A complete backup can be restored to its cut. Without faults, so can every later time, also during moves.
//! - The reported recovery point is the last time that a restore accepts (`recovery_point.rs`).
//! - A move ends only after a backup of its old and new replicas (`moves.rs`).
//! - A restore into a ring that is changing leaves every replica with its rows (`paused_plan.rs`).
//! - All of this also holds if replicas borrow the SSTables of one zone, also in Joint (`sharing.rs`).
//! - It also holds if chunks claim the drained watermark, below which no write is acknowledged any more (`drain.rs`).
//! - No restore splits a logged batch (`batches.rs`).
//! - Once faults end, backups complete and restores finish.

use std::collections::BTreeMap;

use trefoil_backup::objects::gathering::Gathering;
use trefoil_backup::objects::{BackedUp, Manifest, RequiredRegions};
use trefoil_backup::restore::{LogTail, Reached, Resolved, Span};
use trefoil_cluster::coordinator::Consistency;
use trefoil_model::{NodeId, Stamp};

use super::cluster::Cluster;
use super::event::Event;
use super::scheduler::{EPOCH_US, Sim};
use super::schema::COUNTERS;
use super::shape::REGIONS;
use archiving::Running;
use bucket::Bucket;

pub mod archiving;
mod batches;
mod bucket;
mod drain;
mod instant;
mod moves;
mod paused_plan;
mod recovery_point;
mod sharing;
mod target;
mod task;
mod undo;

/// The restores at the end of a run, each from a random backup.
const FINAL_RESTORES: usize = 5;

/// The times that are tried at the end of a run without faults.
const FAULTLESS_TIMES: i64 = 40;

#[derive(Debug)]
pub enum BackupEvent {
    /// Start a backup, or advance the one that runs.
    Drive,
    /// Run the planned restore, and plan another.
    Restore,
    /// Some nodes lose the bucket for a while.
    Outage,
    /// Advance the rounds of the drained watermark.
    Drain,
}

#[derive(Default)]
pub struct Backups {
    bucket: Bucket,
    running: Option<Running>,
    /// Whether one zone uploads the SSTables.
    pub is_one_zone: bool,
    /// Whether nodes advance the drained watermark.
    pub is_draining: bool,
    /// The highest that any node has announced.
    drained: Stamp,
    /// The watermarks that chunks have claimed before they were closed.
    claimed: Vec<Stamp>,
    /// Whether log chunks lack checkpoints of logged batches, as when nodes have no time for them.
    skips_checkpoints: bool,
    /// How many backups were started, and when the next scheduled one is.
    started: u128,
    next_us: u64,
    complete: Vec<Manifest>,
    /// Each node's place in the newest full backup.
    backed_up: BTreeMap<NodeId, BackedUp>,
    /// The nodes that need a backup for a move, and may wait for further vnodes.
    gathering: BTreeMap<NodeId, Gathering>,
    planned: Option<Planned>,
    /// The writes that a quorum has acknowledged, with their HLC timestamps.
    durable: Vec<(u64, Stamp)>,
    /// Those that a quorum of the first region has acknowledged.
    durable_in_first: Vec<(u64, Stamp)>,
    /// Times at which a replica was down or cut off, so that the copies differ.
    degraded: Vec<Stamp>,
    /// Times just after moves have ended, or were aborted in Joint.
    after_moves: Vec<Stamp>,
    /// Whether restores go into a cluster whose ring is changing.
    is_target_moving: bool,
}

/// A restore that is planned.
struct Planned {
    /// An index into `complete`.
    backup: usize,
    at: Stamp,
    /// All regions, or the first.
    required: RequiredRegions,
    /// The last chunk of each log.
    logs: BTreeMap<NodeId, u64>,
}

impl Backups {
    /// A coordinator in `region` acknowledges a write.
    pub fn acknowledged(&mut self, table: usize, write: (u64, Stamp), level: Consistency, region: u16) {
        use Consistency::{All, EachQuorum, LocalQuorum, Quorum};
        if table != COUNTERS && matches!(level, Quorum | LocalQuorum | EachQuorum | All) {
            self.durable.push(write);
            if matches!((level, region), (LocalQuorum, 0) | (EachQuorum | All, _)) {
                self.durable_in_first.push(write);
            }
        }
    }

    fn accepts(&self, backup: usize, at: Stamp) -> bool {
        self.reach(backup, at, &RequiredRegions::default(), None).check_complete().is_ok()
    }

    /// Reads the logs after a backup up to `at`, and not beyond the `last` chunks of a plan.
    fn reach(
        &self,
        backup: usize,
        at: Stamp,
        required: &RequiredRegions,
        last: Option<&BTreeMap<NodeId, u64>>,
    ) -> Reached {
        let manifest = self.complete[backup].clone();
        let log = |node: NodeId| {
            let part = self.bucket.part(manifest.backup, node).unwrap();
            let mut log = LogTail::new(part).unwrap();
            let last = last.map_or(u64::MAX, |last| last[&node]);
            while log.is_open() {
                let heads = self.bucket.heads(node, log.next()).take_while(|head| head.number <= last);
                let heads: Vec<_> = heads.take(16).collect();
                if heads.is_empty() {
                    break;
                }
                log.take(heads, Span::new(&manifest, at)).unwrap();
            }
            log
        };
        let logs = manifest.parts.iter().map(|part| log(part.node)).collect();
        Reached::new(manifest, at, logs, required.clone()).unwrap()
    }

    fn resolve(&self, mut reached: Reached) -> Resolved {
        let at = reached.at();
        for log in &mut reached.logs {
            for number in log.straddling() {
                log.add_names(&self.bucket.chunk(log.part.node, number), at).unwrap();
            }
        }
        reached.resolve()
    }
}

impl Sim {
    /// Picks a time at or after a backup's cut, and plans a restore if the archive reaches it.
    fn plan_restore(&mut self, backup: usize) {
        let cut = self.backups.complete[backup].cut;
        // Only a plan can take a keyspace out of the first region.
        let is_regional = self.shape.regions.contains(&1) && !self.shape.is_moving && self.random.one_in(2);
        let required = RequiredRegions::only(is_regional.then(|| REGIONS[0].to_owned()));
        let later = self.backups.durable.iter().map(|(_, stamp)| *stamp).filter(|stamp| *stamp > cut);
        let later: Vec<Stamp> = later.take(*self.random.pick(&[20, 100, usize::MAX])).collect();
        let degraded: Vec<Stamp> = self.backups.degraded.iter().copied().filter(|at| *at > cut).take(40).collect();
        let claimed: Vec<Stamp> = self.backups.claimed.iter().copied().filter(|at| *at > cut).collect();
        let at = match self.random.below(7) {
            4.. if !claimed.is_empty() => *self.random.pick(&claimed),
            0 => self.backups.reach(backup, Stamp(i64::MAX), &required, None).latest(),
            2..=3 if !degraded.is_empty() => *self.random.pick(&degraded),
            // Exactly at a write, or just before it.
            2.. if !later.is_empty() => Stamp(self.random.pick(&later).0 - self.random.below(2) as i64),
            _ => cut,
        };
        self.plan_restore_to(backup, at, required);
    }

    fn plan_restore_to(&mut self, backup: usize, at: Stamp, required: RequiredRegions) {
        let reached = self.backups.reach(backup, at, &required, None);
        let is_due = at == reached.manifest.cut && !reached.manifest.is_partial();
        match reached.check_complete() {
            Ok(()) => {
                let logs = target::point(&self.backups.resolve(reached)).logs();
                self.backups.planned = Some(Planned { backup, at, required, logs });
            }
            Err(reason) if is_due => self.fail(format!("backup {backup} lacks its cut: {reason}")),
            Err(_) => self.count("restores refused"),
        }
    }

    /// Runs the planned restore. The bucket has grown since the plan.
    fn run_restore(&mut self) {
        let Some(Planned { backup, at, required, logs }) = self.backups.planned.take() else { return };
        self.note(|| format!("RESTORE backup {backup} to {}, {required:?}, logs {logs:?}", at.0));
        let is_regional = !required.named().is_empty();
        is_regional.then(|| self.count("restores from one region"));
        let durable = if is_regional { &self.backups.durable_in_first } else { &self.backups.durable }.clone();
        let reached = self.backups.reach(backup, at, &required, Some(&logs));
        let outcome = reached.check_planned(&logs).map_err(|error| error.to_string()).and_then(|()| {
            let resolved = self.backups.resolve(reached);
            self.count(if at == resolved.manifest.cut { "restores to a cut" } else { "restores to a later time" });
            if self.backups.claimed.contains(&at) {
                self.count("restores to a drained time");
            }
            if !resolved.findings.files_only.is_empty() {
                self.count("restores without a supplier");
            }
            if resolved.state.ring().vnodes().any(|vnode| resolved.state.ring().phase(vnode).is_moving()) {
                self.count("restores to a time within a move");
            }
            self.count_former_suppliers(target::point(&resolved));
            target::restore(self, &resolved, &durable)?;
            undo::undo(self, target::point(&resolved))?;
            instant::instant(self, target::point(&resolved))?;
            self.check_copies(target::point(&resolved))
        });
        if let Err(fault) = outcome {
            self.fail(format!("restore of backup {backup} to {}: {fault}", at.0));
        }
    }

    /// What must hold of the bucket once nothing has gone wrong for a while.
    pub fn inspect_backups(&mut self) {
        let calm = Stamp(EPOCH_US + self.shape.turmoil_us as i64);
        if !self.backups.complete.iter().any(|manifest| manifest.cut > calm) {
            return self.fail("no backup has completed since the last fault");
        }
        for _ in 0..FINAL_RESTORES {
            self.run_restore();
            let backup = self.random.below(self.backups.complete.len() as u64);
            self.plan_restore(backup as usize);
        }
        self.run_restore();
        self.restore_after_moves();
        self.backups.is_target_moving = true;
        self.plan_restore(self.backups.complete.len() - 1);
        self.run_restore();
        if self.shape.calm_us.is_none() && self.shape.log_kept_bytes > 0 {
            self.inspect_continuity();
        }
    }

    /// Every time between the first cut and the last can be restored from some backup.
    fn inspect_continuity(&mut self) {
        let complete = &self.backups.complete;
        let (first, last) = (complete[0].cut.0, complete[complete.len() - 1].cut.0);
        let is_restorable = |at: &Stamp| {
            let mut bases = (0..complete.len()).rev().filter(|backup| complete[*backup].cut <= *at);
            bases.any(|backup| self.backups.accepts(backup, *at))
        };
        let times = (0..FAULTLESS_TIMES).map(|step| Stamp(first + (last - first) * step / FAULTLESS_TIMES));
        // A move may be aborted before the first cut.
        let after_moves = self.backups.after_moves.iter().copied().filter(|at| at.0 >= first);
        match times.chain(after_moves).find(|at| !is_restorable(at)) {
            Some(at) => self.fail(format!("{} cannot be restored, though nothing has failed", at.0)),
            None => self.count("archives without a hole"),
        }
    }
}

impl Cluster {
    pub fn begin_backups(&mut self) {
        self.sim.after(2_000_000, Event::Backup(BackupEvent::Drive));
        self.sim.after(15_000_000, Event::Backup(BackupEvent::Restore));
        if self.sim.backups.is_draining {
            self.sim.after(1_000_000, Event::Backup(BackupEvent::Drain));
        }
        if self.sim.shape.calm_us.is_some() {
            self.sim.after(5_000_000, Event::Backup(BackupEvent::Outage));
        }
    }

    /// Notes the times at which replicas miss writes, and checks the recovery point now and then.
    fn watch_archive(&mut self) {
        let (sim, nodes) = (&mut self.sim, || self.nodes.iter().filter(|node| !node.is_retired));
        let down: Vec<NodeId> = nodes().filter(|node| node.process.is_none()).map(|node| node.id()).collect();
        let is_cut_off = |at: usize| nodes().all(|peer| peer.at == at || !sim.network.is_passable(at, peer.at));
        if !down.is_empty() || nodes().any(|node| is_cut_off(node.at)) {
            sim.backups.degraded.push(Stamp(EPOCH_US + sim.now_us as i64));
        }
        if sim.random.one_in(if down.is_empty() { 40 } else { 8 }) {
            sim.check_recovery_point(&down);
        }
    }

    pub fn on_backup(&mut self, event: BackupEvent) {
        let sim = &mut self.sim;
        let delay = match event {
            BackupEvent::Drive => {
                self.drive_backup();
                self.watch_archive();
                500_000
            }
            BackupEvent::Drain => {
                (0..self.nodes.len()).for_each(|at| self.step_drain(at));
                self.sim.delay(20_000, 120_000)
            }
            _ if sim.now_us >= sim.shape.turmoil_us => return,
            BackupEvent::Restore => {
                sim.run_restore();
                if let Some(newest) = sim.backups.complete.len().checked_sub(1) {
                    sim.plan_restore(newest);
                }
                sim.delay(5_000_000, 40_000_000)
            }
            BackupEvent::Outage => {
                sim.count("bucket outages");
                let (until_us, is_total) = (sim.now_us + sim.delay(0, 25_000_000), sim.random.one_in(3));
                for node in (0..sim.shape.nodes()).filter(|_| is_total || sim.random.one_in(3)) {
                    sim.backups.bucket.down_until_us.insert(node, until_us.min(sim.shape.turmoil_us));
                }
                sim.delay(10_000_000, 60_000_000)
            }
        };
        self.sim.after(delay, Event::Backup(event));
    }
}
