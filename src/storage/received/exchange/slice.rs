//! The state of one keyspace vnode: this node's mutation IDs, each other replica's report, and the reconciled
//! watermark.
//!
//! ```text
//!   Unheard ──all other replicas report under the current placement──► Equal    reconciled = the lowest closed_through
//!                                                                      │   ▲    of all replicas, and rises with it
//!                                               a set grows: candidate ▼   │ all sets are equal
//!                                                                     Waiting   reconciled stays until every set
//!                                                                      └───┘    contains the candidate's IDs
//! ```
//!
//! A *candidate* is a pair `(s, IDs)`: the lowest closed timestamp of all replicas at some moment, and the union of the
//! IDs that they had reported by then. A mutation with a timestamp up to s that is not in the union is void: no replica
//! reported it, and none will accept it any more. So once all replicas have the union, they have all mutations up to s,
//! whatever has arrived since. No per-mutation timestamp is needed; IDs in the union that are newer than s only
//! lengthen the wait.

use std::borrow::Cow;

use trefoil_model::{Instant, MutationId, NodeId, Stamp};

use super::ownership::Retired;
use crate::received::ReceivedSet;
use crate::received::report::SliceReport;
use crate::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};

/// A set with more incarnations keeps none for change streams, so that frequent restarts cannot swell the reports.
const KEPT_INCARNATIONS_MAX: usize = 32;

/// One keyspace vnode, as one of its replicas sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct SliceState {
    /// The current placement version, or 0 while it is unknown.
    pub(super) placement: u64,
    /// The other replicas: serving and pending owners, and old owners that have not yet dropped the vnode.
    pub(super) others: Vec<NodeId>,
    /// This replica's mutation IDs, with the incarnation watermarks that its manifest has saved.
    pub(super) own: ReportedState,
    /// Whether this replica is intact or awaits a rebuild.
    pub(super) standing: Standing,
    /// The number of the first report that lists the current values of the fields above.
    pub(super) changed: u64,
    /// The watermarks saved in the manifest.
    pub(super) saved: Reconciled,
    pub(super) stable: super::stable::Stable,
    /// The purge watermark. Mutations at or below it are not applied, because tombstones that old may have been purged.
    pub(super) purged: Stamp,
    /// The number of sessions that keep `purged` from rising.
    pub(super) pins: u32,
    /// Whether `purged` must wait until the replicas have been compared.
    pub(super) awaits_comparison: bool,
    /// The next value of `purged`, if it waits for late commits of conditional writes.
    pub(super) next_purged: Option<super::purging::NextPurged>,
    /// The previous placement version, while old mutations that were accepted under it may still be on their way into
    /// `own`. Reports carry it, so that they do not count yet.
    pub(super) draining: Option<u64>,
    /// The mutation IDs that this replica needs before it serves reads: those that its peers held at the startup
    /// handshake.
    pub(super) wanted: ReceivedSet,
    /// Whether the handshake has found a loss for which the vnode has not yet been withdrawn.
    pub(super) is_lost_at_start: bool,
    heard: Vec<(NodeId, SliceReport)>,
    /// The reconciled watermark. While all sets are equal, the actual watermark may be higher.
    through: Stamp,
    phase: Phase,
    /// Missing mutations, and the time since which all of them have been missing. Later ones are tracked only once
    /// these have arrived.
    missing: Option<(ReceivedSet, Instant)>,
}

/// Whether a replica of a keyspace vnode is intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    /// The replica is intact, as far as is known.
    #[default]
    Whole,
    /// The replica has lost data or does not have all of it yet. It reports no set, which holds back the other
    /// replicas' watermarks.
    Rebuilt,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Unheard,
    Equal,
    Waiting(Candidate),
}

/// The mutation IDs that every replica must have before `through` is reconciled.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    through: Stamp,
    names: ReceivedSet,
}

impl SliceState {
    /// Creates the state from the manifest at startup. Nothing is known about the other replicas yet.
    pub(super) fn restored(set: ReceivedSet, reconciled: Reconciled, purged: Stamp) -> SliceState {
        let own = ReportedState::new(set, reconciled.watermarks.clone());
        SliceState { own, through: reconciled.through, saved: reconciled, purged, ..SliceState::default() }
    }

    /// The reconciled watermark. `low` is the lowest closed timestamp of all replicas.
    pub(super) fn through(&self, low: Stamp) -> Stamp {
        match self.phase {
            Phase::Equal => self.through.max(low),
            Phase::Unheard | Phase::Waiting(_) => self.through,
        }
    }

    /// Stores the current reconciled watermark. Call it before changing anything that the watermark is derived from.
    pub(super) fn freeze(&mut self, low: Stamp) {
        self.through = self.through(low);
        if self.phase == Phase::Equal {
            self.phase = Phase::Unheard;
        }
    }

