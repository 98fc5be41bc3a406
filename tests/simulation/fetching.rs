//! Missing mutations: runs the tasks of the core's [`Fetcher`] over the simulated network.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_cluster::repair::{FetchOutcome, FetchTask, FetchTiming, Fetcher, Lacking};
use trefoil_model::{Instant, NodeId};
use trefoil_storage::received::ReceivedSets;

use super::event::Message;
use super::filling::Filling;
use super::node::{Node, Process};
use super::scheduler::Sim;
use super::shape::place_of;

/// A mutation that has been missing for this long is fetched.
const PATIENCE_US: u64 = 2_000_000;

/// A request that is not answered by then has failed.
const TIMEOUT_US: u64 = 4_000_000;

/// Bytes of records in one answer: few, so that answers are cut short.
const ANSWER_BYTES_MAX: usize = 4 << 10;

pub struct Fetching {
    fetcher: Fetcher,
    /// Requests that were sent, by number, with their deadlines.
    sent: BTreeMap<u64, (FetchTask, u64)>,
    /// The one fill, and whether it has started.
    fill: Option<(FetchTask, bool)>,
    /// Its state while it runs.
    pub filling: Option<Filling>,
    /// Answers with records or pages from the other region.
    imports: u64,
    /// Replicas with which a task has failed in this run.
    failed: BTreeSet<NodeId>,
}

impl Fetching {
    pub fn new(own: NodeId) -> Fetching {
        let timing = FetchTiming { patience_us: PATIENCE_US, stall_us: 4 * PATIENCE_US, again_us: 5 * PATIENCE_US };
        let fetcher = Fetcher::new(own, timing, 1);
        Fetching { fetcher, sent: BTreeMap::new(), fill: None, filling: None, imports: 0, failed: BTreeSet::new() }
    }

    fn finish(&mut self, sim: &Sim, task: FetchTask, outcome: FetchOutcome) {
        if let (FetchTask::Fetch(node, _) | FetchTask::Fill(node, _), FetchOutcome::Failed) = (&task, &outcome) {
            self.failed.insert(*node);
        }
        self.fetcher.finish(task, outcome, Instant(sim.now_us));
    }
}

impl Node {
    /// Ends the tasks that have failed, plans by the latest reports, and starts new tasks.
    pub fn fetch(&mut self, sim: &mut Sim) {
        self.expire_fill(sim);
        let (own, state, now) = (self.id(), self.state.clone(), Instant(sim.now_us));
        let Process { fetching, copier, exchange, liveness, .. } = self.running();
        let late = fetching.sent.extract_if(.., |_, (_, deadline_us)| *deadline_us <= now.0);
        let mut failed: Vec<FetchTask> = late.map(|(_, (task, _))| task).collect();
        let is_idle = copier.is_idle() && fetching.filling.is_none();
        failed.extend(fetching.fill.take_if(|(_, is_started)| *is_started && is_idle).map(|(task, _)| task));
        failed.into_iter().for_each(|task| fetching.finish(sim, task, FetchOutcome::Failed));
        let behind = Lacking::all(own, exchange, &state, |node| liveness.is_alive(node, now), PATIENCE_US, now);
        fetching.fetcher.plan(behind, now);
        for (node, wanted) in self.start_fetch_tasks(sim) {
            self.check_prefers_region(sim, node, &wanted);
        }
    }

    /// Returns the fetches among the started tasks.
    fn start_fetch_tasks(&mut self, sim: &mut Sim) -> Vec<(NodeId, ReceivedSets)> {
        let mut fetches = Vec::new();
        while let Some(task) = self.running().fetching.fetcher.next_task() {
            sim.note(|| format!("n{} starts {task:?}", self.at));
            let id = self.question();
            let (node, message) = match &task {
                FetchTask::Fetch(node, wanted) => {
                    fetches.push((*node, wanted.clone()));
                    (*node, Message::Fetch { id, wanted: wanted.clone() })
                }
                FetchTask::AskProgress(node) => (*node, Message::AskImports { id }),
                FetchTask::Fill(..) => {
                    self.running().fetching.fill = Some((task, false));
                    continue;
                }
            };
            match self.send(sim, place_of(node), message) {
                Ok(()) => drop(self.running().fetching.sent.insert(id, (task, sim.now_us + TIMEOUT_US))),
                Err(_) => self.running().fetching.finish(sim, task, FetchOutcome::Failed),
            }
        }
        let Process { fetching, copier, .. } = self.running();
        if let Some((FetchTask::Fill(node, slice), is_started @ false)) = &mut fetching.fill
            && copier.is_idle()
        {
            *is_started = true;
            let (slice, node) = (*slice, *node);
            self.start_fill(sim, slice, node);
        }
        fetches
    }

