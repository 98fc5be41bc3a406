//! Lets a running compaction be observed, throttled and stopped between fragments.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_model::{Error, Result};

/// The number of fragments between two calls of the throttle.
const FRAGMENTS_PER_CHECK: u32 = 64;

/// Whether a compaction may continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proceed {
    /// Continue.
    On,
    /// Stop as soon as possible, without any effect.
    Stop,
}

/// Throttles a compaction, which periodically reports the bytes that it has read and may be made to wait.
pub trait Pace: Sync {
    /// Accounts for `bytes` read since the last call, and blocks until more may be read.
    fn spend(&self, bytes: u64) -> Proceed;

    /// The free space on the disk, in bytes. A compaction fails before it has used all of it.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}

/// A pace that never throttles or stops a compaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unpaced;

impl Pace for Unpaced {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::On
    }
}

/// Tracks the progress of a compaction. It consults `pace` periodically, and fails with [`Error::Stopped`] if that says
/// to stop.
pub struct Steps<'a> {
    pace: &'a dyn Pace,
    /// The number of bytes read from files.
    read: Arc<AtomicU64>,
    spent: u64,
    unlooked: u32,
}

impl<'a> Steps<'a> {
    /// Creates the tracker of a compaction that counts the bytes it reads in `read`.
    pub fn new(read: Arc<AtomicU64>, pace: &'a dyn Pace) -> Steps<'a> {
        Steps { pace, read, spent: 0, unlooked: 0 }
    }

    /// The counter of bytes read.
    pub(super) fn read(&self) -> Arc<AtomicU64> {
        self.read.clone()
    }

    /// Counts a fragment that is about to be merged.
    #[inline]
    pub(super) fn step(&mut self) -> Result<()> {
        self.unlooked += 1;
        if self.unlooked < FRAGMENTS_PER_CHECK { Ok(()) } else { self.check_pace() }
    }

    fn check_pace(&mut self) -> Result<()> {
        self.unlooked = 0;
        let read = self.read.load(Ordering::Relaxed);
        if self.pace.spend(read.saturating_sub(self.spent)) == Proceed::Stop {
            return Err(Error::Stopped);
        }
        self.spent = read;
        Ok(())
    }
}
