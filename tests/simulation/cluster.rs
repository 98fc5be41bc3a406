//! A whole cluster and its clients: the loop that lets things happen, and what must hold in the end.

use trefoil_cluster::coordinator::read_repair;
use trefoil_meta::metadata::Level;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Fragment, ReadCommand, Slice, Stamp, TableId, Target, Timestamp, Vnode};
use trefoil_storage::store::Access;
use trefoil_storage::store::digest::DigestRange;

use super::altering::is_altering;
use super::backdated::is_backdating;
use super::event::{Answer, Event, Request};
use super::faults::AHEAD_US;
use super::node::{Node, Process};
use super::operator::Operation;
use super::random::Random;
use super::scheduler::{EPOCH_US, Sim, Tally};
use super::schema::COUNTERS;
use super::serial::SerialEvent;
use super::shape::{DRAINING_FROM, SHARING_FROM, Shape, is_archiving, is_moving, is_serial, node_id};
use super::workload::Workload;

/// How long after the last fault replicas may take to become equal.
pub const SETTLING_US: u64 = 60 * 1_000_000;
/// So far before the end of all trouble lies, at most, what replicas then know to have in common: what a node promises lies
/// a minute behind its clock, and its clock a little behind the others.
const KNOWN_BEHIND_US: i64 = 10 * 1_000_000;
/// From the end of a hold on purging until all merges are recorded.
const MERGING_US: u64 = 60_000_000;
/// From the last serial reads to the inspection.
const LAST_READS_US: u64 = 5_000_000;

pub struct Cluster {
    pub sim: Sim,
    pub nodes: Vec<Node>,
    pub workload: Workload,
}

/// How a run ended.
#[derive(Default)]
pub struct Report {
    pub hash: u64,
    pub events: u64,
    /// What was not as it must be.
    pub failure: Option<String>,
    pub trace: Vec<String>,
    /// How often what has happened.
    pub tally: Tally,
}

/// Runs one seed to its end.
pub fn run(seed: u64, is_traced: bool) -> Report {
    let mut random = Random::new(seed);
    let level = crate::levels::of_seed(seed);
    let mut shape = match is_serial(seed) {
        _ if is_archiving(seed) => Shape::draw_archiving(&mut random, level, is_moving(seed)),
        true => Shape::draw_serial(&mut random, level, is_moving(seed)),
        false => Shape::draw(&mut random, level, is_backdating(seed), is_moving(seed)),
    };
    let is_draining = seed > DRAINING_FROM && seed <= SHARING_FROM;
    if is_draining {
        // Otherwise the closed timestamp would be almost as recent as the watermark.
        shape.settling.closed_behind_us = 8_000_000;
    }
    let is_purging = is_serial(seed) && seed % 4 == 1;
    if is_purging {
        // Watermarks advance only between faults.
        shape.calm_us = Some(60_000_000);
    }
    let mut cluster = Cluster::new(seed, shape, random, is_traced);
    cluster.sim.backups.is_one_zone = seed > SHARING_FROM;
    cluster.sim.backups.is_draining = is_draining;
    cluster.sim.serial.is_purging = is_purging;
    if is_altering(seed) {
        cluster.sim.begin_altering();
    }
    cluster.run();
    let sim = &mut cluster.sim;
    for node in &cluster.nodes {
        let Some(Process { exchange, store, .. }) = &node.process else { continue };
        sim.note(|| format!("n{} ends at {}, withdrawn {:?}", node.at, node.state.epoch(), store.withdrawn()));
        exchange.status().for_each(|status| sim.note(|| format!("  {status:?}")));
    }
    if level == Level::NEWEST {
        sim.tally.insert("seeds at the newest level", 1);
    }
    if sim.history.seen_hidden > 0 {
        sim.tally.insert("backdated writes seen hidden", sim.history.seen_hidden);
    }
    let (trace, tally, failure) = (sim.trace(), std::mem::take(&mut sim.tally), sim.failure.take());
    Report { hash: sim.hash, events: sim.events, failure, trace, tally }
}

impl Cluster {
    /// A cluster whose nodes are about to start.
    pub fn new(seed: u64, shape: Shape, mut random: Random, is_traced: bool) -> Cluster {
        let skews: Vec<i64> = (0..shape.nodes()).map(|_| random.between(-shape.skew_us, shape.skew_us)).collect();
        let mut sim = Sim::new(seed, shape, random, is_traced);
        let nodes = skews.into_iter().enumerate().map(|(at, skew_us)| Node::new(at, skew_us, sim.shape.state.clone()));
        let (nodes, workload) = (nodes.collect(), Workload::new(sim.shape.clients));
        for node in 0..sim.shape.nodes() {
            sim.after(0, Event::Start { node });
        }
        Cluster { sim, nodes, workload }
    }

