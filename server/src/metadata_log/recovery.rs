//! Decides how far a voter that has started may take part in Raft, from the answers of the other voters.
//!
//! Raft assumes that a voter never forgets a vote or an entry. A data directory that was restored from a copy has
//! forgotten both. So every voter asks the others for their ballot and the end of their log when it starts, and takes the
//! highest of each as its *floor*: it follows no leader and votes for no candidate below the floor, and does not campaign
//! until it has reached the floor itself.
//!
//! A voter with evidence of a restored directory is *suspect*. It takes no part at all until so many voters have
//! answered that they intersect every quorum that it may have been in. Any other voter relies on the voters that answer
//! at present, so that an ordinary restart needs no more than a quorum. See `docs/decisions/0033`.
//!
//! While the voters change, a suspect voter must satisfy this for the current set and for the next.
//!
//! This holds only if Raft starts no election that the permit forbids. `role.rs` configures it so.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::Voters;
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;

use super::types::{Ballot, LogId, NO_BALLOT, VoterId};

/// The highest ballot that a voter has accepted, and the end of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) ballot: Ballot,
    pub(super) last: Option<LogId>,
}

/// Another voter's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) standing: Standing,
    /// False if that voter is suspect itself, or does not know yet.
    pub(super) is_intact: bool,
}

/// The parts of Raft that a voter may take part in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Permit {
    pub(super) floor: Standing,
    pub(super) follows: bool,
    pub(super) votes: bool,
    pub(super) campaigns: bool,
    /// Recovery is over, and there are no more restrictions.
    pub(super) is_final: bool,
}

/// One voter's recovery in one set of voters, from its start until [`Permit::is_final`].
#[derive(Debug)]
pub(super) struct Recovery {
    voters: usize,
    last_at_start: Option<LogId>,
    is_suspect: bool,
    /// The operator has said that the missing voters will not return.
    quorum_suffices: bool,
    answers: BTreeMap<NodeId, Answer>,
}

/// One voter's recovery in each set of voters that it belongs to. The sets may change meanwhile.
#[derive(Debug)]
pub(super) struct Recoveries {
    me: NodeId,
    at_start: Standing,
    is_suspect: bool,
    quorum_suffices: bool,
    by_set: BTreeMap<BTreeSet<NodeId>, Recovery>,
}

impl Default for Standing {
    fn default() -> Standing {
        Standing { ballot: NO_BALLOT, last: None }
    }
}

impl Standing {
    fn reaches(&self, floor: &Standing) -> bool {
        self.ballot >= floor.ballot && self.last >= floor.last
    }

    /// Whether this standing of another voter contains a ballot or an entry that `me` made and does not have now.
    fn proves_loss(&self, me: NodeId, own: &Standing) -> bool {
        let is_mine = |ballot: &Ballot| ballot.node_id == VoterId::from(me);
        (is_mine(&self.ballot) && self.ballot > own.ballot)
            || (self.last.is_some_and(|last| is_mine(&last.leader_id)) && self.last > own.last)
    }
}

impl Permit {
    pub(super) fn unrestricted() -> Permit {
        Permit { floor: Standing::default(), follows: true, votes: true, campaigns: true, is_final: true }
    }

    /// The permit that allows only the actions that both allow.
    fn intersect(self, other: Permit) -> Permit {
        Permit {
            floor: Standing {
                ballot: self.floor.ballot.max(other.floor.ballot),
                last: self.floor.last.max(other.floor.last),
            },
            follows: self.follows && other.follows,
            votes: self.votes && other.votes,
            campaigns: self.campaigns && other.campaigns,
            is_final: self.is_final && other.is_final,
        }
    }

    /// Whether entries and snapshots of this leader are accepted.
    pub(super) fn follows(&self, leader: Ballot) -> bool {
        self.follows && leader >= self.floor.ballot
    }

    /// Whether this candidate's request for a vote is considered.
    pub(super) fn considers(&self, candidate: &Standing) -> bool {
        self.votes && candidate.reaches(&self.floor)
    }
}

