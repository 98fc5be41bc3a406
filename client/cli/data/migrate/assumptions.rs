//! Substitutes for the metadata that CQL hides: row markers, and before Cassandra 5 the write times and TTLs of
//! non-frozen columns.

use std::cell::Cell;
use std::ops::Range;

use clap::ValueEnum;

use super::record::{Record, Validity};
use crate::terminal::error::Error;

/// The years 2008 to 2099, in microseconds since 1970.
const CLOCK_TIMES_US: Range<i64> = 1_199_145_600_000_000..4_102_444_800_000_000;

/// The values of `--unknown-ttl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownTtl {
    /// No expiry, but refused where other data suggests one.
    Unnamed,
    /// This many seconds after the read; 0 for no expiry.
    Seconds(u32),
    /// The table's default TTL.
    Table,
    /// The latest expiry of the row's other cells; without any, the table's default TTL.
    Row,
}

/// The values of `--row-markers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RowMarkers {
    /// Like `Keep`, but refused for a row whose cells all expire.
    #[value(skip)]
    Unnamed,
    /// Markers never expire, so no row is lost.
    Keep,
    /// A marker expires with the last cell of its row.
    Cells,
    /// Rows with cells get no marker.
    None,
}

impl RowMarkers {
    /// Whether a row outlasts its cells.
    pub fn keeps_rows(self) -> bool {
        matches!(self, RowMarkers::Unnamed | RowMarkers::Keep)
    }
}

/// The operator's choices for one table.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The markers that rows with cells get.
    pub markers: RowMarkers,
    /// The TTL of rows that have only a key, and of elements whose TTL is hidden.
    pub ttl: UnknownTtl,
    /// The table's default TTL in the source.
    pub default_ttl_s: u32,
}

impl Policy {
    /// The expiry of the hidden parts of a row that was read at `read_s`. `known` spans the row's other cells.
    pub fn expiry_s(self, known: Option<Validity>, read_s: i64) -> Option<i64> {
        let after = |ttl_s: u32| (ttl_s > 0).then_some(read_s + i64::from(ttl_s));
        match (self.ttl, known) {
            (UnknownTtl::Unnamed, _) => None,
            (UnknownTtl::Seconds(ttl_s), _) => after(ttl_s),
            (UnknownTtl::Row, Some(known)) => known.expiry_s,
            (UnknownTtl::Row | UnknownTtl::Table, _) => after(self.default_ttl_s),
        }
    }
}

/// The assumptions for one row.
#[derive(Debug, Clone, Copy)]
pub struct Assumed {
    /// The write time and expiry for data whose own are hidden, or the reason why none can be assumed.
    pub hidden: Result<Validity, Hidden>,
    /// The marker that the row gets if it has cells.
    pub markers: RowMarkers,
}

impl Assumed {
    /// The marker of a row, given the validity that spans its cells.
    ///
    /// It is as old as the oldest cell. A marker with a TTL wins a tie, so a permanent guess does not replace the true
    /// marker of an INSERT that both clusters have received.
    pub fn marker(self, of_cells: Option<Validity>) -> Result<Option<Validity>, Hidden> {
        let Some(of_cells) = of_cells else { return self.hidden.map(Some) };
        Ok(match self.markers {
            RowMarkers::Unnamed if of_cells.expiry_s.is_some() => return Err(Hidden::MarkerTtl),
            RowMarkers::Unnamed | RowMarkers::Keep => Some(Validity { expiry_s: None, ..of_cells }),
            RowMarkers::Cells => Some(of_cells),
            RowMarkers::None => None,
        })
    }
}

/// Why no write time or expiry can be assumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Hidden {
    /// `--dual-writes-since` is missing.
    #[error(
        "the source hides the write time and TTL of a row that has only a key, or of a collection; \
         pass --dual-writes-since"
    )]
    Unspecified,
    /// A clock time would not be ordered correctly among the table's timestamps.
    #[error(
        "the source hides the write time of some data, and the table's timestamps are not microseconds since 1970; \
         give --dual-writes-since as a number in the application's unit, below that of every dual write"
    )]
    NotClockTime,
    /// Data written at that time would hide all later writes and deletions.
    #[error("--dual-writes-since is above the table's timestamps, which are microseconds since 1970; give a time")]
    AfterClockTime,
    /// `--row-markers` is missing.
    #[error(
        "all cells of a row expire, and the source hides whether the row does too; pass --row-markers \
         KEYSPACE.TABLE=cells if its rows are inserted with a TTL, =none if they are only updated, or else =keep"
    )]
    MarkerTtl,
    /// `--unknown-ttl` is missing.
    #[error(
        "the table has TTLs, and the source hides that of a row that has only a key, or of a collection; pass \
         --unknown-ttl KEYSPACE.TABLE=table, =row, =SECONDS, or =none to keep such data"
    )]
    Ttl,
}

impl From<Hidden> for Error {
    fn from(hidden: Hidden) -> Error {
        Error::Migration(hidden.to_string())
    }
}

/// The assumptions for one table.
#[derive(Debug)]
pub struct Assumptions {
    /// A timestamp below those of all dual writes.
    since_us: Option<i64>,
    policy: Policy,
    /// The number of rows seen whose timestamps look like clock time, minus the number of the others.
    clock_votes: Cell<i64>,
}

impl Assumptions {
    /// Assumptions that have seen no row yet.
    pub fn new(since_us: Option<i64>, policy: Policy) -> Assumptions {
        Assumptions { since_us, policy, clock_votes: Cell::new(0) }
    }

    /// Learns the unit of the table's timestamps from rows of the source.
    pub fn observe(&self, records: &[Record]) {
        let times = records.iter().filter_map(Record::newest_us);
        let votes: i64 = times.map(|time_us| if is_clock_time(time_us) { 1 } else { -1 }).sum();
        self.clock_votes.set(self.clock_votes.get() + votes);
    }

    /// The assumptions for a row that was read at `read_s`.
    pub fn of_row(&self, record: Option<&Record>, read_s: i64) -> Assumed {
        let known = record.and_then(Record::widest);
        let expiry_s = self.policy.expiry_s(known, read_s);
        let may_expire = self.policy.default_ttl_s > 0 || known.is_some_and(|known| known.expiry_s.is_some());

        let hidden = match self.written_us() {
            Ok(_) if may_expire && self.policy.ttl == UnknownTtl::Unnamed => Err(Hidden::Ttl),
            written_us => written_us.map(|written_us| Validity { written_us, expiry_s }),
        };
        Assumed { hidden, markers: self.policy.markers }
    }

    /// Whether a row outlasts its cells.
    pub fn keeps_rows(&self) -> bool {
        self.policy.markers.keeps_rows()
    }

    fn written_us(&self) -> Result<i64, Hidden> {
        let written_us = self.since_us.ok_or(Hidden::Unspecified)?;
        if is_clock_time(written_us) && self.clock_votes.get() < 0 {
            return Err(Hidden::NotClockTime);
        }
        if written_us >= CLOCK_TIMES_US.end && self.clock_votes.get() > 0 {
            return Err(Hidden::AfterClockTime);
        }
        Ok(written_us)
    }
}

/// Whether a timestamp looks like microseconds since 1970.
pub fn is_clock_time(timestamp: i64) -> bool {
    CLOCK_TIMES_US.contains(&timestamp)
}
