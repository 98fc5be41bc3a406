//! Reads and prints durations, and adds them to timestamps.

use std::fmt;

use bytes::Bytes;
use trefoil_model::calendar::{DAY_MS, add_months};
use trefoil_model::text::{Part, UNITS, write_duration};
use trefoil_model::{Type, Value};

use super::Checked;

const MS_NS: i64 = 1_000_000;

/// All parts have the same sign. Months and days fit in 32 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Duration {
    pub(crate) months: i64,
    pub(crate) days: i64,
    pub(crate) nanos: i64,
}

impl Duration {
    /// `None` if the value is empty.
    pub(crate) fn decode(bytes: &Bytes) -> Option<Duration> {
        let Ok(Some(Value::Duration { months, days, nanos })) = Value::decode(&Type::Duration, bytes) else {
            return None;
        };
        Some(Duration { months: months.into(), days: days.into(), nanos })
    }

    /// Reads `1h30m`, or one of the forms of ISO 8601: `P1DT2H`, `P2W`, `P0001-02-03T04:05:06`.
    pub(super) fn parse(text: &str) -> Checked<Value> {
        const FORM: &str = "expected numbers with units from the largest to the smallest, such as 1h30m or P1DT2H";
        let (sign, unsigned) = text.strip_prefix('-').map_or((1, text), |unsigned| (-1, unsigned));
        let standard = match unsigned.strip_prefix('P') {
            Some(iso) => iso_to_standard(iso).ok_or(FORM)?,
            None => unsigned.to_ascii_lowercase().replace('µ', "u"),
        };

        let mut parts = [0i64; 3];
        let mut units = UNITS.iter();
        let mut rest = standard.as_str();
        loop {
            let (number, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
            let (symbol, after) = after.split_at(after.bytes().take_while(u8::is_ascii_alphabetic).count());
            let unit = units.find(|unit| unit.name == symbol).filter(|_| !number.is_empty()).ok_or(FORM)?;

            let before = parts[unit.part as usize];
            let sum = number.parse::<i64>().ok().and_then(|number| number.checked_mul(unit.size)?.checked_add(before));
            parts[unit.part as usize] = sum
                .filter(|sum| unit.part == Part::Nanos || i32::try_from(*sum).is_ok())
                .ok_or("months and days must fit in 32 bits, and nanoseconds in 64")?;

            rest = after;
            if rest.is_empty() {
                let [months, days, nanos] = parts.map(|part| sign * part);
                return Ok(Value::Duration { months: months as i32, days: days as i32, nanos });
            }
        }
    }

    pub(crate) fn is_negative(self) -> bool {
        self.months < 0 || self.days < 0 || self.nanos < 0
    }

    /// The days and the nanoseconds together.
    pub(crate) fn fixed_ms(self) -> i64 {
        self.days * DAY_MS + self.nanos / MS_NS
    }

    /// The timestamp `ms` plus this duration taken `times` times. It may lie beyond 64 bits.
    pub(crate) fn add_to(self, ms: i64, times: i64) -> i128 {
        let moved = if self.months == 0 { ms.into() } else { add_months(ms, self.months * times) };
        moved + i128::from(self.fixed_ms()) * i128::from(times)
    }

    /// Refuses a duration that is finer than the values of `ty`, a date or a timestamp.
    pub(crate) fn check_precision(self, ty: &Type) -> Checked<()> {
        match ty {
            Type::Date if self.nanos != 0 => Err(format!("a date needs a duration of whole days, not {self}")),
            _ if self.nanos % MS_NS != 0 => {
                Err(format!("a timestamp needs a duration of whole milliseconds, not {self}"))
            }
            _ => Ok(()),
        }
    }
}

/// Rewrites the text after the `P` of an ISO 8601 duration with the units of the standard form.
fn iso_to_standard(iso: &str) -> Option<String> {
    let (date, time) = iso.split_once('T').unwrap_or((iso, ""));
    if date.contains('-') {
        let shape = iso.replace(|c: char| c.is_ascii_digit(), "9");
        let parts = iso.split(['-', 'T', ':']).zip(["y", "mo", "d", "h", "m", "s"]);
        return (shape == "9999-99-99T99:99:99").then(|| parts.flat_map(|(number, unit)| [number, unit]).collect());
    }

    let has_only = |text: &str, units: &str| text.chars().all(|c| c.is_ascii_digit() || units.contains(c));
    let is_valid = (has_only(date, "YMD") && has_only(time, "HMS")) || has_only(iso, "W");
    is_valid.then(|| (date.replace('M', "mo") + time).to_ascii_lowercase())
}

/// `1y2mo10d`, or `0s`.
impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_duration(f, self.months, self.days, self.nanos)
    }
}
