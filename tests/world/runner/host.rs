//! Uses the host's memory and CPUs so that simulations run fast.

use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use tempfile::TempDir;

const MEMORY_DIRECTORY: &str = "/dev/shm";
const MEMORY_FREE_BYTES_MIN: u64 = 4 << 30;

pub fn directory_on_disk() -> TempDir {
    TempDir::with_prefix_in("world-", env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Falls back to the disk if there is little room.
pub fn directory_in_memory() -> TempDir {
    let has_room =
        rustix::fs::statvfs(MEMORY_DIRECTORY).is_ok_and(|it| it.f_bavail * it.f_frsize > MEMORY_FREE_BYTES_MIN);
    if has_room { TempDir::with_prefix_in("world-", MEMORY_DIRECTORY).unwrap() } else { directory_on_disk() }
}

/// The allowed CPUs, in a cycle that starts with the current one.
pub fn cpus() -> impl Iterator<Item = usize> {
    let allowed = sched_getaffinity(None).unwrap();
    (0..CpuSet::MAX_CPU).cycle().skip(sched_getcpu()).filter(move |cpu| allowed.is_set(*cpu))
}

/// Keeps this thread and its future children on one CPU. A simulation runs one thread at a time, and passes the turn
/// twice as fast there.
pub fn pin_to(cpu: usize) {
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set).unwrap();
}
