//! Writes the reports for peers, and applies the reports that they send.

use std::collections::BTreeSet;
use std::ops::Bound;

use trefoil_model::{Instant, NodeId, Stamp};

use super::ownership::Separation;
use super::{Exchange, LAST, Standing, Taken, learn, raise};
use crate::received::Slice;
use crate::received::report::{Report, ReportNumber, SliceReport};

impl Exchange {
    /// Builds the next report for `peer`.
    pub fn report_for(&mut self, peer: NodeId) -> Report {
        self.report_after(peer, None)
    }

    /// Builds a report on top of `part`, the previous report to this peer, or else on top of the last acknowledged one.
    pub(super) fn report_after(&mut self, peer: NodeId, part: Option<u64>) -> Report {
        self.number += 1;
        let known = self.peers.get(&peer);
        let base = known.map_or(0, |known| known.acked);
        let mut slices = Separation::unacknowledged(self.separations.get_mut(&peer), base);
        let base = part.unwrap_or(base);
        let listed = known.and_then(|known| known.parts.get(&base)).copied().unwrap_or((base, LAST));

        let mut bytes: usize = slices.iter().map(|(slice, reported)| reported.size(*slice)).sum();
        let mut is_whole = true;
        let mut last = None;
        let is_partner = self.partners.contains(&peer);
        for change in self.changes.range((Bound::Excluded(listed), Bound::Unbounded)).take_while(|_| is_partner) {
            let Some((slice, reported)) = self.slice_report_for(change.1, peer) else { continue };
            bytes = bytes.saturating_add(reported.size(slice));
            is_whole = bytes <= self.part_bytes || last.is_none();
            if !is_whole {
                break;
            }
            slices.push((slice, reported));
            last = Some(*change);
        }

        slices.sort_unstable_by_key(|(slice, _)| *slice);
        let report = Report {
            number: ReportNumber { incarnation: self.incarnation, number: self.number },
            base,
            acked: known.and_then(|known| known.taken),
            closed_through: if is_whole { self.closed } else { Stamp::default() },
            slices,
        };

        if let Some(last) = last.filter(|_| !is_whole) {
            self.peers.entry(peer).or_default().parts.insert(self.number, last);
        }
        report
    }

    /// The entry that is reported to `peer` for a keyspace vnode, or `None` if the peer is not one of its replicas.
    pub(super) fn slice_report_for(&self, slice: Slice, peer: NodeId) -> Option<(Slice, SliceReport)> {
        let state = self.slices.get(&slice).filter(|state| state.placement > 0 && state.others.contains(&peer))?;
        let reported = (state.standing == Standing::Whole).then(|| state.own.clone());
        Some((slice, SliceReport { placement: state.draining.unwrap_or(state.placement), reported }))
    }

    /// Processes a report. `from` is the sender, as authenticated by the connection.
    pub fn on_report(&mut self, from: NodeId, report: Report, now: Instant) -> Taken {
        let peer = self.peers.entry(from).or_default();
        if peer.newest >= Some(report.number) {
            return Taken::Old;
        }

        peer.newest = Some(report.number);
        let mine = report.acked.filter(|acked| acked.incarnation == self.incarnation && acked.number <= self.number);
        peer.acked = mine.map_or(0, |acked| acked.number);
        peer.parts = peer.parts.split_off(&peer.acked);

        let same_run = peer.taken.filter(|taken| taken.incarnation == report.number.incarnation);
        if report.base > same_run.map_or(0, |taken| taken.number) {
            return Taken::Gap;
        }

        raise(&mut self.latest, from, report.number.incarnation);
        Taken::In(self.apply_report(from, report, now))
    }

    /// Applies a report, and returns the keyspace vnodes that it affects.
    ///
    /// Their reconciled watermarks are frozen first, because the new closed timestamp is valid only together with the
    /// new sets.
    ///
    /// A full report voids everything that an earlier incarnation reported. Entries from the same incarnation stay
    /// valid even if the sender starts over from base 0, because it may continue from an earlier report once that is
    /// acknowledged.
    pub(super) fn apply_report(&mut self, from: NodeId, report: Report, now: Instant) -> Vec<Slice> {
        let taken = self.peers.get(&from).and_then(|peer| peer.taken);
        let is_new_run = taken.is_none_or(|taken| taken.incarnation != report.number.incarnation);
        let listed: BTreeSet<Slice> = report.slices.iter().map(|(slice, _)| *slice).collect();
        let mut touched = listed.clone();
        if report.base == 0 {
            touched
                .extend(self.slices.iter().filter(|(_, state)| state.heard(from).is_some()).map(|(slice, _)| *slice));
        }

        for slice in &touched {
            let low = self.lowest_closed(*slice);
            let state = self.slices.entry(*slice).or_default();
            state.freeze(low);
            if report.base == 0 && (is_new_run || listed.contains(slice)) {
                state.discard_report(from);
            }
        }

        let peer = self.peers.entry(from).or_default();
        peer.taken = Some(report.number);
        peer.closed = peer.closed.max(Some(report.closed_through));
        for (slice, reported) in report.slices {
            if let Some(reported) = &reported.reported {
                learn(&mut self.latest, reported.set());
            }
            self.slices.entry(slice).or_default().record_report(from, reported);
        }

        for slice in &touched {
            self.evaluate(*slice, now);
        }
        touched.into_iter().collect()
    }
}
