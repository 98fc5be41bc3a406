//! The entry by which a node confirms new change streams and raised retentions. `repair::readiness` decides when.
//!
//! ```text
//!  change streams confirmed   node varint | generation varint | index varint | at zigzag
//! ```

use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, Stamp};

use super::{ChangeStreams, UNCONFIRMED};
use crate::metadata::{Applied, Entry, Epoch};

/// The kind of [`Entry::ChangeStreamsConfirmed`].
pub(in crate::metadata) const KIND: u8 = 210;

impl ChangeStreams {
    /// Applies the entry.
    pub(in crate::metadata) fn confirm(self: &mut Arc<Self>, node: NodeId, epoch: Epoch, at: Stamp) -> Applied {
        let mut applied = Applied::AlreadySo;
        let streams = Arc::make_mut(self).streams.values_mut();

        for stream in streams.filter(|stream| stream.awaits(node, epoch)) {
            let Some(round) = &mut stream.round else { continue };
            round.awaited.remove(&node);
            round.at = round.at.max(at);
            applied = Applied::Changed;
            if !round.awaited.is_empty() {
                continue;
            }

            let until = Stamp(round.at.0.min(UNCONFIRMED.0 - 1));
            for former in stream.former.iter_mut().filter(|former| former.until == UNCONFIRMED) {
                former.until = until;
            }
            stream.is_pending = false;
            stream.round = None;
        }
        applied
    }
}

/// Appends the kind and the body of the entry.
pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, node: NodeId, epoch: Epoch, at: Stamp) {
    out.push(KIND);
    node.put(out);
    epoch.put(out);
    at.put(out);
}

/// Reads the body of the entry.
pub(in crate::metadata) fn read_entry(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::ChangeStreamsConfirmed { node: Wire::read(reader)?, epoch: Wire::read(reader)?, at: Wire::read(reader)? })
}
