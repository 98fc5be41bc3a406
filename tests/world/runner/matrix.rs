//! In how many histories each pair of switches met.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::faults::prerequisite;
use crate::reach::Pair;
use crate::swarm::{Random, Switch};

const WANTED_PAIRS_MAX: usize = 8;

/// Within each group, no two can be in effect together.
const EXCLUSIVE: &[&[Switch]] = &[
    // Only one copy is lost at a time.
    &[Switch::DamagedFile, Switch::RevertedDisk, Switch::OddReplica, Switch::Replacement],
];

#[derive(Default)]
pub struct Matrix(BTreeMap<Pair, u32>);

fn is_possible((one, other): Pair) -> bool {
    one == other || !EXCLUSIVE.iter().any(|group| group.contains(&one) && group.contains(&other))
}

fn possible_pairs() -> impl Iterator<Item = Pair> {
    let all = Switch::ALL.iter().flat_map(|&one| Switch::ALL.iter().map(move |&other| (one, other)));
    all.filter(|&(one, other)| one < other && is_possible((one, other)))
}

impl Matrix {
    pub fn add(&mut self, history: &BTreeSet<Pair>) {
        history.iter().for_each(|pair| *self.0.entry(*pair).or_default() += 1);
    }

    /// The possible pairs that never met.
    pub fn missing(&self) -> Vec<Pair> {
        possible_pairs().filter(|pair| !self.0.contains_key(pair)).collect()
    }

    /// A switch, some of those that it has not met, and the features that these need.
    pub fn wanted(&self, seed: u64) -> Vec<Switch> {
        let mut missing = self.missing();
        let mut random = Random::seed_from_u64(seed);
        missing.shuffle(&mut random);
        let Some(&(one, other)) = missing.first() else { return Vec::new() };

        let switch = if random.random() { one } else { other };
        let pairs = missing.into_iter().map(<[Switch; 2]>::from).filter(|pair| pair.contains(&switch));
        let switches = pairs.take(WANTED_PAIRS_MAX).flatten();
        switches.flat_map(|switch| [Some(switch), prerequisite(switch)]).flatten().collect()
    }

    fn symbol(&self, pair: Pair) -> char {
        match self.0.get(&pair) {
            Some(count) => char::from_digit(*count, 10).unwrap_or('#'),
            None if is_possible(pair) => '.',
            None => 'x',
        }
    }
}

/// A triangle: each name labels its row, and the column below the row's last symbol.
impl fmt::Display for Matrix {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        writeln!(formatter, "histories in which each pair met (# ten or more, . none, x impossible):")?;
        for (index, &row) in Switch::ALL.iter().enumerate() {
            let symbols: String = Switch::ALL[..=index].iter().map(|&column| self.symbol((column, row))).collect();
            writeln!(formatter, "{symbols} {row}")?;
        }

        let possible = possible_pairs().count();
        write!(formatter, "{} of {possible} possible pairs met", possible - self.missing().len())
    }
}

#[test]
fn a_possible_pair_that_never_met_is_missing_and_wanted() {
    let absent = (Switch::Undo, Switch::CutRegion);
    let mut matrix = Matrix::default();
    matrix.add(&possible_pairs().filter(|pair| *pair != absent).collect());
    assert_eq!(matrix.missing(), [absent]);
    assert_eq!(matrix.wanted(1), [Switch::Undo, Switch::CutRegion, Switch::TwoRegions]);
}
