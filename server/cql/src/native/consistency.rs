//! The protocol's numbers for consistency levels.

use trefoil::coordinator::Consistency;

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

/// The level at which a write runs.
pub fn of_write(number: u16) -> Result<Consistency> {
    if number == ANY { Ok(Consistency::One) } else { of_read(number) }
}

/// The level at which a read runs.
pub fn of_read(wanted: u16) -> Result<Consistency> {
    let level = Consistency::EVERY.into_iter().find(|level| number(*level) == wanted);
    level.ok_or_else(|| match wanted {
        ANY => Error::invalid("the consistency level ANY is only for writes; use ONE"),
        SERIAL | LOCAL_SERIAL => Error::invalid(
            "the consistency levels SERIAL and LOCAL_SERIAL are not supported; use QUORUM or LOCAL_QUORUM",
        ),
        _ => unknown(wanted),
    })
}

/// Accepts every level that the protocol defines.
pub(super) fn check(wanted: u16) -> Result<u16> {
    if wanted <= number(Consistency::LocalOne) { Ok(wanted) } else { Err(unknown(wanted)) }
}

fn unknown(number: u16) -> Error {
    Error::protocol(format!("{number} is not a consistency level"))
}
