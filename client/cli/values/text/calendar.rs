//! Dates and timestamps in ISO 8601. A year outside 0000 to 9999 has a sign, as in CQL: `+10000-01-01`.
//!
//! jiff covers fewer years than these types. The calendar repeats every 400 years, so each year is parsed as one of
//! the cycle that begins in 2000.

use std::fmt::{self, Write};

use jiff::{Timestamp, civil};
use trefoil_model::Value;
use trefoil_model::calendar::{DAY_MS, Date};

use super::{begins_like, is_integer, print_time, shown};

pub fn date(text: &str) -> Result<Option<Value>, String> {
    refuse_number(text, "days", print_date)?;
    let Some(Mapped { text: mapped, days_moved }) = Mapped::of(text) else { return Ok(None) };
    if mapped.len() != 10 || !begins_like(&mapped, "0000-00-00") {
        return Ok(None);
    }

    let date: civil::Date = mapped.parse().map_err(|_| format!("{text} is not a calendar date"))?;
    let date = Date { year: date.year().into(), month: date.month(), day: date.day() };
    let days = i32::try_from(date.days() + days_moved);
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
    write!(out, "{}", Date::from_days(days))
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
        let year: i64 = year.parse().ok()?;
        let counterpart = 2_000 + year.rem_euclid(400);
        let new_year = |year| Date { year, month: 1, day: 1 }.days();
        Some(Mapped { text: format!("{counterpart}{rest}"), days_moved: new_year(year) - new_year(counterpart) })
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