    fn run(&mut self) {
        if self.sim.shape.is_serial {
            self.sim.after(1_000_000, Event::Serial(SerialEvent::Burst));
        }
        for client in 0..self.sim.shape.clients {
            self.sim.after(1_000_000, Event::Want { client });
        }
        self.sim.after(1_000_000, Event::Increment);
        for _ in 0..3 {
            let delay = self.sim.delay(0, self.sim.shape.turmoil_us);
            self.sim.after(delay, Event::AddColumn);
        }
        self.plan_fault();
        self.sim.at(self.sim.shape.turmoil_us, Event::Calm);
        if self.sim.shape.is_archiving {
            self.begin_backups();
        }
        if self.sim.shape.is_backdating {
            self.begin_backdating();
        }
        if self.sim.shape.is_moving {
            self.sim.after(3_000_000, Event::Operate(Operation::Any));
        }
        self.sim.after(0, Event::Compare);
        // A node that dies just before the calm is declared within 20 seconds.
        let end = if self.sim.shape.is_moving { Event::AwaitRest } else { Event::Inspect };
        self.sim.at(self.sim.shape.turmoil_us + self.sim.shape.settling_us(), end);
        while self.sim.failure.is_none()
            && let Some(event) = self.sim.next()
        {
            match event {
                Event::Inspect if self.awaits_held_merges() => self.sim.after(1_000_000, Event::Inspect),
                Event::Inspect if self.sim.shape.is_serial && self.start_last_reads() => {
                    self.sim.after(LAST_READS_US, Event::Inspect);
                }
                Event::Inspect => return self.inspect(),
                event => self.happen(event),
            }
        }
    }

    /// After an outage, purging is held for as long again, so at most for the length of the turmoil.
    fn awaits_held_merges(&self) -> bool {
        let held_at_us = self.sim.backdating.held_at_us.min(2 * self.sim.shape.turmoil_us);
        self.sim.metadata.latest().suspensions().suspended_tables().next().is_some()
            && self.sim.now_us < held_at_us + MERGING_US
    }

    pub fn happen(&mut self, event: Event) {
        if let Event::Timer { node, run, .. } = event
            && !self.is_alive(node, run)
        {
            return;
        }
        let sim = &mut self.sim;
        match event {
            Event::Deliver { from, to, generation, message } => {
                sim.mix(message.digest());
                let is_refused = !self.nodes[to].state.ring().is_member(node_id(from));
                if self.nodes[to].process.is_some() && !is_refused && sim.network.is_heard(from, to, generation) {
                    self.nodes[to].on_message(sim, from, message);
                }
            }
            Event::Hangup { node, peer } => {
                if sim.network.found_closed(node, peer) {
                    self.nodes[node].on_lost(sim, peer);
                }
            }
            Event::Connect { node, peer } => self.connect(node, peer),
            Event::Start { node } => self.start(node),
            Event::Handshake { node } => self.handshake(node),
            Event::Begin { node } => self.nodes[node].begin(sim),
            Event::Learn { node } => self.nodes[node].learn(sim),
            Event::Timer { node, timer, .. } => self.nodes[node].on_timer(sim, timer),
            Event::Increment => self.send_increments(),
            Event::Serial(event) => self.on_serial(event),
            Event::Backup(event) => self.on_backup(event),
            Event::Burst => self.burst(),
            Event::Alter { table } => sim.alter(table),
            Event::Purge { node, table } => self.nodes[node].purge(sim, table),
            Event::Audit(audit) => self.audit(audit),
            Event::AddColumn => sim.add_column(),
            Event::Operate(operation) => self.operate(operation),
            Event::Propose(entry) => sim.propose(&entry),
            Event::Compare => self.compare_after_losses(),
            Event::Retire { node } => self.retire(node),
            Event::AwaitRest => self.await_rest(),
            Event::Request { node, call, request } => self.request(node, call, request),
            Event::Answer { call, answer } => self.workload.on_answer(sim, call, answer),
            Event::GiveUp { call } => self.workload.give_up(sim, call),
            Event::Want { client } => self.workload.want(sim, client),
            Event::Trouble if sim.now_us < sim.shape.turmoil_us => {
                let fault = self.draw_fault();
                self.on_fault(fault);
                self.plan_fault();
            }
            Event::Fault(fault) if sim.now_us < sim.shape.turmoil_us => self.on_fault(fault),
            Event::PutBack { node } if sim.now_us < sim.shape.turmoil_us => self.put_back(node),
            Event::Trouble | Event::Fault(_) | Event::PutBack { .. } => {}
            Event::Calm => {
                sim.note(|| "CALM".to_owned());
                self.workload.is_over = true;
                self.check_proposals();
                self.heal();
            }
            Event::Inspect => {}
        }
    }

