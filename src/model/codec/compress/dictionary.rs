//! zstd dictionaries. A build without the feature `zstd` trains none, and refuses to load them.

use bytes::Bytes;

use crate::{Corrupt, Result};

/// The size of a trained dictionary, in bytes. Larger ones save little more.
const TRAINED_BYTES: usize = 16 << 10;

/// The largest dictionary that readers accept, in bytes.
const BYTES_MAX: usize = 32 << 10;

/// The dictionary that the small blocks of one SSTable share, prepared for decompression.
pub struct Dictionary {
    bytes: Bytes,
    #[cfg(feature = "zstd")]
    pub(super) tables: zstd::zstd_safe::DDict<'static>,
}

impl Dictionary {
    /// Checks and prepares a stored dictionary.
    pub fn load(bytes: &[u8]) -> Result<Dictionary> {
        if !(1..=BYTES_MAX).contains(&bytes.len()) {
            let reason = format!("length {} is not between 1 and {BYTES_MAX} bytes", bytes.len());
            return Err(Corrupt::new("zstd dictionary", reason).into());
        }
        Dictionary::prepare(Bytes::copy_from_slice(bytes))
    }

    /// The stored form.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

#[cfg(feature = "zstd")]
impl Dictionary {
    pub(super) fn prepare(bytes: Bytes) -> Result<Dictionary> {
        let tables = zstd::zstd_safe::DDict::try_create(&bytes);
        let tables = tables.ok_or_else(|| Corrupt::new("zstd dictionary", "its entropy tables are invalid"))?;
        Ok(Dictionary { bytes, tables })
    }

    /// The memory that it takes, in bytes.
    pub fn weight_bytes(&self) -> u64 {
        (self.bytes.len() + self.tables.sizeof()) as u64
    }
}

#[cfg(not(feature = "zstd"))]
impl Dictionary {
    pub(super) fn prepare(_: Bytes) -> Result<Dictionary> {
        Err(super::zstd_frame::unsupported())
    }

    pub(crate) fn weight_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }
}

/// The stored form of a dictionary for blocks like those in `sample`, which have these `lengths`. A sample that is
/// small enough is its own dictionary. `None` if zstd finds nothing to learn from it.
pub(super) fn train(sample: &[u8], lengths: &[usize]) -> Option<Bytes> {
    if sample.len() <= TRAINED_BYTES {
        return Some(Bytes::copy_from_slice(sample));
    }
    super::zstd_frame::train(sample, lengths, TRAINED_BYTES).map(Bytes::from)
}
