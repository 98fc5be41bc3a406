//! What a node tells the others of what it has, and gets from them: the shell around [`Exchange`].

use bytes::Bytes;
use trefoil_cluster::requests::admission::{Closed, Judgement};
use trefoil_cluster::topology::Duties;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Instant, Result, Stamp};
use trefoil_storage::commitlog::Everywhere;
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::report::Report;
use trefoil_storage::store::Store;

use super::copies::holders;
use super::event::{Message, Timer};
use super::node::{Node, Process};
use super::scheduler::Sim;
use super::shape::node_id;

/// How often a node reports, unless its thread is held up.
const REPORT_US: u64 = 1_000_000;

/// What a node knows when it starts: what it has saved, and nothing of the others.
pub fn start(node: &Node, incarnation: u64, closed: Stamp, store: &Store, sim: &Sim) -> Result<Exchange> {
    let (own, now) = (node.id(), Instant(sim.now_us));
    let exchange = Exchange::new(own, incarnation, closed, sim.shape.settling.purge_after_us).awaiting_stable();
    let mut exchange = exchange.in_parts_of(sim.shape.report_bytes_max);
    let (mut sets, mut reconciled) = (store.received(), store.saved_reconciled());
    let purged = store.saved_purged_through();
    reconciled.keys().for_each(|slice| _ = sets.entry(*slice).or_default());
    for (slice, set) in sets {
        let purged = purged.get(&slice).copied().unwrap_or_default();
        exchange.restore(slice, set, reconciled.remove(&slice).unwrap_or_default(), purged, now);
    }
    store.withdrawn().keys().for_each(|slice| exchange.withdraw(*slice, now));
    Duties::of(&node.state, own, &store.marks()).take_up(store, || &mut exchange, now, Stamp(node.wall_us(sim)))?;
    Ok(exchange)
}

impl Node {
    /// Promises, tells all peers what has changed, and asks for what is missing.
    pub fn report(&mut self, sim: &mut Sim) {
        let (wall_us, now) = (self.wall_us(sim), Instant(sim.now_us));
        let at = self.at;
        let process = self.running();
        let promised = process.exchange.publish(process.stamper.closable(|| wall_us));
        let through = process.store.close_through(promised);
        for (slice, set) in process.store.replication_state().take_grown() {
            process.exchange.own_changed(slice, &set, now);
            sim.reported(at, slice, &set);
        }
        process.exchange.close(through);
        for peer in sim.network.peers(at) {
            if sim.network.is_open(at, peer) {
                let (ring, to) = (self.state.ring(), node_id(peer));
                let is_remote = ring.region_of(to) != ring.region_of(node_id(at));
                let Some((report, _)) = self.running().exchange.due_report(to, is_remote, REPORT_US, now) else {
                    continue;
                };
                let _ = self.send(sim, peer, Message::Report { report: report.into() });
            }
        }
        self.fetch(sim);
        let is_held_up = sim.now_us < sim.shape.turmoil_us && sim.random.one_in(20);
        let delay = if is_held_up { sim.delay(REPORT_US, sim.shape.report_us + 1) } else { REPORT_US };
        self.timer(sim, delay, Timer::Report);
    }

    pub fn on_report(&mut self, sim: &mut Sim, from: usize, report: Bytes) {
        match Report::decode(report) {
            Ok(report) => drop(self.running().exchange.on_report(node_id(from), report, Instant(sim.now_us))),
            Err(error) => sim.fail(format!("n{} cannot read a report: {error}", self.at)),
        }
    }

    /// Saves what is reconciled, and purges by what was saved long ago.
    pub fn save_reconciled(&mut self, sim: &mut Sim) {
        let (now, wall, at) = (Instant(sim.now_us), Stamp(self.wall_us(sim)), self.at);
        let process = self.process.as_mut().unwrap();
        let peers = sim.network.peers(at).map(node_id);
        self.heard.extend(peers.filter_map(|node| Some((node, process.exchange.clock_of(node)?))));
        process.exchange.raise_stable(wall);
        let raised = process.exchange.raised();
        if process.store.replication_state().save_reconciled(&raised).is_ok() {
            process.exchange.saved(&raised, now);
            for (slice, reconciled) in &raised {
                sim.claimed(at, *slice, reconciled.through);
            }
        }
        process.watermarks.rotate(&raised);
        let is_alive = |node| node == node_id(at) || process.liveness.is_alive(node, now);
        let held = process.batch_hold.held(&self.state, is_alive, now);
        if !held.is_empty() {
            sim.backdating.held_at_us = sim.now_us;
        }
        let purgeable = process.exchange.purgeable(&held, &process.store.purge_rules().keyspaces_with_proposals(), now);
        let changes: Vec<_> = purgeable.iter().map(|((keyspace, vnode), stamp)| (*keyspace, *vnode, *stamp)).collect();
        if process.store.purge_rules().raise_purged_through(&changes).is_ok() {
            for (slice, stamp) in purgeable {
                sim.count("bounds of purging raised");
                sim.claimed(at, slice, stamp);
            }
        }
        let is_held = |slice: &Slice| holders(&self.state, *slice).contains(&node_id(at));
        let slices = sim.shape.schema.slices().into_iter().filter(is_held);
        let everywhere: Everywhere = slices.map(|slice| (slice, process.exchange.reconciled(slice))).collect();
        if let Err(error) = process.store.replication_log().held_everywhere(everywhere) {
            sim.note(|| format!("n{at} cannot let its log go: {error}"));
        }
        let _ = process.store.replication_log().read_kept_log();
        let _ = process.store.log_writer().void_refused_appends();
        self.timer(sim, sim.shape.settling.save_us, Timer::Save);
    }
}

impl Closed for Process {
    fn closed_through(&self) -> Stamp {
        self.exchange.published()
    }

    fn accepts(&self, record: &CheckedRecord) -> bool {
        !matches!(record.kind(), RecordKind::Named(_)) || self.exchange.is_whole(self.slice_of(record))
    }

    fn judge_old(&self, record: &CheckedRecord) -> Judgement {
        let slice = self.slice_of(record);
        Judgement::of_old(record, slice, &self.store, || self.exchange.judge(slice, record.kind(), record.stamp()))
    }
}

impl Process {
    fn slice_of(&self, record: &CheckedRecord) -> Slice {
        (record.keyspace(), self.bits.vnode(record.token()))
    }
}