    fn is_alive(&self, node: usize, run: u64) -> bool {
        self.nodes[node].process.is_some() && self.nodes[node].run == run
    }

    fn connect(&mut self, node: usize, peer: usize) {
        let sim = &mut self.sim;
        let is_old = sim.network.is_open(node, peer) || self.nodes[node].process.is_none();
        // Nothing would end the attempts.
        let is_old = is_old || (self.nodes[peer].is_retired && !sim.metadata.latest().ring().is_member(node_id(peer)));
        if is_old {
            return;
        }
        if self.nodes[peer].process.is_none() || !sim.network.is_passable(node, peer) {
            let delay = sim.delay(100_000, 1_000_000);
            sim.after(delay, Event::Connect { node, peer });
            return;
        }
        if sim.network.is_open(peer, node) {
            // It had not noticed that the one before was gone.
            self.nodes[peer].on_lost(sim, node);
        }
        sim.network.open(node, peer);
        self.nodes[node].on_connected(sim, peer);
        self.nodes[peer].on_connected(sim, node);
    }

    fn request(&mut self, node: usize, call: u64, request: Request) {
        if self.nodes[node].process.is_none() {
            return self.sim.answer(call, Answer::NotApplied);
        }
        let (node, sim) = (&mut self.nodes[node], &mut self.sim);
        match request {
            Request::Write { write, level, observed } => node.mutate(sim, call, write, level, observed),
            Request::Read { read, level, observed, state } => node.read(sim, call, &read, level, observed, &state),
        }
    }

    /// What must hold once nothing has gone wrong for a while.
    fn inspect(&mut self) {
        if self.workload.under_way() > 0 {
            self.sim.fail(format!("{} requests were never answered", self.workload.under_way()));
        }
        for node in self.nodes.iter().filter(|node| !node.is_retired) {
            match &node.process {
                None => self.sim.fail(format!("n{} has not come back", node.at)),
                Some(process) if !process.lane.is_idle() => {
                    self.sim.fail(format!("n{} still has operations in flight", node.at));
                }
                Some(process) if process.hints.values().any(|target| !target.is_drained()) => {
                    self.sim.fail(format!("n{} still has hints", node.at));
                }
                Some(process) if !process.log.is_idle() => {
                    self.sim.fail(format!("n{} still has records to log", node.at));
                }
                Some(_) => {}
            }
        }
        if self.sim.shape.is_serial && self.sim.failure.is_none() {
            self.inspect_serial();
        }
        self.inspect_knowledge();
        let suspended =
            self.sim.metadata.latest().suspensions().suspended_tables().next().map(|table| format!("{table:?}"));
        if let Some(suspended) = suspended {
            self.sim.fail(format!("purging has not resumed: {suspended}"));
        }
        let unconfirmed = self.sim.metadata.latest().purge_rules().unconfirmed().next().map(|rule| format!("{rule:?}"));
        if let Some(unconfirmed) = unconfirmed {
            self.sim.fail(format!("a change of a purge rule is not confirmed: {unconfirmed}"));
        }
        if self.sim.failure.is_none() {
            self.compare();
            self.inspect_former_holders();
        }
        if self.sim.shape.is_archiving && self.sim.failure.is_none() {
            self.sim.inspect_backups();
        }
    }

    /// All replicas know that they have everything that was written before nothing went wrong any more.
    fn inspect_knowledge(&mut self) {
        let known = Stamp(EPOCH_US + self.sim.shape.turmoil_us as i64 - KNOWN_BEHIND_US);
        for node in &self.nodes {
            let Some(process) = &node.process else { continue };
            for slice in self.sim.shape.schema.slices() {
                if !self.sim.holders(slice).contains(&node.id()) {
                    continue;
                }
                let (holes, reconciled) =
                    (process.exchange.missing_mutations(slice), process.exchange.reconciled(slice));
                if !holes.is_empty() {
                    return self.sim.fail(format!("n{} still lacks {holes:?} of {slice:?}", node.at));
                }
                if reconciled < known {
                    let at = node.at;
                    return self.sim.fail(format!("n{at} knows {slice:?} to be equal up to {reconciled:?} only"));
                }
            }
        }
    }

