//! Variable-length integers, and the two cursors used by all decoders: [`Cursor`] borrows its input, while [`Reader`]
//! owns it and returns slices that share its memory.

use bytes::Bytes;

use crate::{Corrupt, Result};

/// Longest encoding of a `u64`, in bytes.
pub const VARINT_MAX_BYTES: usize = 10;

/// Appends `value` as LEB128: seven bits a byte, low bits first, the high bit says that more follow.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The length of `value` as a varint, in bytes.
#[inline]
pub fn varint_len(value: usize) -> usize {
    (usize::BITS - (value | 1).leading_zeros()).div_ceil(7) as usize
}

/// Appends a signed value, zigzag-coded so that small magnitudes are short.
pub fn put_zigzag(out: &mut Vec<u8>, value: i64) {
    put_varint(out, ((value << 1) ^ (value >> 63)) as u64);
}

/// Appends `bytes`, prefixed with their length.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends the output of `body`, prefixed with its length. A body of 128 bytes or more is moved afterwards.
pub fn put_prefixed(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    put_prefixed_about(out, 0, body);
}

/// Like `put_prefixed`, for a body of about `expected_bytes`. It is moved only if its length needs a longer or a
/// shorter prefix than the expected one.
pub fn put_prefixed_about(out: &mut Vec<u8>, expected_bytes: usize, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    put_varint(out, expected_bytes as u64);
    let body_start = out.len();
    body(out);

    let len = out.len() - body_start;
    let prefix_end = start + varint_len(len);
    if prefix_end != body_start {
        out.resize(out.len().max(prefix_end + len), 0);
        out.copy_within(body_start..body_start + len, prefix_end);
        out.truncate(prefix_end + len);
    }

    for (at, byte) in out[start..prefix_end].iter_mut().enumerate() {
        *byte = (len >> (7 * at)) as u8 | 0x80;
    }
    out[prefix_end - 1] &= 0x7f;
}

/// The value and length of the varint of several bytes at the start of `bytes`. The length is 0 if it is invalid.
#[inline(never)]
fn long_varint(bytes: &[u8]) -> (u64, usize) {
    let mut value = 0;
    for at in 0..VARINT_MAX_BYTES {
        let Some(&byte) = bytes.get(at) else { break };
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            let is_valid = byte != 0 && (at < VARINT_MAX_BYTES - 1 || byte == 1);
            return (value, if is_valid { at + 1 } else { 0 });
        }
    }
    (0, 0)
}

/// A decoder over borrowed bytes. Malformed input yields [`Corrupt`].
#[derive(Debug, Clone)]
pub struct Cursor<'a> {
    what: &'static str,
    bytes: &'a [u8],
    whole: usize,
}

impl<'a> Cursor<'a> {
    /// Reads `bytes`, which should hold a `what` (for messages).
    pub fn new(what: &'static str, bytes: &'a [u8]) -> Cursor<'a> {
        Cursor { what, bytes, whole: bytes.len() }
    }

    /// Bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// The unread bytes, without consuming them.
    #[inline]
    pub(super) fn ahead(&self) -> &'a [u8] {
        self.bytes
    }

    /// The offset of the next byte.
    pub fn offset(&self) -> usize {
        self.whole - self.bytes.len()
    }

    /// Describes a corruption at the current offset.
    #[cold]
    pub fn corrupt(&self, reason: impl Into<String>) -> Corrupt {
        Corrupt { offset: Some(self.offset() as u64), ..Corrupt::new(self.what, reason) }
    }

    #[cold]
    fn too_short(&self, len: usize) -> Corrupt {
        self.corrupt(format!("truncated: needed length {len}, remaining {}", self.bytes.len()))
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some((head, rest)) = self.bytes.split_first_chunk::<N>() else {
            return Err(self.too_short(N).into());
        };
        self.bytes = rest;
        Ok(*head)
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    /// Two bytes, little-endian.
    pub fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Four bytes, little-endian.
    pub fn u32(&mut self) -> Result<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Eight bytes, little-endian.
    pub fn u64(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Eight bytes, little-endian, signed.
    #[inline]
    pub fn i64(&mut self) -> Result<i64> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// A LEB128 integer in its shortest form.
    #[inline(always)]
    pub fn varint(&mut self) -> Result<u64> {
        let (value, len) = match self.bytes.first() {
            Some(&byte) if byte < 0x80 => (u64::from(byte), 1),
            _ => long_varint(self.bytes),
        };
        if len == 0 {
            return Err(self.bad_varint().into());
        }

        self.bytes = &self.bytes[len..];
        Ok(value)
    }

    /// Like `varint`, for an integer that usually has five bytes, as every time in seconds since 1978 does.
    #[inline(always)]
    pub(super) fn varint_of_five(&mut self) -> Result<u64> {
        let [a @ 0x80..=0xff, b @ 0x80..=0xff, c @ 0x80..=0xff, d @ 0x80..=0xff, e @ 1..0x80, rest @ ..] = self.bytes
        else {
            return self.varint();
        };
        self.bytes = rest;
        Ok([e, d, c, b, a].into_iter().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
    }

    /// Moves past an invalid varint, and describes it.
    #[cold]
    fn bad_varint(&mut self) -> Corrupt {
        for _ in 0..VARINT_MAX_BYTES {
            match self.bytes.split_off_first() {
                None => return self.too_short(1),
                Some(0) => return self.corrupt("an integer is not in its shortest encoding"),
                Some(_) => {}
            }
        }
        self.corrupt("an integer does not fit in 64 bits")
    }

    /// A zigzag-coded integer.
    pub fn zigzag(&mut self) -> Result<i64> {
        let coded = self.varint()?;
        Ok((coded >> 1) as i64 ^ -((coded & 1) as i64))
    }

    /// A LEB128 integer that fits 32 bits.
    #[inline(always)]
    pub fn varint_u32(&mut self) -> Result<u32> {
        let value = self.varint()?;
        u32::try_from(value).map_err(|_| self.corrupt(format!("{value} does not fit in 32 bits")).into())
    }

    /// Reads the number of items that follow, each of which takes at least `least_bytes` (not 0). A count that cannot
    /// fit into the remaining bytes is corrupt, so it is safe to allocate for the result.
    #[inline(always)]
    pub fn count(&mut self, least_bytes: usize) -> Result<usize> {
        let count = self.varint()?;
        let most = self.remaining() / least_bytes;
        match usize::try_from(count) {
            Ok(count) if count <= most => Ok(count),
            _ => Err(self.corrupt(format!("item count is {count}, but there is room for at most {most}")).into()),
        }
    }

    /// The next `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let Some((head, rest)) = self.bytes.split_at_checked(len) else {
            return Err(self.too_short(len).into());
        };
        self.bytes = rest;
        Ok(head)
    }

    /// Reads length-prefixed bytes.
    #[inline(always)]
    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        let len = self.varint()?;
        self.take(usize::try_from(len).unwrap_or(usize::MAX))
    }

    /// Fails if any bytes are left.
    #[inline]
    pub fn end(&self) -> Result<()> {
        if !self.bytes.is_empty() {
            return Err(self.corrupt(format!("trailing bytes after the end: {}", self.bytes.len())).into());
        }
        Ok(())
    }
}

