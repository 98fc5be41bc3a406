//! One command of a search on as many replicas of a copyset as the consistency level needs.

use trefoil_model::Instant;

use super::command::{Found, Method, SearchCommand};
use crate::coordinator::{Consistency, Order, ReplicaMask, Requirement, bit};
use crate::requests::failure::{Cause, Failure};

/// A command and its replicas, which are indices into the copyset's route.
pub(super) struct Inquiry {
    /// Unique within the search.
    pub(super) number: u64,
    pub(super) command: SearchCommand,
    pub(super) requirement: Requirement,
    /// The live replicas, best first.
    pub(super) order: Order,
    asked: ReplicaMask,
    failed: ReplicaMask,
    pub(super) answered: ReplicaMask,
    /// The replicas that were asked for rows, and not just for a digest.
    sources: ReplicaMask,
    /// The answers so far. An answer with rows comes first.
    pub(super) answers: Vec<Found>,
    /// When a speculative request is due.
    pub(super) late_at: Option<Instant>,
}

/// The next thing that an inquiry needs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Requests to these replicas, which may be none, and then more answers.
    Ask(Order),
    Nothing,
    /// Too few replicas are left, or their data differs.
    PlainRead,
}

impl Inquiry {
    pub(super) fn new(number: u64, command: SearchCommand, requirement: Requirement, order: Order) -> Inquiry {
        let answers = Vec::new();
        let late_at = None;
        Inquiry { number, command, requirement, order, asked: 0, failed: 0, answered: 0, sources: 0, answers, late_at }
    }

    fn unasked(&self) -> impl Iterator<Item = usize> {
        self.order.iter().copied().filter(|replica| self.asked & bit(*replica) == 0)
    }

    pub(super) fn need(&self) -> Need {
        let filters = self.command.method != Method::Nominate;
        if filters && self.answers.iter().any(|found| found.digest != self.answers[0].digest) {
            return Need::PlainRead;
        }
        if self.requirement.met_by(self.answered) && self.answered & self.sources != 0 {
            return Need::Nothing;
        }

        let live = self.asked & !self.failed;
        let unasked = self.unasked().collect::<Order>();
        let more = self.requirement.choose(&unasked, live);
        match self.requirement.met_by(live | more) && (more | (self.sources & live)) != 0 {
            true => Need::Ask(unasked.into_iter().filter(|replica| more & bit(*replica) != 0).collect()),
            false => Need::PlainRead,
        }
    }

    /// The failure of the inquiry at its deadline.
    pub(super) fn timeout(&self, level: Consistency) -> Failure {
        let (required, received) = self.requirement.shortfall(self.answered);
        Failure::not_applied(Cause::Timeout { level, required, received })
    }

    /// A replica that could replace one that is late.
    pub(super) fn stand_in(&self) -> Option<usize> {
        let counted = |replicas| self.requirement.counted(replicas);
        self.unasked().find(|replica| counted(self.answered | bit(*replica)) > counted(self.answered))
    }

    /// Notes that a replica is asked, and returns its command. Only one returns rows, unless it fails or is late.
    pub(super) fn ask(&mut self, replica: usize, is_speculative: bool) -> SearchCommand {
        let mut command = self.command.clone();
        let mut is_source = true;
        if let Method::Filter { wants_rows, .. } | Method::Fetch { wants_rows, .. } = &mut command.method {
            is_source = self.sources & (if is_speculative { self.answered } else { !self.failed }) == 0;
            *wants_rows = is_source;
        }

        self.asked |= bit(replica);
        self.sources |= if is_source { bit(replica) } else { 0 };
        command
    }

    /// Takes a replica's answer, or `None` if it has failed. An answer that does not advance counts as a failure.
    pub(super) fn answer(&mut self, replica: usize, found: Option<Found>) {
        let Some(found) = found.filter(|found| found.end > self.command.scope.start) else {
            self.failed |= bit(replica);
            return;
        };
        self.answered |= bit(replica);
        let at = if self.sources & bit(replica) != 0 { 0 } else { self.answers.len() };
        self.answers.insert(at, found);
    }
}
