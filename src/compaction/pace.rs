//! Lets a running compaction be observed, throttled and stopped between fragments.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Error, Result};

/// Looks are taken after this many fragments.
const FRAGMENTS_PER_LOOK: u32 = 64;

/// Whether work goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proceed {
    /// It does.
    On,
    /// It ends as soon as it can, without effect.
    Stop,
}

/// What a compaction asks on its way: it is told how many bytes it has read since it asked last, and may be made to wait.
pub trait Pace: Sync {
    /// Bytes were read; returns when more may be.
    fn spend(&self, bytes: u64) -> Proceed;

    /// The free space on the disk, in bytes. A compaction fails before it has used all of it.
    #[doc(hidden)]
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}

/// As fast as it goes, to the end.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unpaced;

impl Pace for Unpaced {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::On
    }
}

/// A compaction on its way: asks `pace` as it goes, and ends with [`Error::Stopped`] when that says so.
pub struct Steps<'a> {
    pace: &'a dyn Pace,
    /// Bytes that were read from files.
    read: Arc<AtomicU64>,
    spent: u64,
    unlooked: u32,
}

impl<'a> Steps<'a> {
    /// Those of a compaction that counts in `read` what it reads.
    pub fn new(read: Arc<AtomicU64>, pace: &'a dyn Pace) -> Steps<'a> {
        Steps { pace, read, spent: 0, unlooked: 0 }
    }

    /// Where the bytes are counted that are read.
    pub(super) fn read(&self) -> Arc<AtomicU64> {
        self.read.clone()
    }

    /// Another fragment is about to be merged.
    #[inline]
    pub(super) fn step(&mut self) -> Result<()> {
        self.unlooked += 1;
        if self.unlooked < FRAGMENTS_PER_LOOK { Ok(()) } else { self.look() }
    }

    fn look(&mut self) -> Result<()> {
        self.unlooked = 0;
        let read = self.read.load(Ordering::Relaxed);
        if self.pace.spend(read.saturating_sub(self.spent)) == Proceed::Stop {
            return Err(Error::Stopped);
        }
        self.spent = read;
        Ok(())
    }
}
