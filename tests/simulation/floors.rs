//! On how many replicas the data of one row is known to be, while disks are lost and replica sets change.
//!
//! ```text
//!   floor[w]   the greatest timestamp known to be on at least w of n replicas of the row
//!              raised by an acknowledgement that took w replicas, and by an answered read that took w replicas
//!   a read of r replicas must see floor[n - r + 1] or something later: the two sets share a replica
//! ```
//!
//! A row that is moving has a second set of floors, for its new replicas. They take over when the move ends. All that any
//! old replica had when the move began must then be on every new one.

use super::copies::{Copies, Demand};

/// Replicas that a row can have.
const REPLICAS_MAX: usize = 9;

/// What a change of the metadata does to a row's replicas.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Begin(Copies),
    End,
    Abort,
}

#[derive(Debug, Clone)]
pub struct Floors {
    old: Set,
    new: Option<Set>,
}

#[derive(Debug, Clone, Copy)]
struct Set {
    copies: Copies,
    /// By number of replicas; index 0 is not used.
    floors: [Option<i64>; REPLICAS_MAX + 1],
}

impl Set {
    fn empty(copies: Copies) -> Set {
        Set { copies, floors: Default::default() }
    }

    fn raise(&mut self, replicas: usize, timestamp: Option<i64>) {
        self.floors[1..=replicas.min(REPLICAS_MAX)].iter_mut().for_each(|floor| *floor = timestamp.max(*floor));
    }

    fn kept(&self, demand: Demand, losses: usize) -> usize {
        (0..losses).fold(demand.of(self.copies), |replicas, _| left(replicas, self.copies.total()))
    }

    fn shared(&self, demand: Demand) -> usize {
        (self.copies.total() + 1).saturating_sub(demand.of(self.copies)).max(1)
    }
}

impl Floors {
    pub fn new(copies: Copies) -> Floors {
        Floors { old: Set::empty(copies), new: None }
    }

    pub fn copies(&self) -> usize {
        self.old.copies.total()
    }

    /// On how many replicas a request has left its data for certain, if this many disks were lost since it began.
    pub fn kept(&self, demand: Demand, losses: usize) -> usize {
        self.old.kept(demand, losses)
    }

    /// On how many replicas data must be, so that a read cannot miss it.
    pub fn shared(&self, demand: Demand) -> usize {
        self.old.shared(demand)
    }

    /// A request has written or seen `timestamp`.
    pub fn raise(&mut self, demand: Demand, losses: usize, timestamp: i64) {
        let kept = self.kept(demand, losses);
        self.old.raise(kept, Some(timestamp));
        if let Some(new) = self.new.as_mut().filter(|_| kept > 0) {
            new.raise(new.kept(demand, losses), Some(timestamp));
        }
    }

    /// What a read must see. It may be served before or after a move ends.
    pub fn expected(&self, demand: Demand) -> Option<i64> {
        [Some(&self.old), self.new.as_ref()].into_iter().flatten().map(|set| set.floors[set.shared(demand)]).min()?
    }

    pub fn step(&mut self, step: Step) {
        match step {
            Step::Begin(copies) => self.new.insert(Set::empty(copies)).raise(copies.total(), self.old.floors[1]),
            Step::End => self.old = self.new.take().unwrap(),
            Step::Abort => self.new = None,
        }
    }

    /// One replica has lost its data, and will be rebuilt.
    pub fn disk_lost(&mut self) {
        let Set { copies, floors } = self.old;
        self.old = Set::empty(copies);
        (1..=REPLICAS_MAX).for_each(|replicas| self.old.raise(left(replicas, copies.total()), floors[replicas]));
        // The move may end before the loss is detected.
        self.new = self.new.map(|new| if new.copies == copies { self.old } else { Set::empty(new.copies) });
    }

    pub fn forget(&mut self) {
        (self.old, self.new) = (Set::empty(self.old.copies), self.new.map(|new| Set::empty(new.copies)));
    }
}

/// On how many of `copies` replicas something stays that was on `replicas` of them when one loses its disk. That one is
/// rebuilt from a quorum of the others, and has it again if it must be on one of these.
pub fn left(replicas: usize, copies: usize) -> usize {
    let (others, sources) = (copies - 1, (copies - 1) / 2 + 1);
    let elsewhere = replicas.saturating_sub(1);
    if elsewhere + sources > others { replicas } else { elsewhere }
}
