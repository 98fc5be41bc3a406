//! The startup handshake: a starting node learns what it last reported, and which mutations it needs before serving
//! reads.
//!
//! ```text
//!  starting node n        a peer, which may be starting too
//!      ── handshake ──────►  `remembered`: n's last report; and, from disk, the highest clock ever received from n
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

use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId, Stamp};

use super::{Exchange, SliceState, Standing};
use crate::received::report::{Report, ReportNumber, SliceReport};
use crate::received::reported_state::{IncarnationWatermarks, ReportedState};
use crate::received::{ReceivedSet, Slice};

/// A peer's reply to the handshake of a starting node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HandshakeReply {
    /// The highest clock value that the starting node has reported to this peer, or 0 if it never reported.
    pub clock: Stamp,
    /// The starting node's last reported state, or `None` if the peer has had no report from it since its own start.
    pub remembered: Option<Report>,
    /// The peer's own state, or `None` if the peer is also starting.
    pub report: Option<Report>,
    /// The keyspace vnode at which both reports continue, in a further reply that must be requested. `None` if this is
    /// the last part.
    pub rest: Option<Slice>,
}

impl HandshakeReply {
    /// Appends the next part of the reply. Returns false if that part does not continue this one, for example because
    /// it comes from another incarnation. The whole reply must then be requested again.
    pub fn join(&mut self, next: HandshakeReply) -> bool {
        let run = |replied: &HandshakeReply| replied.report.as_ref().map(|report| report.number.incarnation);
        if run(self) != run(&next) || next.rest.is_some_and(|rest| Some(rest) <= self.rest) {
            return false;
        }

        // The closed timestamp and report number of the first part hold for all parts, because any later change is
        // listed again in a report after that number.
        for (all, next) in [(&mut self.remembered, next.remembered), (&mut self.report, next.report)] {
            let slices = next.map(|next| next.slices).unwrap_or_default();
            if let Some(all) = all {
                all.slices.extend_from_slice(&slices);
            }
        }

        self.rest = next.rest;
        true
    }
}

