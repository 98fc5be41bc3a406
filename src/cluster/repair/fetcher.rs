//! Decides which missing mutations to get from which replica, and when.
//!
//! ```text
//!   a replica of this region has it ──────────────────────────────┐
//!   only other regions have it ─► this node imports the vnode ────┴─► fetch from a log ─► in no log ─► fill the vnode
//!                              └► a neighbour does (importers.rs) ─► wait until it reports the mutation
//! ```
//!
//! The caller passes the missing mutations to [`Fetcher::plan`] after each report, runs the tasks from
//! [`Fetcher::next_task`] concurrently, and passes the outcome of each to [`Fetcher::finish`]. A vnode is in one task
//! at a time. Safety does not depend on these decisions: every record is checked when it arrives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{Instant, MutationId, NodeId};
use trefoil_storage::received::{ReceivedSet, ReceivedSets, Slice};

use super::importers::Importers;
use super::lacking::{Holder, Lacking};

#[cfg(test)]
mod tests;

/// The maximum number of vnodes in one fetch.
const FETCH_VNODES_MAX: usize = 512;

/// The maximum number of concurrent fetches.
const FETCHES_MAX: usize = 2;

/// The maximum number of concurrent fills, and of concurrent rebuilds. A small vnode takes two round trips, whatever
/// the bandwidth.
pub const COPIES_MAX: usize = 32;

/// After this many failures in a row, a replica is no longer relied on: other regions are asked too.
const FAILURES_MAX: u32 = 3;

/// The delays of a [`Fetcher`], in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchTiming {
    /// How long a mutation may be in transit, as a write, as a hint or in the log's queue. Also the first retry delay.
    pub patience_us: u64,
    /// How long an importer may make no progress. One that is down is awaited half as long.
    pub stall_us: u64,
    /// The delay before asking a log that lacked mutations of a vnode for others, and before retrying a fill that keeps
    /// failing.
    pub again_us: u64,
}

impl Default for FetchTiming {
    fn default() -> FetchTiming {
        FetchTiming { patience_us: 4_000_000, stall_us: 15_000_000, again_us: 60_000_000 }
    }
}

/// A request to another replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchTask {
    /// Fetch these mutations from its commit log, and log them here.
    Fetch(NodeId, ReceivedSets),
    /// Copy the vnode from it row by row, and adopt its mutation IDs: see [`super::Copying::fill`].
    Fill(NodeId, Slice),
    /// Ask it how many answers it has received from other regions while catching up.
    AskProgress(NodeId),
}

/// The result of a [`FetchTask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchOutcome {
    /// The replica sent these mutations, and they are not too old to be logged. It may have more.
    Found(ReceivedSets),
    /// The vnode is filled.
    Filled,
    /// The answer to [`FetchTask::AskProgress`].
    Progress(u64),
    /// There was no answer, or this node could not store it.
    Failed,
}

