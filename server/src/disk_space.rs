//! The size and free space of a file system, as far as this process can use it.

use std::path::Path;

use rustix::fs::StatVfs;

/// Reserved blocks count as neither used nor free, so the percentage in use is the one that `df` shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    pub(crate) total_bytes: u64,
    pub(crate) free_bytes: u64,
}

impl DiskSpace {
    /// Measures the file system that holds `directory`.
    pub(crate) fn of(directory: &Path) -> Option<DiskSpace> {
        rustix::fs::statvfs(directory).ok().map(|blocks| DiskSpace::from_blocks(&blocks))
    }

    fn from_blocks(blocks: &StatVfs) -> DiskSpace {
        let bytes = |count: u64| count.saturating_mul(blocks.f_frsize);
        let used = blocks.f_blocks.saturating_sub(blocks.f_bfree);
        DiskSpace { total_bytes: bytes(used.saturating_add(blocks.f_bavail)), free_bytes: bytes(blocks.f_bavail) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_are_not_in_use() {
        let mut blocks = rustix::fs::statvfs(".").unwrap();
        (blocks.f_frsize, blocks.f_blocks, blocks.f_bfree, blocks.f_bavail) = (10, 100, 80, 20);
        assert_eq!(DiskSpace::from_blocks(&blocks), DiskSpace { total_bytes: 400, free_bytes: 200 });
    }
}
