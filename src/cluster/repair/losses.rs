//! Tracks rebuilds that are blocked by too few source replicas, and the operator's decisions about them.
//!
//! A quorum of the other replicas has every write that a quorum acknowledged. With fewer, it is unknown what is
//! missing, so the rebuild does not start automatically. An operator who knows that the others will never return may
//! accept the loss. That decision covers only the vnodes blocked at that moment, and only until they are rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::KeyspaceId;
use trefoil_storage::received::Slice;

use super::Obstacle;

/// Failed attempts after which a rebuild counts as stuck.
const STUCK_ATTEMPTS: u32 = 3;

/// Why an attempt has not filled a keyspace vnode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Setback {
    /// The vnode has too few sources at present.
    #[error(transparent)]
    Sources(Obstacle),
    /// The vnode can never have a source.
    #[error("its only replica was on a node that has been removed")]
    NoReplica,
    /// Any other cause.
    #[error("{0}")]
    Error(String),
}

/// How many of the other replicas a rebuild needs as sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// A quorum of them.
    Quorum,
    /// At least one, because an operator has accepted the loss of the others.
    WhatIsLeft,
}

/// A keyspace vnode whose rebuild needs more sources than are available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The keyspace vnode.
    pub slice: Slice,
    /// The number of other replicas that the rebuild needs. Both this and `found` are 0 if there is no other replica.
    pub needed: usize,
    /// The number of other replicas that can serve as sources.
    pub found: usize,
    /// The reasons why the remaining replicas cannot be used.
    pub why_not: String,
    /// Whether the rebuild needs a quorum, or proceeds with the remaining replicas.
    pub demand: Demand,
}

/// A keyspace vnode whose latest rebuild attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The keyspace vnode.
    pub slice: Slice,
    /// Why the latest attempt failed.
    pub reason: String,
    /// The number of failed attempts since the vnode began to await a rebuild, or since the node started.
    pub attempts: u32,
    /// Whether too few replicas are the cause; [`Losses::waiting`] has the details then.
    pub lacks_replicas: bool,
}

impl Failure {
    /// Whether it has failed too often to be transient. A first attempt often meets a compaction or stale metadata.
    pub fn is_stuck(&self) -> bool {
        self.attempts >= STUCK_ATTEMPTS
    }
}

/// The state of the rebuilds of one node's lost keyspace vnodes.
#[derive(Debug, Default)]
pub struct Losses {
    waiting: BTreeMap<Slice, (usize, usize, String)>,
    accepted: BTreeSet<Slice>,
    failures: BTreeMap<Slice, Failure>,
    /// The number of vnodes that were rebuilt with an accepted loss, by keyspace.
    rebuilt: BTreeMap<KeyspaceId, u64>,
}

impl Losses {
    /// How many sources the rebuild of this keyspace vnode needs.
    pub fn demand(&self, slice: Slice) -> Demand {
        if self.accepted.contains(&slice) { Demand::WhatIsLeft } else { Demand::Quorum }
    }

    /// Records the obstacle that keeps a keyspace vnode from being rebuilt.
    pub fn hindered(&mut self, slice: Slice, obstacle: &Obstacle) {
        match obstacle {
            Obstacle::TooFew { needed, found, why_not } => {
                self.waiting.insert(slice, (*needed, *found, why_not.clone()));
            }
            // The shortfall is in this region. Sources in other regions count as found, because they can be used if the
            // loss is accepted.
            Obstacle::TooFewNear { needed, found, anywhere, why_not } => {
                self.waiting.insert(slice, (anywhere + needed.saturating_sub(*found), *anywhere, why_not.clone()));
            }
            _ => {
                self.waiting.remove(&slice);
            }
        }
        self.note_failure(slice, obstacle.to_string(), self.waiting.contains_key(&slice));
    }

    /// Records that an attempt to rebuild a keyspace vnode has failed for a reason other than too few replicas.
    pub fn failed(&mut self, slice: Slice, reason: &str) {
        if !self.accepted.contains(&slice) {
            self.waiting.remove(&slice);
        }
        self.note_failure(slice, reason.to_owned(), false);
    }

    /// Records why streaming has not filled a keyspace vnode.
    pub fn set_back(&mut self, slice: Slice, setback: &Setback) {
        match setback {
            Setback::Sources(obstacle) => self.hindered(slice, obstacle),
            Setback::NoReplica => {
                self.waiting.insert(slice, (0, 0, setback.to_string()));
                self.note_failure(slice, setback.to_string(), true);
            }
            Setback::Error(reason) => self.failed(slice, reason),
        }
    }

    fn note_failure(&mut self, slice: Slice, reason: String, lacks_replicas: bool) {
        let attempts = self.failures.get(&slice).map_or(0, |failure| failure.attempts).saturating_add(1);
        self.failures.insert(slice, Failure { slice, reason, attempts, lacks_replicas });
    }

    /// The keyspace vnodes whose latest attempt failed, in ascending order.
    pub fn failures(&self) -> Vec<Failure> {
        self.failures.values().cloned().collect()
    }

    /// Forgets the keyspace vnodes that are not in `lost`, for example because their keyspace was dropped.
    pub fn keep(&mut self, lost: &BTreeMap<Slice, u64>) {
        self.waiting.retain(|slice, _| lost.contains_key(slice));
        self.accepted.retain(|slice| lost.contains_key(slice));
        self.failures.retain(|slice, _| lost.contains_key(slice));
    }

    /// The vnodes that wait for more sources, in one keyspace or in all.
    pub fn waiting(&self, keyspace: Option<KeyspaceId>) -> Vec<Waiting> {
        let asked = self.waiting.iter().filter(|(slice, _)| keyspace.is_none_or(|keyspace| keyspace == slice.0));
        let waiting = |(slice, (needed, found, why_not)): (&Slice, &(usize, usize, String))| Waiting {
            slice: *slice,
            needed: *needed,
            found: *found,
            why_not: why_not.clone(),
            demand: self.demand(*slice),
        };
        asked.map(waiting).collect()
    }

    /// Accepts the loss, on an operator's request, for every waiting vnode that has a source or can never have one.
    /// Vnodes whose other replicas are all unavailable keep waiting.
    pub fn accept(&mut self, keyspace: Option<KeyspaceId>) -> Vec<Waiting> {
        let can_proceed = |waiting: &Waiting| waiting.found > 0 || waiting.needed == 0;
        let given = self.waiting(keyspace).into_iter().filter(can_proceed);
        self.accepted.extend(given.map(|waiting| waiting.slice));
        self.waiting(keyspace)
    }

    /// Records that a keyspace vnode has been rebuilt. Returns whether that needed a quorum, or a loss was accepted.
    pub fn rebuilt(&mut self, slice: Slice) -> Demand {
        let demand = self.demand(slice);
        self.waiting.remove(&slice);
        self.failures.remove(&slice);
        if self.accepted.remove(&slice) {
            *self.rebuilt.entry(slice.0).or_default() += 1;
        }
        demand
    }

    /// The number of a keyspace's vnodes that were rebuilt with an accepted loss.
    pub fn rebuilt_from_less(&self, keyspace: KeyspaceId) -> u64 {
        self.rebuilt.get(&keyspace).copied().unwrap_or(0)
    }
}
