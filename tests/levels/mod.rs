//! The cluster levels at which the seeded suites run.

use trefoil_meta::metadata::Level;

/// The newest level, or for one seed in seven that of the last release. No suite divides its seeds by seven otherwise.
pub fn of_seed(seed: u64) -> Level {
    if seed % 7 == 6 { Level::RELEASED } else { Level::NEWEST }
}
