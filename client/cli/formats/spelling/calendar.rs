//! Dates, times and timestamps in their usual spellings. Each function returns `None` for a text of another shape.

use std::cell::{Cell, OnceCell};

use clap::ValueEnum;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{Offset, TimeZone};
use trefoil_model::Value;

use super::epoch::milliseconds;
use super::notice::Notice;
use crate::terminal::fault::START_AGAIN;
use crate::values::text::shown;

/// The order of a date that ends with its year.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    /// Day, month, year
    Dmy,
    /// Month, day, year
    Mdy,
}

/// Reads the dates of one file.
pub struct Calendar {
    zone: Option<TimeZone>,
    order: Option<DateOrder>,
    /// The order of the first date that was read without `order`, and whose day and month differ.
    first_order: OnceCell<DateOrder>,
    round: bool,
    assumed_utc: Notice,
    /// Set when a date is refused because it contradicts the order of the earlier ones.
    pub(super) is_contradicted: Cell<bool>,
}

/// Parses the argument of `--time-zone`.
pub fn time_zone(text: &str) -> Result<TimeZone, String> {
    let zone = offset(text).map(TimeZone::fixed).or_else(|| TimeZone::get(text).ok());
    zone.ok_or_else(|| "not in this system's time zone database; expected a name like Europe/Berlin, or +02:00".into())
}

/// A time of day like `8:09` or `8:09:10 PM`.
pub fn time_of_day(text: &str) -> Option<Value> {
    let (time, "") = leading_time(text)? else { return None };
    i64::try_from(time.duration_since(Time::midnight()).as_nanos()).ok().map(Value::Integer)
}

impl Calendar {
    /// Creates a calendar. Without a `zone`, timestamps that name none are in UTC.
    pub fn new(zone: Option<TimeZone>, order: Option<DateOrder>, round: bool) -> Calendar {
        Calendar {
            zone,
            order,
            first_order: OnceCell::new(),
            round,
            assumed_utc: Notice::default(),
            is_contradicted: Cell::new(false),
        }
    }

    /// The next notice about an assumption that was made. Each is returned only once.
    pub fn notice(&self) -> Option<String> {
        self.assumed_utc.take("note: timestamps without a time zone are read as UTC; --time-zone changes that")
    }

    /// The zone of a timestamp that names none.
    pub fn zone(&self) -> TimeZone {
        self.zone.clone().unwrap_or_else(|| {
            self.assumed_utc.raise();
            TimeZone::UTC
        })
    }

    /// A date, possibly followed by the midnight that spreadsheets add.
    pub fn date(&self, text: &str) -> Result<Option<Value>, String> {
        let Some((date, time, "")) = self.date_and_time(text)? else { return Ok(None) };
        let days = date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24;
        Ok((time == Time::midnight()).then_some(Value::Integer(days)))
    }

    /// A date with an optional time and an optional offset.
    pub fn timestamp(&self, text: &str) -> Result<Option<Value>, String> {
        let Some((date, time, rest)) = self.date_and_time(text)? else { return Ok(None) };
        let local = date.to_datetime(time);

        let offset = match rest {
            "" => match self.zone().to_ambiguous_timestamp(local).offset() {
                jiff::tz::AmbiguousOffset::Unambiguous { offset } => Some(offset),
                _ => {
                    return Err(format!(
                        "the clocks skip or repeat {} in this --time-zone; add an offset",
                        shown(text)
                    ));
                }
            },
            _ => offset(rest),
        };

        // Unlike jiff's timestamps, this reaches the end of the year 9999.
        let ns = local.duration_since(Date::constant(1970, 1, 1).at(0, 0, 0, 0)).as_nanos();
        let ms = milliseconds(ns, self.round, || shown(text))?;
        Ok(offset.map(|offset| Value::Integer(ms - i64::from(offset.seconds()) * 1_000)))
    }

