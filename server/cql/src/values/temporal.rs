//! Reads and prints dates, times and timestamps.

use std::ops::{RangeBounds, RangeInclusive};

use trefoil_model::calendar::{DAY_MS, Date};
use trefoil_model::text::clock;

const SECOND_NS: i64 = 1_000_000_000;
/// The stored number of the date 1970-01-01.
const DATE_EPOCH: i64 = 1 << 31;
/// The years 0 to 9999, in days since 1970.
const USUAL_DAYS: RangeInclusive<i64> = -719_528..=2_932_896;

/// Days since 1970 of a date's stored number. It must lie in the years 0 to 9999, because any other number is more
/// likely to mean something else: 20240501 would be a day five million years ago.
pub(crate) fn days_of_stored(stored: u32) -> Option<i64> {
    Some(i64::from(stored) - DATE_EPOCH).filter(|days| USUAL_DAYS.contains(days))
}

/// Whether a text is a number that could also be a year, a date or a time without separators: 2024, 0830, 20240501,
/// 202405010830 or 20240501083000. Ten digits may also be seconds since 1970.
pub(super) fn is_compact_form(text: &str) -> bool {
    let has_minutes = text.len() == 12 && (text.starts_with("19") || text.starts_with("20"));
    (has_minutes || matches!(text.len(), 4 | 6 | 8 | 10 | 14)) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Days since 1970 of `2011-02-03`, or of a stored number.
pub(super) fn parse_date(text: &str) -> Option<i64> {
    if let Ok(stored) = text.parse() {
        return days_of_stored(stored);
    }
    let mut reader = Reader(text);
    let date = reader.date()?;
    (reader.0.is_empty() && is_iso_date(text, date)).then(|| date.days())
}

/// Nanoseconds since midnight of `08:12:54.123456789`, or of a number.
pub(super) fn parse_time(text: &str) -> Option<i64> {
    if let Ok(nanos) = text.parse() {
        return Some(nanos);
    }

    let mut reader = Reader(text.trim());
    let hour = reader.number(1..=9, ..24)?;
    let minute = reader.skip(":")?.number(1..=9, ..60)?;
    let second = reader.skip(":")?.number(1..=9, ..60)?;
    let nanos = ((hour * 60 + minute) * 60 + second) * SECOND_NS + reader.fraction_ns()?;
    reader.0.is_empty().then_some(nanos)
}

/// Milliseconds since 1970 of `2011-02-03 04:05:06.789+0100`, or of a number. The time and the offset are optional.
pub(super) fn parse_timestamp(text: &str) -> Option<i64> {
    if let Ok(ms) = text.parse() {
        return Some(ms);
    }

    let mut reader = Reader(text);
    let date = reader.date()?;
    let has_time = reader.0.starts_with(['T', ' ']) && reader.0[1..].starts_with(|c: char| c.is_ascii_digit());
    let time_ms = if has_time {
        reader.0 = &reader.0[1..];
        reader.time_ms()?
    } else {
        is_iso_date(&text[..text.len() - reader.0.len()], date).then_some(0)?
    };

    i64::try_from(date.start_ms() + i128::from(time_ms - reader.offset_ms()?)).ok()
}

/// Whether a text is a timestamp that names no time zone.
pub(crate) fn is_local_timestamp(text: &str) -> bool {
    parse_timestamp(&format!("{text}Z")).is_some()
}

/// Whether a timestamp begins with a day beyond the end of its month.
pub(super) fn begins_with_missing_day(text: &str) -> bool {
    Reader(text).date().is_some_and(|date| Date::from_days(date.days()) != date)
}

/// Whether the date exists, and `text` has its four digits of the year and two of the month and the day.
fn is_iso_date(text: &str, date: Date) -> bool {
    Date::from_days(date.days()).to_string() == text
}

/// A cursor that holds the unread rest of a text.
struct Reader<'a>(&'a str);

impl Reader<'_> {
    fn skip(&mut self, prefix: &str) -> Option<&mut Self> {
        self.0 = self.0.strip_prefix(prefix)?;
        Some(self)
    }

    fn number(&mut self, digits: RangeInclusive<usize>, values: impl RangeBounds<i64>) -> Option<i64> {
        let length = self.0.bytes().take(*digits.end()).take_while(u8::is_ascii_digit).count();
        let (number, rest) = self.0.split_at(length);
        self.0 = rest;
        number.parse().ok().filter(|number| digits.contains(&length) && values.contains(number))
    }

    fn sign(&mut self) -> Option<i64> {
        if self.skip("-").is_some() { Some(-1) } else { self.skip("+").map(|_| 1) }
    }

    fn date(&mut self) -> Option<Date> {
        let year = self.sign().unwrap_or(1) * self.number(4..=9, ..)?;
        let month = self.skip("-")?.number(1..=2, 1..=12)? as i8;
        Some(Date { year, month, day: self.skip("-")?.number(1..=2, 1..=31)? as i8 })
    }

    fn time_ms(&mut self) -> Option<i64> {
        let minutes = self.number(1..=2, ..=24)? * 60 + self.skip(":")?.number(1..=2, ..60)?;
        let second = if self.skip(":").is_some() { self.number(1..=2, ..60)? } else { 0 };
        Some((minutes * 60 + second) * 1_000 + self.fraction_ns()? / 1_000_000).filter(|ms| *ms <= DAY_MS)
    }

    fn fraction_ns(&mut self) -> Option<i64> {
        if self.skip(".").is_none() {
            return Some(0);
        }
        let before = self.0.len();
        let fraction = self.number(1..=9, ..)?;
        Some(fraction * 10i64.pow(9 - (before - self.0.len()) as u32))
    }

    /// Reads the rest of the text as a time zone offset: nothing, `Z`, `UTC`, `+01`, `+0100` or `GMT+01:00`.
    fn offset_ms(&mut self) -> Option<i64> {
        if self.0.len() > 1 {
            self.skip(" ");
        }
        let _ = ["Z", "z", "UTC", "GMT", "UT"].iter().any(|name| self.skip(name).is_some());
        if self.0.is_empty() {
            return Some(0);
        }

        let sign = self.sign()?;
        let hours = self.number(2..=2, ..=18)?;
        let minutes = if self.skip(":").is_some() || !self.0.is_empty() { self.number(2..=2, ..60)? } else { 0 };
        self.0.is_empty().then_some(sign * (hours * 60 + minutes) * 60_000)
    }
}

pub(super) fn print_time(nanos: i64) -> String {
    format!("{}.{:09}", clock(nanos / SECOND_NS), nanos % SECOND_NS)
}

/// `2011-02-03T04:05:06.789Z`, with `separator` for the T.
pub(crate) fn print_timestamp(ms: i64, separator: char) -> String {
    let date = Date::from_days(ms.div_euclid(DAY_MS));
    let time_ms = ms.rem_euclid(DAY_MS);
    format!("{date}{separator}{}.{:03}Z", clock(time_ms / 1_000), time_ms % 1_000)
}
