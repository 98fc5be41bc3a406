//! Dates and timestamps in ISO 8601. A year outside 0000 to 9999 has a sign, as in CQL: `+10000-01-01`.
//!
//! jiff covers fewer years than these types. The calendar repeats every 400 years, so each year is mapped to one of
//! the cycle that begins in 2000.

use std::fmt::{self, Write};

use jiff::civil::Date;
use jiff::{SignedDuration, Timestamp};
use trefoil::model::Value;

use super::{begins_like, is_integer, print_time, shown};

const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;
const DAY_MS: i64 = 86_400_000;
const EPOCH: Date = Date::constant(1970, 1, 1);

pub fn date(text: &str) -> Result<Option<Value>, String> {
    refuse_number(text, "days", print_date)?;
    let Some(Mapped { text: mapped, days_moved }) = Mapped::of(text) else { return Ok(None) };
    if mapped.len() != 10 || !begins_like(&mapped, "0000-00-00") {
        return Ok(None);
    }

    let date: Date = mapped.parse().map_err(|_| format!("{text} is not a calendar date"))?;
    let days = i32::try_from(date.duration_since(EPOCH).as_hours() / 24 + days_moved);
    days.map(|days| Some(Value::Integer(days.into()))).map_err(|_| out_of_range(text))
}

pub fn timestamp(text: &str) -> Result<Option<Value>, String> {
    refuse_number(text, "milliseconds", print_timestamp)?;
    let Some(Mapped { text: mapped, days_moved }) = Mapped::of(text) else { return Ok(None) };
    if !begins_like(&mapped, "0000-00-00T00:00:00") || mapped.ends_with(']') {
        return Ok(None);
    }
    if mapped[17..].starts_with("60") {
        return Err(format!("{} is a leap second, which a timestamp cannot hold", shown(text)));
    }

    let Ok(instant) = mapped.parse::<Timestamp>() else { return Ok(None) };
    if instant.subsec_nanosecond() % 1_000_000 != 0 {
        return Err(format!("{} is more precise than a millisecond", shown(text)));
    }
    let ms = i64::try_from(i128::from(instant.as_millisecond()) + i128::from(days_moved) * i128::from(DAY_MS));
    ms.map(|ms| Some(Value::Integer(ms))).map_err(|_| out_of_range(text))
}

pub fn print_date(days: i64, out: &mut String) -> fmt::Result {
    let date = EPOCH.saturating_add(SignedDuration::from_hours(24 * days.rem_euclid(CYCLE_DAYS)));
    match i64::from(date.year()) + CYCLE_YEARS * days.div_euclid(CYCLE_DAYS) {
        year @ 0..=9_999 => write!(out, "{year:04}")?,
        year => write!(out, "{year:+05}")?,
    }
    write!(out, "-{:02}-{:02}", date.month(), date.day())
}

pub fn print_timestamp(ms: i64, out: &mut String) -> fmt::Result {
    print_date(ms.div_euclid(DAY_MS), out)?;
    out.push('T');
    print_time(ms.rem_euclid(DAY_MS) * 1_000_000, out)?;
    out.write_char('Z')
}

/// A text whose year was replaced by its counterpart from 2000 to 2399.
struct Mapped {
    text: String,
    /// The days from the counterpart to the real year.
    days_moved: i64,
}

impl Mapped {
    fn of(text: &str) -> Option<Mapped> {
        let sign = usize::from(text.starts_with(['+', '-']));
        let digits = text[sign..].bytes().take_while(u8::is_ascii_digit).count();
        if !matches!((sign, digits), (0, 4) | (1, 4..=9)) {
            return None;
        }

        let (year, rest) = text.split_at(sign + digits);
        let years = year.parse::<i64>().ok()? - 2_000;
        Some(Mapped {
            text: format!("{}{rest}", 2_000 + years.rem_euclid(CYCLE_YEARS)),
            days_moved: years.div_euclid(CYCLE_YEARS) * CYCLE_DAYS,
        })
    }
}

/// A number could be a year, a date without hyphens, or a time since 1970 in any unit.
fn refuse_number(text: &str, unit: &str, print: fn(i64, &mut String) -> fmt::Result) -> Result<(), String> {
    if !is_integer(text) {
        return Ok(());
    }

    let mut form = String::new();
    // Writing to a String does not fail.
    let _ = print(text.parse().map_err(|_| out_of_range(text))?, &mut form);
    Err(format!("{text} is ambiguous; if you mean {unit} since 1970, write {form}"))
}

fn out_of_range(text: &str) -> String {
    format!("{} is out of range", shown(text))
}
