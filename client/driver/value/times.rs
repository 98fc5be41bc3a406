//! Conversions of the time types of `std`, `jiff`, `chrono` and `time`.
//!
//! A `timestamp` is the millisecond that contains an instant. All other conversions are exact, or fail.

use std::any::type_name;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use trefoil_model::{Type, Value};

use super::{FromValue, IntoValue, deferred};

/// Implements both traits from two functions, which return `None` for a value that the other side cannot hold. The
/// number is that of [`Value::Integer`] for the CQL type.
macro_rules! convert {
    ($rust:ty, $cql:ident, $to_number:expr, $from_number:expr) => {
        impl IntoValue for $rust {
            fn into_value(self) -> Option<Value> {
                Some(write(self, &Type::$cql, $to_number))
            }
        }

        impl FromValue for $rust {
            fn from_value(value: Value) -> Result<Self, String> {
                Self::from_typed_value(value, None)
            }

            fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
                read(value, ty, &Type::$cql, $from_number)
            }
        }
    };
}

fn write<T: Copy + std::fmt::Debug>(value: T, ty: &Type, to_number: fn(T) -> Option<i64>) -> Value {
    match to_number(value) {
        Some(number) => deferred::number_of(ty, number),
        None => deferred::failed(&format!("{value:?} is out of range for a {ty}")),
    }
}

fn read<T>(value: Value, found: Option<&Type>, ty: &Type, from_number: fn(i64) -> Option<T>) -> Result<T, String> {
    if let Some(found) = found.filter(|found| *found != ty) {
        return Err(format!("expected {ty}, found {found}"));
    }
    let number = i64::from_value(value)?;
    from_number(number)
        .ok_or_else(|| format!("the {ty} {number} is out of range for {}; read it as i64", type_name::<T>()))
}

const NANOS_PER_MILLI: i128 = 1_000_000;

fn millisecond_of(nanos: i128) -> Option<i64> {
    i64::try_from(nanos.div_euclid(NANOS_PER_MILLI)).ok()
}

convert!(
    SystemTime,
    Timestamp,
    |at| match at.duration_since(UNIX_EPOCH) {
        Ok(after) => millisecond_of(i128::try_from(after.as_nanos()).ok()?),
        Err(before) => millisecond_of(-i128::try_from(before.duration().as_nanos()).ok()?),
    },
    |millis| {
        let distance = Duration::from_millis(millis.unsigned_abs());
        if millis < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
    }
);

impl IntoValue for Duration {
    fn into_value(self) -> Option<Value> {
        Some(match i64::try_from(self.as_nanos()) {
            Ok(nanos) => Value::Duration { months: 0, days: 0, nanos },
            Err(_) => deferred::failed(&format!("{self:?} is out of range for the nanoseconds of a duration")),
        })
    }
}

impl FromValue for Duration {
    fn from_value(value: Value) -> Result<Self, String> {
        match value {
            Value::Duration { months: 0, days: 0, nanos } if nanos >= 0 => {
                Ok(Duration::from_nanos(nanos.unsigned_abs()))
            }
            Value::Duration { .. } => Err(format!("{value:?} is negative or has months or days; read it as Value")),
            other => Err(format!("{other:?} is not a duration")),
        }
    }
}

#[cfg(feature = "jiff")]
const _: () = {
    use jiff::civil::{Date, Time};
    use jiff::{SignedDuration, Span, Timestamp};

    const EPOCH: Date = Date::constant(1970, 1, 1);

    convert!(Timestamp, Timestamp, |at| millisecond_of(at.as_nanosecond()), |ms| {
        Timestamp::from_millisecond(ms).ok()
    });
    convert!(Date, Date, |date| Some(date.duration_since(EPOCH).as_hours() / 24), |days| {
        EPOCH.checked_add(Span::new().try_days(days).ok()?).ok()
    });
    convert!(Time, Time, |at| i64::try_from(at.duration_since(Time::midnight()).as_nanos()).ok(), |nanos| {
        Time::midnight().checked_add(SignedDuration::from_nanos(nanos)).ok()
    });
};

#[cfg(feature = "chrono")]
const _: () = {
    use chrono::{DateTime, NaiveDate, NaiveTime, Timelike, Utc};

    const SECOND: i64 = 1_000_000_000;

    /// The nanoseconds since midnight; `None` in a leap second, which CQL lacks.
    fn since_midnight(at: NaiveTime) -> Option<i64> {
        let nanos = i64::from(at.nanosecond());
        (nanos < SECOND).then_some(i64::from(at.num_seconds_from_midnight()) * SECOND + nanos)
    }

    convert!(
        DateTime<Utc>,
        Timestamp,
        |at| since_midnight(at.time()).map(|_| at.timestamp_millis()),
        DateTime::from_timestamp_millis
    );
    convert!(NaiveDate, Date, |date| Some(i64::from(date.to_epoch_days())), |days| {
        NaiveDate::from_epoch_days(i32::try_from(days).ok()?)
    });
    convert!(NaiveTime, Time, since_midnight, |nanos| {
        let seconds = u32::try_from(nanos / SECOND).ok()?;
        NaiveTime::from_num_seconds_from_midnight_opt(seconds, u32::try_from(nanos % SECOND).ok()?)
    });
};

#[cfg(feature = "time")]
const _: () = {
    use time::{Date, OffsetDateTime, Time};

    const EPOCH_JULIAN_DAY: i32 = 2_440_588;

    convert!(OffsetDateTime, Timestamp, |at| millisecond_of(at.unix_timestamp_nanos()), |millis| {
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * NANOS_PER_MILLI).ok()
    });
    convert!(Date, Date, |date| Some(i64::from(date.to_julian_day() - EPOCH_JULIAN_DAY)), |days| {
        Date::from_julian_day(i32::try_from(days).ok()?.checked_add(EPOCH_JULIAN_DAY)?).ok()
    });
    convert!(Time, Time, |at| i64::try_from((at - Time::MIDNIGHT).whole_nanoseconds()).ok(), |nanos| {
        let since_midnight = Duration::from_nanos(u64::try_from(nanos).ok()?);
        (since_midnight < Duration::from_hours(24)).then_some(Time::MIDNIGHT + since_midnight)
    });
};
