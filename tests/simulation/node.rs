//! One simulated node: the core's own parts, and around them the thinnest shell that carries out what they decide.
//!
//! What stays when a process ends: the disk, and how far the clock is off. Everything else is a [`Process`]; start.rs says how one
//! begins.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_cluster::liveness::{Heartbeat, LinkId, Liveness};
use trefoil_cluster::repair::{BatchHold, Confirmation, FetchOutcome};
use trefoil_cluster::requests::Stamper;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::{Class, Identity, Instant, NodeId, Result, Stamp, VnodeBits};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::lagged::LaggedWatermarks;
use trefoil_storage::store::Store;
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::faulty::FaultyVfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::backups::archiving::Archiver;
use super::copying::Copier;
use super::driving::Driving;
use super::event::{Event, Message, Timer, Work};
use super::faults::Image;
use super::fetching::Fetching;
use super::hints::HintsFor;
use super::host::Lane;
use super::log::Log;
use super::network::STRAY;
use super::repair_audits::Auditor;
use super::scheduler::{EPOCH_US, Sim};
use super::shape::node_id;
use super::start::Starting;
use super::streaming::Streaming;

pub const DIRECTORY: &str = "/node";
const CLOCK_BOUND: &str = "/node/clock";
const CLOCK_BOUND_NEW: &str = "/node/clock.new";

pub struct Node {
    pub at: usize,
    pub memory: MemoryVfs,
    pub disk: FaultyVfs,
    /// How far its wall clock is ahead.
    pub skew_us: i64,
    /// Rises with each start.
    pub run: u64,
    /// The disk is open, and others are asked what they know.
    pub starting: Option<Starting>,
    pub process: Option<Process>,
    /// The metadata that it has applied. Like `heard`, it counts as part of the disk.
    pub state: Arc<ClusterState>,
    pub heard: BTreeMap<NodeId, Stamp>,
    /// It learns no metadata before this time.
    pub deaf_until_us: u64,
    /// A file that is damaged, and when that is found out at the latest.
    pub damaged: Option<(Uuid, u64)>,
    /// The slices that awaited a copy when its commit failed, with their placement versions. It may be on the disk.
    pub unsure_copies: Vec<(Slice, u64)>,
    /// What its disk was some time ago.
    pub image: Option<Image>,
    /// Whether it is to be started again by whoever stops it.
    pub is_away: bool,
    /// Whether it has stopped for good.
    pub is_retired: bool,
    /// Whether the power goes in the midst of one of the next calls of the disk.
    pub is_failing: bool,
    /// The largest stamp it has ever given.
    pub last_given: Stamp,
}

/// What a node is while it runs.
pub struct Process {
    pub store: Store,
    pub bits: VnodeBits,
    pub incarnation: u64,
    pub stamper: Rc<Stamper>,
    pub watermarks: LaggedWatermarks,
    pub exchange: Exchange,
    pub batch_hold: BatchHold,
    pub hints: BTreeMap<NodeId, HintsFor>,
    pub liveness: Liveness,
    pub log: Log,
    pub lane: Lane,
    /// When the last heartbeat came from each peer.
    pub heard_us: Vec<u64>,
    /// The connection to each peer.
    pub links: Vec<Option<LinkId>>,
    pub copier: Copier,
    pub fetching: Fetching,
    pub auditor: Auditor,
    pub confirmation: Confirmation,
    pub streaming: Streaming,
    pub driving: Driving,
    /// `None` in runs without backups.
    pub archiver: Option<Archiver>,
}

impl Node {
    pub fn new(at: usize, skew_us: i64, state: Arc<ClusterState>) -> Node {
        let memory = MemoryVfs::new();
        let disk = FaultyVfs::new(Arc::new(memory.clone()));
        Node {
            at,
            memory,
            disk,
            skew_us,
            run: 0,
            starting: None,
            process: None,
            state,
            heard: BTreeMap::new(),
            deaf_until_us: 0,
            damaged: None,
            unsure_copies: Vec::new(),
            image: None,
            is_away: false,
            is_retired: false,
            is_failing: false,
            last_given: Stamp(0),
        }
    }

