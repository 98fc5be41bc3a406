//! The ID of a trace in a response.

use bytes::BytesMut;
use uuid::Uuid;

use super::envelope::{HEADER_BYTES, flag};

/// Adds the ID of a trace to the last envelope in `out`, which begins at `start`. The ID precedes any warnings.
pub fn add_trace_id(out: &mut BytesMut, start: usize, id: Uuid) {
    out.extend_from_slice(id.as_bytes());
    let (header, body) = out[start..].split_at_mut(HEADER_BYTES);
    body.rotate_right(id.as_bytes().len());
    header[1] |= flag::TRACING;
    header[HEADER_BYTES - 4..].copy_from_slice(&(body.len() as u32).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::native::{ProtocolVersion, Response};

    #[test]
    fn the_id_comes_between_the_header_and_the_warnings() {
        let mut out = BytesMut::from(&b"earlier"[..]);
        Response::Void.encode(ProtocolVersion::V4, 3, &["w".to_owned()], &mut out);
        add_trace_id(&mut out, 7, Uuid::from_bytes([9; 16]));
        let expected: [&[u8]; 4] =
            [b"earlier", &[0x84, 0x0A, 0, 3, 8, 0, 0, 0, 25], &[9; 16], &[0, 1, 0, 1, b'w', 0, 0, 0, 1]];
        assert_eq!(out.to_vec(), expected.concat());
    }
}
