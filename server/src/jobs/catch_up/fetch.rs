//! Fetches missing mutations by ID from the commit logs of other replicas.
//!
//! ```text
//!   a name is told by others and missing here for a few seconds     (it may be on its way, as a write or as a hint)
//!     ─► one question to a replica that told it: your records of these names, so many bytes     CallKind REPLICATION
//!     ─► each is checked like any write that comes, and queued for the log
//! ```
//!
//! One question at a time for the whole node, and so many bytes in a second. What a replica does not have in its log
//! any more is asked of the others that told it; what none has in its log comes by comparing the whole vnode
//! (compare.rs). After a long absence thousands of vnodes are behind: what was asked in vain is noted by name for as
//! long as it is missing, and questions and comparisons take turns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use trefoil::model::{Instant, NodeId};
use trefoil::received::{ReceivedSet, ReceivedSets, Slice};
use trefoil_proto::v1;

use super::compare::compare;
use crate::clock;
use crate::cluster::Cluster;
use crate::replication::{ANSWER_BYTES_MAX, wanted};

/// How long a name may be missing before it is fetched.
const PATIENCE: Duration = Duration::from_secs(4);

/// Slices in one question.
const SLICES_MAX: usize = 256;

/// Records that are queued for the log at once. Its thread is woken between two such pieces, also for what clients
/// write meanwhile.
const RECORDS_AT_ONCE: usize = 64;

/// How long a replica may look through its log.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// After so long a replica whose log lacks some names of a slice is asked for others of it, and a vnode that could not
/// be made whole is compared again.
const AGAIN: Duration = Duration::from_secs(60);

/// For so long vnodes are compared one after the other before it is looked again what is missing.
const COMPARING: Duration = Duration::from_secs(1);

/// What is missing here of a slice, by the live replicas that have it.
type Lacking = (Slice, Vec<(NodeId, ReceivedSet)>);

/// What is done next.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// A replica is asked for its records of these names.
    Fetch(NodeId, ReceivedSets),
    /// These slices are compared, each with a replica that has what no log has.
    Compare(Vec<(Slice, NodeId)>),
}

/// What is being filled.
#[derive(Default)]
pub(super) struct Fetcher {
    running: Option<tokio::task::JoinHandle<()>>,
    asked: Arc<Mutex<Asked>>,
}

/// Who was asked for what, and did not have it.
#[derive(Default)]
struct Asked {
    /// Names that a replica has told and has no record of, for as long as the slice is behind: a log does not get back
    /// what has gone from it. With each, when it is asked for others of the slice.
    in_vain: BTreeMap<(Slice, NodeId), (ReceivedSet, Instant)>,
    /// Whoever did not answer may have it all the same: others are asked until then.
    silent: BTreeMap<NodeId, Instant>,
    /// Slices that were compared, and may be again only then.
    compared: BTreeMap<Slice, Instant>,
    /// Who was asked last.
    last: Option<NodeId>,
    /// Whether vnodes were compared since.
    has_compared: bool,
    /// Nothing is asked before, as so many bytes came last.
    next: Instant,
}

impl Asked {
    /// The next step, if there is one to take. `behind`: by ascending slice.
    fn step(&mut self, behind: &[Lacking], now: Instant) -> Option<Step> {
        self.silent.retain(|_, until| *until > now);
        self.compared.retain(|_, until| *until > now);
        self.in_vain.retain(|(slice, _), _| behind.binary_search_by_key(slice, |(slice, _)| *slice).is_ok());
        let (question, comparison) = (self.question(behind, now), self.comparison(behind));
        let step = if self.has_compared { question.or(comparison) } else { comparison.or(question) }?;
        self.has_compared = matches!(step, Step::Compare(_));
        if let Step::Fetch(node, _) = &step {
            self.last = Some(*node);
        }
        Some(step)
    }

