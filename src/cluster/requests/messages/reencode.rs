//! The decoders of conditional writes, logged batches and searches, for fuzzing.

use bytes::Bytes;

use super::wire::{Answer, Message};
use crate::requests::read::search::reencode_found;
use crate::requests::{batch, serial};

/// Decodes `bytes` as a message, each answer, a proposal and a batch entry, and encodes again whichever succeed.
pub fn reencode(bytes: &Bytes) -> Vec<Bytes> {
    let results = [
        Message::decode(bytes.clone()).map(|message| message.encode()),
        Answer::decode(bytes.clone()).map(|answer| answer.encode()),
        reencode_found(bytes.clone()),
        serial::reencode_proposal(bytes.clone()),
        batch::reencode_entry(bytes.clone()),
    ];
    results.into_iter().flatten().collect()
}
