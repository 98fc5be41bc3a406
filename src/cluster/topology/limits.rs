//! The settings of the planner and the driver.

/// The settings of the planner and the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of vnodes that one node learns at a time.
    pub learning_max: usize,
    /// How long a new holder may be unreachable before its vnodes return to Pending, in milliseconds.
    pub abort_after_ms: u64,
    /// How long most voters must not have heard a node before a spare replaces it, in milliseconds; 0 for never.
    pub replace_after_ms: u64,
    /// No plan may fill a disk beyond this percentage.
    pub disk_percent_max: u64,
    /// For estimates: the bytes that one node receives in a second.
    pub stream_bytes_per_s: u64,
    /// For estimates: how far the reconciled watermark trails the clock, in seconds.
    pub barrier_s: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            learning_max: 64,
            abort_after_ms: 300_000,
            replace_after_ms: 1_800_000,
            disk_percent_max: 80,
            stream_bytes_per_s: 64 << 20,
            barrier_s: 60,
        }
    }
}
