//! The encoding of the mutation IDs that a node requests from a peer.
//!
//! ```text
//! wanted   count varint | (keyspace varint | vnode varint | received set) ...      strictly ascending
//! ```

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{KeyspaceId, Result, Vnode};
use trefoil_storage::received::{ReceivedSet, ReceivedSets};

/// The minimum encoded size of one keyspace vnode, in bytes.
const SLICE_BYTES_MIN: usize = 3;

/// Encodes the wanted mutation IDs.
pub fn encode(wanted: &ReceivedSets) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, wanted.len() as u64);
    for ((keyspace, vnode), names) in wanted {
        put_varint(&mut out, u64::from(keyspace.0));
        put_varint(&mut out, u64::from(vnode.0));
        names.encode(&mut out);
    }
    out
}

/// Decodes the output of [`encode`], and rejects any other input.
pub fn decode(bytes: Bytes) -> Result<ReceivedSets> {
    let mut reader = Reader::new("requested mutation IDs", bytes);
    let mut wanted = ReceivedSets::new();
    for _ in 0..reader.count(SLICE_BYTES_MIN)? {
        let slice = (KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?));
        if wanted.last_key_value().is_some_and(|(last, _)| *last >= slice) {
            return Err(reader.corrupt("vnodes are not in ascending order").into());
        }
        wanted.insert(slice, ReceivedSet::decode(&mut reader)?);
    }
    reader.end()?;
    Ok(wanted)
}
