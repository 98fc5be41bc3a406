//! Maps the compaction classes of Cassandra and ScyllaDB to [`CompactionOptions`].
//!
//! ```text
//! SizeTiered, Incremental   scaling T<min_threshold>          target size from sstable_size_in_mb
//! Leveled                   scaling L<fanout_size>            the same
//! TimeWindow, DateTiered    scaling T<min_threshold>          window_s from the window's size and unit
//! Unified                   scaling from scaling_parameters   target size from target_sstable_size
//! ```
//!
//! Trefoil's own keys override what a class implies. The keys that are not mapped are inert.

use std::collections::BTreeMap;

use trefoil_model::{CompactionOptions, Scaling};

use super::options::class_name;

pub(super) const OWN_KEYS: [&str; 3] = ["scaling", "target_size_mib", "window_s"];

/// The largest fan-out of a level; larger ones are lowered to it.
const FAN_MAX: u8 = 64;

const DAY_S: u32 = 86_400;

type Words = BTreeMap<String, String>;

/// The meaning of a `compaction` option.
pub(super) struct Mapped {
    pub(super) options: CompactionOptions,
    /// The keys that have no effect; unknown ones are among them.
    pub(super) inert: Words,
    /// A notice that shows how the class was translated, if there is a class.
    pub(super) notice: Option<String>,
}

pub(super) fn map(mut words: Words) -> Result<Mapped, String> {
    let class = words.remove("class");
    let mut own = match &class {
        Some(class) => implied(class, &mut words)?,
        None => Words::new(),
    };
    own.extend(OWN_KEYS.iter().filter_map(|key| words.remove_entry(*key)));

    let options = CompactionOptions::from_map(&own).map_err(|error| error.to_string())?;
    let notice = class.map(|class| {
        let own: Vec<String> = own.iter().map(|(key, value)| format!("'{key}': '{value}'")).collect();
        format!("{} becomes compaction = {{{}}}", class.rsplit('.').next().unwrap_or_default(), own.join(", "))
    });
    Ok(Mapped { options, inert: words, notice })
}

/// Trefoil's keys for a class. Removes the keys that it maps from `words`.
fn implied(class: &str, words: &mut Words) -> Result<Words, String> {
    let tiered = |words: &mut Words| number(words, "min_threshold").map(|fan| level(Scaling::Tiered, fan.unwrap_or(4)));
    let (scaling, target_size_mib, window_s) = match class_name(class).as_str() {
        "sizetieredcompactionstrategy" => (tiered(words)?, None, None),
        "incrementalcompactionstrategy" => (tiered(words)?, number(words, "sstable_size_in_mb")?, None),
        "leveledcompactionstrategy" => {
            let fan = number(words, "fanout_size")?.unwrap_or(10);
            (level(Scaling::Leveled, fan), number(words, "sstable_size_in_mb")?, None)
        }
        "timewindowcompactionstrategy" => (tiered(words)?, None, Some(time_window(words)?)),
        "datetieredcompactionstrategy" => {
            (tiered(words)?, None, Some(number(words, "max_window_size_seconds")?.unwrap_or(DAY_S)))
        }
        "unifiedcompactionstrategy" => (unified_scaling(words)?, unified_size(words)?, None),
        _ => {
            return Err(format!(
                "the compaction class {class} is not supported; use SizeTieredCompactionStrategy, \
                 LeveledCompactionStrategy, TimeWindowCompactionStrategy or UnifiedCompactionStrategy"
            ));
        }
    };

    let values = [Some(scaling), target_size_mib.map(|mib| mib.to_string()), window_s.map(|s| s.to_string())];
    Ok(OWN_KEYS.iter().zip(values).filter_map(|(key, value)| Some(((*key).to_owned(), value?))).collect())
}

fn level(scaling: fn(u8) -> Scaling, fan: u32) -> String {
    let fan = u8::try_from(fan).unwrap_or(FAN_MAX).min(FAN_MAX);
    if fan <= 2 { Scaling::Neutral } else { scaling(fan) }.to_string()
}

fn number(words: &mut Words, key: &str) -> Result<Option<u32>, String> {
    let Some(text) = words.remove(key) else { return Ok(None) };
    match text.trim().parse() {
        Ok(0) | Err(_) => Err(format!("{key}: '{text}' is not a number from 1 to {}", u32::MAX)),
        Ok(number) => Ok(Some(number)),
    }
}

fn time_window(words: &mut Words) -> Result<u32, String> {
    let unit_s = match words.remove("compaction_window_unit").map(|unit| unit.to_ascii_uppercase()).as_deref() {
        Some("MINUTES") => 60,
        Some("HOURS") => 3_600,
        Some("DAYS") | None => DAY_S,
        Some(other) => return Err(format!("compaction_window_unit: '{other}' is not MINUTES, HOURS or DAYS")),
    };
    let size = number(words, "compaction_window_size")?.unwrap_or(1);
    size.checked_mul(unit_s).ok_or_else(|| format!("compaction_window_size: the window exceeds {} s", u32::MAX))
}

/// Each level is `T4`, `L10`, `N`, or an integer w that stands for T(2 + w) or, if negative, L(2 - w).
fn unified_scaling(words: &mut Words) -> Result<String, String> {
    let text = words.remove("scaling_parameters").unwrap_or_else(|| "T4".to_owned());
    let one = |parameter: &str| match parameter.split_at_checked(1)? {
        ("N", "") => Some(Scaling::Neutral.to_string()),
        ("T", fan) => Some(level(Scaling::Tiered, fan.parse().ok()?)),
        ("L", fan) => Some(level(Scaling::Leveled, fan.parse().ok()?)),
        _ => {
            let w: i32 = parameter.parse().ok()?;
            Some(level(if w < 0 { Scaling::Leveled } else { Scaling::Tiered }, w.unsigned_abs() + 2))
        }
    };

    let levels: Option<Vec<String>> = text.split(',').map(|parameter| one(parameter.trim())).collect();
    let invalid = || format!("scaling_parameters: '{text}' is not a list such as 'T4, N, L10'");
    levels.map(|levels| levels.join(", ")).ok_or_else(invalid)
}

/// `target_sstable_size`, rounded up to MiB.
fn unified_size(words: &mut Words) -> Result<Option<u32>, String> {
    const UNITS: [(&str, f64); 9] = [
        ("KiB", 1024.0),
        ("MiB", 1_048_576.0),
        ("GiB", 1_073_741_824.0),
        ("TiB", 1_099_511_627_776.0),
        ("kB", 1e3),
        ("MB", 1e6),
        ("GB", 1e9),
        ("TB", 1e12),
        ("B", 1.0),
    ];

    let Some(text) = words.remove("target_sstable_size") else { return Ok(None) };
    let bytes =
        UNITS.iter().find_map(|(unit, bytes)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * bytes));
    match bytes {
        // The cast saturates, and the range is checked with the other options.
        Some(bytes) => Ok(Some((bytes / 1_048_576.0).ceil() as u32)),
        None => Err(format!("target_sstable_size: '{text}' is not a size such as '1GiB'")),
    }
}
