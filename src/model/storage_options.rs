//! The table options `compression` and `space_goal`, which trade CPU time for disk space, and `changes_kept_s`.
//!
//! All are kept as they were given, among the inert options, where releases already store `compression`.

use std::ops::RangeInclusive;

use super::{InertValue, TableOptions};

/// The option that selects the compression.
pub const COMPRESSION: &str = "compression";

/// The option that sets the space goal.
pub const SPACE_GOAL: &str = "space_goal";

/// The option that sets how long the change stream keeps a change.
pub const CHANGES_KEPT: &str = "changes_kept_s";

/// The values of [`CHANGES_KEPT`] other than 0. Applying metadata entries depends on them.
const CHANGES_KEPT_S: RangeInclusive<u32> = 5..=30 * 86_400;

const SPACE_GOAL_DEFAULT_PERCENT: u32 = 150;
const SPACE_GOALS: RangeInclusive<f64> = 1.1..=10.0;

/// How blocks are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Compression {
    /// Blocks are stored uncompressed.
    Off,
    /// Blocks are compressed with lz4.
    #[default]
    Lz4,
    /// Blocks on which it gains little get lz4.
    Zstd,
}

impl Compression {
    /// The compression that a value of [`COMPRESSION`] selects. `None` if it names no known class, which can occur
    /// because earlier releases accepted any.
    fn chosen_by(value: &InertValue) -> Option<Compression> {
        let InertValue::Map(map) = value else { return None };
        if map.is_empty() || map.get("enabled").is_some_and(|text| text.eq_ignore_ascii_case("false")) {
            return Some(Compression::Off);
        }

        let class = map.get("class").or_else(|| map.get("sstable_compression"))?.to_ascii_lowercase();
        match class.rsplit('.').next()?.trim_end_matches("compressor") {
            "" | "noop" | "none" => Some(Compression::Off),
            "lz4" | "lz4withdicts" | "snappy" => Some(Compression::Lz4),
            "zstd" | "zstdwithdicts" | "deflate" => Some(Compression::Zstd),
            _ => None,
        }
    }
}

/// Whether a value of [`COMPRESSION`] chooses a compression, or the default with `'enabled': true`.
pub fn is_understood(value: &InertValue) -> bool {
    let is_default = matches!(value, InertValue::Map(map) if map.len() == 1 && map.contains_key("enabled"));
    is_default || Compression::chosen_by(value).is_some()
}

impl TableOptions {
    /// The disk space that compaction aims to stay below, in percent of the live data. `None` if that is turned off.
    pub fn space_goal_percent(&self) -> Option<u32> {
        match self.inert.get(SPACE_GOAL) {
            Some(InertValue::Scalar(text)) => goal_percent(text),
            _ => Some(SPACE_GOAL_DEFAULT_PERCENT),
        }
    }

    /// How long the table's change stream keeps a change, in seconds; 0 if it has no stream.
    pub fn changes_kept_s(&self) -> u32 {
        match self.inert.get(CHANGES_KEPT) {
            Some(InertValue::Scalar(text)) => retention_s(text).unwrap_or(0),
            _ => 0,
        }
    }

    /// The compression that the table selects; `None` if it leaves the choice to the store.
    pub fn compression(&self) -> Option<Compression> {
        Compression::chosen_by(self.inert.get(COMPRESSION)?)
    }
}

/// Whether this is a valid value of [`SPACE_GOAL`].
pub(super) fn is_space_goal(text: &str) -> bool {
    text.eq_ignore_ascii_case("off") || goal_percent(text).is_some()
}

/// A value of [`CHANGES_KEPT`], if it is valid.
pub(super) fn retention_s(text: &str) -> Option<u32> {
    text.parse::<u32>().ok().filter(|kept_s| *kept_s == 0 || CHANGES_KEPT_S.contains(kept_s))
}

fn goal_percent(text: &str) -> Option<u32> {
    let goal: f64 = text.parse().ok()?;
    SPACE_GOALS.contains(&goal).then(|| (goal * 100.0).round() as u32)
}