impl Exchange {
    /// Answers the handshake of a starting node, which has forgotten all reports that it had received.
    ///
    /// `heard` is the highest clock value of that node that is stored on this node's disk. `begin` is the first
    /// keyspace vnode to list, or `None` to start with the first. The other node waits for the reply, so its parts are
    /// smaller than those of reports.
    pub fn answer_handshake(&mut self, from: NodeId, heard: Stamp, begin: Option<Slice>) -> HandshakeReply {
        self.number += 1;

        let mut remembered = Vec::new();
        let mut own = Vec::new();
        let mut bytes = 0_usize;
        let mut rest = None;
        for (slice, state) in self.slices.range((begin.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded)) {
            let reported =
                [state.heard(from).cloned(), self.slice_report_for(*slice, from).map(|(_, reported)| reported)];
            bytes =
                reported.iter().flatten().fold(bytes, |bytes, reported| bytes.saturating_add(reported.size(*slice)));
            if bytes > self.part_bytes / 4 && !(remembered.is_empty() && own.is_empty()) {
                rest = Some(*slice);
                break;
            }

            let [theirs, ours] = reported.map(|reported| reported.map(|reported| (*slice, reported)));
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
        HandshakeReply {
            clock,
            remembered: heard.map(|(number, closed)| report(number, None, closed, remembered)),
            report: Some(report(number, known.taken, self.closed, own)),
            rest,
        }
    }

    /// Processes a peer's handshake reply while this node starts. `ceiling` is the persisted clock bound found on the
    /// local disk.
    ///
    /// Returns the keyspace vnodes in which this node holds less than it had reported. Each comes with the highest
    /// placement version under which it can have been reported, which the disk may be too old to know.
    ///
    /// Earlier closed timestamps stay in force, even if the disk has no record of them.
    pub fn take_handshake_reply(
        &mut self,
        from: NodeId,
        replied: HandshakeReply,
        clock_bound: Stamp,
        now: Instant,
    ) -> BTreeMap<Slice, u64> {
        let HandshakeReply { clock, remembered, report, .. } = replied;
        if let Some(report) = report {
            self.on_report(from, report, now);
        }

        let lost = self.lost(from, remembered.as_ref(), clock, clock_bound);
        for slice in &lost {
            self.slices.entry(*slice).or_default().is_lost_at_start = true;
        }

        let reported_under = |slice: &Slice| {
            let state = self.slices.get(slice);
            let own = state.map_or(0, |state| state.placement);
            let theirs = state.and_then(|state| state.heard(from)).map_or(0, |heard| heard.placement);
            let reported =
                remembered.as_ref().and_then(|report| listed(report, slice)).map_or(0, |reported| reported.placement);
            own.max(theirs).max(reported)
        };
        let lost = lost.into_iter().map(|slice| (slice, reported_under(&slice))).collect_map();

        let promised = remembered.map(|report| report.closed_through);
        self.publish(promised.max((clock > clock_bound).then_some(clock)).unwrap_or_default());
        self.want(from);
        lost
    }

    /// A value that the peer's clock has certainly reached, judging by its reports. It is persisted for the peer's next
    /// handshake.
    ///
    /// The distance by which the peer's closed timestamp trails its clock is not added, because that setting may change
    /// between runs. The stable watermark (`stable.rs`) protects against a disk rollback shorter than that distance.
    pub fn clock_of(&self, peer: NodeId) -> Option<Stamp> {
        let known = self.peers.get(&peer);
        // A mutation may reveal an incarnation before any report does. The peer's next one must be later, or the
        // incarnation watermark would drop it from the sets.
        let reported = known.and_then(|known| known.newest).map(|newest| newest.incarnation);
        let begun = Stamp(i64::try_from(reported.max(self.latest.get(&peer).copied())?).unwrap_or(i64::MAX));
        Some(begun).max(known.and_then(|known| known.closed))
    }

    /// The keyspace vnodes in which this node holds less than it reported. `remembered` is its last report as peer
    /// `greeted` knows it, and `clock` is the highest clock value that this peer ever received from it. `ceiling` is
    /// the clock bound found on disk, which is above everything that the incarnations known to this disk can have
    /// reported.
    ///
    /// If `clock` exceeds `ceiling`, the disk was rolled back, and every vnode that was reported to any node counts as
    /// lost. This peer may share few vnodes with this node, and the peers that share the others may not answer.
    pub(super) fn lost(
        &self,
        replied: NodeId,
        remembered: Option<&Report>,
        clock: Stamp,
        clock_bound: Stamp,
    ) -> Vec<Slice> {
        let set_back = clock > clock_bound;
        let is_reported = |others: &[NodeId]| if set_back { !others.is_empty() } else { others.contains(&replied) };
        let shared = self.slices.iter().filter(|(_, state)| is_reported(&state.others));
        let whole = shared.filter(|(_, state)| state.standing == Standing::Whole);

        let less = |slice: &Slice, placement: u64, own: &ReportedState| {
            let reported = remembered.and_then(|report| listed(report, slice));
            let reported = reported
                .filter(|reported| reported.placement >= placement)
                .and_then(|reported| reported.reported.as_ref());
            reported.is_some_and(|reported| !own.covers(reported))
        };

        whole
            .filter(|(slice, state)| set_back || less(slice, state.placement, &state.own))
            .map(|(slice, _)| *slice)
            .collect()
    }

    /// Marks as wanted the mutations that peer `greeted` holds and this node lacks. The peer's report must have been
    /// applied.
    pub(super) fn want(&mut self, replied: NodeId) {
        for (slice, state) in &mut self.slices {
            if let Some(reported) = state.counted(replied) {
                let lacking = state.own.lacks(reported);
                state.wanted.union(&lacking);
                self.incomplete.extend(state.is_incomplete().then_some(*slice));
            }
        }
    }

    /// The keyspace vnodes that may not serve reads yet.
    pub fn withheld(&self) -> Vec<Slice> {
        self.incomplete.iter().filter(|slice| !self.may_answer(**slice)).copied().collect()
    }

    /// The incarnation watermarks that this node reports for a keyspace vnode.
    pub fn watermarks(&self, slice: Slice) -> IncarnationWatermarks {
        self.slices.get(&slice).map(|state| state.own.watermarks().clone()).unwrap_or_default()
    }

    /// Whether this replica is intact: as far as is known, it has everything that it reported.
    pub fn is_whole(&self, slice: Slice) -> bool {
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole)
    }