/// The catch-up of one node.
#[derive(Debug)]
pub struct Fetcher {
    own: NodeId,
    timing: FetchTiming,
    fills_max: usize,
    /// Kept while the vnode is behind or in a task.
    vnodes: BTreeMap<Slice, VnodeState>,
    failed_fetches: BTreeMap<NodeId, Failures>,
    importers: Importers,
    fetches: VecDeque<(NodeId, ReceivedSets)>,
    fills: VecDeque<(NodeId, Slice)>,
    questions: Vec<NodeId>,
    fetches_running: usize,
    fills_running: usize,
    questions_running: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct VnodeState {
    is_in_task: bool,
    /// Mutations that were fetched, and until when they count as about to enter the received set.
    arriving: (ReceivedSet, Instant),
    /// The mutations that each replica's log lacks, and when it may be asked for others.
    not_in_log: BTreeMap<NodeId, (ReceivedSet, Instant)>,
    /// Whether a log had all that it was asked for.
    is_in_a_log: bool,
    failed_fills: BTreeMap<NodeId, Failures>,
    /// The source whose fill was refused because of a tie.
    tied_source: Option<NodeId>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Failures {
    in_a_row: u32,
    retry_at: Instant,
}

impl Fetcher {
    /// The fetcher of node `own`, which fills at most `fills_max` vnodes at once.
    pub fn new(own: NodeId, timing: FetchTiming, fills_max: usize) -> Fetcher {
        Fetcher {
            own,
            timing,
            fills_max,
            vnodes: BTreeMap::new(),
            failed_fetches: BTreeMap::new(),
            importers: Importers::default(),
            fetches: VecDeque::new(),
            fills: VecDeque::new(),
            questions: Vec::new(),
            fetches_running: 0,
            fills_running: 0,
            questions_running: BTreeSet::new(),
        }
    }

    /// Replaces the tasks that have not started. `behind` is the result of [`Lacking::all`].
    pub fn plan(&mut self, behind: Vec<Lacking>, now: Instant) {
        let is_behind = |slice: &Slice| behind.binary_search_by_key(slice, |lacking| lacking.slice).is_ok();
        self.vnodes.retain(|slice, vnode| vnode.is_in_task || is_behind(slice));
        self.fetches.clear();
        self.fills.clear();

        // Keyed so that other regions come first: the neighbours wait for those vnodes.
        let mut wanted: BTreeMap<(bool, NodeId), Vec<(Slice, ReceivedSet)>> = BTreeMap::new();
        for lacking in behind {
            let slice = lacking.slice;
            let holders = self.sources(lacking, now);
            if let Some(holder) = self.source_of_fill(slice, &holders, now) {
                match holder.is_remote {
                    true => self.fills.push_front((holder.node, slice)),
                    false => self.fills.push_back((holder.node, slice)),
                }
            } else if let Some((holder, ids)) = self.source_of_fetch(slice, &holders, now) {
                wanted.entry((!holder.is_remote, holder.node)).or_default().push((slice, ids));
            }
        }

        for ((_, node), all) in wanted {
            self.fetches.extend(all.chunks(FETCH_VNODES_MAX).map(|batch| (node, batch.iter().cloned().collect_map())));
        }

        self.questions = self.importers.end_round();
        self.questions.retain(|node| !self.questions_running.contains(node));
    }

    /// The replicas to use for a vnode now, each with the mutations to get from it.
    fn sources(&mut self, Lacking { slice, mut holders, importers }: Lacking, now: Instant) -> Vec<Holder> {
        let vnode = self.vnodes.entry(slice).or_default();
        if vnode.arriving.1 <= now {
            vnode.arriving.0 = ReceivedSet::default();
        }

        let vnode = &self.vnodes[&slice];
        let mut in_region = ReceivedSet::default();
        for holder in holders.iter().filter(|holder| !holder.is_remote && self.is_reliable(vnode, holder.node)) {
            in_region.union(&holder.ids);
        }

        for holder in &mut holders {
            holder.ids = holder.ids.difference(&vnode.arriving.0);
            if holder.is_remote {
                holder.ids = holder.ids.difference(&in_region);
            }
        }
        holders.retain(|holder| !holder.ids.is_empty());

        if holders.iter().any(|holder| holder.is_remote) && !self.importers.is_own_turn(&importers, &self.timing, now) {
            holders.retain(|holder| !holder.is_remote);
        }
        if vnode.is_in_task { Vec::new() } else { holders }
    }

    fn is_reliable(&self, vnode: &VnodeState, node: NodeId) -> bool {
        let failures = [self.failed_fetches.get(&node), vnode.failed_fills.get(&node)];
        failures.into_iter().flatten().all(|failures| failures.in_a_row < FAILURES_MAX)
    }

    /// The source for a fill, if some mutations are in none of their holders' logs: the nearest replica with the most
    /// of them.
    fn source_of_fill<'a>(&self, slice: Slice, holders: &'a [Holder], now: Instant) -> Option<&'a Holder> {
        let vnode = &self.vnodes[&slice];
        let nothing = ReceivedSet::default();
        let mut in_no_log = ReceivedSet::default();
        let mut unasked = ReceivedSet::default();
        for holder in holders {
            let not_in_log = vnode.not_in_log.get(&holder.node).map_or(&nothing, |(ids, _)| ids);
            in_no_log.union(&holder.ids.intersection(not_in_log));
            if self.is_reliable(vnode, holder.node) {
                unasked.union(&holder.ids.difference(not_in_log));
            }
        }

        let in_no_log = in_no_log.difference(&unasked);
        let is_due = |holder: &&Holder| is_due(vnode.failed_fills.get(&holder.node), now);
        let candidates = holders.iter().filter(is_due).map(|holder| (holder, holder.ids.intersection(&in_no_log)));
        let untied = candidates.clone().filter(|(holder, _)| Some(holder.node) != vnode.tied_source);
        self.best(vnode, untied).or_else(|| self.best(vnode, candidates)).map(|(holder, _)| holder)
    }

