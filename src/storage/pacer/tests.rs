//! Runs the pacer on a model of a disk that serves the commit log and one background writer in order of arrival.

use super::*;

const DISK_BYTES_PER_US: u64 = 200;

/// The time from the end of one commit log sync to the next.
const SYNC_GAP_US: u64 = 2_000;

fn delays(mut times_us: Vec<u64>) -> Delays {
    times_us.sort_unstable();
    let at = |fraction: f64| times_us.get((times_us.len() as f64 * fraction) as usize).copied().unwrap_or(0);
    Delays::new(times_us.len() as u64, at)
}

/// A node that coordinates no requests, like one that is joining.
#[derive(Default)]
struct Node {
    pacer: Pacer,
    sync_us: u64,
    has_load: bool,
    has_job: bool,
    now_us: u64,
    disk_free_at_us: u64,
    sync_at_us: u64,
    write_at_us: u64,
}

#[derive(Debug)]
struct Outcome {
    p99_us: u64,
    bytes_per_us: u64,
}

impl Node {
    /// Returns how long the caller waits.
    fn sync(&mut self, at_us: u64, bytes: u64) -> u64 {
        self.disk_free_at_us = self.disk_free_at_us.max(at_us) + self.sync_us + bytes / DISK_BYTES_PER_US;
        self.disk_free_at_us - at_us
    }

    fn run(&mut self, seconds: u64) -> Outcome {
        self.sync_at_us = if self.has_load { self.now_us } else { u64::MAX };
        self.write_at_us = if self.has_job { self.now_us } else { u64::MAX };
        let mut syncs_us = Vec::new();
        let mut written = 0;

        for _ in 0..seconds * 1_000_000 / WINDOW_US {
            self.now_us += WINDOW_US;
            let first = syncs_us.len();
            while self.sync_at_us.min(self.write_at_us) < self.now_us {
                if self.sync_at_us <= self.write_at_us {
                    let took_us = self.sync(self.sync_at_us, 0);
                    self.sync_at_us += took_us + SYNC_GAP_US;
                    syncs_us.push(took_us);
                } else {
                    let bytes = self.pacer.burst_bytes();
                    let took_us = self.sync(self.write_at_us, bytes);
                    self.write_at_us += took_us + self.pacer.pause_us(took_us, 0.0);
                    written += bytes;
                }
            }
            self.pacer.observe(delays(syncs_us[first..].to_vec()), delays(Vec::new()));
        }
        Outcome { p99_us: delays(syncs_us).tail_us, bytes_per_us: written / (seconds * 1_000_000) }
    }
}

#[test]
fn a_job_yields_to_syncs_and_regains_its_speed_when_the_load_ends() {
    let mut node = Node { sync_us: 1_000, has_load: true, ..Node::default() };
    let before = node.run(10);

    node.has_job = true;
    let during = node.run(600);
    assert!(during.p99_us <= 3 * before.p99_us, "{during:?}");
    assert!(during.bytes_per_us >= DISK_BYTES_PER_US / 4, "{during:?}");

    node.has_load = false;
    node.run(3);
    assert_eq!((node.pacer.share(), node.pacer.burst_bytes()), (1.0, TRICKLE_BYTES));
}

#[test]
fn a_disk_that_is_or_becomes_slow_does_not_hold_a_job_at_the_floor() {
    for first_sync_us in [10_000, 500] {
        let mut node = Node { sync_us: first_sync_us, has_load: true, ..Node::default() };
        node.run(10);

        node.sync_us = 10_000;
        node.has_job = true;
        node.run(60);
        let later = node.run(60);
        assert!(later.bytes_per_us >= DISK_BYTES_PER_US / 3, "{later:?}");
    }
}

/// Returns the share after so many seconds of requests with this delay.
fn serve(pacer: &mut Pacer, seconds: u64, per_window: u64, delay_us: u64) -> f64 {
    for _ in 0..seconds * 1_000_000 / WINDOW_US {
        pacer.observe(delays(Vec::new()), Delays::new(per_window, |_| delay_us));
    }
    pacer.share()
}

#[test]
fn saturation_by_requests_becomes_the_norm_until_it_ends() {
    let mut pacer = Pacer::default();
    assert_eq!(serve(&mut pacer, 10, 500, 1_000), 1.0);
    assert_eq!(serve(&mut pacer, 1, 500, 100_000), SHARE_MIN);
    assert_eq!(serve(&mut pacer, 40, 500, 100_000), 1.0);

    assert_eq!(serve(&mut pacer, 10, 500, 1_000), 1.0);
    assert_eq!(serve(&mut pacer, 1, 500, 3_000), SHARE_MIN);
}

#[test]
fn occasional_requests_slow_nothing() {
    let mut pacer = Pacer::default();
    serve(&mut pacer, 10, 5, 1_000);
    assert_eq!(serve(&mut pacer, 1, 5, 100_000), 1.0);
}

#[test]
fn pauses_begin_after_the_allowance_add_up_and_respect_the_floors() {
    let mut pacer = Pacer { share: SHARE_MIN, ..Pacer::default() };
    assert_eq!(pacer.pause_us(ALLOWANCE_MAX_US, 0.0), 0);
    assert_eq!([100; 3].map(|worked_us| pacer.pause_us(worked_us, 0.0)), [0, 0, 2_100]);
    assert_eq!([0.0, 0.5, 1.0].map(|share_min| pacer.pause_us(10_000, share_min)), [70_000, 10_000, 0]);
    assert_eq!(pacer.pause_us(u64::MAX, 0.0), PAUSE_MAX_US);
}
