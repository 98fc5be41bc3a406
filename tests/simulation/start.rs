//! How a node begins: it opens its disk, is told what the others know of it, and what it lacks of that is withdrawn.
//!
//! ```text
//!   disk open ─► every other node that can be reached is greeted, one at least ─► a little later: clock, names, exchange ─► it takes part
//! ```

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use trefoil_cluster::liveness::Liveness;
use trefoil_cluster::requests::Stamper;
use trefoil_cluster::topology::lost_while_withdrawn;
use trefoil_model::{Class, Error, NodeId, Result, Stamp};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::HandshakeReply;
use trefoil_storage::received::id_allocator::{HybridClock, MutationIdAllocator, Tick};
use trefoil_storage::received::lagged::LaggedWatermarks;
use trefoil_storage::store::{Store, StoreOptions};
use trefoil_storage::vfs::Vfs;

use super::cluster::Cluster;
use super::copies::holders;
use super::copying::Copier;
use super::driving::Driving;
use super::event::{Event, Timer};
use super::fetching::Fetching;
use super::host::Lane;
use super::log::Log;
use super::node::{DIRECTORY, Node, Process};
use super::scheduler::Sim;
use super::schema::specs;
use super::shape::node_id;
use super::streaming::Streaming;
use super::{hints, replication};

/// How soon others are greeted again of whom none has answered, and the clock is looked at again that has not passed yet what was
/// promised.
const AGAIN_US: u64 = 50_000;

/// A node that has opened its disk and does not take part yet.
pub struct Starting {
    store: Store,
    /// The ceiling of the clock, as the disk has it.
    clock_bound: Stamp,
    replied: Vec<(NodeId, HandshakeReply)>,
}

impl Cluster {
    /// A node opens its disk, and greets the others unless it was never one of them.
    pub fn start(&mut self, node: usize) {
        if self.nodes[node].open(&mut self.sim) {
            self.handshake(node);
        }
    }

    pub fn handshake(&mut self, node: usize) {
        let is_new = self.nodes[node].starting.as_ref().is_none_or(|starting| starting.clock_bound == Stamp(0));
        let mut replied = Vec::new();
        for peer in self.sim.network.peers(node).filter(|_| !is_new) {
            if self.sim.network.is_passable(node, peer) {
                let answer = self.nodes[peer].answer_handshake(&mut self.sim, node_id(node));
                replied.extend(answer.map(|answer| (node_id(peer), answer)));
            }
        }
        // One answer is enough for a start. But what the only other holder of a write knows nobody tells while that is away, so of a disk
        // that is an older one all others must be asked (docs/guarantees.md).
        let can_tell = replied.iter().filter(|(_, replied)| replied.report.is_some()).count();
        // A spare cannot tell. A node whose owners have all left would learn of the present ones.
        let owners: Vec<NodeId> = self.sim.metadata.latest().ring().routed_owners().into_values().flatten().collect();
        let is_reported = match self.sim.damaged == Some(node) {
            true => can_tell + 1 >= self.sim.members().count(),
            false => {
                replied.iter().any(|(peer, _)| owners.contains(peer)) || owners.iter().all(|it| *it == node_id(node))
            }
        };
        let Some(starting) = &mut self.nodes[node].starting else { return };
        if !is_reported && !is_new {
            return self.sim.after(AGAIN_US, Event::Handshake { node });
        }
        starting.replied = replied;
        let delay = self.sim.delay(100, 20_000);
        self.sim.after(delay, Event::Begin { node });
    }
}

impl Node {
    /// Opens the disk, or tries again later: a full one stops a start. Whether it is open now, and was not before.
    fn open(&mut self, sim: &mut Sim) -> bool {
        if self.process.is_some() || self.starting.is_some() || self.is_away || self.is_retired {
            return false;
        }
        // It may fetch the metadata before it opens the store.
        if sim.shape.is_moving && sim.now_us >= self.deaf_until_us && sim.random.one_in(2) {
            self.state = Arc::new(sim.metadata.latest().clone());
        }
        match self.open_store(sim) {
            Ok(starting) => {
                self.find_unsure_copies(sim, &starting.store);
                sim.check_reopened_log(self.at, &starting.store);
                self.starting = Some(starting);
            }
            Err(error) => self.on_failed_start(sim, &error),
        }
        // Even a failed start may have flushed the log and released it.
        sim.synced(self.at);
        self.starting.is_some()
    }

