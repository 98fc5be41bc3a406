//! In how many histories each pair of switches met.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rand::RngExt;
use rand::seq::SliceRandom;

use crate::swarm::{Kind, Pair, Swarm, Switch};

const WANTED_PAIRS_MAX: usize = 32;
const ADDED_SWITCHES_MAX: usize = 14;

/// These multiply the CPU time of a history, so a steered seed has them only if it needs them.
const COSTLY: [Switch; 4] = [Switch::TwoRegions, Switch::ThreeRegions, Switch::ManyNodes, Switch::Security];

/// Within each group, no two can be in effect together.
const EXCLUSIVE: &[&[Switch]] = &[
    // Only one copy is lost at a time.
    &[
        Switch::DamagedFile,
        Switch::RevertedDisk,
        Switch::OddReplica,
        Switch::SilentDamage,
        Switch::Replacement,
        Switch::LastCopy,
    ],
    // The only replica of all vnodes is alone in its zone.
    &[Switch::ManyNodes, Switch::LastCopy],
    // A rollback needs a second replica.
    &[Switch::HiddenRollback, Switch::LastCopy],
];

/// These end all faults before they begin.
const STANDSTILLS: [Switch; 8] = [
    Switch::Outage,
    Switch::LastCopy,
    Switch::HiddenRollback,
    Switch::Clones,
    Switch::RegionLoss,
    Switch::BucketAbsence,
    Switch::SiteLoss,
    Switch::Days,
];

#[derive(Default)]
pub struct Matrix(BTreeMap<Pair, u32>);

fn is_possible((one, other): Pair) -> bool {
    let is_exclusive = EXCLUSIVE.iter().any(|group| group.contains(&one) && group.contains(&other));
    let is_calmed = STANDSTILLS.contains(&one) && other.kind() == Kind::Fault;
    one == other || !(is_exclusive || is_calmed)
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

    /// Asks a seed for some of the missing pairs, other than those of `avoided`, and switches on what these need.
    pub fn steer(&self, swarm: &mut Swarm, avoided: Option<Switch>) {
        let mut missing = self.missing();
        missing.retain(|&(one, other)| avoided != Some(one) && avoided != Some(other));
        if missing.is_empty() {
            return;
        }

        // Other faults and commands stall the wanted ones, or take their turns.
        let mut random = swarm.random("wanted pairs");
        swarm.on.0.retain(|switch| switch.kind() == Kind::Feature || random.random_ratio(1, 4));
        swarm.on.0.retain(|switch| !COSTLY.contains(switch));

        missing.shuffle(&mut random);
        let switches_max = swarm.on.0.len() + ADDED_SWITCHES_MAX;

        for (one, other) in missing {
            let mut on = swarm.on.0.clone();
            on.extend([&[one, other], one.prerequisites(), other.prerequisites()].concat());
            if on.len() <= switches_max && swarm.meet.0.len() < WANTED_PAIRS_MAX {
                swarm.on.0 = on;
                swarm.meet.0.insert((one, other));
            }
        }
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

    let mut swarm = Swarm { on: "Views".parse().unwrap(), ..Swarm::draw(1) };
    matrix.steer(&mut swarm, Some(Switch::Undo));
    assert_eq!(swarm.on.0, [Switch::Views].into());

    matrix.steer(&mut swarm, None);
    assert_eq!(swarm.to_string(), "seed=1 only=TwoRegions,Backups,Views,Truncate,Undo,CutRegion meet=Undo+CutRegion");
}