/// Like [`Cursor`], for decoders that keep parts of the input. The slices that it returns share the input's memory.
#[derive(Debug, Clone)]
pub struct Reader {
    what: &'static str,
    bytes: Bytes,
    at: usize,
}

impl Reader {
    /// Reads `bytes`, which should hold a `what` (for messages).
    pub fn new(what: &'static str, bytes: Bytes) -> Reader {
        Reader { what, bytes, at: 0 }
    }

    fn cursor(&self) -> Cursor<'_> {
        Cursor { what: self.what, bytes: &self.bytes[self.at..], whole: self.bytes.len() }
    }

    /// Reads through a cursor, and continues where that stopped. After an error the position is unchanged.
    pub(super) fn read<T>(&mut self, read: impl FnOnce(&mut Cursor<'_>) -> Result<T>) -> Result<T> {
        let mut cursor = self.cursor();
        let value = read(&mut cursor)?;
        self.at = cursor.offset();
        Ok(value)
    }

    /// Bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// The offset of the next byte.
    pub fn offset(&self) -> usize {
        self.at
    }

    /// Describes a corruption at the current offset.
    pub fn corrupt(&self, reason: impl Into<String>) -> Corrupt {
        self.cursor().corrupt(reason)
    }

    /// The next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.read(|cursor| cursor.array())
    }

    /// One byte.
    pub fn u8(&mut self) -> Result<u8> {
        self.read(|cursor| cursor.u8())
    }

    /// Two bytes, little-endian.
    pub fn u16(&mut self) -> Result<u16> {
        self.read(|cursor| cursor.u16())
    }

    /// Four bytes, little-endian.
    pub fn u32(&mut self) -> Result<u32> {
        self.read(|cursor| cursor.u32())
    }

    /// Eight bytes, little-endian.
    pub fn u64(&mut self) -> Result<u64> {
        self.read(|cursor| cursor.u64())
    }

    /// Eight bytes, little-endian, signed.
    pub fn i64(&mut self) -> Result<i64> {
        self.read(|cursor| cursor.i64())
    }

    /// A LEB128 integer in its shortest form.
    pub fn varint(&mut self) -> Result<u64> {
        self.read(|cursor| cursor.varint())
    }

    /// A zigzag-coded integer.
    pub fn zigzag(&mut self) -> Result<i64> {
        self.read(|cursor| cursor.zigzag())
    }

    /// A LEB128 integer that fits 32 bits.
    pub fn varint_u32(&mut self) -> Result<u32> {
        self.read(|cursor| cursor.varint_u32())
    }

    /// See [`Cursor::count`].
    pub fn count(&mut self, least_bytes: usize) -> Result<usize> {
        self.read(|cursor| cursor.count(least_bytes))
    }

    /// The next `len` bytes.
    pub fn take(&mut self, len: usize) -> Result<Bytes> {
        self.read(|cursor| cursor.take(len).map(drop))?;
        Ok(self.bytes.slice(self.at - len..self.at))
    }

    /// Reads length-prefixed bytes.
    pub fn bytes(&mut self) -> Result<Bytes> {
        let len = self.read(|cursor| cursor.bytes().map(<[u8]>::len))?;
        Ok(self.bytes.slice(self.at - len..self.at))
    }

    /// Reads length-prefixed UTF-8 text.
    pub fn text(&mut self) -> Result<String> {
        let bytes = self.bytes()?;
        String::from_utf8(bytes.to_vec()).map_err(|_| self.corrupt("text is not valid UTF-8").into())
    }

    /// Consumes and returns all remaining bytes.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.bytes.slice(self.at..);
        self.at = self.bytes.len();
        rest
    }

    /// Fails if any bytes are left.
    pub fn end(&self) -> Result<()> {
        self.cursor().end()
    }
}
