//! The regions, zones and keyspaces of a history.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::swarm::{Random, Swarm, Switch};

/// The name of every keyspace of the application starts with that of the first.
pub const KEYSPACES: [&str; 2] = ["app", "app2"];

const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const ZONES: [&str; 5] = ["a", "b", "c", "d", "e"];
const MANY_NODES: usize = 24;

/// The number of replicas in each region that has any.
pub type Factors = BTreeMap<&'static str, usize>;

#[derive(Debug, Clone)]
pub struct Shape {
    pub regions: &'static [&'static str],
    /// Those of each region.
    pub zones: &'static [&'static str],
    pub nodes_per_zone: usize,
    /// As they are first created. ALTER KEYSPACE keeps their regions.
    pub keyspaces: BTreeMap<&'static str, Factors>,
    /// Every factor is in this range at all times.
    pub factors: RangeInclusive<usize>,
    /// Whether a node can lose its data without any loss or consent.
    pub has_spare_copy: bool,
}

impl Shape {
    pub fn draw(swarm: &Swarm) -> Shape {
        let mut random = swarm.random("shape");
        let region_count = match swarm.is_on(Switch::TwoRegions) {
            true => 2 + usize::from(swarm.is_on(Switch::ThreeRegions)),
            false => 1,
        };

        // Each node costs CPU time.
        let zone_counts: &[usize] = match region_count {
            _ if swarm.is_on(Switch::ManyNodes) => &[4],
            _ if !swarm.is_on(Switch::Factors) => &[3],
            1 => &[3, 3, 4, 5, 5],
            2 => &[3, 3, 3, 4],
            _ => &[3],
        };
        let zone_count = *zone_counts.choose(&mut random).unwrap();

        let is_wanted = |switch| swarm.meet.0.iter().any(|(one, other)| [*one, *other].contains(&switch));
        let needs_only_replica = is_wanted(Switch::LastCopy);
        let factors = match swarm.is_on(Switch::Factors) {
            true if needs_only_replica => 1..=zone_count,
            true if is_wanted(Switch::HiddenRollback) => 2..=zone_count,
            true => *[1, 1, 2, 2, 3].choose(&mut random).unwrap()..=zone_count,
            false => 3..=3,
        };

        let mut shape = Shape {
            regions: &REGIONS[..region_count],
            zones: &ZONES[..zone_count],
            nodes_per_zone: if swarm.is_on(Switch::ManyNodes) { MANY_NODES / region_count / zone_count } else { 1 },
            keyspaces: BTreeMap::new(),
            has_spare_copy: *factors.start() >= 2,
            factors,
        };

        for name in Shape::keyspace_names(swarm) {
            let mut count = region_count;
            if swarm.is_on(Switch::Keyspaces) {
                count = random.random_range(1..=region_count);
            }
            let regions: Vec<&str> = shape.regions.sample(&mut random, count).copied().collect();
            shape.keyspaces.insert(name, shape.draw_factors(regions, &mut random));
        }
        if needs_only_replica && *shape.factors.start() == 1 {
            shape.keyspaces.insert(KEYSPACES[0], [(REGIONS[0], 1)].into());
        }
        shape
    }

    pub fn keyspace_names(swarm: &Swarm) -> &'static [&'static str] {
        if swarm.is_on(Switch::Keyspaces) { &KEYSPACES } else { &KEYSPACES[..1] }
    }

    /// The lowest factor is the most likely.
    pub fn draw_factors(&self, regions: Vec<&'static str>, random: &mut Random) -> Factors {
        let mut draw = || match random.random_ratio(1, 3) {
            true => *self.factors.start(),
            false => random.random_range(self.factors.clone()),
        };
        regions.into_iter().map(|region| (region, draw())).collect()
    }

    /// The region that [`Switch::RegionLoss`] destroys.
    pub fn last_region(&self) -> &'static str {
        self.regions[self.regions.len() - 1]
    }

    pub fn region_number(&self, region: &str) -> usize {
        self.regions.iter().position(|it| *it == region).unwrap()
    }
}

/// The value of the option `replication`.
pub fn replication(factors: &Factors) -> String {
    let pairs: Vec<String> = factors.iter().map(|(region, factor)| format!("'{region}': {factor}")).collect();
    format!("{{{}}}", pairs.join(", "))
}

#[test]
fn seeds_draw_every_shape() {
    let shapes: Vec<Shape> = (1..=200).map(|seed| Shape::draw(&Swarm::draw(seed))).collect();
    let all_factors = || shapes.iter().flat_map(|shape| shape.keyspaces.values());
    for factor in 1..=5 {
        assert!(all_factors().any(|factors| factors.values().any(|it| *it == factor)), "{factor} replicas");
    }

    let is_apart = |shape: &Shape| {
        let [one, other] = KEYSPACES.map(|name| shape.keyspaces.get(name));
        one.zip(other).is_some_and(|(one, other)| one.keys().all(|region| !other.contains_key(region)))
    };
    assert!(shapes.iter().any(is_apart));
    assert!(shapes.iter().any(|shape| shape.regions.len() == 3));
    assert!(shapes.iter().any(|shape| shape.regions.len() * shape.zones.len() * shape.nodes_per_zone == 24));
}