impl Recoveries {
    pub(super) fn new(me: NodeId, at_start: Standing, is_suspect: bool, quorum_suffices: bool) -> Recoveries {
        Recoveries { me, at_start, is_suspect, quorum_suffices, by_set: BTreeMap::new() }
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// The other voters that have not answered.
    pub(super) fn silent(&self) -> BTreeSet<NodeId> {
        let sets = self.by_set.iter();
        let silent = sets.flat_map(|(set, recovery)| set.iter().filter(|voter| !recovery.answers.contains_key(voter)));
        silent.copied().filter(|voter| *voter != self.me).collect()
    }

    /// Records one round of answers from `voters`, and returns the resulting permit. `own` must have been read after
    /// the answers.
    pub(super) fn record(&mut self, voters: &Voters, own: Standing, round: &BTreeMap<NodeId, Answer>) -> Permit {
        self.is_suspect |= round.values().any(|answer| answer.standing.proves_loss(self.me, &own));
        self.by_set.retain(|known, _| voters.sets().any(|set| set == known));

        let Recoveries { me, at_start, is_suspect, quorum_suffices, .. } = *self;
        let permits = voters.sets().filter(|set| set.contains(&me)).map(|set| {
            let fresh = || Recovery::new(set.len(), at_start, is_suspect, quorum_suffices);
            let recovery = self.by_set.entry(set.clone()).or_insert_with(fresh);
            recovery.is_suspect = is_suspect;
            recovery.record(own, set.iter().filter_map(|voter| Some((*voter, *round.get(voter)?))).collect_map())
        });

        let permit = match is_suspect {
            true => permits.reduce(Permit::intersect),
            // Raft may be using either set, and needs no more than a quorum of that one.
            false => permits.max_by_key(|permit| (permit.is_final, permit.campaigns, permit.votes)),
        };
        permit.unwrap_or_default()
    }
}

impl Recovery {
    pub(super) fn new(voters: usize, own: Standing, is_suspect: bool, quorum_suffices: bool) -> Recovery {
        Recovery { voters, last_at_start: own.last, is_suspect, quorum_suffices, answers: BTreeMap::new() }
    }

    /// Records one round of answers, and returns the resulting permit. `own` must have been read after the answers.
    pub(super) fn record(&mut self, own: Standing, round: BTreeMap<NodeId, Answer>) -> Permit {
        let is_strict = self.is_suspect && !self.quorum_suffices;
        if !is_strict {
            self.answers.clear();
        }
        self.answers.extend(round);

        let standings = || self.answers.values().map(|answer| answer.standing);
        let floor = Standing {
            // Raft itself rejects ballots below the own one, and its answer deposes such a leader.
            ballot: standings()
                .map(|standing| standing.ballot)
                .filter(|ballot| *ballot > own.ballot)
                .max()
                .unwrap_or(NO_BALLOT),
            last: standings().map(|standing| standing.last).max().flatten(),
        };

        let quorum = self.voters / 2 + 1;
        let intact = self.answers.values().filter(|answer| answer.is_intact).count();
        let covers_every_quorum = intact > self.voters - quorum || self.answers.len() + 1 == self.voters;
        let has_quorum = self.answers.len() + 1 >= quorum;
        let is_caught_up = own.reaches(&floor);
        let has_followed = !self.is_suspect && own.last > self.last_at_start;

        if is_caught_up && (covers_every_quorum || (has_quorum && (has_followed || self.quorum_suffices))) {
            Permit::unrestricted()
        } else if is_strict {
            // It votes only where the intact voters cannot elect a leader without it.
            let votes = covers_every_quorum && intact < quorum;
            Permit { floor, follows: covers_every_quorum, votes, campaigns: false, is_final: false }
        } else {
            Permit { floor, follows: true, votes: has_quorum, campaigns: has_quorum && is_caught_up, is_final: false }
        }
    }
}
