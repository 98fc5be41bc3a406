//! The decoder of join tokens, which anybody can send to the client port.

use trefoil_meta::metadata::JoinToken;
use trefoil_model::codec::frame::put_frame;

use super::bytes;

pub fn join_token(data: &[u8]) {
    let mut framed = Vec::new();
    put_frame(&mut framed, u64::from_le_bytes(*b"jointokn"), &[&[1][..], data].concat());
    for token in [data, &framed] {
        if let Ok(decoded) = JoinToken::decode(bytes(token)) {
            assert_eq!(decoded.encode(), token, "accepted, and not as it is written");
        }
    }
}
