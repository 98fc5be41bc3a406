//! The CPU time of this process.

use std::time::Duration;

/// User and system time of this process so far.
#[cfg(any(target_os = "linux", target_os = "macos"))]
pub fn cpu_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Zero: not measured on this platform.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub fn cpu_time() -> Duration {
    Duration::ZERO
}