    fn date_and_time<'a>(&self, text: &'a str) -> Result<Option<(Date, Time, &'a str)>, String> {
        let Some((date, rest)) = self.leading_date(text)? else { return Ok(None) };
        let time = leading_time(rest.trim_start_matches(['T', 't', ' ', ',']));
        let (time, rest) = time.unwrap_or((Time::midnight(), rest.trim_start()));
        Ok(Some((date, time, rest)))
    }

    fn leading_date<'a>(&self, text: &'a str) -> Result<Option<(Date, &'a str)>, String> {
        let (first, rest) = word(text);
        let has_points = rest.starts_with('.');
        let (second, rest) = word(rest.trim_start_matches(['-', '/', '.', ' ']));
        let (third, rest) = digits(rest.trim_start_matches(['-', '/', '.', ' ', ',']));

        let (year, month, day) = match (small(first), small(second)) {
            _ if first.len() == 4 && third.len() < 4 => (first, small(second).or(month(second)), small(third)),
            _ if third.len() != 4 => return Ok(None),
            (Some(day), None) => (third, month(second), Some(day)),
            (None, day) => (third, month(first), day),
            (Some(one), Some(other)) => match self.order_of(text, one, other, has_points)? {
                DateOrder::Dmy => (third, Some(other), Some(one)),
                DateOrder::Mdy => (third, Some(one), Some(other)),
            },
        };

        let (Ok(year), Some(month), Some(day)) = (year.parse(), month, day) else { return Ok(None) };
        let written = &text[..text.len() - rest.len()];
        let date = Date::new(year, month, day).map_err(|_| {
            let follows_order = self.order.is_some() && small(first).is_some() && small(second).is_some();
            match follows_order && Date::new(year, day, month).is_ok() {
                true => {
                    self.is_contradicted.set(true);
                    format!("{written:.40} is not a calendar date in this --date-order; pass the other, {START_AGAIN}")
                }
                false => format!("{written:.40} is not a calendar date"),
            }
        })?;
        Ok(Some((date, rest)))
    }

    /// The order of a date that starts with the numbers `one` and `other`. All dates of a file must have the same.
    fn order_of(&self, text: &str, one: i8, other: i8, has_points: bool) -> Result<DateOrder, String> {
        const ADVICE: &str = "pass --date-order dmy or --date-order mdy";
        let order = match (self.order, one > 12, other > 12) {
            (Some(order), ..) => return Ok(order),
            (None, true, false) => DateOrder::Dmy,
            (None, false, true) => DateOrder::Mdy,
            // The order makes no difference.
            (None, is_invalid, _) if is_invalid || one == other => return Ok(DateOrder::Dmy),
            // Dates with points start with the day wherever they are used.
            _ if has_points => DateOrder::Dmy,
            _ => return Err(format!("{} is ambiguous; {ADVICE}", shown(text))),
        };

        if *self.first_order.get_or_init(|| order) != order {
            self.is_contradicted.set(true);
            let text = shown(text);
            return Err(format!("{text} orders day and month unlike an earlier date; {ADVICE}, {START_AGAIN}"));
        }
        Ok(order)
    }
}

fn leading_time(text: &str) -> Option<(Time, &str)> {
    let rest = text.trim_start_matches(|c| matches!(c, '0'..='9' | ':' | '.' | ','));
    let clock = &text[..text.len() - rest.len()];
    // jiff needs two digits for the hour, and would read a leap second as second 59.
    let (hour, tail) = clock.split_once(':').filter(|_| !clock.contains(":60"))?;
    let time: Time = format!("{:02}:{tail}", small(hour)?).parse().ok()?;

    let (hour, rest) = match (time.hour(), word(rest.trim_start())) {
        (hour @ 1..=12, (half, rest)) if half.eq_ignore_ascii_case("am") => (hour % 12, rest),
        (hour @ 1..=12, (half, rest)) if half.eq_ignore_ascii_case("pm") => (hour % 12 + 12, rest),
        (hour, _) => (hour, rest),
    };
    Some((time.with().hour(hour).build().ok()?, rest.trim_start()))
}

/// Parses `Z`, `UTC`, `+02`, `+0200` or `+02:00`. Abbreviations like CST are refused, because they name several zones.
fn offset(text: &str) -> Option<Offset> {
    if ["Z", "UTC", "GMT"].iter().any(|name| name.eq_ignore_ascii_case(text)) {
        return Some(Offset::UTC);
    }

    // jiff also reads names and seconds, but `-120000` after a date is more likely a time.
    let text = Some(text).filter(|text| text.starts_with(['+', '-']) && text.len() <= "+02:00".len())?;
    DateTimeParser::new().parse_time_zone(text).ok()?.to_fixed_offset().ok()
}

/// Splits off the leading digits.
fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Splits off the leading letters, or else the leading digits.
fn word(text: &str) -> (&str, &str) {
    match text.bytes().take_while(u8::is_ascii_alphabetic).count() {
        0 => digits(text),
        letters => text.split_at(letters),
    }
}

/// A number of one or two digits.
fn small(text: &str) -> Option<i8> {
    text.parse().ok().filter(|_| text.len() <= 2 && digits(text).1.is_empty())
}

/// The number of a month, from three or more letters of its English name.
fn month(name: &str) -> Option<i8> {
    let month = strtime::parse("%b", name.get(..3)?).ok()?.month()?;
    let full_name = Date::new(2000, month, 1).ok()?.strftime("%B").to_string();
    full_name.get(..name.len())?.eq_ignore_ascii_case(name).then_some(month)
}
