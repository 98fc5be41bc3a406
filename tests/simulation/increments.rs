//! Increments and deletions of counters at QUORUM, and their check.
//!
//! Each increment adds 1 to an octal digit of its own, so a counter's final value shows how often each was applied: once
//! if it was acknowledged, never if it was declared not applied or a later deletion was acknowledged, and at most once
//! otherwise. Every other counter is deleted twice between its increments.

use std::collections::BTreeMap;

use trefoil_cluster::requests::changes::{CellOp, ChangeOp, ClusteringRange, RowWrite};

use super::cluster::Cluster;
use super::event::{Answer, Event};
use super::history::Outcome;
use super::scheduler::Sim;
use super::schema::{PARTITIONS, ROWS, VALUE};

/// The digits of one counter.
const DIGITS: u64 = 20;

/// The partition and row of the counter that an increment changes.
pub fn counter_of(number: u64) -> (u8, u8) {
    let counter = number / DIGITS;
    ((counter % u64::from(PARTITIONS)) as u8, (counter / u64::from(PARTITIONS)) as u8)
}

pub fn amount(number: u64) -> i64 {
    1 << (3 * (number % DIGITS))
}

/// An increment or a deletion.
pub struct Attempt {
    outcome: Outcome,
    began_us: u64,
    /// The time of its acknowledgement.
    acknowledged_us: Option<u64>,
}

impl Attempt {
    fn precedes(&self, other: &Attempt) -> bool {
        self.acknowledged_us.is_some_and(|at_us| at_us < other.began_us)
    }
}

/// The deletion that takes the place of the increment with this number, if any does. It deletes no other counter that
/// has been incremented yet.
pub fn deletion(number: u64) -> Option<ChangeOp> {
    let (counter, digit) = (number / DIGITS, number % DIGITS);
    if counter % 2 == 1 || !matches!(digit, 6 | 13) {
        return None;
    }

    let row = counter_of(number).1;
    let clustering = vec![vec![row].into()];
    Some(match (counter / 2 + digit) % 4 {
        0 if row == 0 => ChangeOp::DeletePartition,
        1 => ChangeOp::DeleteRange(ClusteringRange { from: clustering.clone(), to: clustering, ..Default::default() }),
        2 => ChangeOp::Update(RowWrite { clustering, cells: vec![(VALUE, CellOp::Set(None))] }),
        _ => ChangeOp::DeleteRow(clustering),
    })
}

impl Cluster {
    /// Sends one node several increments at once, so that they queue for the lock, and schedules the next burst.
    pub fn send_increments(&mut self) {
        let sim = &mut self.sim;
        let node = &mut self.nodes[sim.random.below(sim.shape.nodes() as u64) as usize];
        for _ in 0..=sim.random.below(3) {
            let number = sim.increments.len() as u64;
            if node.process.is_some() && counter_of(number).1 < ROWS {
                sim.increments.push(Attempt { outcome: Outcome::Unknown, began_us: sim.now_us, acknowledged_us: None });
                node.increment(sim, number);
            }
        }
        let delay = sim.delay(1_000, 6_000_000);
        if sim.now_us + delay < sim.shape.turmoil_us {
            sim.after(delay, Event::Increment);
        }
    }
}

impl Sim {
    pub fn increment_ended(&mut self, number: u64, answer: &Answer) {
        let outcome = match answer {
            Answer::Written { .. } => Outcome::Acknowledged,
            Answer::NotApplied => Outcome::NotApplied,
            Answer::Unknown | Answer::Page { .. } => Outcome::Unknown,
        };
        let attempt = &mut self.increments[number as usize];
        attempt.outcome = outcome;
        attempt.acknowledged_us = (outcome == Outcome::Acknowledged).then_some(self.now_us);
        if outcome == Outcome::Acknowledged {
            self.count(if deletion(number).is_some() { "counters deleted" } else { "increments acknowledged" });
        }
    }

    /// The deletions that may have removed the increment with this number.
    fn deletions_of(&self, number: u64) -> impl Iterator<Item = &Attempt> + Clone {
        let same_counter = (0..).zip(&self.increments).filter(move |(other, _)| other / DIGITS == number / DIGITS);
        let deletions = same_counter.filter(|(other, _)| deletion(*other).is_some());
        deletions.map(|(_, attempt)| attempt).filter(|attempt| attempt.outcome != Outcome::NotApplied)
    }

    /// Checks the final counters, given as partition, row and value.
    pub fn check_counters(&self, shown: &[(u8, u8, u64)]) -> Result<(), String> {
        let values: BTreeMap<(u8, u8), u64> =
            shown.iter().map(|(partition, row, sum)| ((*partition, *row), *sum)).collect();
        for (number, attempt) in (0..).zip(&self.increments).filter(|(number, _)| deletion(*number).is_none()) {
            let applied = values.get(&counter_of(number)).map_or(0, |sum| sum / amount(number) as u64 % 8);
            let deletions = self.deletions_of(number);
            let is_deleted = deletions.clone().any(|it| it.outcome == Outcome::Acknowledged && attempt.precedes(it));
            let outcome = attempt.outcome;
            let allowed = match outcome {
                Outcome::NotApplied => 0..=0,
                _ if is_deleted => 0..=0,
                Outcome::Acknowledged if deletions.clone().all(|it| it.precedes(attempt)) => 1..=1,
                Outcome::Acknowledged | Outcome::Unknown => 0..=1,
            };
            if !allowed.contains(&applied) {
                return Err(format!("increment {number} ({outcome:?}) was applied {applied} times"));
            }
        }
        Ok(())
    }
}
