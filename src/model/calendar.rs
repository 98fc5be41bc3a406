//! The proleptic Gregorian calendar in UTC, for all years that a date or a timestamp can have.

use std::fmt;

use jiff::SignedDuration;
use jiff::civil;

/// The milliseconds of a day.
pub const DAY_MS: i64 = 86_400_000;

/// The calendar repeats every 400 years. jiff covers only the years up to 9999, so dates are mapped into one cycle.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;
const EPOCH: civil::Date = civil::date(1970, 1, 1);

/// A day of the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Date {
    /// At most ten digits; 0 is 1 BC.
    pub year: i64,
    /// 1 to 12.
    pub month: i8,
    /// 1 to 31.
    pub day: i8,
}

impl Date {
    /// The date this many days after 1970-01-01.
    pub fn from_days(days: i64) -> Date {
        let date = EPOCH.saturating_add(SignedDuration::from_hours(24 * days.rem_euclid(CYCLE_DAYS)));
        let year = i64::from(date.year()) + CYCLE_YEARS * days.div_euclid(CYCLE_DAYS);
        Date { year, month: date.month(), day: date.day() }
    }

    /// Days since 1970-01-01. A day beyond the end of the month counts as its last.
    pub fn days(self) -> i64 {
        let first = civil::date(self.year.rem_euclid(CYCLE_YEARS) as i16, self.month, 1);
        let before = first.duration_since(EPOCH).as_hours() / 24 + CYCLE_DAYS * self.year.div_euclid(CYCLE_YEARS);
        before + i64::from(self.day.min(first.days_in_month())) - 1
    }

    /// The milliseconds from 1970 to the midnight at which this day begins.
    pub fn start_ms(self) -> i128 {
        i128::from(self.days()) * i128::from(DAY_MS)
    }

    /// Months since January of the year 0.
    pub fn months(self) -> i64 {
        self.year * 12 + i64::from(self.month) - 1
    }
}

/// `2011-02-03`. A year outside 0000 to 9999 has a sign.
impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Date { year, month, day } = *self;
        match year {
            0..=9_999 => write!(f, "{year:04}-{month:02}-{day:02}"),
            _ => write!(f, "{year:+05}-{month:02}-{day:02}"),
        }
    }
}

/// The timestamp this many months after `ms`, at the same time of day. It may lie beyond 64 bits.
pub fn add_months(ms: i64, months: i64) -> i128 {
    let date = Date::from_days(ms.div_euclid(DAY_MS));
    let months = date.months() + months;
    let moved = Date { year: months.div_euclid(12), month: months.rem_euclid(12) as i8 + 1, day: date.day };
    moved.start_ms() + i128::from(ms.rem_euclid(DAY_MS))
}