    /// Whom to ask for what: the replica that has most slices with names for which its log was not looked through; of
    /// two that have as many the one that was not asked last.
    fn question(&self, behind: &[Lacking], now: Instant) -> Option<Step> {
        let mut by_node: BTreeMap<NodeId, ReceivedSets> = BTreeMap::new();
        for (slice, holders) in behind {
            for (node, names) in holders.iter().filter(|(node, _)| !self.silent.contains_key(node)) {
                let wanted = by_node.entry(*node).or_default();
                if wanted.len() < SLICES_MAX
                    && let Some(names) = self.unasked((*slice, *node), names, now)
                {
                    wanted.insert(*slice, names);
                }
            }
        }
        let wanted = by_node.into_iter().filter(|(_, wanted)| !wanted.is_empty());
        let (node, wanted) = wanted.max_by_key(|(node, wanted)| (wanted.len(), self.last != Some(*node)))?;
        Some(Step::Fetch(node, wanted))
    }

    /// Those of the names that the replica may have in its log, unless it has just been asked for others of the slice:
    /// while clients write there are always some on their way here.
    fn unasked(&self, at: (Slice, NodeId), names: &ReceivedSet, now: Instant) -> Option<ReceivedSet> {
        let Some((in_vain, again)) = self.in_vain.get(&at) else { return Some(names.clone()) };
        let left = names.difference(in_vain);
        (*again <= now && !left.is_empty()).then_some(left)
    }

    /// The slices of which something is missing that is in no log.
    fn comparison(&self, behind: &[Lacking]) -> Option<Step> {
        let due = behind.iter().filter(|(slice, _)| !self.compared.contains_key(slice));
        let slices = due.filter_map(|(slice, holders)| Some((*slice, self.in_no_log(*slice, holders)?)));
        let slices: Vec<(Slice, NodeId)> = slices.take(SLICES_MAX).collect();
        (!slices.is_empty()).then_some(Step::Compare(slices))
    }

    /// The replica that has most of the names for which everybody who has them was asked in vain. One that has come
    /// back since the last question was not.
    fn in_no_log(&self, slice: Slice, holders: &[(NodeId, ReceivedSet)]) -> Option<NodeId> {
        let nothing = ReceivedSet::default();
        let (mut nowhere, mut open) = (ReceivedSet::default(), ReceivedSet::default());
        for (node, names) in holders {
            let in_vain = self.in_vain.get(&(slice, *node)).map_or(&nothing, |(names, _)| names);
            nowhere.union(&names.intersection(in_vain));
            open.union(&names.difference(in_vain));
        }
        let nowhere = nowhere.difference(&open);
        let counted = holders.iter().map(|(node, names)| (names.intersection(&nowhere).count(), *node));
        counted.filter(|(count, _)| *count > 0).max().map(|(_, node)| node)
    }

    /// A replica has sent all that its log has of what it was asked for: `found`.
    fn answered(&mut self, node: NodeId, wanted: &ReceivedSets, found: &ReceivedSets, again: Instant) {
        let nothing = ReceivedSet::default();
        for (slice, names) in wanted {
            let lacking = names.difference(found.get(slice).unwrap_or(&nothing));
            if !lacking.is_empty() {
                let (in_vain, until) = self.in_vain.entry((*slice, node)).or_default();
                in_vain.union(&lacking);
                *until = again;
            }
        }
    }
}

impl Fetcher {
    /// Takes the next step, if there is one to take.
    pub(super) fn fill(&mut self, cluster: &Arc<Cluster>) {
        let now = clock::now();
        if self.running.as_ref().is_some_and(|running| !running.is_finished()) || now < self.asked.lock().next {
            return;
        }
        let behind = behind(cluster, now);
        let step = self.asked.lock().step(&behind, now);
        let (cluster, asked) = (cluster.clone(), self.asked.clone());
        self.running = step.map(|step| match step {
            Step::Fetch(node, wanted) => tokio::spawn(fetch(cluster, node, wanted, asked)),
            Step::Compare(slices) => tokio::spawn(compare_each(cluster, slices, asked)),
        });
    }
}