    /// Switches to a new placement version and its other replicas. Reports under other versions stop counting. They are
    /// not all discarded, because a peer that learned of the new version first may already have reported under it.
    pub(super) fn place(&mut self, placement: u64, others: Vec<NodeId>) {
        self.placement = placement;
        self.heard.retain(|(node, heard)| others.contains(node) || heard.placement > placement);

        if !self.wanted.is_empty() && self.others.iter().any(|other| !others.contains(other)) {
            // Mutations that only a former holder had will never come.
            self.wanted = self.wanted.intersection(&self.all_missing_mutations());
        }

        self.others = others;
        self.phase = Phase::Unheard;
    }

    /// The state of a vnode that this node does not hold under `placement`; `None` if nothing is left. Reports under
    /// later versions stay, because their senders do not repeat them.
    pub(super) fn released(mut self, placement: u64) -> Option<SliceState> {
        self.heard.retain(|(_, heard)| heard.placement > placement);
        (!self.heard.is_empty()).then(|| SliceState { heard: self.heard, ..SliceState::default() })
    }

    /// Sets whether this replica is intact, and therefore whether it reports its set.
    pub(super) fn stand(&mut self, standing: Standing) {
        self.standing = standing;
        // Writes that were refused during a rebuild are not in flight, so they count as missing since the rebuild
        // began.
        self.missing = self.missing.take().map(|(_, since)| (self.all_missing_mutations(), since));
        self.phase = Phase::Unheard;
    }

    /// Discards this replica's set. If the handshake found the set incomplete, the progress of the reconciled watermark
    /// since startup was based on it, and is discarded too.
    pub(super) fn withdraw(&mut self) {
        if std::mem::take(&mut self.is_lost_at_start) {
            self.through = self.saved.through;
        }
        self.own = ReportedState::default();
        self.stand(Standing::Rebuilt);
    }

    /// Stores another replica's report.
    pub(super) fn record_report(&mut self, from: NodeId, report: SliceReport) {
        // Ignore a former holder that has not learned of the move yet.
        if self.placement > 0 && report.placement <= self.placement && !self.others.contains(&from) {
            self.discard_report(from);
            return;
        }

        match self.heard.iter_mut().find(|(node, _)| *node == from) {
            Some((_, heard)) => *heard = report,
            None => {
                // There is one such list per keyspace and vnode, and it hardly ever grows: spare capacity adds up.
                self.heard.reserve_exact(1);
                self.heard.push((from, report));
            }
        }
    }

    /// Discards a replica's report, and returns whether there was one.
    pub(super) fn discard_report(&mut self, from: NodeId) -> bool {
        let before = self.heard.len();
        self.heard.retain(|(node, _)| *node != from);
        self.heard.len() < before
    }

    /// The last report of a node, under any placement version.
    pub(super) fn heard(&self, from: NodeId) -> Option<&SliceReport> {
        self.heard.iter().find(|(node, _)| *node == from).map(|(_, heard)| heard)
    }

    /// The state that a node last reported, if it is intact and reported under the current placement version.
    pub(super) fn counted(&self, from: NodeId) -> Option<&ReportedState> {
        self.heard(from).filter(|heard| heard.placement == self.placement)?.reported.as_ref()
    }

    /// Whether another replica has reported this mutation ID.
    pub(super) fn is_reported_by_peer(&self, name: MutationId) -> bool {
        self.others.iter().filter_map(|other| self.counted(*other)).any(|reported| reported.lists(name))
    }

    /// Whether another replica's report allows a mutation below the closed timestamp to be logged.
    pub(super) fn admits(&self, name: MutationId) -> bool {
        self.draining.is_none() && self.is_reported_by_peer(name)
    }

    /// Updates the missing mutations, the phase and the reconciled watermark after a change. `low` is the lowest closed
    /// timestamp of all replicas.
    pub(super) fn evaluate(&mut self, low: Stamp, now: Instant) {
        self.track_missing(now);

        let watermarks = self.watermarks();
        let phase = std::mem::take(&mut self.phase);
        let Some(sets) = self.sets(&watermarks) else { return };

        let mut reached = None;
        if let Phase::Waiting(mut candidate) = phase {
            watermarks.settle(&mut candidate.names);
            if !sets.iter().all(|set| set.covers(&candidate.names)) {
                self.phase = Phase::Waiting(candidate);
                return;
            }
            reached = Some(candidate.through);
        }

        self.phase = if sets.windows(2).all(|pair| pair[0] == pair[1]) {
            Phase::Equal
        } else {
            let mut names = ReceivedSet::default();
            for set in &sets {
                names.union(set);
            }
            Phase::Waiting(Candidate { through: low, names })
        };
        self.through = self.through.max(reached.unwrap_or(self.through));
    }

