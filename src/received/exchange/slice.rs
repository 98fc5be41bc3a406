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

use super::ownership::Retired;
use crate::model::{Instant, MutationName, NodeId, Stamp};
use crate::received::ReceivedSet;
use crate::received::report::SliceReport;
use crate::received::told::{Floors, Reconciled, Told};

/// One slice, as one of its replicas sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct SliceState {
    /// The number of the placement in force; 0 before it is known.
    pub(super) placement: u64,
    /// The other replicas: serving, pending, and old owners that have not let go.
    pub(super) others: Vec<NodeId>,
    /// What this replica has, with the floors that its manifest has saved.
    pub(super) own: Told,
    /// Whether this replica may be counted.
    pub(super) standing: Standing,
    /// The number of the first report that lists what is above.
    pub(super) changed: u64,
    /// What the manifest has.
    pub(super) saved: Reconciled,
    pub(super) stable: super::stable::Stable,
    /// What stamped so or before arrives is not applied, as deletions so old may be gone.
    pub(super) purged: Stamp,
    /// How many sessions forbid that `purged` rises.
    pub(super) pins: u32,
    /// Whether `purged` must wait until the replicas have been compared.
    pub(super) awaits_comparison: bool,
    /// The next value of `purged`, if it waits for late commits of conditional writes.
    pub(super) next_purged: Option<super::purging::NextPurged>,
    /// The previous placement version, while old mutations that were accepted under it may still be on their way into
    /// `own`. Reports carry it, so that they do not count yet.
    pub(super) draining: Option<u64>,
    /// Names without which nothing is answered: those that the peers held that were greeted at the start.
    pub(super) wanted: ReceivedSet,
    /// Set from the handshake that finds a loss until the withdrawal.
    pub(super) is_lost_at_start: bool,
    heard: Vec<(NodeId, SliceReport)>,
    /// Everything stamped so or before is in all replicas; more, while all sets are equal.
    through: Stamp,
    phase: Phase,
    /// Names that others told, all of them lacking here since then; later ones are looked at when these have come.
    missing: Option<(ReceivedSet, Instant)>,
}

/// Whether a replica has what it should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    /// As far as anybody knows.
    #[default]
    Whole,
    /// It lost something, or has not got everything yet: it tells nothing, and holds back whoever counts on it.
    Rebuilt,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Unheard,
    Equal,
    Waiting(Candidate),
}

/// What must be everywhere before `through` is reconciled.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    through: Stamp,
    names: ReceivedSet,
}

impl SliceState {
    /// What the manifest had when the node started. Nothing is known of the others yet.
    pub(super) fn restored(set: ReceivedSet, reconciled: Reconciled, purged: Stamp) -> SliceState {
        let own = Told::new(set, reconciled.floors.clone());
        SliceState { own, through: reconciled.through, saved: reconciled, purged, ..SliceState::default() }
    }

    /// Up to which stamp everything is in all replicas. `low`: the lowest closed_through of all of them.
    pub(super) fn through(&self, low: Stamp) -> Stamp {
        match self.phase {
            Phase::Equal => self.through.max(low),
            Phase::Unheard | Phase::Waiting(_) => self.through,
        }
    }

    /// Holds fast what is reconciled, before anything changes on which it rests.
    pub(super) fn freeze(&mut self, low: Stamp) {
        self.through = self.through(low);
        if self.phase == Phase::Equal {
            self.phase = Phase::Unheard;
        }
    }

