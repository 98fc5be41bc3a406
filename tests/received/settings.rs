//! What a history is like: drawn from its seed, so that some have none of one kind of trouble and much of another.

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use trefoil_storage::received::exchange::PURGE_AFTER_US;

/// All lengths of time in microseconds.
#[derive(Debug, Clone)]
pub struct Settings {
    pub replicas: u32,
    pub keys: u8,
    /// Acknowledge after the write, sync at most ten seconds later.
    pub periodic: bool,
    /// How much older than its stamp a write's timestamp may be.
    pub lateness_us: i64,
    pub purge_after_us: u64,
    /// How long there is trouble.
    pub trouble_us: i64,
    pub between_writes_us: i64,
    pub between_faults_us: i64,
    /// Of a thousand messages.
    pub lost: u32,
    pub late: u32,
    /// Of a thousand resends, how many are the last.
    pub forgotten: u32,
    /// Whether disks lose something.
    pub losses: bool,
    /// How old the disk is that the first node gets back; none: that does not happen but by `losses`.
    pub set_back_us: Option<i64>,
}

impl Settings {
    pub fn of(seed: u64) -> (Settings, SmallRng) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let pick = |rng: &mut SmallRng, of: &[i64]| of[rng.random_range(0..of.len())];
        let settings = Settings {
            replicas: pick(&mut rng, &[3, 3, 3, 4, 5]) as u32,
            keys: pick(&mut rng, &[1, 2, 4]) as u8,
            periodic: rng.random(),
            lateness_us: pick(&mut rng, &[0, 1_000_000, 10_000_000]),
            purge_after_us: pick(&mut rng, &[1_000_000, 10_000_000, 30_000_000]) as u64,
            trouble_us: pick(&mut rng, &[150_000_000, 300_000_000, 600_000_000]),
            between_writes_us: pick(&mut rng, &[500_000, 2_000_000, 8_000_000]),
            between_faults_us: pick(&mut rng, &[5_000_000, 20_000_000, 60_000_000]),
            lost: pick(&mut rng, &[0, 20, 100, 400]) as u32,
            late: pick(&mut rng, &[0, 5, 30]) as u32,
            forgotten: pick(&mut rng, &[0, 100, 1_000]) as u32,
            losses: rng.random(),
            set_back_us: None,
        };
        (settings, rng)
    }

    /// A disk that is an hour old, under the bounds that nodes have when nobody says otherwise: all that was deleted in the first half
    /// of the hour is purged by then.
    pub fn an_hour_back(seed: u64) -> (Settings, SmallRng) {
        const MINUTE_US: i64 = 60_000_000;
        let (drawn, rng) = Settings::of(seed);
        let settings = Settings {
            replicas: 3,
            // Each is written once in half an hour or so, or no deletion would live long enough to be purged.
            keys: 200,
            purge_after_us: PURGE_AFTER_US,
            trouble_us: 90 * MINUTE_US,
            between_writes_us: MINUTE_US / 6,
            between_faults_us: 10 * MINUTE_US,
            losses: false,
            set_back_us: Some(60 * MINUTE_US),
            ..drawn
        };
        (settings, rng)
    }

    pub fn forgets(&self, rng: &mut SmallRng) -> bool {
        rng.random_range(0..1_000) < self.forgotten
    }

    /// How long a message takes; none if it is lost.
    pub fn transit_us(&self, rng: &mut SmallRng) -> Option<i64> {
        let fate = rng.random_range(0..1_000);
        if fate < self.lost {
            None
        } else if fate < self.lost + self.late {
            Some(rng.random_range(1_000_000..400_000_000))
        } else {
            Some(rng.random_range(500..50_000))
        }
    }
}
