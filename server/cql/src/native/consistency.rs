//! The protocol's numbers for consistency levels.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::SerialLevel;

use crate::error::{Error, Result};

/// The level that acts as ONE for writes, and is invalid for reads.
pub const ANY: u16 = 0;

const SERIAL: u16 = 8;
const LOCAL_SERIAL: u16 = 9;

/// The number of a level.
pub fn number(level: Consistency) -> u16 {
    match level {
        Consistency::One => 1,
        Consistency::Two => 2,
        Consistency::Three => 3,
        Consistency::Quorum => 4,
        Consistency::All => 5,
        Consistency::LocalQuorum => 6,
        Consistency::EachQuorum => 7,
        Consistency::LocalOne => 10,
    }
}

/// The name of the level with this number.
pub fn name(number: u16) -> &'static str {
    const NAMES: [&str; 11] = [
        "ANY",
        "ONE",
        "TWO",
        "THREE",
        "QUORUM",
        "ALL",
        "LOCAL_QUORUM",
        "EACH_QUORUM",
        "SERIAL",
        "LOCAL_SERIAL",
        "LOCAL_ONE",
    ];
    NAMES.get(usize::from(number)).copied().unwrap_or("UNKNOWN")
}

/// The number of the level with this name, in any case.
pub fn named(text: &str) -> Option<u16> {
    (ANY..=number(Consistency::LocalOne)).find(|number| name(*number).eq_ignore_ascii_case(text))
}

/// The number of a serial level.
pub fn serial_number(level: SerialLevel) -> u16 {
    match level {
        SerialLevel::Serial => SERIAL,
        SerialLevel::LocalSerial => LOCAL_SERIAL,
    }
}

/// The serial level with this number, if it is one.
pub fn serial(number: u16) -> Option<SerialLevel> {
    [SerialLevel::Serial, SerialLevel::LocalSerial].into_iter().find(|level| serial_number(*level) == number)
}

/// The level at which a write runs.
pub fn of_write(number: u16) -> Result<Consistency> {
    match number {
        ANY => Ok(Consistency::One),
        SERIAL | LOCAL_SERIAL => Err(Error::invalid(
            "SERIAL and LOCAL_SERIAL are not levels of writes; use an IF clause, and set the serial consistency level",
        )),
        _ => of_read(number),
    }
}

/// The level at which a read runs. A [`serial`] read needs a quorum.
pub fn of_read(wanted: u16) -> Result<Consistency> {
    let level = Consistency::EVERY.into_iter().find(|level| number(*level) == wanted);
    match wanted {
        ANY => Err(Error::invalid("the consistency level ANY is only for writes; use ONE")),
        SERIAL => Ok(Consistency::Quorum),
        LOCAL_SERIAL => Ok(Consistency::LocalQuorum),
        _ => level.ok_or_else(|| unknown(wanted)),
    }
}

/// Accepts every level that the protocol defines.
pub(super) fn check(wanted: u16) -> Result<u16> {
    if wanted <= number(Consistency::LocalOne) { Ok(wanted) } else { Err(unknown(wanted)) }
}

fn unknown(number: u16) -> Error {
    Error::protocol(format!("{number} is not a consistency level"))
}
