//! Parses and prints the points in time that `--at` accepts.

use trefoil::model::Stamp;

/// Parses RFC 3339, or microseconds since 1970 as `--json` prints them. A time with millisecond precision includes that
/// whole millisecond.
pub fn parse(text: &str) -> Result<Stamp, String> {
    if let Ok(us) = text.parse() {
        return Ok(Stamp(us));
    }
    let time: jiff::Timestamp = text
        .parse()
        .map_err(|_| "expected a time like 2026-01-31T12:30:00.250Z, or microseconds since 1970".to_owned())?;
    let us = time.as_microsecond();
    Ok(if us.rem_euclid(1_000) == 0 { Stamp::last_of_ms(us.div_euclid(1_000)) } else { Stamp(us) })
}

/// A text that [`parse`] reads as exactly `time`. Rounded to the millisecond, a backup's cut would name a later time,
/// which the archived logs may not cover yet.
#[cfg(feature = "backup")]
pub fn exact(time: Stamp) -> String {
    match jiff::Timestamp::from_microsecond(time.0) {
        Ok(timestamp) if time.0 % 1_000 != 0 => format!("{timestamp:.6}"),
        _ => time.0.to_string(),
    }
}

#[cfg(all(test, feature = "backup"))]
mod tests {
    use super::{Stamp, exact, parse};

    #[test]
    fn an_exact_time_is_parsed_back_unchanged() {
        assert_eq!(exact(Stamp(1_767_225_600_250_840)), "2026-01-01T00:00:00.250840Z");
        for time in [1_767_225_600_250_840, 1_767_225_600_250_000].map(Stamp) {
            assert_eq!(parse(&exact(time)), Ok(time));
        }
    }
}
