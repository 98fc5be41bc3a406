//! The startup handshake: a starting node learns what it last reported, and which mutations it needs before serving
//! reads.
//!
//! ```text
//!  starting node n        a peer, which may be starting too
//!      ── greet ──────────►  remembered(n): n's last report; and, from disk, the highest clock ever received from n
//!      ◄─ both, and the peer's own full report ──
//!   lost(...) is not empty: the disk holds less than n reported ──► these vnodes await a rebuild
//!   the peer's report:      wanted = its mutation IDs that n lacks ──► no reads of the vnode until n has them
//! ```
//!
//! A data directory may be older than its node's last report, for example if a disk image or a volume snapshot was
//! restored. The disk itself cannot show this; only the peers know. So before a node assigns mutation IDs, accepts
//! writes or serves reads, it performs the handshake with every reachable peer, and with at least one.
//!
//! A peer that is itself starting replies with its remembered state but no report of its own. It does not yet know
//! whether it still has the data it reported. Also, a node that received a report from its new incarnation would later
//! return a clock value that its disk cannot know, which would look like data loss.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{Exchange, SliceState, Standing};
use crate::model::cold::CollectMap;
use crate::model::{Instant, NodeId, Stamp};
use crate::received::report::{Report, ReportNumber, SliceReport};
use crate::received::told::{Floors, Told};
use crate::received::{ReceivedSet, Slice};

/// What another node knows of one that starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Greeted {
    /// How far the clock of the one that starts had come, by what it told; 0: it was never heard.
    pub clock: Stamp,
    /// What it told last; none if the other one has not heard it since its own start.
    pub remembered: Option<Report>,
    /// What the other one has itself; none if it starts, too.
    pub report: Option<Report>,
    /// Both go on from this slice, in an answer that is to be asked for; none: this is all.
    pub rest: Option<Slice>,
}

impl Greeted {
    /// Adds the part that follows; whether it does. One that comes from another run does not: then all is to be asked for again.
    pub fn join(&mut self, next: Greeted) -> bool {
        let run = |greeted: &Greeted| greeted.report.as_ref().map(|report| report.number.incarnation);
        if run(self) != run(&next) || next.rest.is_some_and(|rest| Some(rest) <= self.rest) {
            return false;
        }
        // The promise and the number of the first part hold for all: whatever changed since is listed again behind that number.
        for (all, next) in [(&mut self.remembered, next.remembered), (&mut self.report, next.report)] {
            let slices = next.map(|next| next.slices).unwrap_or_default();
            all.iter_mut().for_each(|all| all.slices.extend_from_slice(&slices));
        }
        self.rest = next.rest;
        true
    }
}

impl Exchange {
    /// Answers a node that starts, and has forgotten what it was told. `heard`: how far its clock had come, by this node's disk;
    /// `begin`: the slice from which on it is to be told, all if there is none. Somebody waits for it, so its parts are smaller than
    /// those of reports.
    pub fn answer_greeting(&mut self, from: NodeId, heard: Stamp, begin: Option<Slice>) -> Greeted {
        self.number += 1;
        let (mut remembered, mut own, mut bytes, mut rest) = (Vec::new(), Vec::new(), 0_usize, None);
        for (slice, state) in self.slices.range((begin.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded)) {
            let told = [state.heard(from).cloned(), self.told(*slice, from).map(|(_, told)| told)];
            bytes = told.iter().flatten().fold(bytes, |bytes, told| bytes.saturating_add(told.size(*slice)));
            if bytes > self.part_bytes / 4 && !(remembered.is_empty() && own.is_empty()) {
                rest = Some(*slice);
                break;
            }
            let [theirs, ours] = told.map(|told| told.map(|told| (*slice, told)));
            remembered.extend(theirs);
            own.extend(ours);
        }
        let number = ReportNumber { incarnation: self.incarnation, number: self.number };
        let clock = self.clock_of(from).unwrap_or_default().max(heard);
        let known = self.peers.entry(from).or_default();
        known.acked = 0;
        known.pace.open_part = None;
        let report = |number, acked, closed_through, slices| Report { number, base: 0, acked, closed_through, slices };
        let heard = known.taken.zip(known.closed);
        Greeted {
            clock,
            remembered: heard.map(|(number, closed)| report(number, None, closed, remembered)),
            report: Some(report(number, known.taken, self.closed, own)),
            rest,
        }
    }