    /// Records that a fill has failed because its source has a different value under the same timestamp as this node.
    /// That is a missed write or a corrupted copy. The next fill uses another source if there is one, whose values then
    /// count.
    pub fn on_tie(&mut self, task: &FetchTask) {
        if let FetchTask::Fill(node, slice) = task {
            self.vnodes.entry(*slice).or_default().tied_source = Some(*node);
        }
    }

    /// Whether this is a fill that follows [`Fetcher::on_tie`].
    pub fn accepts_ties(&self, task: &FetchTask) -> bool {
        let FetchTask::Fill(_, slice) = task else { return false };
        self.vnodes.get(slice).is_some_and(|vnode| vnode.tied_source.is_some())
    }

    /// The nearest replica whose log may have the most of the missing mutations, and the ones to ask it for.
    fn source_of_fetch<'a>(
        &self,
        slice: Slice,
        holders: &'a [Holder],
        now: Instant,
    ) -> Option<(&'a Holder, ReceivedSet)> {
        let vnode = &self.vnodes[&slice];
        let unasked = |holder: &'a Holder| match vnode.not_in_log.get(&holder.node) {
            None => Some((holder, holder.ids.clone())),
            // While clients write, there is always some new mutation to ask for.
            Some((not_in_log, again)) => (*again <= now).then(|| (holder, holder.ids.difference(not_in_log))),
        };

        let is_due = |holder: &&Holder| is_due(self.failed_fetches.get(&holder.node), now);
        let (holder, ids) = self.best(vnode, holders.iter().filter(is_due).filter_map(unasked))?;
        // Logs lose their oldest records first. If those are gone, a fill follows and would transfer the rest again.
        Some((holder, if holder.is_remote && !vnode.is_in_a_log { oldest(&ids) } else { ids }))
    }

    /// The best candidate: reliable first, then in this region, then with the most mutations. Among equal candidates,
    /// different nodes choose different ones.
    fn best<'a>(
        &self,
        vnode: &VnodeState,
        candidates: impl Iterator<Item = (&'a Holder, ReceivedSet)>,
    ) -> Option<(&'a Holder, ReceivedSet)> {
        let mut candidates: Vec<_> = candidates.filter(|(_, ids)| !ids.is_empty()).collect();
        candidates.cold_sort_by_key(|(holder, _)| holder.node);
        let first = self.own.0 as usize % candidates.len().max(1);
        candidates.rotate_left(first);
        let rank = |holder: &Holder| (self.is_reliable(vnode, holder.node), !holder.is_remote);
        candidates.into_iter().max_by_key(|(holder, ids)| (rank(holder), ids.count()))
    }

    /// The next task, unless enough are running.
    pub fn next_task(&mut self) -> Option<FetchTask> {
        let task = if let Some(node) = self.questions.pop() {
            self.questions_running.insert(node);
            FetchTask::AskProgress(node)
        } else if let Some((node, wanted)) = self.fetches.pop_front_if(|_| self.fetches_running < FETCHES_MAX) {
            self.fetches_running += 1;
            FetchTask::Fetch(node, wanted)
        } else {
            let (node, slice) = self.fills.pop_front_if(|_| self.fills_running < self.fills_max)?;
            self.fills_running += 1;
            FetchTask::Fill(node, slice)
        };

        self.set_in_task(&task, true);
        Some(task)
    }

    fn set_in_task(&mut self, task: &FetchTask, is_in_task: bool) {
        let mut set = |slice: &Slice| self.vnodes.entry(*slice).or_default().is_in_task = is_in_task;
        match task {
            FetchTask::Fetch(_, wanted) => wanted.keys().for_each(set),
            FetchTask::Fill(_, slice) => set(slice),
            FetchTask::AskProgress(_) => {}
        }
    }

    /// Ends a task. Every task must be ended exactly once.
    pub fn finish(&mut self, task: FetchTask, outcome: FetchOutcome, now: Instant) {
        self.set_in_task(&task, false);
        let FetchTiming { patience_us, again_us, .. } = self.timing;

        match task {
            FetchTask::Fetch(node, wanted) => {
                self.fetches_running -= 1;
                if let FetchOutcome::Found(found) = outcome {
                    self.failed_fetches.remove(&node);
                    return self.on_found(node, wanted, &found, now);
                }

                let failures = self.failed_fetches.entry(node).or_default();
                *failures = Failures { in_a_row: failures.in_a_row + 1, retry_at: now.plus_us(patience_us) };
                self.fetches.retain(|(other, _)| *other != node);
            }
            FetchTask::Fill(node, slice) => {
                self.fills_running -= 1;
                let vnode = self.vnodes.entry(slice).or_default();
                if outcome == FetchOutcome::Filled {
                    *vnode = VnodeState::default();
                    return;
                }

                let failures = vnode.failed_fills.entry(node).or_default();
                failures.in_a_row += 1;
                failures.retry_at = now.plus_us(if failures.in_a_row < FAILURES_MAX { patience_us } else { again_us });
            }
            FetchTask::AskProgress(node) => {
                self.questions_running.remove(&node);
                if let FetchOutcome::Progress(imports) = outcome {
                    self.importers.on_progress(node, imports, now);
                }
            }
        }
    }

    /// Records the result of a fetch. An answer may have been truncated, so only an empty one shows that the log lacks
    /// the mutations.
    fn on_found(&mut self, node: NodeId, wanted: ReceivedSets, found: &ReceivedSets, now: Instant) {
        let is_exhausted = !wanted.iter().any(|(slice, ids)| found.get(slice).is_some_and(|found| found.meets(ids)));
        let mut rest = ReceivedSets::new();

        for (slice, mut ids) in wanted {
            let vnode = self.vnodes.entry(slice).or_default();
            if let Some(found) = found.get(&slice) {
                vnode.arriving.0.union(found);
                vnode.arriving.1 = now.plus_us(self.timing.patience_us);
                ids = ids.difference(found);
            }

            if ids.is_empty() {
                vnode.is_in_a_log = true;
            } else if is_exhausted {
                let (not_in_log, again) = vnode.not_in_log.entry(node).or_default();
                not_in_log.union(&ids);
                *again = now.plus_us(self.timing.again_us);
            } else {
                rest.insert(slice, ids);
            }
        }

        if !rest.is_empty() {
            self.fetches.push_front((node, rest));
        }
    }
}

fn is_due(failures: Option<&Failures>, now: Instant) -> bool {
    failures.is_none_or(|failures| failures.retry_at <= now)
}

/// The first ID of each incarnation.
fn oldest(ids: &ReceivedSet) -> ReceivedSet {
    let mut oldest = ReceivedSet::default();
    for (origin, incarnation, intervals) in ids.runs() {
        if let Some(interval) = intervals.first() {
            oldest.add(MutationId { origin, incarnation, sequence: interval.first });
        }
    }
    oldest
}
