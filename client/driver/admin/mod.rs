//! The administrative calls of [`Client`](crate::Client), one module for each area.

pub(crate) mod backup;
pub(crate) mod clock;
pub(crate) mod drills;
pub(crate) mod events;
pub(crate) mod general;
pub(crate) mod latest;
pub(crate) mod limits;
pub(crate) mod partition_rewind;
pub(crate) mod repair;
pub(crate) mod restores;
pub(crate) mod revocations;
pub(crate) mod rewinds;
pub(crate) mod ring;
pub(crate) mod roles;
pub(crate) mod settings;
pub(crate) mod statistics;
pub(crate) mod survey;
pub(crate) mod tokens;
pub(crate) mod top;
pub(crate) mod traces;
pub(crate) mod undo;
pub(crate) mod upgrade;
pub(crate) mod workload;
