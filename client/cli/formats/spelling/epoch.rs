//! Timestamps and dates that are written as a number since 1970, and timestamps that are too precise.

use clap::ValueEnum;
use trefoil_model::{Type, Value};

use crate::values::text::shown;

/// Nanoseconds in a millisecond, and in a day.
const MILLISECOND_NS: i128 = 1_000_000;
const DAY_NS: i128 = 86_400_000 * MILLISECOND_NS;

/// Ends a message about a number in a timestamp or date column.
pub const EPOCH_ADVICE: &str = "for a time since 1970, pass --epoch-unit s, ms, us or ns";

/// The unit of a time since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EpochUnit {
    /// Seconds
    S,
    /// Milliseconds
    Ms,
    /// Microseconds
    Us,
    /// Nanoseconds
    Ns,
}

/// Whether the text is digits, with an optional minus and an optional fraction.
pub fn is_number(text: &str) -> bool {
    let mut parts = text.strip_prefix('-').unwrap_or(text).splitn(2, '.');
    parts.all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Converts nanoseconds to milliseconds. Rounding is downwards, so that a time stays in its second and its day.
pub fn milliseconds(ns: i128, round: bool, name: impl FnOnce() -> String) -> Result<i64, String> {
    if ns % MILLISECOND_NS != 0 && !round {
        return Err(format!("{} is more precise than a millisecond; pass --round to round it down", name()));
    }
    i64::try_from(ns.div_euclid(MILLISECOND_NS)).map_err(|_| format!("{} is out of range", name()))
}

impl EpochUnit {
    /// The timestamp or date for a text that [`is_number`].
    pub fn read(self, text: &str, ty: &Type, round: bool) -> Result<Value, String> {
        let unit_ns: i128 = match self {
            EpochUnit::S => 1_000_000_000,
            EpochUnit::Ms => 1_000_000,
            EpochUnit::Us => 1_000,
            EpochUnit::Ns => 1,
        };

        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let billionths = format!("{whole}{fraction:0<9.9}").parse::<i128>().ok();
        let ns = billionths.and_then(|number| number.checked_mul(unit_ns)).map(|scaled| scaled / 1_000_000_000);
        // The days of the years 0 to 9999. Beyond them, the unit is too large.
        let Some(ns) = ns.filter(|ns| (-719_528..=2_932_896).contains(&ns.div_euclid(DAY_NS))) else {
            return Err(format!("{} is outside the years 0 to 9999 with this --epoch-unit", shown(text)));
        };

        match ty {
            Type::Date if ns % DAY_NS == 0 => Ok(Value::Integer((ns / DAY_NS) as i64)),
            Type::Date => Err(format!("{} is not a date with this --epoch-unit: it is not midnight UTC", shown(text))),
            _ => milliseconds(ns, round, || shown(text)).map(Value::Integer),
        }
    }
}
