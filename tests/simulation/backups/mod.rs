//! Backups and restores in the cluster simulation, on the core's `archive` and `restore` modules.
//!
//! ```text
//!   archiving   every node uploads log chunks and parts; a backup completes ─► bucket
//!   here        picks a backup and a time, and plans a restore
//!   target      a new cluster of another shape runs it, through crashes and bucket outages ─► History::check_restored
//! ```
//!
//! The invariants:
//!
//! - A restore to T has every write that a quorum acknowledged with an HLC timestamp up to T, and no write with a later
//!   one. As a dependent write has a later timestamp, no restore has it without the write that it depends on.
//! - That holds for every backup that accepts T, and on every replica from the moment its tables open.
//! - A complete backup can be restored to its cut. Without faults, so can every later time, also during moves.
//! - Once faults end, backups complete and restores finish.

use std::collections::BTreeMap;

use trefoil::backup::{BackedUp, Manifest, RequiredRegions};
use trefoil::coordinator::Consistency;
use trefoil::model::{NodeId, Stamp};
use trefoil::unstable::restore::{LogTail, Reached, Resolved, Span};

use super::cluster::Cluster;
use super::event::Event;
use super::scheduler::{EPOCH_US, Sim};
use super::schema::COUNTERS;
use archiving::Running;
use bucket::Bucket;

pub mod archiving;
mod bucket;
mod target;
mod task;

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
}

#[derive(Default)]
pub struct Backups {
    bucket: Bucket,
    running: Option<Running>,
    /// How many backups were started, and when the next scheduled one is.
    started: u128,
    next_us: u64,
    complete: Vec<Manifest>,
    /// Each node's place in the newest full backup.
    backed_up: BTreeMap<NodeId, BackedUp>,
    /// A restore that is planned: the index of its backup, its time, and the last chunk of each log.
    planned: Option<(usize, Stamp, BTreeMap<NodeId, u64>)>,
    /// The writes that a quorum has acknowledged, with their HLC timestamps.
    durable: Vec<(u64, Stamp)>,
}

impl Backups {
    pub fn acknowledged(&mut self, table: usize, write: u64, level: Consistency, stamp: Stamp) {
        use Consistency::{All, EachQuorum, LocalQuorum, Quorum};
        if table != COUNTERS && matches!(level, Quorum | LocalQuorum | EachQuorum | All) {
            self.durable.push((write, stamp));
        }
    }

    /// Reads the logs after a backup up to `at`, and not beyond the `last` chunks of a plan.
    fn reach(&self, backup: usize, at: Stamp, last: Option<&BTreeMap<NodeId, u64>>) -> Reached {
        let manifest = self.complete[backup].clone();
        let log = |node: NodeId| {
            let mut log = LogTail::new(self.bucket.part(manifest.backup, node).unwrap()).unwrap();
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
        Reached::new(manifest, at, logs, RequiredRegions::default()).unwrap()
    }

    fn resolve(&self, mut reached: Reached) -> Resolved {
        let at = reached.at();
        for log in &mut reached.logs {
            for number in log.straddling(at) {
                log.add_names(&self.bucket.piece(log.part.node, number), at).unwrap();
            }
        }
        reached.resolve()
    }
}

impl Sim {
    /// Picks a time at or after a backup's cut, and plans a restore if the archive reaches it.
    fn plan_restore(&mut self, backup: usize) {
        let (cut, is_partial) = (self.backups.complete[backup].cut, self.backups.complete[backup].is_partial());
        let later = self.backups.durable.iter().map(|(_, stamp)| *stamp).filter(|stamp| *stamp > cut);
        let later: Vec<Stamp> = later.take(*self.random.pick(&[20, 100, usize::MAX])).collect();
        let at = match self.random.below(6) {
            0 => self.backups.reach(backup, Stamp(i64::MAX), None).latest(),
            // Exactly at a write, or just before it.
            2.. if !later.is_empty() => Stamp(self.random.pick(&later).0 - self.random.below(2) as i64),
            _ => cut,
        };
        let reached = self.backups.reach(backup, at, None);
        match reached.check_complete() {
            Ok(()) => {
                let resolved = self.backups.resolve(reached);
                self.backups.planned = Some((backup, at, target::point(&resolved).logs()));
            }
            Err(reason) if at == cut && !is_partial => self.fail(format!("backup {backup} lacks its cut: {reason}")),
            Err(_) => self.count("restores refused"),
        }
    }

    /// Runs the planned restore. The bucket has grown since the plan.
    fn run_restore(&mut self) {
        let Some((backup, at, logs)) = self.backups.planned.take() else { return };
        self.note(|| format!("RESTORE backup {backup} to {}, logs {logs:?}", at.0));
        let reached = self.backups.reach(backup, at, Some(&logs));
        let outcome = reached.check_planned(&logs).and_then(|()| {
            let resolved = self.backups.resolve(reached);
            self.count(if at == resolved.manifest.cut { "restores to a cut" } else { "restores to a later time" });
            if resolved.state.ring().vnodes().any(|vnode| resolved.state.ring().phase(vnode).is_moving()) {
                self.count("restores to a time within a move");
            }
            target::restore(self, &resolved)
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
            bases.any(|backup| self.backups.reach(backup, *at, None).check_complete().is_ok())
        };
        let mut times = (0..FAULTLESS_TIMES).map(|step| Stamp(first + (last - first) * step / FAULTLESS_TIMES));
        match times.find(|at| !is_restorable(at)) {
            Some(at) => self.fail(format!("{} cannot be restored, though nothing has failed", at.0)),
            None => self.count("archives without a hole"),
        }
    }
}

impl Cluster {
    pub fn begin_backups(&mut self) {
        self.sim.after(2_000_000, Event::Backup(BackupEvent::Drive));
        self.sim.after(15_000_000, Event::Backup(BackupEvent::Restore));
        if self.sim.shape.calm_us.is_some() {
            self.sim.after(5_000_000, Event::Backup(BackupEvent::Outage));
        }
    }

    pub fn on_backup(&mut self, event: BackupEvent) {
        let sim = &mut self.sim;
        let delay = match event {
            BackupEvent::Drive => {
                self.drive_backup();
                500_000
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
