//! The functions on times and UUIDs.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use trefoil_model::calendar::{DAY_MS, Date};
use trefoil_model::{Type, Value};
use uuid::Uuid;

use super::function::{Body, Call, Function, Output};
use crate::Result;
use crate::values::{Checked, Duration};

/// A timeuuid counts ticks of 100 ns from 1582-10-15.
const MS_TICKS: i64 = 10_000;
const UNIX_EPOCH_TICKS: i64 = 12_219_292_800_000 * MS_TICKS;
/// The last eight bytes of the first and the last timeuuid of a tick. They compare as signed bytes.
const LOW_HALF_MIN: u64 = 0x8080_8080_8080_8080;
const LOW_HALF_MAX: u64 = 0x7f7f_7f7f_7f7f_7f7f;
/// How far `now()` may run ahead of the clock to keep ascending. If the clock steps back further, it follows.
const LEAD_MAX_TICKS: i64 = 1_000 * MS_TICKS;

/// The time of the latest `now()` in this process.
static LAST_TICKS: AtomicI64 = AtomicI64::new(0);

/// Each function but `now`, `uuid` and `floor` also has its name from before Cassandra 5, without underscores.
pub(super) fn overloads(name: &str) -> Vec<Function> {
    let nullary = |result: Type, body: Body| vec![Function::new(name, [], result, body)];
    let unary = |from: &[Type], to: Type, body: Body| {
        from.iter().map(|from| Function::new(name, [from.clone()], to.clone(), body)).collect()
    };

    match name {
        "uuid" => nullary(Type::Uuid, |_| Ok(Some(Bytes::copy_from_slice(Uuid::new_v4().as_bytes())))),
        "now" | "current_timeuuid" | "currenttimeuuid" => nullary(Type::TimeUuid, now),
        "current_timestamp" | "currenttimestamp" => nullary(Type::Timestamp, current),
        "current_date" | "currentdate" => nullary(Type::Date, current),
        "current_time" | "currenttime" => {
            nullary(Type::Time, |call| Ok(Some(long(call.now_us.rem_euclid(DAY_MS * 1_000) * 1_000))))
        }
        "min_timeuuid" | "mintimeuuid" => unary(&[Type::Timestamp], Type::TimeUuid, convert),
        "max_timeuuid" | "maxtimeuuid" => unary(&[Type::Timestamp], Type::TimeUuid, |call| {
            let Some(ms) = time_argument(call, 0) else { return Ok(None) };
            Ok(Some(timeuuid(call.checked(ticks(ms.into()))? + MS_TICKS - 1, LOW_HALF_MAX)))
        }),
        "to_date" | "todate" => unary(&[Type::TimeUuid, Type::Timestamp], Type::Date, convert),
        "to_timestamp" | "totimestamp" => unary(&[Type::TimeUuid, Type::Date], Type::Timestamp, convert),
        "to_unix_timestamp" | "tounixtimestamp" => {
            unary(&[Type::TimeUuid, Type::Timestamp, Type::Date], Type::BigInt, convert)
        }
        "floor" => {
            let mut all = vec![Function::new(name, [Type::Time, Type::Duration], Type::Time, floor_time)];
            for (from, to) in
                [(Type::Timestamp, Type::Timestamp), (Type::TimeUuid, Type::Timestamp), (Type::Date, Type::Date)]
            {
                all.push(Function::new(name, [from.clone(), Type::Duration], to.clone(), floor));
                all.push(Function::new(name, [from, Type::Duration, to.clone()], to, floor));
            }
            all
        }
        _ => Vec::new(),
    }
}

pub(crate) fn current_timestamp() -> Function {
    Function::new("current_timestamp", [], Type::Timestamp, current)
}

/// A timestamp, date or timeuuid in milliseconds since 1970, or a time in nanoseconds.
pub(super) fn time_argument(call: &Call, at: usize) -> Option<i64> {
    let bytes = call.argument(at)?;
    let ty = &call.function.parameters[at];
    match Value::decode(ty, bytes).ok()?? {
        Value::Integer(days) if *ty == Type::Date => Some(days * DAY_MS),
        Value::Integer(value) => Some(value),
        Value::Uuid(uuid) => {
            let (ticks, _) = uuid.get_timestamp()?.to_gregorian();
            Some((ticks as i64 - UNIX_EPOCH_TICKS).div_euclid(MS_TICKS))
        }
        _ => None,
    }
}

