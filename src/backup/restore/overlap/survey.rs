//! Finds the highest timestamps in the old data of an undo. Statistics suffice, except for SSTables with future ones.

use std::sync::Arc;

use trefoil_meta::metadata::OldTimestamps;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Direction, Fragment, Result, ScanRange, Slice, Stamp, Timestamp, Token, TokenRange};
use trefoil_storage::sstable::{Access, Sstable};

use crate::restore::partitions::newest_timestamp;

/// The most partitions of one undo that get a bound of their own, and the most bytes of SSTables that are read to find
/// them. Beyond that, the bound of the whole table rises.
const PARTITIONS_MAX: usize = 4_096;
const SCANNED_BYTES_MAX: u64 = 8 << 30;

/// Surveys the tables of one undo, one after the other.
#[derive(Debug)]
pub struct TimestampSurvey {
    now: Timestamp,
    partitions_left: usize,
    bytes_left: u64,
    found: OldTimestamps,
}

impl TimestampSurvey {
    /// A survey that begins at `now`.
    pub fn new(now: Stamp) -> TimestampSurvey {
        let found = OldTimestamps::default();
        TimestampSurvey { now: now.timestamp(), partitions_left: PARTITIONS_MAX, bytes_left: SCANNED_BYTES_MAX, found }
    }

    /// Includes a logged mutation.
    pub fn add_mutation(&mut self, mutation: &MutationView<'_>) -> Result<()> {
        self.add(mutation.token(), mutation.newest()?);
        Ok(())
    }

    /// Includes an SSTable of this size. An error of `check` ends the call.
    pub fn add_file(&mut self, file: &Arc<Sstable>, bytes: u64, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let newest = file.stats().timestamps.map(|(_, newest)| newest);
        if newest <= Some(self.now) || self.found.others > Some(self.now) || bytes > self.bytes_left {
            self.found.others = self.found.others.max(newest);
            return Ok(());
        }

        self.bytes_left -= bytes;
        let range = ScanRange { after: None, tokens: TokenRange::ALL };
        let mut fragments = file.scan(range, &[Slice::all()], Direction::Forward, Access::Disk)?;
        let mut token = Token(0);
        while let Some(fragment) = fragments.next()? {
            if let Fragment::Partition(header) = &fragment {
                check()?;
                token = header.key.token();
            }
            self.add(token, newest_timestamp(&fragment)?);
        }
        Ok(())
    }

    /// Returns the bounds of the current table.
    pub fn finish_table(&mut self) -> OldTimestamps {
        std::mem::take(&mut self.found)
    }

    fn add(&mut self, token: Token, timestamp: Option<Timestamp>) {
        let Some(timestamp) = timestamp else { return };
        if let Some(known) = self.found.ahead.get_mut(&token) {
            *known = timestamp.max(*known);
        } else if timestamp > self.now && self.partitions_left > 0 {
            self.partitions_left -= 1;
            self.found.ahead.insert(token, timestamp);
        } else {
            self.found.others = self.found.others.max(Some(timestamp));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn future_partitions_have_their_own_bounds_until_there_are_too_many() {
        let mut survey = TimestampSurvey { partitions_left: 1, ..TimestampSurvey::new(Stamp(100)) };
        for (token, timestamp, bounds) in [(1, 50, [50, 50]), (1, 300, [300, 50]), (2, 200, [300, 200])] {
            survey.add(Token(token), Some(Timestamp(timestamp)));
            assert_eq!([1, 2].map(|token| survey.found.of(Token(token))), bounds.map(|it| Some(Timestamp(it))));
        }
    }
}