    /// Takes in what another one knows of this node, which starts: the slices of which it holds less than it had told, each with the
    /// highest placement under which it can have told anything; the disk may be older than that. `ceiling`: how far the clock can
    /// have come, by the own disk.
    /// What was promised holds, also where the disk does not know of it.
    pub fn take_greeting(
        &mut self,
        from: NodeId,
        greeted: Greeted,
        ceiling: Stamp,
        now: Instant,
    ) -> BTreeMap<Slice, u64> {
        let Greeted { clock, remembered, report, .. } = greeted;
        if let Some(report) = report {
            self.on_report(from, report, now);
        }
        let lost = self.lost(from, remembered.as_ref(), clock, ceiling);
        for slice in &lost {
            self.slices.entry(*slice).or_default().is_lost_at_start = true;
        }
        let told_under = |slice: &Slice| {
            let state = self.slices.get(slice);
            let own = state.map_or(0, |state| state.placement);
            let theirs = state.and_then(|state| state.heard(from)).map_or(0, |heard| heard.placement);
            let told = remembered.as_ref().and_then(|report| listed(report, slice)).map_or(0, |told| told.placement);
            own.max(theirs).max(told)
        };
        let lost = lost.into_iter().map(|slice| (slice, told_under(&slice))).collect_map();
        let promised = remembered.map(|report| report.closed_through);
        self.publish(promised.max((clock > ceiling).then_some(clock)).unwrap_or_default());
        self.want(from);
        lost
    }

    /// What a peer's clock had reached for certain, by its reports: what is to be kept on disk for its next greeting. That it
    /// promises from a distance behind its clock is left out of account, since the distance is a setting that may change from run
    /// to run. The stable watermark protects a disk that is older by less than that.
    pub fn clock_of(&self, peer: NodeId) -> Option<Stamp> {
        let known = self.peers.get(&peer);
        // A mutation may reveal an incarnation before any report does. The peer's next one must be later, or the
        // incarnation watermark would drop it from the sets.
        let reported = known.and_then(|known| known.newest).map(|newest| newest.incarnation);
        let begun = Stamp(i64::try_from(reported.max(self.latest.get(&peer).copied())?).unwrap_or(i64::MAX));
        Some(begun).max(known.and_then(|known| known.closed))
    }

    /// The slices of which this node holds less than it told. `remembered`: what the greeted peer has of it; `clock`:
    /// the highest clock that the peer ever heard of it; `ceiling`: that of the clock, as found on the disk, above
    /// everything that its runs can have told.
    ///
    /// If the clock was ahead of the ceiling the disk is an older one, and everything counts as lost that was told to
    /// anybody: the peer may share little with this node, and those who share the rest may not answer.
    pub(super) fn lost(
        &self,
        greeted: NodeId,
        remembered: Option<&Report>,
        clock: Stamp,
        ceiling: Stamp,
    ) -> Vec<Slice> {
        let set_back = clock > ceiling;
        let is_told = |others: &[NodeId]| if set_back { !others.is_empty() } else { others.contains(&greeted) };
        let shared = self.slices.iter().filter(|(_, state)| is_told(&state.others));
        let whole = shared.filter(|(_, state)| state.standing == Standing::Whole);
        let less = |slice: &Slice, placement: u64, own: &Told| {
            let told = remembered.and_then(|report| listed(report, slice));
            let told = told.filter(|told| told.placement >= placement).and_then(|told| told.told.as_ref());
            told.is_some_and(|told| !own.covers(told))
        };
        whole
            .filter(|(slice, state)| set_back || less(slice, state.placement, &state.own))
            .map(|(slice, _)| *slice)
            .collect()
    }

    /// The greeted peer's report has been taken in: what it holds of the slices and is missing here is wanted.
    pub(super) fn want(&mut self, greeted: NodeId) {
        for (slice, state) in &mut self.slices {
            if let Some(told) = state.counted(greeted) {
                let lacking = state.own.lacks(told);
                state.wanted.union(&lacking);
                self.incomplete.extend(state.is_incomplete().then_some(*slice));
            }
        }
    }

