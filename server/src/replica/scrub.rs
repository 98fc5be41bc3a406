//! The scrub thread. It slowly reads all SSTables in the background, so that damage is found before a read needs them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use trefoil_model::Error;
use trefoil_storage::compaction::{Pace, Proceed};
use trefoil_storage::store::{ScrubStatus, Store};

use super::background::{AFTER_FAILURE, Background, WakeOn};
use crate::clock;
use crate::priority::{Behind, step_back};

/// How often to check whether a file is due for scrubbing, and to check the lengths of all files.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Both checks visit every file, so the interval grows by [`CHECK_INTERVAL`] for each this many files.
const FILES_PER_INTERVAL: u64 = 1_000;

/// How often files are scrubbed, and how fast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubSettings {
    /// Each file is read once in this many seconds. 0 turns the scrub off.
    pub period_s: i64,
    /// The maximum number of bytes read per second.
    pub bytes_per_s: u64,
}

/// The state that the scrub thread shares with its callers.
pub(super) struct Scrubber {
    period_s: i64,
    pub(super) bytes_per_s: AtomicU64,
    store: Arc<Store>,
    background: Background,
}

impl Scrubber {
    pub(super) fn new(settings: ScrubSettings, store: Arc<Store>) -> Arc<Scrubber> {
        let period_s = settings.period_s;
        let bytes_per_s = AtomicU64::new(settings.bytes_per_s);
        Arc::new(Scrubber { period_s, bytes_per_s, store, background: Background::default() })
    }

    /// Starts the thread, unless the scrub is turned off.
    pub(super) fn start(self: &Arc<Scrubber>) -> std::io::Result<Option<JoinHandle<()>>> {
        if self.period_s == 0 {
            return Ok(None);
        }
        let scrubber = self.clone();
        std::thread::Builder::new().name("scrub".to_owned()).spawn(move || scrubber.run()).map(Some)
    }

    pub(super) fn close(&self) {
        self.background.close();
    }

    pub(super) fn status(&self) -> ScrubStatus {
        match self.period_s {
            0 => ScrubStatus::default(),
            period_s => self.store.scrubber().scrub_status(now_s(), period_s),
        }
    }

    fn interval(&self) -> Duration {
        CHECK_INTERVAL * (1 + self.store.recent_status().sstables / FILES_PER_INTERVAL) as u32
    }

    fn run(&self) {
        step_back(Behind::Long);
        let mut pause = Duration::ZERO;
        let mut lengths_due = clock::after(CHECK_INTERVAL);
        while self.background.wait(pause, WakeOn::Nothing) {
            if clock::now() >= lengths_due {
                if let Err(error) = self.store.scrubber().check_file_lengths() {
                    tracing::warn!(%error, "cannot check the length of an SSTable; will retry");
                }
                lengths_due = clock::after(self.interval());
            }

            pause = match self.store.scrubber().scrub_next(now_s(), self.period_s, self) {
                Ok(true) => Duration::ZERO,
                Ok(false) | Err(Error::Stopped) => self.interval(),
                Err(error) => {
                    tracing::error!(%error, "cannot scrub an SSTable; will retry");
                    AFTER_FAILURE
                }
            };
        }
    }
}

impl Pace for Scrubber {
    /// Waits for as long as `bytes` take at the configured rate, however long the read itself took.
    fn spend(&self, bytes: u64) -> Proceed {
        let micros = u128::from(bytes) * 1_000_000 / u128::from(self.bytes_per_s.load(Ordering::Relaxed).max(1));
        let pause = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        if self.background.wait(pause, WakeOn::Nothing) { Proceed::On } else { Proceed::Stop }
    }
}

/// The current time, in seconds since 1970.
fn now_s() -> i64 {
    clock::wall_us().div_euclid(1_000_000)
}
