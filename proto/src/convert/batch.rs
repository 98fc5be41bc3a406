//! Compresses the messages of links between regions.

use prost::Message;
use trefoil_model::codec::compress::{put_block, read_block};

use crate::MESSAGE_BYTES_MAX;
use crate::v1::PeerMessage;

/// Shorter messages are not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 96;

/// Returns the shorter of `message` and its compressed form.
pub fn compress(message: PeerMessage) -> PeerMessage {
    let plain_bytes = message.encoded_len();
    if plain_bytes < COMPRESSED_BYTES_MIN {
        return message;
    }

    let mut block = Vec::new();
    put_block(&mut block, &message.encode_to_vec());
    let compressed = PeerMessage { compressed: block.into(), ..PeerMessage::default() };
    if compressed.encoded_len() < plain_bytes { compressed } else { message }
}

/// Undoes [`compress`]. Content longer than [`MESSAGE_BYTES_MAX`] is refused before memory is allocated for it.
pub fn decompress(message: PeerMessage) -> Result<PeerMessage, String> {
    if message.compressed.is_empty() {
        return Ok(message);
    }
    let malformed = |reason: &dyn std::fmt::Display| format!("a compressed message is malformed: {reason}");
    let content = read_block(message.compressed, None, MESSAGE_BYTES_MAX).map_err(|error| malformed(&error))?;
    let content = PeerMessage::decode(content).map_err(|error| malformed(&error))?;
    if content.compressed.is_empty() { Ok(content) } else { Err(malformed(&"it is compressed twice")) }
}
