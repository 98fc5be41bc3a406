//! Counter increments at QUORUM, and their check.
//!
//! Each increment adds 1 to an octal digit of its own, so a counter's final value shows how often each was applied: once
//! if it was acknowledged, never if it was declared not applied, and at most once otherwise.

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::event::{Answer, Event};
use super::history::Outcome;
use super::scheduler::Sim;
use super::schema::{PARTITIONS, ROWS};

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

impl Cluster {
    /// Sends one node several increments at once, so that they queue for the lock, and schedules the next burst.
    pub fn send_increments(&mut self) {
        let sim = &mut self.sim;
        let node = &mut self.nodes[sim.random.below(sim.shape.nodes() as u64) as usize];
        for _ in 0..=sim.random.below(3) {
            let number = sim.increments.len() as u64;
            if node.process.is_some() && counter_of(number).1 < ROWS {
                sim.increments.push(Outcome::Unknown);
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
        self.increments[number as usize] = match answer {
            Answer::Written { .. } => {
                self.count("increments acknowledged");
                Outcome::Acknowledged
            }
            Answer::NotApplied => Outcome::NotApplied,
            Answer::Unknown | Answer::Page { .. } => Outcome::Unknown,
        };
    }

    /// Checks the final counters, given as partition, row and value.
    pub fn check_counters(&self, shown: &[(u8, u8, u64)]) -> Result<(), String> {
        let values: BTreeMap<(u8, u8), u64> =
            shown.iter().map(|(partition, row, sum)| ((*partition, *row), *sum)).collect();
        for (number, outcome) in (0..).zip(&self.increments) {
            let applied = values.get(&counter_of(number)).map_or(0, |sum| sum / amount(number) as u64 % 8);
            let allowed = match outcome {
                Outcome::Acknowledged => 1..=1,
                Outcome::NotApplied => 0..=0,
                Outcome::Unknown => 0..=1,
            };
            if !allowed.contains(&applied) {
                return Err(format!("increment {number} ({outcome:?}) was applied {applied} times"));
            }
        }
        Ok(())
    }
}