    /// No mutation is fetched from another region while a working replica of this one has reported it.
    fn check_prefers_region(&mut self, sim: &mut Sim, source: NodeId, wanted: &ReceivedSets) {
        let (at, now) = (self.at, Instant(sim.now_us));
        let Process { fetching, exchange, liveness, .. } = self.running();
        let is_near = |node: NodeId| sim.shape.regions[place_of(node)] == sim.shape.regions[at];
        let works = |node: NodeId| is_near(node) && liveness.is_alive(node, now) && !fetching.failed.contains(&node);
        let is_in_region = |(slice, ids): (_, _)| {
            let mut holders = exchange.missing_mutations(slice).into_iter();
            holders.any(|(node, held)| works(node) && held.meets(ids))
        };
        if !is_near(source) && wanted.iter().map(|(slice, ids)| (*slice, ids)).any(is_in_region) {
            sim.fail(format!("n{at} fetches {wanted:?} from {source} although its own region has some of it"));
        }
    }

    pub fn on_fetch(&mut self, sim: &mut Sim, from: usize, id: u64, wanted: &ReceivedSets) {
        match self.running().store.replication_log().records_named(wanted, ANSWER_BYTES_MAX) {
            Ok(records) => drop(self.send(sim, from, Message::Records { id, records })),
            Err(error) => sim.note(|| format!("n{} cannot read its log: {error}", self.at)),
        }
    }

    /// Records are logged even if their request has timed out, as they are when the log is slow.
    pub fn on_records(&mut self, sim: &mut Sim, from: usize, id: u64, records: Vec<Bytes>) {
        let (mut found, mut is_any_taken) = (ReceivedSets::new(), false);
        for record in records {
            sim.count("records fetched");
            self.coordinate(sim, |coordinator| is_any_taken |= coordinator.node.accept_fetched(record.clone()));
            let process = self.running();
            if let Some((slice, name)) = process.exchange.id_if_acceptable(record, process.bits) {
                found.entry(slice).or_default().add(name);
            }
        }
        self.count_import(sim, from);
        let outcome = if is_any_taken || found.is_empty() { FetchOutcome::Found(found) } else { FetchOutcome::Failed };
        self.on_fetch_answer(sim, id, outcome);
    }

    pub fn count_import(&mut self, sim: &mut Sim, from: usize) {
        if sim.shape.regions[from] != sim.shape.regions[self.at] {
            sim.count("answers imported");
            self.running().fetching.imports += 1;
        }
    }

    pub fn on_ask_imports(&mut self, sim: &mut Sim, from: usize, id: u64) {
        sim.count("importers awaited");
        let imports = self.running().fetching.imports;
        let _ = self.send(sim, from, Message::Imports { id, imports });
    }

    pub fn on_fetch_answer(&mut self, sim: &mut Sim, id: u64, outcome: FetchOutcome) {
        let fetching = &mut self.running().fetching;
        if let Some((task, _)) = fetching.sent.remove(&id) {
            fetching.finish(sim, task, outcome);
            self.start_fetch_tasks(sim);
        }
    }

    /// The fill has adopted its source's mutation IDs.
    pub fn on_filled(&mut self, sim: &mut Sim) {
        let fetching = &mut self.running().fetching;
        if let Some((task, _)) = fetching.fill.take() {
            fetching.finish(sim, task, FetchOutcome::Filled);
            self.start_fetch_tasks(sim);
        }
    }
}
