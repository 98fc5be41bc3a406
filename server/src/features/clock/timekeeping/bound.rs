//! Maintains the persisted clock bound (the *ceiling*). The node never issues an HLC timestamp above it, so a new run
//! that starts above it never repeats a timestamp, whatever the wall clock has done meanwhile.
//!
//! ```text
//! clock    TRFLCLK1 | frame (codec/frame.rs, salt 1) around the clock bound i64 (µs since 1970)   replaced by rename
//! ```
//!
//! The bound can never be lowered. If a clock that was briefly an hour ahead raised it, the node could assign no
//! mutation IDs for that hour, and could not restart. So after the clock has jumped ahead, the bound is not raised
//! until the other nodes have had time to report their clocks. The jump does not advance closed timestamps either,
//! because they stay below the bound.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_cluster::liveness::OFF_US;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Instant, Result, Stamp};
use trefoil_storage::vfs::Vfs;

use crate::clock;
use crate::coordinate::Shared;
use crate::runtime::erased::spawn_blocking;

const MAGIC: &[u8; 8] = b"TRFLCLK1";
const SALT: u64 = 1;
const NAME: &str = "clock";

/// How often to check whether the clock is close to the bound.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a clock that has jumped ahead is in doubt, in microseconds. By then a majority of the other nodes has been
/// heard often enough to show whether the clock is wrong. A node that hears no other node then trusts its own clock.
const DOUBT_US: u64 = 3_000_000;

/// The minimum number of members for a majority to show that a clock is wrong.
const JUDGING_MEMBERS_MIN: usize = 3;

/// Keeps the persisted clock bound ahead of the clock.
pub async fn keep_raised(file: Arc<ClockBoundFile>, shared: Arc<Shared>) {
    let naming = &shared.naming;
    let mut ticks = clock::in_step(CHECK_INTERVAL);
    let mut jumps = Jumps::default();
    loop {
        ticks.tick().await;
        let wanted = naming.clock_bound_wanted();
        // Check for a jump only after reading `wanted`, so that the check covers the time on which `wanted` is based.
        let is_in_doubt = jumps.observe(clock::now(), clock::wall_us(), clock::now()) && has_judges(&shared);
        // A wrong clock must not raise the bound that the next run has to obey.
        let wanted = wanted.filter(|_| !is_in_doubt && shared.peers.own_clock_off().is_none());
        let Some(clock_bound) = wanted else { continue };

        let writer = file.clone();
        let began = clock::now();
        *file.writing_since.lock() = Some(began);
        let mut writing = std::pin::pin!(spawn_blocking(move || writer.write(clock_bound)));
        let written = loop {
            if let Ok(written) = tokio::time::timeout(CHECK_INTERVAL, &mut writing).await {
                break written;
            }
            if let Some(reason) = shared.hung_disk() {
                naming.clock_bound_not_raised(reason);
            }
        };
        *file.writing_since.lock() = None;

        match written.map_err(|error| error.to_string()).and_then(|written| written.map_err(|error| error.to_string()))
        {
            Ok(()) => naming.clock_bound_raised(clock_bound, clock::now().since_us(began)),
            Err(reason) => {
                if naming.obstacle().is_none() {
                    tracing::error!(reason, "cannot persist the clock bound; retrying");
                }
                naming.clock_bound_not_raised(reason);
            }
        }
    }
}

/// Whether the cluster has enough members to show that a clock is wrong.
fn has_judges(shared: &Shared) -> bool {
    shared.cluster.load().expected_members(&shared.peers.alive()).count() >= JUDGING_MEMBERS_MIN
}

/// Detects forward jumps of the wall clock, by how much it gains on the monotonic clock.
#[derive(Default)]
struct Jumps {
    /// The monotonic time and the wall clock's reading at the previous check.
    last: Option<(Instant, i64)>,
    in_doubt_until: Instant,
}

impl Jumps {
    /// Records that the wall clock read `wall_us` at some moment between `before` and `after`. Returns whether the
    /// clock is in doubt.
    fn observe(&mut self, before: Instant, wall_us: i64, after: Instant) -> bool {
        if let Some((then, wall_then_us)) = self.last.replace((before, wall_us)) {
            // An upper bound of the elapsed time, because the thread may be delayed between its clock readings.
            let passed_us = i64::try_from(after.since_us(then)).unwrap_or(i64::MAX);
            if wall_us.saturating_sub(wall_then_us).saturating_sub(passed_us) > OFF_US {
                self.in_doubt_until = after.plus_us(DOUBT_US);
            }
        }
        after < self.in_doubt_until
    }
}

/// The file that holds the persisted clock bound.
pub struct ClockBoundFile {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    name: &'static str,
    writing_since: Mutex<Option<Instant>>,
}

impl ClockBoundFile {
    /// The file in a data directory.
    pub fn new(vfs: Arc<dyn Vfs>, directory: &Path) -> ClockBoundFile {
        ClockBoundFile::named(vfs, directory, NAME)
    }

