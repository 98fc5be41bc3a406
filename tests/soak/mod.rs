//! Parameters of `.ci/run soak NAME key=value ...`, shared by every test that can run as a soak.
//!
//! The script checks the keys against its table and passes the pairs in `TREFOIL_SOAK`, one per line. Without the
//! variable, each test uses the small defaults of the ordinary suite.
#![allow(dead_code, reason = "each test binary uses only some of these functions")]

use std::fmt::Display;
use std::ops::Range;
use std::str::FromStr;

/// The value of `key`, if it was given. Panics if it is malformed, so that a typo cannot shorten a soak unnoticed.
pub fn parameter<T: FromStr<Err: Display>>(key: &str) -> Option<T> {
    let pairs = std::env::var_os("TREFOIL_SOAK")?.into_string().expect("soak parameters are UTF-8");
    let value = pairs.lines().rev().find_map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or_else(|| panic!("soak parameter {pair:?} is not key=value"));
        (name == key).then_some(value)
    })?;
    Some(value.parse().unwrap_or_else(|error| panic!("invalid soak parameter {key}={value}: {error}")))
}

/// Whether `key=true` was given.
pub fn is_set(key: &str) -> bool {
    parameter(key).unwrap_or(false)
}

/// A number of repetitions. Zero is rejected, because the test would pass without checking anything.
pub fn count(key: &str, default: u64) -> u64 {
    parameter(key).map_or(default, std::num::NonZeroU64::get)
}

/// The seeds to run: `seed` alone if it was given, otherwise `seeds` of them, starting at `first`.
pub fn seeds(default_count: u64) -> Range<u64> {
    let (first, count) = match parameter::<u64>("seed") {
        Some(seed) => (seed, 1),
        None => (parameter("first").unwrap_or(1), count("seeds", default_count)),
    };
    first..first.checked_add(count).expect("the last seed is below 2^64 - 1")
}