    pub fn id(&self) -> NodeId {
        node_id(self.at)
    }

    pub fn wall_us(&self, sim: &Sim) -> i64 {
        EPOCH_US + sim.now_us as i64 + self.skew_us
    }

    /// The process; whoever is called by an event of its own knows that it runs.
    pub fn running(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    pub fn timer(&self, sim: &mut Sim, delay_us: u64, timer: Timer) {
        sim.after(delay_us, Event::Timer { node: self.at, run: self.run, timer });
    }

    pub fn identity(&self, sim: &Sim) -> Identity {
        Identity { cluster: Uuid::from_u128(1), node: self.id(), vnode_bits: sim.shape.schema.bits }
    }

    /// No stamp is given twice, and all rise, whatever happens to the node and its clock.
    pub fn gave(&mut self, sim: &mut Sim, stamp: Stamp) {
        if stamp <= self.last_given {
            sim.fail(format!("n{} gives stamp {} after {}", self.at, stamp.0, self.last_given.0));
        }
        self.last_given = stamp;
    }

    pub fn read_clock_bound(&self) -> Result<Stamp> {
        if !self.disk.exists(Path::new(CLOCK_BOUND))? {
            return Ok(Stamp(0));
        }
        let file = self.disk.open(Path::new(CLOCK_BOUND))?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(&mut bytes, 0)?;
        match read_frame(&Bytes::from(bytes), 1) {
            Framed::Whole(payload, _) => Ok(Stamp(i64::from_le_bytes(payload[..].try_into().unwrap()))),
            _ => panic!("a ceiling is replaced whole"),
        }
    }

    pub fn write_clock_bound(&self, clock_bound: Stamp) -> Result<()> {
        if self.disk.exists(Path::new(CLOCK_BOUND_NEW))? {
            self.disk.remove(Path::new(CLOCK_BOUND_NEW))?;
        }
        let file = self.disk.create(Path::new(CLOCK_BOUND_NEW))?;
        let mut bytes = Vec::new();
        put_frame(&mut bytes, 1, &clock_bound.0.to_le_bytes());
        file.write_at(&bytes, 0)?;
        file.sync()?;
        self.disk.rename(Path::new(CLOCK_BOUND_NEW), Path::new(CLOCK_BOUND))?;
        self.disk.sync_dir(Path::new(DIRECTORY))
    }

    /// The process ends, whatever it is at.
    pub fn stop(&mut self, sim: &mut Sim) {
        sim.note(|| format!("n{} stops", self.at));
        self.count_interrupted_relays(sim);
        self.starting = None;
        self.process = None;
    }

    pub fn on_timer(&mut self, sim: &mut Sim, timer: Timer) {
        match timer {
            Timer::Archive => self.archive(sim),
            Timer::Append => self.append(sim),
            Timer::Synced => self.on_synced(sim),
            Timer::SyncPeriodic => {
                self.sync_periodic(sim);
                self.timer(sim, 1_000_000, timer);
            }
            Timer::Sweep => self.sweep(sim),
            Timer::Pending => self.run_pending(sim),
            Timer::Ping => self.ping(sim),
            Timer::Report => {
                self.report(sim);
                self.follow_purge_rules(sim);
            }
            Timer::Hints => self.deliver_hints(sim),
            Timer::Save => self.save_reconciled(sim),
            Timer::Copy => self.look_after_losses(sim),
            Timer::StreamStep => self.step_stream(sim),
            Timer::StreamAnswer(number) => self.answer_stream_call(sim, number),
            Timer::StreamTimeout(id) => self.on_stream_answer(sim, id, Err("it did not answer".to_owned())),
            Timer::Drive => self.drive(sim),
            Timer::LetGo => self.let_go(sim),
            Timer::ReplayBatches => self.replay_batches(sim),
            Timer::StartAudit => self.start_audit(sim),
            Timer::AuditStep(task) => self.step_audit(sim, task),
            Timer::AuditTimeout(id) => self.on_audit_result(sim, id, Err("it did not answer".to_owned())),
            Timer::ClockBound => {
                let wall_us = self.wall_us(sim);
                if let Some(clock_bound) = self.running().stamper.wanted_bound(|| wall_us)
                    && self.write_clock_bound(clock_bound).is_ok()
                {
                    self.running().stamper.bound_persisted(clock_bound, 0);
                }
                self.timer(sim, 250_000, timer);
            }
            Timer::Flush => {
                let flushed = self.flush(sim);
                self.on_background(sim, "flush", flushed);
                let delay = sim.delay(2_000_000, sim.shape.flush_us);
                self.timer(sim, delay, timer);
            }
            Timer::Compact => {
                self.compact(sim);
                let longest_us = sim.shape.settling.compact_us;
                let delay = sim.delay(longest_us / 15, longest_us);
                self.timer(sim, delay, timer);
            }
        }
    }

    /// Writes a memtable to a file. The log is synced before its part may go.
    pub fn flush(&mut self, sim: &mut Sim) -> Result<()> {
        if self.running().store.flusher().flush_next()? {
            sim.synced(self.at);
        }
        Ok(())
    }

    fn compact(&mut self, sim: &mut Sim) {
        let now_s = self.wall_us(sim) / 1_000_000;
        let store = &self.running().store;
        let flushes = store.status().flushes;
        let compacted = match sim.random.one_in(4) {
            true => {
                let table = sim.random.below(sim.shape.schema.tables.len() as u64) as usize;
                store.merger().compact_table(sim.shape.schema.tables[table].id, now_s, &Unpaced)
            }
            false => store.compactor().compact_next(now_s, &Unpaced).map(|_| ()),
        };
        if store.has_newest_sstable() {
            *sim.tally.entry("SSTables of the newest format").or_default() += 1;
        }
        // Dropping moved vnodes begins with a flush.
        if store.status().flushes > flushes {
            sim.synced(self.at);
        }
        self.on_background(sim, "compaction", compacted);
    }

    /// Work that nobody waits for may fail where the disk does, and is done another time.
    pub fn on_background(&mut self, sim: &mut Sim, what: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            sim.note(|| format!("n{} {what} failed: {error}", self.at));
            if matches!(error.class(), Class::Corrupt | Class::Invalid) && sim.damaged != Some(self.at) {
                sim.fail(format!("n{}: {what}: {error}", self.at));
            }
        }
    }