    /// The slices whose reads may not be answered yet.
    pub fn withheld(&self) -> Vec<Slice> {
        self.incomplete.iter().filter(|slice| !self.may_answer(**slice)).copied().collect()
    }

    /// What is settled of a slice, as it is told.
    pub fn floors(&self, slice: Slice) -> Floors {
        self.slices.get(&slice).map(|state| state.own.floors().clone()).unwrap_or_default()
    }

    /// Whether this replica may be counted: it has what it told, as far as anybody knows.
    pub fn is_whole(&self, slice: Slice) -> bool {
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole)
    }

    /// Whether reads of a slice may be answered once this is told to be here.
    pub fn would_answer(&self, slice: Slice, set: &ReceivedSet) -> bool {
        let wants = |state: &SliceState| {
            let mut lacking = state.wanted.difference(set);
            state.own.floors().settle(&mut lacking);
            !lacking.is_empty()
        };
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole && !wants(state))
    }

    /// Whether reads of a slice may be answered: everything that was wanted has come, and nothing is being rebuilt.
    pub fn may_answer(&self, slice: Slice) -> bool {
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole && state.has_what_it_wanted())
    }
}

/// What a report says of a slice.
fn listed<'a>(report: &'a Report, slice: &Slice) -> Option<&'a SliceReport> {
    let at = report.slices.binary_search_by_key(slice, |(slice, _)| *slice).ok()?;
    Some(&report.slices[at].1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{KeyspaceId, MutationName, Vnode};

    /// The lost mutations may be on a new holder that the older disk does not know of, and on no other.
    #[test]
    fn an_older_disk_that_equals_a_peer_raises_no_watermark() {
        let (slice, nodes, now) = ((KeyspaceId(1), Vnode(0)), [NodeId(1), NodeId(2)], Instant(0));
        let [mut own, mut peer] = nodes.map(|node| Exchange::new(node, 1, Stamp(100), 0));
        own.place(slice, 1, &nodes, now);
        peer.place(slice, 1, &nodes, now);
        let greeted = peer.answer_greeting(nodes[0], Stamp(90), None);
        assert_eq!(own.take_greeting(nodes[1], greeted, Stamp(50), now), [(slice, 1)].into());
        own.withdraw(slice, now);
        assert_eq!(own.reconciled(slice), Stamp(0));
    }

    /// Two replicas, of which the first has a mutation of the second one's incarnation 70.
    fn with_one_mutation() -> (Slice, [NodeId; 2], [Exchange; 2]) {
        let (slice, nodes) = ((KeyspaceId(1), Vnode(0)), [NodeId(1), NodeId(2)]);
        let mut all = nodes.map(|node| Exchange::new(node, 1, Stamp(10), 0));
        all.iter_mut().for_each(|exchange| exchange.place(slice, 1, &nodes, Instant(0)));
        let mut set = ReceivedSet::default();
        set.add(MutationName { origin: nodes[1], incarnation: 70, sequence: 1 });
        all[0].own_changed(slice, &set, Instant(0));
        (slice, nodes, all)
    }

    #[test]
    fn an_incarnation_that_only_a_mutation_reveals_is_returned_to_its_node() {
        let (_, nodes, [mut peer, mut own]) = with_one_mutation();
        peer.on_report(nodes[1], own.report_for(nodes[0]), Instant(0));
        assert_eq!(peer.answer_greeting(nodes[1], Stamp(0), None).clock, Stamp(70));
    }

    #[test]
    fn reads_resume_when_no_replica_has_a_wanted_mutation_any_more() {
        let ((slice, nodes, [mut peer, mut own]), now) = (with_one_mutation(), Instant(0));
        own.take_greeting(nodes[0], peer.answer_greeting(nodes[1], Stamp(0), None), Stamp(100), now);
        peer.withdraw(slice, now);
        [&mut own, &mut peer].into_iter().for_each(|exchange| exchange.place(slice, 2, &nodes, now));
        own.on_report(nodes[0], peer.report_for(nodes[1]), now);
        assert!(!own.may_answer(slice));
        peer.rebuilt(slice, Told::default(), Stamp(0), now);
        own.on_report(nodes[0], peer.report_for(nodes[1]), now);
        assert!(own.may_answer(slice));
    }
}