/// What is missing here and not on its way any more.
fn behind(cluster: &Cluster, now: Instant) -> Vec<Lacking> {
    let alive = cluster.shared.peers.alive();
    let exchange = cluster.shared.replication.exchange.lock();
    let mut behind = Vec::new();
    for slice in exchange.behind(PATIENCE.as_micros() as u64, now) {
        let holders = exchange.holes(slice).into_iter().filter(|(node, _)| alive.contains(node));
        behind.push((slice, holders.collect()));
    }
    behind
}

async fn fetch(cluster: Arc<Cluster>, node: NodeId, wanted: ReceivedSets, asked: Arc<Mutex<Asked>>) {
    let names: u64 = wanted.values().map(ReceivedSet::count).sum();
    tracing::info!(peer = node.0, vnodes = wanted.len(), mutations = names, "fetching missing mutations");
    let call = v1::ReplicationCall {
        call: Some(v1::replication_call::Call::Fetch(v1::FetchRecords {
            wanted: wanted::encode(&wanted).into(),
            bytes_max: ANSWER_BYTES_MAX,
        })),
        ..v1::ReplicationCall::default()
    };
    let body = Bytes::from(call.encode_to_vec());
    let answer = cluster.rpc.call(node, v1::CallKind::Replication, body, FETCH_TIMEOUT).await;
    let found = answer
        .map_err(|error| error.to_string())
        .and_then(|body| v1::FoundRecords::decode(body).map_err(|error| error.to_string()));
    let records = match found {
        Ok(found) => found.records,
        Err(reason) => {
            tracing::info!(peer = node.0, reason, "cannot fetch missing mutations; retrying");
            asked.lock().silent.insert(node, clock::after(PATIENCE));
            return;
        }
    };
    let replication = &cluster.shared.replication;
    let bytes: u64 = records.iter().map(|record| record.len() as u64).sum();
    let (mut found, mut taken) = (ReceivedSets::new(), 0);
    for records in records.chunks(RECORDS_AT_ONCE) {
        for record in records {
            let is_taken = cluster.lane.take_found(Bytes::clone(record));
            taken += u64::from(is_taken);
            if let Some((slice, name)) = replication.name_if_takeable(Bytes::clone(record)) {
                found.entry(slice).or_default().add(name);
            }
        }
        tokio::task::yield_now().await;
    }
    replication.counts().fetched.fetch_add(taken, Ordering::Relaxed);
    let mut asked = asked.lock();
    if taken == 0 && !found.is_empty() {
        // This node refuses them now, as its disk is full, say.
        asked.silent.insert(node, clock::after(PATIENCE));
    }
    let rest_us = bytes.saturating_mul(1_000_000) / replication.settings.fetch_bytes_per_s.max(1);
    // What has come is known here only with the next report.
    asked.next = clock::after(replication.settings.report.max(Duration::from_micros(rest_us)));
    if found.is_empty() {
        tracing::info!(peer = node.0, mutations = names, "the peer's commit log has none of the missing mutations");
    }
    // One that is about full may not be all. What is taken for missing wrongly comes by comparing its vnode.
    if found.is_empty() || bytes < ANSWER_BYTES_MAX / 2 {
        asked.answered(node, &wanted, &found, clock::after(AGAIN));
    }
}

/// Compares vnodes one after the other, for a while: most take a moment, and there may be thousands.
async fn compare_each(cluster: Arc<Cluster>, slices: Vec<(Slice, NodeId)>, asked: Arc<Mutex<Asked>>) {
    let end = clock::after(COMPARING);
    for (slice, node) in slices {
        asked.lock().compared.insert(slice, clock::after(AGAIN));
        compare_one(&cluster, slice, node).await;
        if clock::now() >= end {
            return;
        }
    }
}

