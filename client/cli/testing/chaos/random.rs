//! The faults of `trefoil chaos random`: a function of the seed, the options and the cluster's layout.

use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

use super::control::{Node, Target, Verb};

/// The delays to choose from.
const DELAYS_MS: [u16; 4] = [10, 50, 200, 1_000];

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    Kill,
    Pause,
    Delay,
    Cut,
}

/// One fault, which stays within one zone and is healed before the next begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Round {
    pub verb: Verb,
    pub target: Target,
    pub length: Duration,
}

/// Endless rounds that last between a half and one and a half times `mean`. Neither slice may be empty.
pub fn rounds(seed: u64, faults: &[Fault], nodes: &[Node], mean: Duration) -> impl Iterator<Item = Round> {
    // Unlike the default generator, this one gives the same numbers in every version of its crate.
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    std::iter::repeat_with(move || {
        let verb = match faults[random.random_range(0..faults.len())] {
            Fault::Kill => Verb::Kill,
            Fault::Pause => Verb::Pause,
            Fault::Delay => Verb::Delay(DELAYS_MS[random.random_range(0..DELAYS_MS.len())]),
            Fault::Cut => Verb::Cut,
        };

        let node = &nodes[random.random_range(0..nodes.len())];
        let target = match random.random_ratio(1, 3) {
            true => Target { zones: vec![node.zone_name()], nodes: Vec::new() },
            false => Target { nodes: vec![node.node], zones: Vec::new() },
        };

        let length = Duration::from_millis((mean * random.random_range(50..=150) / 100).as_millis() as u64);
        Round { verb, target, length }
    })
}

impl Round {
    fn fault(&self) -> (&'static str, Option<u16>) {
        match self.verb {
            Verb::Kill => ("kill", None),
            Verb::Pause => ("pause", None),
            Verb::Delay(ms) => ("delay", Some(ms)),
            Verb::Cut => ("cut", None),
            other => unreachable!("{other:?} is not a random fault"),
        }
    }

    /// The round as one line of text.
    pub fn text(&self) -> String {
        let (fault, delay_ms) = self.fault();
        let by = delay_ms.map(|ms| format!(" by {ms} ms")).unwrap_or_default();
        format!("{fault} {}{by} for {:?}", self.target.text(), self.length)
    }

    /// The output of `--json`.
    pub fn json(&self, seed: u64, round: u32) -> Json {
        let ((fault, delay_ms), Target { nodes, zones }) = (self.fault(), &self.target);
        json!({
            "seed": seed, "round": round, "fault": fault, "delay_ms": delay_ms, "nodes": nodes, "zones": zones,
            "length_ms": self.length.as_millis() as u64,
        })
    }
}