    /// All replicas hold the same, row by row, and nothing that was acknowledged is missing.
    fn compare(&mut self) {
        let now_s = (EPOCH_US + self.sim.now_us as i64) / 1_000_000;
        for table in 0..self.sim.shape.schema.tables.len() {
            let mut shown = Vec::new();
            for vnode in (0..self.sim.shape.schema.bits.count()).map(Vnode) {
                match self.compare_vnode(table, vnode, now_s) {
                    Ok(rows) => shown.extend(rows),
                    Err(fault) => return self.sim.fail(fault),
                }
            }
            let expected = self.sim.history.expect_everything(table, self.sim.now_us);
            let fastest_s = (EPOCH_US + self.sim.now_us as i64 + AHEAD_US) / 1_000_000;
            let checked = match table {
                COUNTERS => self.sim.check_counters(&shown),
                _ => self.sim.history.check(&expected, &shown, (now_s, fastest_s)),
            };
            if let Err(fault) = checked {
                return self.sim.fail(format!("in the end {fault}"));
            }
        }
    }

    /// The rows of a vnode that all its replicas show; an error if they differ, in tombstones too.
    pub fn compare_vnode(&mut self, table: usize, vnode: Vnode, now_s: i64) -> Result<Vec<(u8, u8, u64)>, String> {
        let fragments = self.compare_replicas(self.sim.shape.schema.tables[table].id, vnode, now_s)?;
        Ok(self.sim.shape.schema.shown(&fragments, now_s))
    }

    /// The same for any stored table, undecoded.
    pub fn compare_replicas(
        &mut self,
        id: TableId,
        vnode: Vnode,
        now_s: i64,
    ) -> Result<Vec<Fragment<EncodedRow>>, String> {
        let schema = &self.sim.shape.schema;
        let table = self.sim.metadata.latest().schema().table(id).unwrap().clone();
        let command = ReadCommand {
            table: id,
            target: Target::Scan(schema.bits.range(vnode)),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        let slice = (table.keyspace, vnode);
        let replicas = self.sim.holders(slice);
        let processes = self.nodes.iter().filter(|node| replicas.contains(&node.id()));
        let processes: Vec<_> = processes.map(|node| (node.at, node.process.as_ref().unwrap())).collect();
        let purged = processes.iter().map(|(_, process)| process.exchange.purged(slice)).max().unwrap_or_default();
        let horizon = Timestamp(purged.0 - i64::from(table.options.lateness_s) * 1_000_000);
        let range = DigestRange {
            table: command.table,
            tokens: schema.bits.range(vnode),
            after: None,
            now_s,
            purged_before: Some(horizon.max(self.sim.metadata.latest().digest_bound(&table, purged))),
        };
        let mut digests = Vec::new();
        for (at, Process { store, .. }) in &processes {
            let page = store.reader().partition_digests(&range, usize::MAX);
            digests.push(page.map_err(|error| format!("n{at}: {error}"))?);
        }
        let mut pages = Vec::new();
        for (at, Process { store, .. }) in &processes {
            let page = store.read(&command, Access::Disk).map_err(|error| format!("n{at}: {error}"))?;
            pages.push(read_repair::decode(&page, &command).map_err(|error| format!("n{at}: {error}"))?);
        }
        if digests.iter().any(|page| *page != digests[0]) {
            let mut partitions = digests.iter().flat_map(|page| &page.partitions);
            let difference = partitions.find(|one| digests.iter().any(|page| !page.partitions.contains(one)));
            let only: Vec<_> = pages.iter().map(|page| unlike(page, &pages[0], &pages[1])).collect();
            return Err(format!("replicas differ in table {} {vnode:?}: {difference:?}, {only:?}", table.name));
        }
        let digest =
            digests[0].partitions.iter().fold(0, |sum, partition| sum ^ u64::from(crc32fast::hash(&partition.digest)));
        self.sim.mix(digest);
        Ok(pages.swap_remove(0))
    }
}

/// What of a page is not in both of two others.
fn unlike(
    page: &[Fragment<EncodedRow>],
    a: &[Fragment<EncodedRow>],
    b: &[Fragment<EncodedRow>],
) -> Vec<Fragment<EncodedRow>> {
    page.iter().filter(|fragment| !a.contains(fragment) || !b.contains(fragment)).take(3).cloned().collect()
}