    /// Another file that holds one time in the same format.
    pub(crate) fn named(vfs: Arc<dyn Vfs>, directory: &Path, name: &'static str) -> ClockBoundFile {
        ClockBoundFile { vfs, directory: directory.to_owned(), name, writing_since: Mutex::default() }
    }

    /// For how many microseconds [`keep_raised`] has been waiting for the disk.
    pub(crate) fn writing_for_us(&self) -> u64 {
        self.writing_since.lock().map_or(0, |since| clock::now().since_us(since))
    }

    /// Reads the bound that earlier runs have persisted. Returns `Stamp(0)` if there were none.
    pub fn read(&self) -> Result<Stamp> {
        let path = self.directory.join(self.name);
        if !self.vfs.exists(&path)? {
            return Ok(Stamp(0));
        }

        let file = self.vfs.open(&path)?;
        let len = usize::try_from(file.len()?).unwrap_or(usize::MAX).min(256);
        let mut bytes = vec![0; len];
        file.read_at(&mut bytes, 0)?;
        decode(Bytes::from(bytes)).map_err(|error| error.in_file(&path, 0))
    }

    /// Replaces the bound atomically, and syncs it to disk. Blocks the calling thread.
    pub fn write(&self, clock_bound: Stamp) -> Result<()> {
        let temporary = self.directory.join(format!("{}.new", self.name));
        if self.vfs.exists(&temporary)? {
            self.vfs.remove(&temporary)?;
        }

        let file = self.vfs.create(&temporary)?;
        file.write_at(&encode(clock_bound), 0)?;
        file.sync()?;

        self.vfs.rename(&temporary, &self.directory.join(self.name))?;
        self.vfs.sync_dir(&self.directory)
    }

    /// Another such file in the same directory.
    pub(crate) fn sibling(&self, name: &'static str) -> ClockBoundFile {
        ClockBoundFile::named(self.vfs.clone(), &self.directory, name)
    }
}

fn encode(clock_bound: Stamp) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    put_frame(&mut out, SALT, &clock_bound.0.to_le_bytes());
    out
}

fn decode(bytes: Bytes) -> Result<Stamp> {
    let corrupt = |reason: &str| Error::from(Corrupt::new("persisted clock bound", reason));
    if bytes.len() < MAGIC.len() || bytes[..MAGIC.len()] != *MAGIC {
        return Err(corrupt("it does not begin with TRFLCLK1"));
    }

    let frame = bytes.slice(MAGIC.len()..);
    let Framed::Whole(payload, taken) = read_frame(&frame, SALT) else {
        return Err(corrupt("checksum mismatch"));
    };
    if taken != frame.len() {
        return Err(corrupt("unexpected bytes after its end"));
    }

    let mut reader = Reader::new("persisted clock bound", payload);
    let clock_bound = reader.i64()?;
    reader.end()?;
    Ok(Stamp(clock_bound))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_storage::vfs::memory::MemoryVfs;

    use super::*;

    /// A clock went an hour ahead and was corrected a second later. The ceiling was an hour ahead by then.
    #[test]
    fn a_clock_that_was_set_ahead_is_in_doubt_for_a_while() {
        let mut jumps = Jumps::default();
        let mut look = |before_ms: u64, wall_ms: i64, after_ms: u64| {
            jumps.observe(Instant(before_ms * 1_000), wall_ms * 1_000, Instant(after_ms * 1_000))
        };
        assert!(!look(0, 50_000, 0));
        assert!(!look(100, 50_400, 100), "it gained 300 ms");
        assert!(!look(200, 52_500, 2_200), "the node was held up before it looked");
        assert!(look(2_300, 3_652_600, 2_300));
        assert!(look(3_300, 53_600, 3_300));
        assert!(look(5_299, 55_599, 5_299));
        assert!(!look(5_300, 55_600, 5_300));
    }

    #[test]
    fn a_ceiling_survives_and_damage_is_noticed() {
        let vfs: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
        let directory = Path::new("/data");
        vfs.create_dir(directory).unwrap();
        let file = ClockBoundFile::new(vfs.clone(), directory);
        assert_eq!(file.read().unwrap(), Stamp(0));
        file.write(Stamp(5)).unwrap();
        file.write(Stamp(1_700_000_000_000_000)).unwrap();
        assert_eq!(file.read().unwrap(), Stamp(1_700_000_000_000_000));
        // The example of docs/formats.md: files written once must be readable for ever.
        let kept: String = encode(Stamp(1_700_000_000_000_000)).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(kept, "5452464c434c4b3108000000dd06643500401e18240a0600");
        let good = encode(Stamp(7));
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(decode(Bytes::from(bad)).is_err(), "byte {at}");
            assert!(decode(Bytes::copy_from_slice(&good[..at])).is_err(), "cut at {at}");
        }
    }
}
