//! Parses and prints the points in time that `--at` accepts.

use std::ops::Range;

use jiff::{Span, SpanRelativeTo, Timestamp};
use trefoil_model::Stamp;

const EXPECTED: &str = "expected a time like 2026-01-31T12:30:00.250Z, microseconds since 1970, '10m ago' or now";

/// Numbers that are before 1974 as microseconds, and more likely seconds, milliseconds, or a date like 20260131.
const OTHER_UNITS: Range<i64> = 10_000_000..100_000_000_000_000;

/// Parses RFC 3339, microseconds since 1970 as `--json` prints them, `now`, or a time like `1h 30m ago`. A time with
/// millisecond precision includes that whole millisecond.
pub fn parse(text: &str) -> Result<Stamp, String> {
    parse_at(text, Timestamp::now()).ok_or_else(|| EXPECTED.to_owned())
}

fn parse_at(text: &str, now: Timestamp) -> Option<Stamp> {
    if let Ok(us) = text.parse() {
        return (!OTHER_UNITS.contains(&us)).then_some(Stamp(us));
    }
    if text == "now" {
        return Some(Stamp(now.as_microsecond()));
    }
    if text.ends_with("ago") {
        let back = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        return Some(Stamp(now.checked_add(back).ok()?.as_microsecond()));
    }

    let time: Timestamp = text.parse().ok()?;
    let us = time.as_microsecond();
    Some(if us.rem_euclid(1_000) == 0 { Stamp::last_of_ms(us.div_euclid(1_000)) } else { Stamp(us) })
}

#[cfg(test)]
mod tests {
    use super::{Stamp, parse, parse_at};

    #[test]
    fn a_relative_time_counts_back_from_the_present() {
        let seconds = |text| parse_at(text, jiff::Timestamp::constant(1_000_000, 0)).map(Stamp::seconds);
        for (text, back) in
            [("now", 0), ("90s ago", 90), ("10m ago", 600), ("1h 30m ago", 5_400), ("2 days ago", 172_800)]
        {
            assert_eq!(seconds(text), Some(1_000_000 - back), "{text}");
        }
        for text in ["10m", "ago", "-10m ago", "1 month ago", "99999999999h ago", "yesterday"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn a_number_in_another_unit_is_refused() {
        for text in ["20260131", "20260131123000", "1767225600", "1767225600250"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse("1767225600250840"), Ok(Stamp(1_767_225_600_250_840)));
    }

    #[test]
    fn an_exact_time_is_parsed_back_unchanged() {
        assert_eq!(Stamp(1_767_225_600_250_840).exact(), "2026-01-01T00:00:00.250840Z");
        for time in [1_767_225_600_250_840, 1_767_225_600_250_000].map(Stamp) {
            assert_eq!(parse(&time.exact()), Ok(time));
        }
    }
}