async fn compare_one(cluster: &Cluster, slice: Slice, node: NodeId) {
    let (keyspace, vnode) = (cluster.keyspace_name(slice.0), slice.1.0);
    tracing::warn!(
        peer = node.0,
        keyspace,
        vnode,
        "no commit log has the missing mutations; repairing the whole vnode from a peer"
    );
    match compare(cluster, slice, node).await {
        Ok(()) => drop(cluster.shared.replication.counts().adopted.fetch_add(1, Ordering::Relaxed)),
        Err(reason) => {
            tracing::warn!(peer = node.0, keyspace, vnode, reason, "cannot repair the vnode from the peer; retrying")
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil::model::{KeyspaceId, MutationName, Vnode};

    use super::*;

    fn slice(vnode: u32) -> Slice {
        (KeyspaceId(1), Vnode(vnode))
    }

    fn names(sequences: impl IntoIterator<Item = u64>) -> ReceivedSet {
        let mut names = ReceivedSet::default();
        for sequence in sequences {
            names.add(MutationName { origin: NodeId(9), incarnation: 1, sequence });
        }
        names
    }

    /// What its log has of what it was asked for.
    fn answer(asked: &mut Asked, step: Option<Step>, found: &ReceivedSets, now: Instant) -> NodeId {
        match step {
            Some(Step::Fetch(node, wanted)) => {
                asked.answered(node, &wanted, found, now.plus_us(60_000_000));
                node
            }
            other => panic!("{other:?} is no question"),
        }
    }

    /// The node came back between the look for whom to ask and the look for whom to compare with.
    #[test]
    fn a_vnode_is_compared_only_after_every_log_was_looked_into() {
        let (mut asked, now) = (Asked::default(), Instant(1));
        let held_by = |nodes: &[u32]| -> Vec<Lacking> {
            let holders = nodes.iter().map(|node| (NodeId(*node), names(1..3)));
            vec![(slice(3), holders.collect())]
        };
        let step = asked.step(&held_by(&[1]), now);
        answer(&mut asked, step, &ReceivedSets::new(), now);
        let step = asked.step(&held_by(&[1, 2]), now);
        assert_eq!(answer(&mut asked, step, &ReceivedSets::new(), now), NodeId(2));
        assert!(matches!(asked.step(&held_by(&[1, 2]), now), Some(Step::Compare(_))));
        assert_eq!(asked.step(&held_by(&[]), now), None, "nobody is there");
    }

    /// After a long absence: what was known of the first vnodes was forgotten before the last were asked for, and none
    /// was ever compared.
    #[test]
    fn however_many_vnodes_are_behind_each_log_is_asked_once_and_all_are_compared() {
        let vnodes = 16 * SLICES_MAX;
        let holders = [1, 2].map(|node| (NodeId(node), names(1..3)));
        let mut behind: Vec<Lacking> = (0..vnodes as u32).map(|vnode| (slice(vnode), holders.to_vec())).collect();
        let (mut asked, mut now, mut questions) = (Asked::default(), Instant(1), 0);
        while !behind.is_empty() {
            now = now.plus_us(10_000_000);
            let step = asked.step(&behind, now);
            if let Some(Step::Compare(slices)) = &step {
                assert!(questions > 0);
                behind.retain(|(slice, _)| !slices.iter().any(|(compared, _)| compared == slice));
                continue;
            }
            answer(&mut asked, step, &ReceivedSets::new(), now);
            questions += 1;
            assert!(behind.len() < vnodes || questions <= 2, "comparisons wait until everything was asked for");
        }
        assert_eq!(questions, 2 * vnodes / SLICES_MAX);
    }

    /// Under load others have always told of something that is on its way here, and their logs have that.
    #[test]
    fn what_no_log_has_is_compared_while_other_names_come() {
        let (mut asked, now) = (Asked::default(), Instant(1));
        let lacking = |sequences: [u64; 2]| [(slice(3), vec![(NodeId(1), names(sequences))])];
        let step = asked.step(&lacking([1, 5]), now);
        answer(&mut asked, step, &ReceivedSets::from([(slice(3), names([5]))]), now);
        let comparison = Some(Step::Compare(vec![(slice(3), NodeId(1))]));
        assert_eq!(asked.step(&lacking([1, 6]), now), comparison);
        assert_eq!(asked.step(&lacking([1, 7]), now), comparison, "it was asked just now");
    }
}
