//! The conversions of times and decimals, at their limits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::value::{FromValue, IntoValue, deferred, read};
use crate::{Type, Value};

/// The value that a column of type `ty` would hold.
fn stored(rust: impl IntoValue, ty: &Type) -> Result<Value, String> {
    let bytes = deferred::encode(&rust.into_value().unwrap(), ty)?;
    Ok(Value::decode(ty, &bytes).unwrap().unwrap())
}

#[track_caller]
fn corresponds<T: IntoValue + FromValue + PartialEq + Debug + Clone>(rust: T, ty: &Type, value: Value) {
    assert_eq!(stored(rust.clone(), ty).unwrap(), value);
    assert_eq!(read::<T>(Some(ty), Some(value)).unwrap(), rust);
}

#[track_caller]
fn unreadable<T: FromValue + Debug>(ty: &Type, value: Value, expected: &str) {
    let reason = read::<T>(Some(ty), Some(value)).unwrap_err();
    assert!(reason.contains(expected), "{reason}");
}

/// Checks the lowest and the highest value of a type, and numbers beyond them.
#[cfg(any(feature = "jiff", feature = "chrono", feature = "time"))]
#[track_caller]
fn spans<T: IntoValue + FromValue + PartialEq + Debug + Clone>(ty: &Type, lowest: (T, i64), highest: (T, i64)) {
    for beyond in [i64::MIN, lowest.1 - 1, highest.1 + 1, i64::MAX] {
        unreadable::<T>(ty, Value::Integer(beyond), "out of range");
    }
    corresponds(lowest.0, ty, Value::Integer(lowest.1));
    corresponds(highest.0, ty, Value::Integer(highest.1));
}

#[test]
fn system_time_holds_every_timestamp_and_no_other_type() {
    let limit = Duration::from_millis(1 << 63);
    corresponds(UNIX_EPOCH - limit, &Type::Timestamp, Value::Integer(i64::MIN));
    corresponds(UNIX_EPOCH + limit - Duration::from_millis(1), &Type::Timestamp, Value::Integer(i64::MAX));
    assert!(stored(UNIX_EPOCH + limit, &Type::Timestamp).unwrap_err().contains("out of range"));
    assert_eq!(stored(UNIX_EPOCH - Duration::from_nanos(1), &Type::Timestamp), Ok(Value::Integer(-1)));

    for ty in [Type::Date, Type::Time, Type::BigInt, Type::Duration] {
        assert_eq!(stored(UNIX_EPOCH, &ty), Err(format!("expected {ty}, found timestamp")));
        unreadable::<SystemTime>(&ty, Value::Integer(0), "expected timestamp");
    }
}

#[test]
fn every_container_passes_on_the_types_of_its_parts() {
    type Times = Vec<BTreeSet<SystemTime>>;

    let set = Type::Set { element: Arc::new(Type::Date), frozen: true };
    let list = Type::List { element: Arc::new(set), frozen: true };
    let map = Type::Map { key: Arc::new(Type::Timestamp), value: Arc::new(list), frozen: true };
    let ty = Type::Tuple(Arc::from([Type::Int, map]));
    let value = (1_i32, BTreeMap::from([(2_i32, vec![BTreeSet::from([3_i32])])])).into_value().unwrap();
    unreadable::<(i32, Option<BTreeMap<SystemTime, Times>>)>(&ty, value, "expected timestamp, found date");
}

#[test]
fn a_std_duration_has_only_nanoseconds() {
    let duration = |days: i32, nanos: i64| Value::Duration { months: 0, days, nanos };
    corresponds(Duration::from_nanos((1 << 63) - 1), &Type::Duration, duration(0, i64::MAX));
    assert!(stored(Duration::from_nanos(1 << 63), &Type::Duration).unwrap_err().contains("out of range"));
    unreadable::<Duration>(&Type::Duration, duration(1, 0), "months or days");
    unreadable::<Duration>(&Type::Duration, duration(0, -1), "negative");
}