/// A time as the date that contains it, as the first timeuuid of its millisecond, or as a timestamp or bigint.
pub(super) fn from_ms(ty: &Type, ms: i128) -> Checked<Bytes> {
    match ty {
        Type::Date => {
            let stored = u32::try_from(ms.div_euclid(DAY_MS.into()) + (1 << 31)).map_err(|_| out_of_range(ms, ty))?;
            Ok(Bytes::copy_from_slice(&stored.to_be_bytes()))
        }
        Type::TimeUuid => Ok(timeuuid(ticks(ms)?, LOW_HALF_MIN)),
        _ => i64::try_from(ms).map(long).map_err(|_| out_of_range(ms, ty)),
    }
}

fn out_of_range(ms: i128, ty: &Type) -> String {
    format!("{ms} ms since 1970 is out of range for {ty}")
}

/// Converts a time to the type of the result.
pub(super) fn time_result(call: &Call, ms: impl Into<i128>) -> Output {
    call.checked(from_ms(&call.function.result, ms.into())).map(Some)
}

pub(super) fn convert(call: &Call) -> Output {
    time_argument(call, 0).map_or(Ok(None), |ms| time_result(call, ms))
}

fn current(call: &Call) -> Output {
    time_result(call, call.now_us.div_euclid(1_000))
}

/// Generates a timeuuid. The ticks make the results of one process ascend, and the random half distinguishes processes.
fn now(call: &Call) -> Output {
    let clock = call.now_us.wrapping_mul(10).wrapping_add(UNIX_EPOCH_TICKS);
    let next =
        |last: i64| if (0..LEAD_MAX_TICKS).contains(&last.wrapping_sub(clock)) { last.wrapping_add(1) } else { clock };
    let (Ok(last) | Err(last)) = LAST_TICKS.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
    // The variant bits of RFC 9562, and the multicast bit that marks a node ID as random.
    Ok(Some(timeuuid(next(last), rand::random::<u64>() >> 2 | 1 << 63 | 1 << 40)))
}

/// The first tick of a millisecond, all of whose ticks must fit in the 60 bits of a timeuuid.
fn ticks(ms: i128) -> Checked<i64> {
    let first = i64::try_from(ms * i128::from(MS_TICKS) + i128::from(UNIX_EPOCH_TICKS)).ok();
    let first = first.filter(|first| (0..=(1 << 60) - MS_TICKS).contains(first));
    first.ok_or_else(|| out_of_range(ms, &Type::TimeUuid) + ", which covers 1582-10-15 to 5236-03-31")
}

fn timeuuid(ticks: i64, low_half: u64) -> Bytes {
    let version_and_high = 0x1000 | (ticks >> 48) as u16 & 0x0fff;
    let uuid = Uuid::from_fields(ticks as u32, (ticks >> 32) as u16, version_and_high, &low_half.to_be_bytes());
    Bytes::copy_from_slice(uuid.as_bytes())
}

fn long(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

/// The arguments of `floor`: the time and the step.
fn floor_arguments(call: &Call) -> Result<Option<(i64, Duration)>> {
    match time_argument(call, 0).zip(call.argument(1).and_then(Duration::decode)) {
        Some((_, step)) if step.is_negative() => Err(call.invalid("the duration is negative")),
        arguments => Ok(arguments),
    }
}

/// Rounds down to a whole number of steps after a start, by default 1970.
fn floor(call: &Call) -> Output {
    let start = if call.arguments.len() == 3 { time_argument(call, 2) } else { Some(0) };
    let (Some((ms, step)), Some(start)) = (floor_arguments(call)?, start) else { return Ok(None) };
    step.check_precision(&call.function.result).map_err(|reason| call.invalid(reason))?;
    if start > ms {
        return Err(call.invalid("the time lies before the start, which is 1970 unless it is given"));
    }

    let floor = match (step.months, step.fixed_ms()) {
        (0, 0) => ms.into(),
        (0, step_ms) => i128::from(ms) - i128::from(ms.abs_diff(start) % step_ms as u64),
        (months, _) => {
            let month = |ms: i64| Date::from_days(ms.div_euclid(DAY_MS)).months();
            step.add_to(start, steps_until(ms, start, step, (month(ms) - month(start)) / months))
        }
    };
    time_result(call, floor)
}

/// The most steps, up to `most`, that lead from `start` to no later than `ms`. Found by bisection.
fn steps_until(ms: i64, start: i64, step: Duration, most: i64) -> i64 {
    let mut low = 0;
    let mut high = most;
    while low < high {
        let middle = high - (high - low) / 2;
        if step.add_to(start, middle) <= ms.into() {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    low
}

fn floor_time(call: &Call) -> Output {
    let Some((nanos, step)) = floor_arguments(call)? else { return Ok(None) };
    if step.months != 0 || step.days != 0 || step.nanos > DAY_MS * 1_000_000 {
        return Err(call.invalid("the duration must be at most 24h"));
    }
    Ok(Some(long(nanos - nanos.checked_rem(step.nanos).unwrap_or(0))))
}