    fn on_failed_start(&mut self, sim: &mut Sim, error: &Error) {
        match error.class() {
            Class::Unavailable | Class::Retry => {
                sim.note(|| format!("n{} cannot start: {error}", self.at));
                sim.after(500_000, Event::Start { node: self.at });
            }
            Class::Corrupt | Class::Invalid => sim.fail(format!("n{} does not start: {error}", self.at)),
        }
    }

    fn open_store(&mut self, sim: &Sim) -> Result<Starting> {
        let vfs: Arc<dyn Vfs> = Arc::new(self.disk.clone());
        let options = StoreOptions {
            directory: PathBuf::from(DIRECTORY),
            segment_bytes: 16 << 10,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 64 << 10,
            log_kept_bytes_max: sim.shape.log_kept_bytes,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let store = Store::open(vfs, options, self.identity(sim), &specs(&self.state))?;
        if sim.has_tiny_blocks {
            store.use_tiny_blocks();
        }
        store.indexer().set_indexes(self.state.schema().tables());
        store.purge_rules().set_purge_rules(|table| self.state.purge_rule(table));
        if sim.shape.is_archiving {
            store.replication_log().set_archived(Some(Default::default()))?;
        }
        Ok(Starting { store, clock_bound: self.read_clock_bound()?, replied: Vec::new() })
    }

    /// Tells another node, which starts, what is known of it.
    fn answer_handshake(&mut self, sim: &mut Sim, from: NodeId) -> Option<HandshakeReply> {
        let heard = self.heard.get(&from).copied().unwrap_or_default();
        match (&mut self.process, &self.starting) {
            (Some(process), _) => {
                for (slice, set) in process.store.received() {
                    process.exchange.own_changed(slice, &set, trefoil_model::Instant(sim.now_us));
                    sim.reported(self.at, slice, &set);
                }
                let mut replied = process.exchange.answer_handshake(from, heard, None);
                while replied.rest.is_some() {
                    assert!(replied.join(process.exchange.answer_handshake(from, heard, replied.rest)));
                }
                Some(replied)
            }
            (None, Some(_)) => Some(HandshakeReply { clock: heard, ..HandshakeReply::default() }),
            (None, None) => None,
        }
    }

    /// Takes part from now on, unless the clock has not passed yet what was promised.
    pub fn begin(&mut self, sim: &mut Sim) {
        let Some(starting) = self.starting.take() else { return };
        match self.first_stamp(sim, &starting) {
            None => {
                self.starting = Some(starting);
                sim.after(AGAIN_US, Event::Begin { node: self.at });
            }
            Some((clock, closed, start)) => match self.process(sim, starting, (clock, closed, start)) {
                Ok(process) => self.take_part(sim, process),
                Err(error) => self.on_failed_start(sim, &error),
            },
        }
    }

    /// The clock, what no promise of an earlier run exceeded, and the start stamp of this one; none if it cannot be given yet. The
    /// ceiling of the clock is not on the disk yet.
    fn first_stamp(&self, sim: &Sim, starting: &Starting) -> Option<(HybridClock, Stamp, Stamp)> {
        let reached = starting.replied.iter().map(|(_, replied)| replied.clock).fold(starting.clock_bound, Stamp::max);
        let behind_us = sim.shape.settling.closed_behind_us;
        let mut clock = HybridClock::new(reached, starting.store.last_stamp()).closing_behind(behind_us);
        let closed = clock.closed_at_start();
        loop {
            match clock.next(self.wall_us(sim)) {
                Tick::Stamp(start) => return Some((clock, closed, start)),
                Tick::Raise(to) => clock.raised(to),
                Tick::Ahead(_) => return None,
            }
        }
    }

    fn process(
        &mut self,
        sim: &mut Sim,
        starting: Starting,
        (clock, closed, start): (HybridClock, Stamp, Stamp),
    ) -> Result<Process> {
        let Starting { store, clock_bound, replied } = starting;
        let identity = self.identity(sim);
        let now = trefoil_model::Instant(sim.now_us);
        let id_allocator = MutationIdAllocator::new(self.id(), start)?;
        let mut exchange = replication::start(self, id_allocator.incarnation(), closed, &store, sim)?;
        let mut lost = lost_while_withdrawn(&self.state, &store.withdrawn(), &replied, clock_bound);
        for (from, replied) in replied {
            for (slice, placement) in exchange.take_handshake_reply(from, replied, clock_bound, now) {
                let highest = lost.entry(slice).or_default();
                *highest = placement.max(*highest);
            }
        }
        store.close_through(exchange.published());
        if !lost.is_empty() {
            sim.note(|| format!("n{} has lost {lost:?}", self.at));
            sim.count("directories that were older");
            lost.keys().for_each(|slice| exchange.withdraw(*slice, now));
            store.ownership().withdraw(&lost)?;
        }
        // Not before what is lost is withdrawn: a disk that was set back is known by its ceiling, and the node may end in between.
        self.write_clock_bound(clock.clock_bound())?;
        // A start that fails before this point has shown its timestamp to nobody.
        self.gave(sim, start);
        let is_lacking =
            |slice: &Slice| !holders(&self.state, *slice).contains(&self.id()) || !exchange.is_intact(*slice);
        let lacking: Vec<Slice> = sim.shape.schema.slices().into_iter().filter(is_lacking).collect();
        sim.begins(self.at, &lacking);
        let vfs: Arc<dyn Vfs> = Arc::new(self.disk.clone());
        let mut watermarks = LaggedWatermarks::new(&store.saved_reconciled());
        store.saved_purged_through().into_iter().for_each(|(slice, purged)| watermarks.include_purged(slice, purged));
        Ok(Process {
            watermarks,
            store,
            bits: identity.vnode_bits,
            incarnation: id_allocator.incarnation(),
            stamper: Rc::new(Stamper::new(clock, id_allocator)),
            exchange,
            batch_hold: Default::default(),
            hints: hints::open_all(&vfs, identity)?,
            liveness: Liveness::default(),
            log: Log::default(),
            lane: Lane::new(self.at),
            links: vec![None; sim.shape.nodes()],
            heard_us: vec![sim.now_us; sim.shape.nodes()],
            copier: Copier::default(),
            fetching: Fetching::new(self.id()),
            auditor: Default::default(),
            confirmation: Default::default(),
            streaming: Streaming::default(),
            driving: Driving::default(),
            archiver: self.open_archive(sim, start)?,
        })
    }

    fn take_part(&mut self, sim: &mut Sim, process: Process) {
        sim.note(|| format!("n{} starts, run {}", self.at, process.incarnation));
        self.run += 1;
        // What it tells from now on; the part that the manifest had is in no set that grows later.
        let sets = process.store.received();
        sim.came_back(self.at, &process.store);
        self.process = Some(process);
        sets.iter().for_each(|(slice, set)| sim.reported(self.at, *slice, set));
        for peer in sim.network.peers(self.at) {
            let delay = sim.delay(1_000, 20_000);
            sim.after(delay, Event::Connect { node: self.at, peer });
        }
        let delay = sim.delay(1_000, 50_000);
        sim.after(delay, Event::Learn { node: self.at });
        for (timer, within_us) in [
            (Timer::Ping, 1_000_000),
            (Timer::ClockBound, 500_000),
            (Timer::Flush, sim.shape.flush_us),
            (Timer::Compact, sim.shape.settling.compact_us),
            (Timer::Report, sim.shape.report_us),
            (Timer::Hints, 1_000_000),
            (Timer::Save, sim.shape.settling.save_us),
            (Timer::Copy, 1_000_000),
        ] {
            let delay = sim.delay(0, within_us);
            self.timer(sim, delay, timer);
        }
        self.timer(sim, 5_000_000, Timer::SyncPeriodic);
        self.schedule_audit(sim);
        if sim.shape.is_archiving {
            self.timer(sim, 100_000, Timer::Archive);
        }
        if sim.shape.is_serial {
            self.timer(sim, 1_000_000, Timer::ReplayBatches);
        }
        if sim.shape.is_moving {
            self.timer(sim, 100_000, Timer::Drive);
        }
    }
}
