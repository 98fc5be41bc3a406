//! Moves the leadership of the metadata log away from a half-working voter.
//!
//! Raft keeps a leader for as long as its own messages arrive, even if no change can reach it. So that leader yields in
//! its heartbeats, and the others call an election. It leads until they do, and it always votes.

use trefoil_model::{Instant, NodeId};

use super::{Probation, is_majority};

/// Voters stand for election this many microseconds apart, in ascending order of ID, so that the later ballot is the
/// higher one and wins.
const STAGGER_US: u64 = 300_000;

/// Voters that are not needed for a majority wait this many microseconds longer, so that they do not depose the winner.
const RESERVE_US: u64 = 3_000_000;

/// A voter that yields stands for election again after this many microseconds without a leader, because it may have the
/// only complete log.
const ABSTENTION_US_MAX: u64 = 8_000_000;

/// A voter's part in elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    /// The voter stands for election when the leader is silent.
    Normal,
    /// The voter does not stand for election.
    Abstain,
    /// The voter starts an election now.
    TakeOver,
}

/// The timers of one voter.
#[derive(Debug, Default)]
pub struct Succession {
    leaderless_since: Option<Instant>,
    yielded_since: Option<Instant>,
}

impl Succession {
    /// Decides this voter's candidacy, given the `leader` that it follows, which may be itself.
    pub fn decide(&mut self, probation: &Probation, leader: Option<NodeId>, now: Instant) -> Candidacy {
        let evidence = leader.and_then(|leader| probation.nodes.get(&leader));
        let is_leaderless = evidence.is_none_or(|leader| leader.alive_us == 0);
        let leaderless_us = lasted_us(&mut self.leaderless_since, is_leaderless, now);

        let is_heir = |voter: NodeId| Some(voter) != leader && probation.trusted.contains(&voter);
        let has_yielded = evidence.is_some_and(|leader| leader.report.yields);
        let may_take_over = has_yielded && is_heir(probation.own) && is_majority(&probation.voters, is_heir);
        let yielded_us = lasted_us(&mut self.yielded_since, may_take_over, now);

        if probation.yields() {
            return if leaderless_us < ABSTENTION_US_MAX { Candidacy::Abstain } else { Candidacy::Normal };
        }

        let rank = probation.voters.iter().filter(|voter| **voter <= probation.own && is_heir(**voter)).count() as u64;
        let is_reserve = rank > probation.voters.len() as u64 / 2 + 1;
        if yielded_us > rank * STAGGER_US + if is_reserve { RESERVE_US } else { 0 } {
            self.yielded_since = None;
            return Candidacy::TakeOver;
        }
        Candidacy::Normal
    }
}

/// For how long a condition has held without a break.
fn lasted_us(since: &mut Option<Instant>, holds: bool, now: Instant) -> u64 {
    *since = holds.then(|| since.unwrap_or(now));
    since.map_or(0, |since| now.since_us(since))
}