    fn ping(&mut self, sim: &mut Sim) {
        let (at, now_us) = (self.at, sim.now_us);
        for peer in sim.network.peers(at) {
            let process = self.running();
            let Some(link) = process.links[peer] else { continue };
            let fault = process.liveness.fault(node_id(peer), link, Instant(now_us));
            let unheard_us = now_us - process.heard_us[peer];
            match fault {
                Some(_) => self.hang_up(sim, peer),
                None => drop(self.send(sim, peer, Message::Ping { unheard_us }).is_ok()),
            }
        }
        self.running().liveness.refresh(Instant(now_us));
        self.timer(sim, 1_000_000, Timer::Ping);
    }

    /// Gives a connection up and tries to make a new one.
    pub fn hang_up(&mut self, sim: &mut Sim, peer: usize) {
        if sim.network.close(self.at, peer) {
            sim.after(1_000, Event::Hangup { node: peer, peer: self.at });
        }
        self.on_lost(sim, peer);
        let delay = sim.delay(50_000, 1_000_000);
        sim.after(delay, Event::Connect { node: self.at, peer });
    }

    /// A connection is made.
    pub fn on_connected(&mut self, sim: &mut Sim, peer: usize) {
        let now_us = sim.now_us;
        let process = self.running();
        process.links[peer] = Some(process.liveness.connected(node_id(peer), Instant(now_us)));
        process.heard_us[peer] = now_us;
    }

