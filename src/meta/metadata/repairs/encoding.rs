//! The bytes of repair entries: the kind, and then the fields in the order of their declaration.
//!
//! The kind says who starts a job, and which optional fields are present.

use std::ops::RangeInclusive;

use trefoil_model::Result;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;

use super::{RepairChange, RepairStarter};

const START: u8 = 81;
const PAUSE: u8 = 82;
const END: u8 = 83;
const SCHEDULE: u8 = 84;
const OBSERVE: u8 = 85;
const SCHEDULE_WITH_WINDOW: u8 = 86;
const END_WITH_COVERAGE: u8 = 87;
const CONFLICTS: u8 = 88;
const HEALING: u8 = 89;
const LOST: u8 = 90;
const START_INCREMENTAL: u8 = 91;
const END_WITH_EXTENT: u8 = 92;
const NIGHTLY_INCREMENTAL: u8 = 93;

/// The entry kinds of [`RepairChange`].
pub(in crate::metadata) const KINDS: RangeInclusive<u8> = START..=NIGHTLY_INCREMENTAL;

/// Appends the kind and the body of an entry.
pub(in crate::metadata) fn put_change(out: &mut Vec<u8>, change: &RepairChange) {
    macro_rules! put {
        ($($field:expr),+) => {{ $($field.put(out);)+ }};
    }

    match change {
        RepairChange::Start { key, spec, starter, at } => match starter {
            RepairStarter::Schedule => put!(START, key, spec, true, at),
            RepairStarter::Operator => put!(START, key, spec, false, at),
            RepairStarter::OperatorIncremental => put!(START_INCREMENTAL, key, spec, at),
        },
        RepairChange::Pause { job, paused } => put!(PAUSE, job, paused),
        RepairChange::End { job, state, at, placement_sum, unproven, summary, coverage, extent } => {
            match (coverage, extent) {
                (None, None) => put!(END, job, state, at, placement_sum, unproven, summary),
                (Some(coverage), None) => {
                    put!(END_WITH_COVERAGE, job, state, at, placement_sum, unproven, summary, coverage)
                }
                (_, Some(extent)) => {
                    put!(END_WITH_EXTENT, job, state, at, placement_sum, unproven, summary, coverage, extent)
                }
            }
        }
        RepairChange::Schedule { schedule, window_s, at } => match window_s {
            None => put!(SCHEDULE, schedule, at),
            Some(window_s) => put!(SCHEDULE_WITH_WINDOW, schedule, window_s, at),
        },
        RepairChange::Observe { at } => put!(OBSERVE, at),
        RepairChange::Conflicts { found, resolved } => put!(CONFLICTS, found, resolved),
        RepairChange::Healing { node, vnodes, ended } => put!(HEALING, node, vnodes, ended),
        RepairChange::Lost { vnodes } => put!(LOST, vnodes),
        RepairChange::NightlyIncremental { enabled } => put!(NIGHTLY_INCREMENTAL, enabled),
    }
}

/// Reads the body of an entry whose kind is in [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<RepairChange> {
    Ok(match kind {
        START | START_INCREMENTAL => RepairChange::Start {
            key: Wire::read(reader)?,
            spec: Wire::read(reader)?,
            starter: starter(kind, reader)?,
            at: Wire::read(reader)?,
        },
        PAUSE => RepairChange::Pause { job: Wire::read(reader)?, paused: Wire::read(reader)? },
        END | END_WITH_COVERAGE | END_WITH_EXTENT => RepairChange::End {
            job: Wire::read(reader)?,
            state: Wire::read(reader)?,
            at: Wire::read(reader)?,
            placement_sum: Wire::read(reader)?,
            unproven: Wire::read(reader)?,
            summary: Wire::read(reader)?,
            coverage: match kind {
                END => None,
                END_WITH_COVERAGE => Some(Wire::read(reader)?),
                _ => Wire::read(reader)?,
            },
            extent: if kind == END_WITH_EXTENT { Some(Wire::read(reader)?) } else { None },
        },
        SCHEDULE | SCHEDULE_WITH_WINDOW => RepairChange::Schedule {
            schedule: Wire::read(reader)?,
            window_s: if kind == SCHEDULE_WITH_WINDOW { Some(Wire::read(reader)?) } else { None },
            at: Wire::read(reader)?,
        },
        OBSERVE => RepairChange::Observe { at: Wire::read(reader)? },
        CONFLICTS => RepairChange::Conflicts { found: Wire::read(reader)?, resolved: Wire::read(reader)? },
        HEALING => {
            RepairChange::Healing { node: Wire::read(reader)?, vnodes: Wire::read(reader)?, ended: Wire::read(reader)? }
        }
        LOST => RepairChange::Lost { vnodes: Wire::read(reader)? },
        _ => RepairChange::NightlyIncremental { enabled: Wire::read(reader)? },
    })
}

fn starter(kind: u8, reader: &mut Reader) -> Result<RepairStarter> {
    if kind == START_INCREMENTAL {
        return Ok(RepairStarter::OperatorIncremental);
    }
    let is_scheduled = bool::read(reader)?;
    Ok(if is_scheduled { RepairStarter::Schedule } else { RepairStarter::Operator })
}
