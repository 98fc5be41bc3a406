//! Positions in the commit log, and their encoding: `segment varint | offset varint`.

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_varint};

/// A position in the commit log. Earlier appends have lower positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The segment number. Numbers are consecutive, and 0 precedes every segment.
    pub segment: u64,
    /// The offset in bytes from the start of the segment.
    pub offset: u64,
}

impl Position {
    /// Appends the encoded position to `out`.
    pub fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.segment);
        put_varint(out, self.offset);
    }

    /// Decodes the output of [`Position::put`].
    pub fn read(reader: &mut Reader) -> Result<Position> {
        Ok(Position { segment: reader.varint()?, offset: reader.varint()? })
    }

    /// The position `bytes` further in the same segment.
    pub(super) fn plus(self, bytes: usize) -> Position {
        Position { offset: self.offset + bytes as u64, ..self }
    }

    /// The checksum salt of a frame that starts here. If two salts differ in only one half, the same bytes never have
    /// the same checksum under both, because CRC-32 detects every burst of up to 32 bits. A stale frame in a recycled
    /// file is therefore detected with certainty, not just with high probability.
    pub(super) fn salt(self) -> u64 {
        (self.segment << 32) ^ self.offset
    }
}
