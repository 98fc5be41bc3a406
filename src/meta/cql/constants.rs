//! Recognizes the constants of CQL for the lexer: numbers, UUIDs, blobs, durations and booleans.

const UUID_SHAPE: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
const ISO_DURATION_SHAPE: &[u8] = b"P9999-99-99T99:99:99";
/// Longer units come before their prefixes.
const DURATION_UNITS: [&str; 11] = ["mo", "ms", "us", "µs", "ns", "y", "w", "d", "h", "m", "s"];

/// The forms of constants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Constant {
    /// `'text'` or `$$text$$`
    String,
    /// `-12`
    Integer,
    /// `1.5`, `1e3`, `NaN`, `-Infinity`
    Float,
    /// `true`
    Boolean,
    /// `123e4567-e89b-12d3-a456-426614174000`
    Uuid,
    /// `0xcafe`
    Hex,
    /// `1h30m`, `P1DT2H`
    Duration,
}

pub(super) fn starts_with_uuid(text: &str) -> bool {
    has_shape(text, UUID_SHAPE)
}

/// The length of the number at the start of `text`: `-12`, `0.5`, `1.0E-4`. Unlike [`constant`], it knows no ranges.
pub(super) fn number_length(text: &str) -> Option<usize> {
    let sign = usize::from(text.starts_with('-'));
    let whole = Some(sign + digits(&text[sign..])).filter(|end| *end > sign)?;
    Some(if text[whole..].starts_with("..") { whole + 1 } else { sign + number(&text[sign..]).1 })
}

/// The length of a UUID, or of a number with the letters and digits that follow it, at the start of `text`.
pub(super) fn unchecked_length(text: &str) -> Option<usize> {
    if starts_with_uuid(text) {
        return Some(UUID_SHAPE.len());
    }
    number_length(text).map(|length| length + word_length(&text[length..]))
}

/// The form and length of the constant, other than a string, at the start of `text`.
pub(super) fn constant(text: &str) -> Option<(Constant, usize)> {
    if starts_with_uuid(text) {
        return Some((Constant::Uuid, UUID_SHAPE.len()));
    }
    if let Some(hex) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        return Some((Constant::Hex, 2 + hex.bytes().take_while(u8::is_ascii_hexdigit).count()));
    }

    let sign = usize::from(text.starts_with('-'));
    let unsigned = &text[sign..];
    let (kind, length) = if digits(unsigned) > 0 {
        match duration_length(unsigned) {
            0 => number(unsigned),
            length => (Constant::Duration, length),
        }
    } else {
        let word = &unsigned[..word_length(unsigned)];
        let is_any = |words: [&str; 2]| words.iter().any(|other| word.eq_ignore_ascii_case(other));
        match iso_duration_length(unsigned) {
            Some(length) if length >= word.len() => (Constant::Duration, length),
            _ if is_any(["nan", "infinity"]) => (Constant::Float, word.len()),
            _ if sign == 0 && is_any(["true", "false"]) => (Constant::Boolean, word.len()),
            _ => return None,
        }
    };
    Some((kind, sign + length))
}

fn number(text: &str) -> (Constant, usize) {
    let whole = digits(text);
    let mut end = whole;
    // In `m[1..2]` the points are a range.
    let is_range = text[end..].starts_with("..") && !text[end..].starts_with("...");
    if text[end..].starts_with('.') && !is_range {
        end += 1 + digits(&text[end + 1..]);
    }

    if let Some(exponent) = text[end..].strip_prefix(['e', 'E']) {
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        if digits(unsigned) > 0 {
            end = text.len() - unsigned.len() + digits(unsigned);
        }
    }

    (if end == whole { Constant::Integer } else { Constant::Float }, end)
}

/// `1h30m`; 0 if there is none.
fn duration_length(text: &str) -> usize {
    let mut end = 0;
    loop {
        let unit_at = end + digits(&text[end..]);
        let follows =
            |unit: &&str| text.get(unit_at..unit_at + unit.len()).is_some_and(|it| it.eq_ignore_ascii_case(unit));
        match DURATION_UNITS.into_iter().find(follows) {
            Some(unit) if unit_at > end => end = unit_at + unit.len(),
            _ => return end,
        }
    }
}

/// `P1Y2M3DT4H5M6S`, `P2W` or `P0001-02-03T04:05:06`
fn iso_duration_length(text: &str) -> Option<usize> {
    text.strip_prefix('P')?;
    if has_shape(text, ISO_DURATION_SHAPE) {
        return Some(ISO_DURATION_SHAPE.len());
    }

    let parts = |start: usize, units: &str| {
        units.chars().fold(start, |end, unit| {
            let unit_at = end + digits(&text[end..]);
            if unit_at > end && text[unit_at..].starts_with(unit) { unit_at + 1 } else { end }
        })
    };

    let date = parts(1, "YMD");
    let time = text[date..].starts_with('T').then(|| parts(date + 1, "HMS")).filter(|end| *end > date + 1);
    Some(time.unwrap_or(date).max(parts(1, "W"))).filter(|end| *end > 1)
}

/// In `shape`, `x` is a hexadecimal digit and `9` a decimal one.
fn has_shape(text: &str, shape: &[u8]) -> bool {
    text.len() >= shape.len()
        && text.bytes().zip(shape).all(|(byte, expected)| match expected {
            b'x' => byte.is_ascii_hexdigit(),
            b'9' => byte.is_ascii_digit(),
            _ => byte == *expected,
        })
}

fn digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

/// The length of the run of letters, digits and underscores at the start of `text`.
pub(super) fn word_length(text: &str) -> usize {
    text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
}