    /// Whether a keyspace vnode could serve reads once `set` is recorded as received.
    pub fn would_answer(&self, slice: Slice, set: &ReceivedSet) -> bool {
        let wants = |state: &SliceState| {
            let mut lacking = state.wanted.difference(set);
            state.own.watermarks().settle(&mut lacking);
            !lacking.is_empty()
        };
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole && !wants(state))
    }

    /// Whether a keyspace vnode may serve reads: it has all wanted mutations, and does not await a rebuild.
    pub fn may_answer(&self, slice: Slice) -> bool {
        self.slices.get(&slice).is_none_or(|state| state.standing == Standing::Whole && state.has_wanted_mutations())
    }
}

/// The entry of `report` for a keyspace vnode, if it has one.
fn listed<'a>(report: &'a Report, slice: &Slice) -> Option<&'a SliceReport> {
    let at = report.slices.binary_search_by_key(slice, |(slice, _)| *slice).ok()?;
    Some(&report.slices[at].1)
}

#[cfg(test)]
mod tests {
    use trefoil_model::{KeyspaceId, MutationId, Vnode};

    use super::*;

    /// The lost mutations may be on a new holder that the older disk does not know of, and on no other.
    #[test]
    fn an_older_disk_that_equals_a_peer_raises_no_watermark() {
        let (slice, nodes, now) = ((KeyspaceId(1), Vnode(0)), [NodeId(1), NodeId(2)], Instant(0));
        let [mut own, mut peer] = nodes.map(|node| Exchange::new(node, 1, Stamp(100), 0));
        own.place(slice, 1, &nodes, now);
        peer.place(slice, 1, &nodes, now);
        let replied = peer.answer_handshake(nodes[0], Stamp(90), None);
        assert_eq!(own.take_handshake_reply(nodes[1], replied, Stamp(50), now), [(slice, 1)].into());
        own.withdraw(slice, now);
        assert_eq!(own.reconciled(slice), Stamp(0));
    }

    /// Two replicas, of which the first has a mutation of the second one's incarnation 70.
    fn with_one_mutation() -> (Slice, [NodeId; 2], [Exchange; 2]) {
        let (slice, nodes) = ((KeyspaceId(1), Vnode(0)), [NodeId(1), NodeId(2)]);
        let mut all = nodes.map(|node| Exchange::new(node, 1, Stamp(10), 0));
        all.iter_mut().for_each(|exchange| exchange.place(slice, 1, &nodes, Instant(0)));
        let mut set = ReceivedSet::default();
        set.add(MutationId { origin: nodes[1], incarnation: 70, sequence: 1 });
        all[0].own_changed(slice, &set, Instant(0));
        (slice, nodes, all)
    }

    #[test]
    fn an_incarnation_that_only_a_mutation_reveals_is_returned_to_its_node() {
        let (_, nodes, [mut peer, mut own]) = with_one_mutation();
        peer.on_report(nodes[1], own.report_for(nodes[0]), Instant(0));
        assert_eq!(peer.answer_handshake(nodes[1], Stamp(0), None).clock, Stamp(70));
    }

    #[test]
    fn reads_resume_when_no_replica_has_a_wanted_mutation_any_more() {
        let ((slice, nodes, [mut peer, mut own]), now) = (with_one_mutation(), Instant(0));
        own.take_handshake_reply(nodes[0], peer.answer_handshake(nodes[1], Stamp(0), None), Stamp(100), now);
        peer.withdraw(slice, now);
        [&mut own, &mut peer].into_iter().for_each(|exchange| exchange.place(slice, 2, &nodes, now));
        own.on_report(nodes[0], peer.report_for(nodes[1]), now);
        assert!(!own.may_answer(slice));
        peer.rebuilt(slice, ReportedState::default(), Stamp(0), now);
        own.on_report(nodes[0], peer.report_for(nodes[1]), now);
        assert!(own.may_answer(slice));
    }
}
