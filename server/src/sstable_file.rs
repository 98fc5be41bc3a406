//! An SSTable on the node's disk. A lane can read it without blocking if the data is in the kernel's page cache.

mod mapping;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_storage::vfs::File;
use trefoil_storage::vfs::disk::DiskFile;

use self::mapping::Mapping;

/// How request threads read the blocks and index pages that the block cache lacks. Other threads always use `pread`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskAccessMode {
    /// With a system call that fails rather than wait for the disk.
    #[default]
    Standard,
    /// From a memory mapping. That saves the system call, but may wait for the disk, and an I/O error is SIGBUS.
    Mmap,
}

impl DiskAccessMode {
    /// The mode's name in the settings.
    pub(crate) fn name(self) -> &'static str {
        match self {
            DiskAccessMode::Standard => "standard",
            DiskAccessMode::Mmap => "mmap",
        }
    }
}

struct SstableFile {
    file: DiskFile,
    mapping: Option<Mapping>,
}

/// Opens a file that never changes again.
pub(crate) fn open(path: &Path, mode: DiskAccessMode) -> Result<Arc<dyn File>> {
    let file = DiskFile::open_read_only(path)?;
    // An update of the access time can wait for the file system's journal. Only the file's owner may turn it off.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fcntl_setfl(file.descriptor(), rustix::fs::OFlags::NOATIME);
    let mapping = if mode == DiskAccessMode::Mmap { Mapping::of(file.descriptor()) } else { None };
    Ok(Arc::new(SstableFile { file, mapping }))
}

/// A short read means that only a part is in memory, or that the file has shrunk.
#[cfg(target_os = "linux")]
fn read_without_waiting(file: &DiskFile, buffer: &mut [u8], offset: u64) -> bool {
    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    static REPORTED: std::sync::Once = std::sync::Once::new();
    let len = buffer.len();
    let read = preadv2(file.descriptor(), &mut [std::io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT);
    if read == Err(Errno::OPNOTSUPP) || read == Err(Errno::NOSYS) {
        REPORTED.call_once(|| {
            tracing::info!("the file system lacks RWF_NOWAIT, so every miss of the block cache needs a reader thread");
        });
    }
    read == Ok(len)
}

#[cfg(not(target_os = "linux"))]
fn read_without_waiting(_file: &DiskFile, _buffer: &mut [u8], _offset: u64) -> bool {
    false
}

impl File for SstableFile {
    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        match &self.mapping {
            Some(mapping) => mapping.copy(buffer, offset),
            None => read_without_waiting(&self.file, buffer, offset),
        }
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> Result<()> {
        self.file.sync()
    }

    fn len(&self) -> Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.file.map(offset, len)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_file_is_an_error_and_never_a_short_read() {
        let named = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(named.path(), b"hello world").unwrap();
        let (file, mut buffer) = (open(named.path(), DiskAccessMode::default()).unwrap(), [0; 5]);
        file.read_at(&mut buffer, 6).unwrap();
        assert_eq!(&buffer, b"world");
        assert!(file.write_at(b"j", 0).is_err());
        named.as_file().set_len(8).unwrap();
        assert!(!file.try_read_at(&mut buffer, 6));
        assert!(file.read_at(&mut buffer, 6).is_err());
    }

    #[test]
    fn only_the_setting_maps_a_file_and_only_while_it_is_open() {
        let named = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(named.path(), b"hello world").unwrap();
        let name = named.path().file_name().unwrap().to_str().unwrap();
        let is_mapped = || std::fs::read_to_string("/proc/self/maps").is_ok_and(|maps| maps.contains(name));
        let _standard = open(named.path(), DiskAccessMode::default()).unwrap();
        assert!(!is_mapped());
        let (file, mut buffer) = (open(named.path(), DiskAccessMode::Mmap).unwrap(), [0; 5]);
        assert_eq!(is_mapped(), cfg!(target_os = "linux"));
        assert!(file.try_read_at(&mut buffer, 6));
        assert_eq!(&buffer, b"world");
        assert!(!file.try_read_at(&mut buffer, 7) && !file.try_read_at(&mut buffer, u64::MAX));
        drop(file);
        assert!(!is_mapped());
    }
}
