//! An SSTable's header, footer and checksums.
//!
//! ```text
//! header   magic "TRFLSST1" | version u32 | file uuid 16 bytes | crc32 u32 over all before it
//! footer   section * 4 | file uuid 16 bytes | version u32 | crc32 u32 over all before it | magic "TRFLSST1"
//! section  offset u64 | length u64 | crc32 u32 over the file's uuid and the section's bytes
//! ```
//!
//! The sections are the root and the summary (`leaf.rs`), the statistics and the vnode directory. Up to version 3 the
//! first two are the index and the bloom filter instead (`legacy/`).
//!
//! Blocks, leaves and sections fill the space between the header and the footer without gaps, so every byte is covered
//! by a checksum. Each checksum starts with the file's UUID, so data from another file never validates.

use std::path::Path;

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

/// The newest version.
pub(super) const VERSION: u32 = DICTIONARY_VERSION;

/// The version of files with zstd blocks. It may have a dictionary for them.
pub(super) const DICTIONARY_VERSION: u32 = 6;

/// The first version that may have zstd blocks. It is only read.
pub(super) const ZSTD_VERSION: u32 = 5;

/// The version of files without zstd blocks, and the first whose index and filter are paged.
pub(super) const PAGED_VERSION: u32 = 4;

/// The first version. Its filters have keys only for partitions.
pub(super) const OLDEST_VERSION: u32 = 1;

const MAGIC: [u8; 8] = *b"TRFLSST1";

pub(super) const HEADER_BYTES: usize = 8 + 4 + 16 + 4;
pub(super) const SECTIONS: usize = 4;
pub(super) const FOOTER_BYTES: usize = SECTIONS * 20 + 16 + 4 + 4 + 8;

/// The size of the checksum that follows a block's body, in bytes.
pub(super) const BLOCK_CRC_BYTES: usize = 4;

/// The location and checksum of one of the sections that follow the blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) crc: u32,
}

/// The header's bytes.
pub(super) fn header(id: Uuid, version: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(id.as_bytes());

    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Checks a header, and returns the file's ID and format version.
pub(super) fn read_header(bytes: Bytes, path: &Path) -> Result<(Uuid, u32)> {
    let covered = bytes.slice(..bytes.len().saturating_sub(4));
    let mut reader = Reader::new("SSTable header", bytes);
    check_magic(&mut reader)?;
    let version = read_version(&mut reader, path)?;
    let id = uuid(&mut reader)?;
    check_crc(&mut reader, &covered)?;
    Ok((id, version))
}

/// The footer's bytes.
pub(super) fn footer(id: Uuid, version: u32, sections: &[Section; SECTIONS]) -> Vec<u8> {
    let mut out = Vec::with_capacity(FOOTER_BYTES);
    for section in sections {
        out.extend_from_slice(&section.offset.to_le_bytes());
        out.extend_from_slice(&section.len.to_le_bytes());
        out.extend_from_slice(&section.crc.to_le_bytes());
    }

    out.extend_from_slice(id.as_bytes());
    out.extend_from_slice(&version.to_le_bytes());

    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&MAGIC);
    out
}

/// Checks the footer of a file of `file_len` bytes against the ID and version from its header, and checks that the
/// sections are contiguous up to the footer.
pub(super) fn read_footer(bytes: Bytes, id: Uuid, header: u32, file_len: u64) -> Result<[Section; SECTIONS]> {
    let covered = bytes.slice(..bytes.len().saturating_sub(4 + MAGIC.len()));
    let mut reader = Reader::new("SSTable footer", bytes);
    let mut sections = [Section { offset: 0, len: 0, crc: 0 }; SECTIONS];
    for section in &mut sections {
        *section = Section { offset: reader.u64()?, len: reader.u64()?, crc: reader.u32()? };
    }
    let found = uuid(&mut reader)?;
    let version = reader.u32()?;
    check_crc(&mut reader, &covered)?;
    check_magic(&mut reader)?;

    if version != header {
        return Err(
            Corrupt::new("SSTable footer", format!("format version {version} differs from the header's")).into()
        );
    }
    if found != id {
        return Err(Corrupt::new(
            "SSTable footer",
            format!("the footer belongs to file {found}, but the header to {id}"),
        )
        .into());
    }

    check_layout(&sections, file_len)?;
    Ok(sections)
}

/// Whether this is a footer of a version that this build reads.
pub(super) fn is_readable_footer(bytes: Bytes) -> bool {
    let covered = bytes.slice(..bytes.len().saturating_sub(4 + MAGIC.len()));
    let mut rest = Reader::new("SSTable footer", bytes.slice(covered.len()..));
    (OLDEST_VERSION..=VERSION).any(|version| covered.ends_with(&version.to_le_bytes()))
        && check_crc(&mut rest, &covered).is_ok()
        && check_magic(&mut rest).is_ok()
}

fn check_layout(sections: &[Section; SECTIONS], file_len: u64) -> Result<()> {
    let gap = || Corrupt::new("SSTable footer", "sections are not contiguous up to the footer");
    let mut end = sections[0].offset;
    if end < HEADER_BYTES as u64 {
        return Err(gap().into());
    }

    for section in sections {
        if section.offset != end {
            return Err(gap().into());
        }
        end = end.checked_add(section.len).ok_or_else(gap)?;
    }

    if end.checked_add(FOOTER_BYTES as u64) != Some(file_len) {
        return Err(gap().into());
    }
    Ok(())
}

/// The checksum of a section of file `id`.
pub(super) fn section_crc(id: Uuid, bytes: &[u8]) -> u32 {
    let mut hasher = section_hasher(id);
    hasher.update(bytes);
    hasher.finalize()
}

/// A hasher that computes [`section_crc`] incrementally.
pub(super) fn section_hasher(id: Uuid) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(id.as_bytes());
    hasher
}

/// The checksum of the body of a block or leaf at `offset` of file `id`. It is invalid for any other file or offset.
pub(super) fn block_crc(id: Uuid, offset: u64, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(id.as_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Reads a UUID of sixteen bytes.
pub(super) fn uuid(reader: &mut Reader) -> Result<Uuid> {
    Ok(Uuid::from_bytes(reader.array()?))
}

fn check_magic(reader: &mut Reader) -> Result<()> {
    let magic: [u8; 8] = reader.array()?;
    if magic != MAGIC {
        return Err(reader.corrupt(format!("bad magic number {:?}", magic.escape_ascii().to_string())).into());
    }
    Ok(())
}

fn read_version(reader: &mut Reader, path: &Path) -> Result<u32> {
    let found = reader.u32()?;
    if !(OLDEST_VERSION..=VERSION).contains(&found) {
        let file = path.to_owned();
        return Err(Error::Version { what: "SSTable", file, found, oldest: OLDEST_VERSION, newest: VERSION });
    }
    Ok(found)
}

fn check_crc(reader: &mut Reader, covered: &[u8]) -> Result<()> {
    let found = reader.u32()?;
    let computed = crc32fast::hash(covered);
    if found != computed {
        return Err(reader.corrupt(format!("checksum mismatch: stored {found:08x}, computed {computed:08x}")).into());
    }
    Ok(())
}
