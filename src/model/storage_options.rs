//! The table options `compression` and `space_goal`, which trade CPU time for disk space.
//!
//! Both are kept as they were given, among the inert options, where releases already store `compression`.

use std::ops::RangeInclusive;

use super::{InertValue, TableOptions};

/// Has an effect from cluster level 4.
pub(crate) const COMPRESSION: &str = "compression";

/// Can be set from cluster level 4.
pub(crate) const SPACE_GOAL: &str = "space_goal";

const SPACE_GOAL_DEFAULT_PERCENT: u32 = 150;
const SPACE_GOALS: RangeInclusive<f64> = 1.1..=10.0;

/// How blocks are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Compression {
    Off,
    #[default]
    Lz4,
    /// Needs cluster level 4. Blocks on which it gains little get lz4.
    Zstd,
}

impl Compression {
    /// What a value of [`COMPRESSION`] asks for. `None` if it names no known class: releases accepted any.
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
pub(crate) fn is_understood(value: &InertValue) -> bool {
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

    /// `None` if the table leaves the choice to the store.
    pub(crate) fn compression(&self) -> Option<Compression> {
        Compression::chosen_by(self.inert.get(COMPRESSION)?)
    }
}

/// Whether this is a valid value of [`SPACE_GOAL`].
pub(super) fn is_space_goal(text: &str) -> bool {
    text.eq_ignore_ascii_case("off") || goal_percent(text).is_some()
}

fn goal_percent(text: &str) -> Option<u32> {
    let goal: f64 = text.parse().ok()?;
    SPACE_GOALS.contains(&goal).then(|| (goal * 100.0).round() as u32)
}
