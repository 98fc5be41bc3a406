//! The text forms of values that CQL and the command line share. Dates are in [`super::calendar`].

use std::fmt;

/// The part of a duration that a unit counts towards. As a number, it is an index into months, days and nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// Years and months.
    Months,
    /// Weeks and days.
    Days,
    /// Hours and all smaller units.
    Nanos,
}

/// A unit of a duration.
#[derive(Debug, Clone, Copy)]
pub struct Unit {
    /// The letters after the number.
    pub name: &'static str,
    /// The part that it counts towards.
    pub part: Part,
    /// Its size in months, days or nanoseconds.
    pub size: i64,
}

const fn unit(name: &'static str, part: Part, size: i64) -> Unit {
    Unit { name, part, size }
}

/// The units from largest to smallest, which is the order in which they are written and must be read.
pub const UNITS: [Unit; 10] = [
    unit("y", Part::Months, 12),
    unit("mo", Part::Months, 1),
    unit("w", Part::Days, 7),
    unit("d", Part::Days, 1),
    unit("h", Part::Nanos, 3_600_000_000_000),
    unit("m", Part::Nanos, 60_000_000_000),
    unit("s", Part::Nanos, 1_000_000_000),
    unit("ms", Part::Nanos, 1_000_000),
    unit("us", Part::Nanos, 1_000),
    unit("ns", Part::Nanos, 1),
];

/// Writes a duration like `-1y2mo10d`, or `0s`. Weeks are written as days.
pub fn write_duration(out: &mut impl fmt::Write, months: i64, days: i64, nanos: i64) -> fmt::Result {
    if (months, days, nanos) == (0, 0, 0) {
        return out.write_str("0s");
    }
    if months < 0 || days < 0 || nanos < 0 {
        out.write_char('-')?;
    }

    let mut left = [months, days, nanos].map(i64::unsigned_abs);
    for unit in UNITS.iter().filter(|unit| unit.name != "w") {
        let size = unit.size.unsigned_abs();
        let rest = &mut left[unit.part as usize];
        if *rest >= size {
            write!(out, "{}{}", *rest / size, unit.name)?;
            *rest %= size;
        }
    }
    Ok(())
}

/// The time of day this many seconds after midnight, like `08:12:54`.
pub fn clock(seconds: i64) -> String {
    format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

/// Appends `0x` and the hexadecimal digits of `blob`.
pub fn write_blob(out: &mut String, blob: &[u8]) {
    let mut buffer = [0_u8; 128];
    out.reserve(2 * blob.len() + 2);
    out.push_str("0x");

    for chunk in blob.chunks(buffer.len() / 2) {
        let digits = &mut buffer[..2 * chunk.len()];
        hex::encode_to_slice(chunk, digits).expect("there are two digits for each byte");
        out.push_str(str::from_utf8(digits).expect("digits are ASCII"));
    }
}