#[cfg(feature = "jiff")]
#[test]
fn the_types_of_jiff_are_converted() {
    use jiff::Timestamp;
    use jiff::civil::{Date, Time};

    spans(&Type::Date, (Date::MIN, -4_371_587), (Date::MAX, 2_932_896));
    spans(&Type::Time, (Time::MIN, 0), (Time::MAX, 86_399_999_999_999));
    corresponds(Timestamp::from_second(-2).unwrap(), &Type::Timestamp, Value::Integer(-2_000));
    assert_eq!(stored(Timestamp::from_nanosecond(-1).unwrap(), &Type::Timestamp), Ok(Value::Integer(-1)));
    unreadable::<Timestamp>(&Type::Timestamp, Value::Integer(i64::MIN), "out of range");
}

#[cfg(feature = "chrono")]
#[test]
fn the_types_of_chrono_are_converted() {
    use chrono::{DateTime, NaiveDate, NaiveTime, Utc};

    let last = NaiveTime::from_hms_nano_opt(23, 59, 59, 999_999_999).unwrap();
    spans(&Type::Date, (NaiveDate::MIN, -96_465_292), (NaiveDate::MAX, 95_026_236));
    spans(&Type::Time, (NaiveTime::MIN, 0), (last, 86_399_999_999_999));
    corresponds(DateTime::from_timestamp(-2, 1_000_000).unwrap(), &Type::Timestamp, Value::Integer(-1_999));
    unreadable::<DateTime<Utc>>(&Type::Timestamp, Value::Integer(i64::MIN), "out of range");

    let leap_second = DateTime::from_timestamp(59, 1_000_000_000).unwrap();
    assert!(stored(leap_second, &Type::Timestamp).unwrap_err().contains("out of range"));
    assert!(stored(leap_second.time(), &Type::Time).unwrap_err().contains("out of range"));
}

#[cfg(feature = "time")]
#[test]
fn the_types_of_time_are_converted() {
    use time::{Date, OffsetDateTime, Time, UtcOffset};

    spans(&Type::Date, (Date::MIN, -4_371_587), (Date::MAX, 2_932_896));
    spans(&Type::Time, (Time::MIDNIGHT, 0), (Time::MAX, 86_399_999_999_999));
    let east = OffsetDateTime::UNIX_EPOCH.replace_offset(UtcOffset::from_hms(1, 0, 0).unwrap());
    corresponds(east, &Type::Timestamp, Value::Integer(-3_600_000));
    unreadable::<OffsetDateTime>(&Type::Timestamp, Value::Integer(i64::MIN), "out of range");
}

#[cfg(feature = "bigdecimal")]
#[test]
fn big_decimal_holds_every_decimal() {
    use bigdecimal::BigDecimal;
    use num_bigint::BigInt;

    for scale in [i32::MIN, 2, i32::MAX] {
        let unscaled = BigInt::from(-7).pow(201);
        corresponds(
            BigDecimal::new(unscaled.to_string().parse().unwrap(), scale.into()),
            &Type::Decimal,
            Value::Decimal { scale, unscaled },
        );
    }
    assert!(stored(BigDecimal::new(1.into(), 1 << 31), &Type::Decimal).unwrap_err().contains("out of range"));
}

#[cfg(feature = "rust_decimal")]
#[test]
fn rust_decimal_is_never_rounded() {
    use rust_decimal::Decimal;

    let decimal = |unscaled: i128, scale: i32| Value::Decimal { scale, unscaled: unscaled.into() };
    corresponds(Decimal::MIN, &Type::Decimal, decimal(1 - (1 << 96), 0));
    corresponds(Decimal::new(150, 28), &Type::Decimal, decimal(150, 28));
    assert_eq!(Decimal::from_value(decimal(15, -2)), Ok(Decimal::new(1_500, 0)));
    for beyond in [decimal(1 << 96, 0), decimal(1, 29), decimal(1, i32::MIN), decimal(i128::MAX, -1)] {
        unreadable::<Decimal>(&Type::Decimal, beyond, "out of range");
    }
}
