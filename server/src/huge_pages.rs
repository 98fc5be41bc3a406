//! Huge pages of memory: only where they are asked for.
//!
//! The allocator asks the kernel for pages of 2 MiB where it may. Each is zeroed at once by the thread that first touches it, on a
//! virtual machine for milliseconds. For memtables that is the thread of the log, and on all replicas at nearly the same write,
//! so that no quorum hides it (`docs/decisions/0031-no-huge-pages-unless-asked-for.md`).

use crate::config::StorageConfig;

/// Does without them, from here on, unless they are wanted.
#[cfg(target_os = "linux")]
pub fn choose(storage: &StorageConfig) {
    if !storage.huge_pages
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!(%error, "cannot disable transparent huge pages; writes may stall briefly");
    }
}

/// Does nothing: only Linux has transparent huge pages to turn off.
#[cfg(not(target_os = "linux"))]
pub fn choose(_storage: &StorageConfig) {}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use rustix::thread::transparent_huge_pages_are_disabled;

    use super::*;

    #[test]
    fn a_node_does_without_huge_pages_unless_they_are_asked_for() {
        choose(&StorageConfig { huge_pages: true, ..StorageConfig::default() });
        assert!(!transparent_huge_pages_are_disabled().unwrap());
        choose(&StorageConfig::default());
        assert!(transparent_huge_pages_are_disabled().unwrap());
    }
}