    /// The set of every replica without the incarnations that `floors` settles, this replica's first. `None` if any
    /// replica has no valid report.
    fn sets(&self, watermarks: &IncarnationWatermarks) -> Option<Vec<Cow<'_, ReceivedSet>>> {
        if self.placement == 0 || self.standing != Standing::Whole || self.draining.is_some() {
            return None;
        }
        let reported = std::iter::once(Some(&self.own)).chain(self.others.iter().map(|other| self.counted(*other)));
        reported.map(|reported| Some(reported?.above(watermarks))).collect()
    }

    /// The highest incarnation watermarks in any valid report. Only intact replicas report them, and theirs are
    /// reliable.
    fn watermarks(&self) -> IncarnationWatermarks {
        let mut watermarks = self.own.watermarks().clone();
        for reported in self.others.iter().filter_map(|other| self.counted(*other)) {
            watermarks.join(reported.watermarks());
        }
        watermarks
    }

    /// The watermarks that the manifest may save: the reconciled watermark, and the incarnation watermarks that follow
    /// from it and from the peers' reports. `latest` returns the latest known incarnation of an origin. An incarnation
    /// stays listed for `kept_s` longer than reconciliation needs it, unless a peer has dropped it.
    pub(super) fn reconciled(
        &self,
        low: Stamp,
        awaits_stable: bool,
        kept_s: u32,
        latest: impl Fn(NodeId) -> u64,
        retired: &Retired,
    ) -> Reconciled {
        let through = self.through(low);
        if self.standing != Standing::Whole {
            return Reconciled { through, watermarks: self.own.watermarks().clone() };
        }

        let settled = if awaits_stable { through.min(self.stable.through) } else { through };
        let below = u64::try_from(settled.0).unwrap_or(0);

        // A peer's watermark is adopted only once it is stable here too, because this node may be the only peer that a
        // rolled-back node reaches.
        let mut watermarks = self.own.watermarks().clone();
        let known = self.watermarks();
        for (origin, watermark) in known.by_origin().filter(|(_, watermark)| !awaits_stable || *watermark <= below) {
            watermarks.raise(origin, watermark);
        }

        let has_room = self.own.set().runs().count() <= KEPT_INCARNATIONS_MAX;
        let below = if has_room { below.saturating_sub(u64::from(kept_s) * 1_000_000) } else { below };

        let mut earlier: Option<NodeId> = None;
        for (origin, incarnation, _) in self.own.set().runs() {
            if earlier == Some(origin) && incarnation <= below {
                watermarks.raise(origin, incarnation);
            }
            if incarnation < latest(origin) && latest(origin) <= below {
                watermarks.raise(origin, latest(origin));
            }
            earlier = Some(origin);
        }

        // A range would only add bytes where none of its nodes has coordinated.
        for origins in retired.ranges.iter().filter(|_| retired.by <= below) {
            if watermarks.has_any_of(*origins) || known.has_any_of(*origins) {
                watermarks.retire(*origins);
            }
        }
        Reconciled { through, watermarks }
    }

    /// Updates `wanted` and `missing`. Under load some mutation is always in flight, so the age of `missing` counts
    /// only mutations that were missing before and still are.
    fn track_missing(&mut self, now: Instant) {
        if self.has_wanted_mutations() {
            self.wanted = ReceivedSet::default();
        }

        let lacking = self.all_missing_mutations();
        if !self.wanted.is_empty() && self.others.iter().all(|other| self.counted(*other).is_some()) {
            // A replica may have lost the only copy since the handshake.
            self.wanted = self.wanted.intersection(&lacking);
        }

        let still = self.missing.take().map(|(missing, since)| (missing.intersection(&lacking), since));
        let still = still.filter(|(missing, _)| !missing.is_empty());
        self.missing = still.or_else(|| (!lacking.is_empty()).then_some((lacking, now)));
    }

    /// Whether this replica has everything that its peers held at the handshake. Settled mutations count as present.
    pub(super) fn has_wanted_mutations(&self) -> bool {
        self.wanted.is_empty()
            || self.own.lacks(&ReportedState::new(self.wanted.clone(), IncarnationWatermarks::default())).is_empty()
    }

    /// Whether this replica may lack mutations, or awaits a rebuild.
    pub(super) fn is_incomplete(&self) -> bool {
        self.standing != Standing::Whole || self.missing.is_some() || !self.wanted.is_empty()
    }

    /// Since when this replica has lacked mutations that its peers have reported.
    pub(super) fn behind_since(&self) -> Option<Instant> {
        self.missing.as_ref().map(|(_, since)| *since)
    }

    /// The missing mutations, grouped by the peer that has reported them.
    pub(super) fn missing_mutations(&self) -> Vec<(NodeId, ReceivedSet)> {
        let reported = self.heard.iter().filter_map(|(node, heard)| Some((*node, heard.reported.as_ref()?)));
        let lacks = reported.map(|(node, reported)| (node, self.own.lacks(reported)));
        lacks.filter(|(_, names)| !names.is_empty()).collect()
    }

    /// The union of the [`SliceState::missing_mutations`].
    pub(super) fn all_missing_mutations(&self) -> ReceivedSet {
        let mut all = ReceivedSet::default();
        for (_, names) in &self.missing_mutations() {
            all.union(names);
        }
        all
    }

    /// For each other replica, the number of this replica's mutations that it has not reported, or `None` if it has no
    /// valid report.
    pub(super) fn lacking(&self) -> Vec<(NodeId, Option<u64>)> {
        let lacks = |other: NodeId| Some(self.counted(other)?.lacks(&self.own).count());
        self.others.iter().map(|other| (*other, lacks(*other))).collect()
    }
}