    /// Other owners, or others whose word counts. What was told under another placement counts no more, but a peer that
    /// knows the new one already may have told under it.
    pub(super) fn place(&mut self, placement: u64, others: Vec<NodeId>) {
        self.placement = placement;
        self.heard.retain(|(node, heard)| others.contains(node) || heard.placement > placement);
        if !self.wanted.is_empty() && self.others.iter().any(|other| !others.contains(other)) {
            // Mutations that only a former holder had will never come.
            self.wanted = self.wanted.intersection(&self.all_holes());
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

    /// This replica tells nothing any more, or again.
    pub(super) fn stand(&mut self, standing: Standing) {
        self.standing = standing;
        // Writes that were refused during a rebuild are not on their way, so they are as old as the rebuild.
        self.missing = self.missing.take().map(|(_, since)| (self.all_holes(), since));
        self.phase = Phase::Unheard;
    }

    /// Gives up the own set. If the handshake has found it incomplete, so is every conclusion drawn from it since the start.
    pub(super) fn withdraw(&mut self) {
        if std::mem::take(&mut self.is_lost_at_start) {
            self.through = self.saved.through;
        }
        self.own = Told::default();
        self.stand(Standing::Rebuilt);
    }

    /// Another replica told this.
    pub(super) fn hear(&mut self, from: NodeId, report: SliceReport) {
        // A former holder that has not learned of the move yet.
        if self.placement > 0 && report.placement <= self.placement && !self.others.contains(&from) {
            self.unhear(from);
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

    /// What another replica told does not hold any more; whether it had told anything.
    pub(super) fn unhear(&mut self, from: NodeId) -> bool {
        let before = self.heard.len();
        self.heard.retain(|(node, _)| *node != from);
        self.heard.len() < before
    }

    /// What a node told last, under whatever placement.
    pub(super) fn heard(&self, from: NodeId) -> Option<&SliceReport> {
        self.heard.iter().find(|(node, _)| *node == from).map(|(_, heard)| heard)
    }

    /// What a node told, if it counts.
    pub(super) fn counted(&self, from: NodeId) -> Option<&Told> {
        self.heard(from).filter(|heard| heard.placement == self.placement)?.told.as_ref()
    }

    /// Whether another replica has told a name.
    pub(super) fn is_told(&self, name: MutationName) -> bool {
        self.others.iter().filter_map(|other| self.counted(*other)).any(|told| told.lists(name))
    }

    /// Whether another replica's report allows a mutation below the closed timestamp to be logged.
    pub(super) fn admits(&self, name: MutationName) -> bool {
        self.draining.is_none() && self.is_told(name)
    }

    /// Decides anew, after something changed. `low`: the lowest closed_through of all replicas.
    pub(super) fn evaluate(&mut self, low: Stamp, now: Instant) {
        self.look_for_holes(now);
        let floors = self.floors();
        let phase = std::mem::take(&mut self.phase);
        let Some(sets) = self.sets(&floors) else { return };
        let mut reached = None;
        if let Phase::Waiting(mut candidate) = phase {
            floors.settle(&mut candidate.names);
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
            sets.iter().for_each(|set| names.union(set));
            Phase::Waiting(Candidate { through: low, names })
        };
        self.through = self.through.max(reached.unwrap_or(self.through));
    }

    /// What every replica has told that is not settled, this one first; none if one has told nothing, or may not.
    fn sets(&self, floors: &Floors) -> Option<Vec<Cow<'_, ReceivedSet>>> {
        if self.placement == 0 || self.standing != Standing::Whole || self.draining.is_some() {
            return None;
        }
        let told = std::iter::once(Some(&self.own)).chain(self.others.iter().map(|other| self.counted(*other)));
        told.map(|told| Some(told?.above(floors))).collect()
    }

    /// The highest floors that anybody told who counts. Whoever tells anything is whole, and for such a one they hold.
    fn floors(&self) -> Floors {
        let mut floors = self.own.floors().clone();
        self.others.iter().filter_map(|other| self.counted(*other)).for_each(|told| floors.join(told.floors()));
        floors
    }

    /// What the manifest may be told: `through`, and the floors that follow from it and from what others say. `latest`:
    /// the latest run known of an origin.
    pub(super) fn reconciled(
        &self,
        low: Stamp,
        awaits_stable: bool,
        latest: impl Fn(NodeId) -> u64,
        retired: &Retired,
    ) -> Reconciled {
        let through = self.through(low);
        if self.standing != Standing::Whole {
            return Reconciled { through, floors: self.own.floors().clone() };
        }

        let settled = if awaits_stable { through.min(self.stable.through) } else { through };
        let below = u64::try_from(settled.0).unwrap_or(0);

        // A peer's floor waits until it is stable here too: this node may be the only one that a rollback meets.
        let mut floors = self.own.floors().clone();
        let known = self.floors();
        for (origin, floor) in known.by_origin().filter(|(_, floor)| !awaits_stable || *floor <= below) {
            floors.raise(origin, floor);
        }

        let mut earlier: Option<NodeId> = None;
        for (origin, incarnation, _) in self.own.set().runs() {
            if earlier == Some(origin) && incarnation <= below {
                floors.raise(origin, incarnation);
            }
            if incarnation < latest(origin) && latest(origin) <= below {
                floors.raise(origin, latest(origin));
            }
            earlier = Some(origin);
        }

        // A range would only add bytes where none of its nodes has coordinated.
        for origins in retired.ranges.iter().filter(|_| retired.by <= below) {
            if floors.has_any_of(*origins) || known.has_any_of(*origins) {
                floors.retire(*origins);
            }
        }
        Reconciled { through, floors }
    }

    /// While mutations come there is always one on its way. A hole is what was missing, and is missing still.
    fn look_for_holes(&mut self, now: Instant) {
        if self.has_what_it_wanted() {
            self.wanted = ReceivedSet::default();
        }
        let lacking = self.all_holes();
        if !self.wanted.is_empty() && self.others.iter().all(|other| self.counted(*other).is_some()) {
            // A replica may have lost the only copy since the handshake.
            self.wanted = self.wanted.intersection(&lacking);
        }
        let still = self.missing.take().map(|(missing, since)| (missing.intersection(&lacking), since));
        let still = still.filter(|(missing, _)| !missing.is_empty());
        self.missing = still.or_else(|| (!lacking.is_empty()).then_some((lacking, now)));
    }

    /// Whether everything is here that the greeted peers held; what is settled is.
    pub(super) fn has_what_it_wanted(&self) -> bool {
        self.wanted.is_empty() || self.own.lacks(&Told::new(self.wanted.clone(), Floors::default())).is_empty()
    }

    /// Whether this replica may lack mutations, or awaits a rebuild.
    pub(super) fn is_incomplete(&self) -> bool {
        self.standing != Standing::Whole || self.missing.is_some() || !self.wanted.is_empty()
    }

    /// Since when this replica has lacked something that others have told.
    pub(super) fn behind_since(&self) -> Option<Instant> {
        self.missing.as_ref().map(|(_, since)| *since)
    }

    /// The names that others have told and this replica lacks, by who has them.
    pub(super) fn holes(&self) -> Vec<(NodeId, ReceivedSet)> {
        let told = self.heard.iter().filter_map(|(node, heard)| Some((*node, heard.told.as_ref()?)));
        let lacks = told.map(|(node, told)| (node, self.own.lacks(told)));
        lacks.filter(|(_, names)| !names.is_empty()).collect()
    }

    /// The union of the [`SliceState::holes`].
    pub(super) fn all_holes(&self) -> ReceivedSet {
        let mut all = ReceivedSet::default();
        self.holes().iter().for_each(|(_, names)| all.union(names));
        all
    }

    /// The names that this replica has and another one did not tell, by who lacks them; none for those that do not
    /// count.
    pub(super) fn lacking(&self) -> Vec<(NodeId, Option<u64>)> {
        let lacks = |other: NodeId| Some(self.counted(other)?.lacks(&self.own).count());
        self.others.iter().map(|other| (*other, lacks(*other))).collect()
    }
}