    /// A connection is gone: what was under way on it may or may not have been done.
    pub fn on_lost(&mut self, sim: &mut Sim, peer: usize) {
        let Some(process) = &mut self.process else { return };
        if let Some(link) = process.links[peer].take() {
            process.liveness.disconnected(node_id(peer), link, "lost".to_owned());
        }
        self.coordinate(sim, |coordinator| coordinator.on_disconnected(node_id(peer)));
    }

    /// Sends a message, unless there is no connection.
    pub fn send(&mut self, sim: &mut Sim, to: usize, message: Message) -> Result<(), FailureReason> {
        let (from, now_us) = (self.at, sim.now_us);
        let sent = sim.network.send(from, to, now_us, &mut sim.random);
        let (generation, arrivals) = sent.ok_or(FailureReason::Disconnected)?;
        // Everything else must tolerate duplicates. A forwarded increment or conditional write relies on its stream to
        // deliver it once.
        let is_repeatable = match &message {
            Message::Request { work: Work::Forward(_), .. } => false,
            // Of these, only a prepare has a placement version.
            Message::Request { work: Work::Serial(_), placement, .. } => *placement > 0,
            _ => true,
        };
        if let Some(at_us) = sim.network.stray(now_us, &mut sim.random).filter(|_| is_repeatable) {
            sim.at(at_us, Event::Deliver { from, to, generation: STRAY, message: message.clone() });
        }
        for at_us in arrivals.into_iter().flatten().take(if is_repeatable { 2 } else { 1 }) {
            sim.at(at_us, Event::Deliver { from, to, generation, message: message.clone() });
        }
        Ok(())
    }

    pub fn on_message(&mut self, sim: &mut Sim, from: usize, message: Message) {
        let now_us = sim.now_us;
        let process = self.running();
        if let Some(link) = process.links[from] {
            let (node, now) = (node_id(from), Instant(now_us));
            if let Message::Ping { unheard_us } = message {
                process.heard_us[from] = now_us;
                let heartbeat = Heartbeat { unheard_us: Some(unheard_us), ..Heartbeat::default() };
                process.liveness.heartbeat(node, link, heartbeat, now);
            } else {
                process.liveness.heard(node, link, now);
            }
        }
        match message {
            Message::Request { to, placement, timeout_us, work } => {
                self.serve(sim, (from, to), placement, timeout_us, work);
            }
            Message::Reply { to, reply } if to.run == self.run => {
                self.coordinate(sim, |coordinator| coordinator.on_replies(node_id(from), [(to.id, reply)]));
            }
            Message::Reply { .. } => {}
            Message::Ping { .. } => {}
            Message::Report { report } => self.on_report(sim, from, report),
            Message::Fetch { id, wanted } => self.on_fetch(sim, from, id, &wanted),
            Message::Records { id, records } => self.on_records(sim, from, id, records),
            Message::AskImports { id } => self.on_ask_imports(sim, from, id),
            Message::Imports { id, imports } => self.on_fetch_answer(sim, id, FetchOutcome::Progress(imports)),
            Message::AskFound { id, slice } => self.on_ask_found(sim, from, id, slice),
            Message::Found { id, found } => self.on_found(sim, node_id(from), id, *found),
            Message::AskPage { id, command, suspensions, known } => {
                self.on_ask_page(sim, (from, id), &command, suspensions, &known)
            }
            Message::CopyPage { id, answer } => self.on_copy_page(sim, node_id(from), id, answer),
            Message::Give { id, version, record } => self.on_given(sim, from, id, version, record),
            Message::StreamCall { id, body } => self.on_stream_call(sim, from, id, body),
            Message::StreamAnswer { id, answer } => {
                self.on_fill_result(sim, id, answer.clone());
                self.on_stream_answer(sim, id, answer);
            }
            Message::Observe => self.on_observe(sim, from),
            Message::Observed { observation } => self.on_observed(node_id(from), observation),
            Message::AuditCall { id, body } => self.on_audit_call(sim, from, id, body),
            Message::AuditAnswer { id, answer } => self.on_audit_result(sim, id, answer),
            Message::Given { id, outcome } => {
                self.on_written(sim, id, outcome.map_err(|reason| format!("n{from}: {reason:?}")));
            }
        }
    }
}
