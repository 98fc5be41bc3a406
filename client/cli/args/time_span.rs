//! Parses lengths of time in arguments.

use std::time::Duration;

use jiff::SignedDuration;

/// The longest duration that `duration` accepts.
pub const DURATION_MAX: Duration = Duration::from_secs(86_400);

/// Parses a duration such as 20s, 500ms or 2m.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed: SignedDuration = text.parse().map_err(|_| "expected a duration like 20s, 500ms or 2m".to_owned())?;
    match Duration::try_from(parsed) {
        Ok(duration) if !duration.is_zero() && duration <= DURATION_MAX => Ok(duration),
        _ => Err("must be greater than 0 and at most 24h".to_owned()),
    }
}

/// Parses a duration of at least a second.
pub fn seconds(text: &str) -> Result<u32, String> {
    let seconds = match text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok()) {
        Some(days) => days.checked_mul(86_400),
        None => text.parse::<SignedDuration>().ok().and_then(|duration| u32::try_from(duration.as_secs()).ok()),
    };
    seconds.filter(|seconds| *seconds > 0).ok_or_else(|| "expected a duration like 30s, 10m, 36h or 8d".to_owned())
}
