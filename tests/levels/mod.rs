//! The cluster levels at which the seeded suites run.
#![allow(dead_code, reason = "each test binary uses only some of these")]

use trefoil_meta::metadata::Level;

/// The level of the last release, at which a cluster runs while it is upgraded node by node.
pub const RELEASED: Level = Level(Level::NEWEST.0 - 1);

/// The newest level, or for one seed in seven that of the last release. No suite divides its seeds by seven otherwise.
pub fn of_seed(seed: u64) -> Level {
    if seed % 7 == 6 { RELEASED } else { Level::NEWEST }
}
