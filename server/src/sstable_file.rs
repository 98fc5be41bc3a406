//! An SSTable on the node's disk, which a lane can read without waiting where the kernel has it in memory.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil::Result;
use trefoil::vfs::File;
use trefoil::vfs::disk::DiskFile;

struct SstableFile {
    file: DiskFile,
}

/// Opens a file that never changes again.
pub(crate) fn open(path: &Path) -> Result<Arc<dyn File>> {
    let file = DiskFile::open_read_only(path)?;
    // An update of the access time can wait for the file system's journal. Only the file's owner may turn it off.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fcntl_setfl(file.descriptor(), rustix::fs::OFlags::NOATIME);
    Ok(Arc::new(SstableFile { file }))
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
        read_without_waiting(&self.file, buffer, offset)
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
        let (file, mut buffer) = (open(named.path()).unwrap(), [0; 5]);
        file.read_at(&mut buffer, 6).unwrap();
        assert_eq!(&buffer, b"world");
        assert!(file.write_at(b"j", 0).is_err());
        named.as_file().set_len(8).unwrap();
        assert!(!file.try_read_at(&mut buffer, 6));
        assert!(file.read_at(&mut buffer, 6).is_err());
    }
}
