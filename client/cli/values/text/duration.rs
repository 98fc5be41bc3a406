//! Parses durations as CQL writes them: `1y2mo3d4h5m6s7ms8us9ns`, with an optional leading minus for the whole.

use trefoil_model::Value;
use trefoil_model::text::UNITS;

use super::shown;

/// Parses a duration.
pub fn parse(text: &str) -> Result<Value, String> {
    let wrong = |what: &str| {
        format!("{} is not a valid duration: {what}; expected a value like 1y2mo3d4h5m6s7ms8us9ns", shown(text))
    };
    let (sign, mut rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    if rest.is_empty() {
        return Err(wrong("it is empty"));
    }

    let mut totals = [0i128; 3];
    let mut next = 0;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let count: i64 = rest[..digits].parse().map_err(|_| wrong("each unit needs a 64-bit integer before it"))?;
        let word = &rest[digits..];
        let letters = word.bytes().take_while(u8::is_ascii_alphabetic).count();
        let Some(at) = UNITS.iter().position(|unit| unit.name == &word[..letters]) else {
            return Err(wrong("the units are y, mo, w, d, h, m, s, ms, us and ns"));
        };
        if at < next {
            return Err(wrong("units must appear once each, largest first"));
        }

        next = at + 1;
        totals[UNITS[at].part as usize] += i128::from(count) * i128::from(UNITS[at].size) * sign;
        rest = &word[letters..];
    }

    let too_long = |_| wrong("a part is out of range");
    Ok(Value::Duration {
        months: totals[0].try_into().map_err(too_long)?,
        days: totals[1].try_into().map_err(too_long)?,
        nanos: totals[2].try_into().map_err(too_long)?,
    })
}
