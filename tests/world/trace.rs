//! The trace of a history: one line per event on standard output, which the runner keeps in a file.

use std::fmt::Arguments;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Adds a line to the trace, formatted as by `println!`. It must contain no process ID and no path.
macro_rules! trace {
    ($($argument:tt)*) => { $crate::trace::line(format_args!($($argument)*)) };
}
pub(crate) use trace;

/// The time since the history began.
pub fn elapsed() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Converts a time of the trace into microseconds since 1970.
pub fn unix_us(time: Duration) -> i64 {
    (UNIX_EPOCH.elapsed().unwrap() - (elapsed() - time)).as_micros() as i64
}

/// The inverse of [`unix_us`].
pub fn time_of_trace(time_us: i64) -> Duration {
    Duration::from_micros((time_us - unix_us(Duration::ZERO)).max(0) as u64)
}

pub fn line(text: Arguments) {
    println!("{:9.3} {text}", elapsed().as_secs_f64());
}
