//! Reads Thrift's compact protocol, in which Parquet stores its footer and page headers. Nothing is allocated.

use std::io::{self, Read};

use super::file::damaged;

// The types of fields. A boolean field has its value in its type.
pub const TRUE: u8 = 1;
pub const FALSE: u8 = 2;
pub const BYTE: u8 = 3;
const I16: u8 = 4;
pub const I32: u8 = 5;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
pub const BINARY: u8 = 8;
pub const LIST: u8 = 9;
pub const STRUCT: u8 = 12;

/// The deepest nesting within a field that is skipped.
const DEPTH_MAX: usize = 16;

/// A cursor over encoded bytes.
pub struct Thrift<R>(pub R);

/// The error for bytes that are not valid metadata.
pub fn malformed() -> io::Error {
    damaged("invalid metadata")
}

impl<R: Read> Thrift<R> {
    fn byte(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        match self.0.read_exact(&mut byte) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(malformed()),
            read => read.map(|()| byte[0]),
        }
    }

    /// An unsigned integer of variable length.
    pub fn varint(&mut self) -> io::Result<u64> {
        let mut value = 0_u128;
        for shift in (0..70).step_by(7) {
            let byte = self.byte()?;
            value |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u64::try_from(value).map_err(|_| malformed());
            }
        }
        Err(malformed())
    }

    /// A signed integer of variable length.
    pub fn zigzag(&mut self) -> io::Result<i64> {
        self.varint().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// The value of a 32-bit field that must not be negative.
    pub fn count(&mut self) -> io::Result<u32> {
        i32::try_from(self.zigzag()?).ok().and_then(|value| u32::try_from(value).ok()).ok_or_else(malformed)
    }

    /// The ID and type of the field after the one with the ID `last`; `None` at the end of the struct.
    pub fn field(&mut self, last: i16) -> io::Result<Option<(i16, u8)>> {
        let byte = self.byte()?;
        let id = match (byte >> 4, byte & 0x0f) {
            (_, 0) => return Ok(None),
            (0, _) => i16::try_from(self.zigzag()?).ok(),
            (delta, _) => last.checked_add(i16::from(delta)),
        };
        Ok(Some((id.ok_or_else(malformed)?, byte & 0x0f)))
    }

    /// Reads a struct. `value` gets the ID and type of each field, and must read or skip its value.
    pub fn fields(&mut self, mut value: impl FnMut(&mut Self, i16, u8) -> io::Result<()>) -> io::Result<()> {
        let mut last = 0;
        while let Some((id, kind)) = self.field(last)? {
            value(self, id, kind)?;
            last = id;
        }
        Ok(())
    }

    /// The length of a list, and the type of its elements.
    pub fn list(&mut self) -> io::Result<(u64, u8)> {
        let byte = self.byte()?;
        Ok((if byte >> 4 == 15 { self.varint()? } else { u64::from(byte >> 4) }, byte & 0x0f))
    }

    /// Skips a string, and returns its length.
    pub fn skip_binary(&mut self) -> io::Result<u64> {
        let length = self.varint()?;
        let skipped = io::copy(&mut self.0.by_ref().take(length), &mut io::sink())?;
        if skipped == length { Ok(length) } else { Err(malformed()) }
    }

    /// Skips the value of a field.
    pub fn skip(&mut self, kind: u8) -> io::Result<()> {
        self.skip_nested(kind, 0)
    }

    fn skip_nested(&mut self, kind: u8, depth: usize) -> io::Result<()> {
        match kind {
            TRUE | FALSE => Ok(()),
            BYTE => self.byte().map(drop),
            I16 | I32 | I64 => self.varint().map(drop),
            DOUBLE => (0..8).try_for_each(|_| self.byte().map(drop)),
            BINARY => self.skip_binary().map(drop),
            LIST if depth < DEPTH_MAX => {
                let (length, element) = self.list()?;
                let element = if matches!(element, TRUE | FALSE) { BYTE } else { element };
                (0..length).try_for_each(|_| self.skip_nested(element, depth + 1))
            }
            STRUCT if depth < DEPTH_MAX => self.fields(|thrift, _, kind| thrift.skip_nested(kind, depth + 1)),
            _ => Err(malformed()),
        }
    }
}
