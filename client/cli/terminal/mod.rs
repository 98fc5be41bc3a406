//! Printing, errors, progress and interrupts.

pub(crate) mod advice;
pub(crate) mod error;
pub(crate) mod fault;
pub(crate) mod interrupt;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod trace;
pub(crate) mod wording;
