//! Reads an open SSTable: point lookups, slices and scans, and the ways in which they fetch blocks.

pub(super) mod blocks;
pub(super) mod cursor;
pub(super) mod entries;
pub(super) mod large_blocks;
pub(super) mod nonblocking;
pub(super) mod plain;
pub(super) mod point;
pub(super) mod prefetch;
pub(super) mod probes;
pub(super) mod read_ahead;
pub(super) mod rows;
pub(super) mod scan;
pub(super) mod sequential;
pub(super) mod skip;
