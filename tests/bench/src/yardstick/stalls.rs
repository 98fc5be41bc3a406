//! What an operation that takes no time waits for on this machine: the kernel's own threads, other programs, a host that lets it stand still.
//!
//! A thread for each processor looks at the clock and does nothing else, so the machine is as busy as under a cluster. Operations are due at a
//! fixed rate, and each is done at the next look (the idea of jHiccup, by Gil Tene).

use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::Result;

/// From one operation to the next.
const STEP: Duration = Duration::from_micros(100);

/// What operations on all processors have waited within a window, in microseconds.
pub fn waits_us(window: Duration) -> Result<Histogram<u64>> {
    let watch = move || {
        let started = Instant::now();
        waits_by(|| started.elapsed(), window)
    };
    let threads: Vec<_> = (0..thread::available_parallelism()?.get()).map(|_| thread::spawn(watch)).collect();
    let mut all = Histogram::new(2)?;
    for thread in threads {
        all.add(thread.join().map_err(|_| "a thread that looks at the clock panicked")??)?;
    }
    Ok(all)
}

fn waits_by(mut clock: impl FnMut() -> Duration, window: Duration) -> Result<Histogram<u64>> {
    let (mut waits_us, mut now, mut due) = (Histogram::new(2)?, Duration::ZERO, Duration::ZERO);
    while due < window {
        while now < due {
            now = clock();
        }
        waits_us.record((now - due).as_micros() as u64)?;
        due += STEP;
    }
    Ok(waits_us)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// Thirty milliseconds of a second: a hundredth of all operations waits for twenty or more.
    #[test]
    fn a_stall_counts_for_every_operation_that_falls_into_it() {
        let mut looks = (0..5_000).chain(5_300..).map(|steps| STEP * steps);
        let waits_us = waits_by(|| looks.next().unwrap(), Duration::from_secs(1)).unwrap();
        assert_eq!((waits_us.len(), waits_us.value_at_quantile(0.5)), (10_000, 0));
        assert_eq!(waits_us.value_at_quantile(0.99) / 1_000, 20);
    }
}
