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

#[cfg(test)]
mod tests {
    use super::{Stamp, parse};

    #[test]
    fn an_exact_time_is_parsed_back_unchanged() {
        assert_eq!(Stamp(1_767_225_600_250_840).exact(), "2026-01-01T00:00:00.250840Z");
        for time in [1_767_225_600_250_840, 1_767_225_600_250_000].map(Stamp) {
            assert_eq!(parse(&time.exact()), Ok(time));
        }
    }
}
