//! Moments, as people write and read them.

use trefoil::model::Stamp;

/// A time as people give it: RFC 3339. To the millisecond it means all of that millisecond; finer, that very microsecond.
/// A plain number is microseconds since 1970, as `--json` prints them.
pub fn time(text: &str) -> Result<Stamp, String> {
    if let Ok(us) = text.parse() {
        return Ok(Stamp(us));
    }
    let time: jiff::Timestamp = text
        .parse()
        .map_err(|_| format!("{text:?} is no time like 2026-01-31T12:30:00.250Z, nor microseconds since 1970"))?;
    let us = time.as_microsecond();
    Ok(if us.rem_euclid(1_000) == 0 { Stamp::last_of_ms(us.div_euclid(1_000)) } else { Stamp(us) })
}
