//! Converts durations and years between CQL's forms and those of ISO 8601 that Java and JavaScript read and write.

use crate::values::Duration;

const SECOND_NS: u64 = 1_000_000_000;
/// JavaScript reads a year with a sign only if it has this many digits.
const EXPANDED_YEAR_DIGITS: usize = 6;
/// CQL pads a year to this many digits.
const YEAR_DIGITS: usize = 4;

/// A date or timestamp whose year, if it has a sign, is padded as in `+010000-01-01`.
pub(super) fn expand_year(text: String) -> String {
    pad_year(&text, EXPANDED_YEAR_DIGITS).unwrap_or(text)
}

/// The reverse of [`expand_year`]; `None` if the year has no sign.
pub(super) fn shorten_year(text: &str) -> Option<String> {
    pad_year(text, YEAR_DIGITS)
}

fn pad_year(text: &str, digits: usize) -> Option<String> {
    let sign = text.chars().next().filter(|sign| matches!(sign, '+' | '-'))?;
    let (year, rest) = text[1..].split_once('-').filter(|(year, _)| year.len() >= YEAR_DIGITS)?;
    Some(format!("{sign}{:0>digits$}-{rest}", year.trim_start_matches('0')))
}

/// `P1Y2M3DT4H5M6.7S`, or `P0D`, which Java reads both as a `Duration` and as a `Period`.
pub(super) fn print_duration(duration: Duration) -> String {
    let [months, days, nanos] = [duration.months, duration.days, duration.nanos].map(i64::unsigned_abs);
    let seconds = nanos / SECOND_NS;
    let part = |count: u64, unit: char| if count == 0 { String::new() } else { format!("{count}{unit}") };

    let date = [part(months / 12, 'Y'), part(months % 12, 'M'), part(days, 'D')].concat();
    let last = match format!("{:09}", nanos % SECOND_NS).trim_end_matches('0') {
        "" => part(seconds % 60, 'S'),
        fraction => format!("{}.{fraction}S", seconds % 60),
    };
    let time = [part(seconds / 3_600, 'H'), part(seconds / 60 % 60, 'M'), last].concat();

    let sign = if duration.is_negative() { "-" } else { "" };
    match (date.is_empty(), time.is_empty()) {
        (true, true) => "P0D".to_owned(),
        (_, true) => format!("{sign}P{date}"),
        _ => format!("{sign}P{date}T{time}"),
    }
}

/// Rewrites a duration such as `-PT1.5S`, or `PT-1H-30M` with Java's signs, in CQL's units. `None` if it has another
/// form, or if its parts differ in sign.
pub(super) fn duration_to_cql(text: &str) -> Option<String> {
    let is_negated = text.starts_with('-');
    let parts = text.strip_prefix('-').unwrap_or(text).strip_prefix('P')?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let date_parts = date.split_inclusive(|c: char| c.is_ascii_alphabetic()).map(|part| (false, part));
    let time_parts = time.split_inclusive(|c: char| c.is_ascii_alphabetic()).map(|part| (true, part));

    let mut units = String::new();
    let mut are_negative = None;
    for (is_time, part) in date_parts.chain(time_parts) {
        let unsigned = part.strip_prefix('-').unwrap_or(part);
        let is_negative = unsigned.len() < part.len();
        if *are_negative.get_or_insert(is_negative) != is_negative {
            return None;
        }

        let (number, unit) = unsigned.split_at_checked(unsigned.len().checked_sub(1)?)?;
        let rewritten = match (is_time, unit, number.split_once('.')) {
            (false, "M", None) => format!("{number}mo"),
            (false, "Y" | "W" | "D", None) | (true, "H" | "M" | "S", None) => unsigned.to_ascii_lowercase(),
            (true, "S", Some((whole, fraction))) if (1..=9).contains(&fraction.len()) => {
                format!("{whole}s{fraction:0<9}ns")
            }
            _ => return None,
        };
        units.push_str(&rewritten);
    }

    Some(if is_negated == are_negative? { units } else { format!("-{units}") })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_model::Type;

    use crate::json::plain;

    /// How a string is printed after it was read; `None` if it is refused.
    fn reprinted(ty: &Type, text: &str) -> Option<String> {
        let value = plain::value(ty, &text.into()).ok()?;
        let mut row = String::new();
        plain::write_row(&mut row, [("v", ty, value.as_ref())].into_iter()).unwrap();
        plain::parse(&row).unwrap()["v"].as_str().map(str::to_owned)
    }

    #[test]
    fn durations_are_exchanged_in_iso_8601() {
        for (given, printed) in [
            ("PT0S", "P0D"),
            ("1h30m", "PT1H30M"),
            ("PT49H0.000000001S", "PT49H0.000000001S"),
            ("PT-1H-30M-0.5S", "-PT1H30M0.5S"),
            ("-PT-1S", "PT1S"),
            ("P-1Y-2M-3D", "-P1Y2M3D"),
            ("P14M2WT1M", "P1Y2M14DT1M"),
            ("P0001-02-03T04:05:06", "P1Y2M3DT4H5M6S"),
            ("9223372036854775807ns", "PT2562047H47M16.854775807S"),
        ] {
            for text in [given, printed] {
                assert_eq!(reprinted(&Type::Duration, text).as_deref(), Some(printed), "{text}");
            }
        }

        for text in ["P", "PT-", "PT1H-1M", "PT--1S", "PT1.5H", "PT.5S", "PT1.S", "PT0.0000000001S", "P1H", "PT1é"] {
            assert_eq!(reprinted(&Type::Duration, text), None, "{text}");
        }
    }

    #[test]
    fn years_with_a_sign_have_six_digits() {
        for (ty, given, printed) in [
            (Type::Date, "2024-05-01", "2024-05-01"),
            (Type::Date, "+10000-01-01", "+010000-01-01"),
            (Type::Date, "+5881580-07-11", "+5881580-07-11"),
            (Type::Timestamp, "-0001-01-01T00:00:00Z", "-000001-01-01T00:00:00.000Z"),
            (Type::Timestamp, "+275760-09-13T00:00:00.000Z", "+275760-09-13T00:00:00.000Z"),
        ] {
            for text in [given, printed] {
                assert_eq!(reprinted(&ty, text).as_deref(), Some(printed), "{text}");
            }
        }
    }
}
