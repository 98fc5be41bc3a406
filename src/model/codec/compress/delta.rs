//! Deltas: bytes that are compressed with their previous version as the dictionary. They need cluster level 7.
//!
//! ```text
//! delta   length varint | data bytes        the bytes themselves if as long as that, else their zstd frame
//! ```

use bytes::Bytes;

use super::Dictionary;
use super::zstd_frame::{self, FrameWriter};
use crate::Result;
use crate::codec::varint::{Reader, put_bytes, put_varint};

/// Appends `bytes` as a delta from `previous`, or compressed by themselves if there is none.
pub fn put_delta(out: &mut Vec<u8>, previous: Option<&Bytes>, bytes: &[u8]) {
    let writer = previous.map_or(Some(FrameWriter::default()), |previous| FrameWriter::with_dictionary(previous));
    let frame = writer.and_then(|mut writer| writer.compress(bytes)).filter(|frame| frame.len() < bytes.len());
    put_varint(out, bytes.len() as u64);
    put_bytes(out, frame.as_deref().unwrap_or(bytes));
}

/// Reads what [`put_delta`] wrote with the same `previous`. Fails if the result would exceed `max_bytes`.
pub fn read_delta(reader: &mut Reader, previous: Option<&Bytes>, max_bytes: usize) -> Result<Bytes> {
    let length = reader.varint()?;
    if length > max_bytes as u64 {
        return Err(reader.corrupt(format!("length {length} exceeds the limit of {max_bytes} bytes")).into());
    }

    let data = reader.bytes()?;
    if data.len() as u64 == length {
        return Ok(data);
    }

    let dictionary = previous.cloned().map(Dictionary::prepare).transpose()?;
    let mut bytes = vec![0; length as usize];
    if zstd_frame::decompress(&data, dictionary.as_ref(), &mut bytes)? != bytes.len() {
        return Err(reader.corrupt(format!("a delta has fewer than its {length} bytes")).into());
    }
    Ok(bytes.into())
}
