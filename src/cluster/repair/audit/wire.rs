//! The encodings that only audit messages need. `docs/formats.md` describes the messages.

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::{LIST_ITEMS_MAX, Wire, too_long};
use trefoil_model::{Result, Vnode, wire_as};

/// A value that is sent as a whole message, or as a part of an answer.
pub(super) trait Body: Wire {
    fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    fn decode(bytes: Bytes) -> Result<Self> {
        Self::from_wire("audit message", bytes)
    }
}

impl<T: Wire> Body for T {}

/// A hash, or a sum of hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Hash(pub(super) u64);

wire_as!(Hash, |hash, out| out.extend_from_slice(&hash.0.to_le_bytes()), |reader| reader.u64().map(Hash));

/// A list that is sent as runs of equal values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Runs<T>(pub(super) Vec<T>);

impl<T: Wire + Clone + PartialEq> Wire for Runs<T> {
    fn put(&self, out: &mut Vec<u8>) {
        let runs: Vec<(u64, T)> = self.0.chunk_by(T::eq).map(|run| (run.len() as u64, run[0].clone())).collect();
        runs.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let mut values = Vec::new();
        for (length, value) in Vec::<(u32, T)>::read(reader)? {
            if length == 0 || values.last() == Some(&value) {
                return Err(reader.corrupt("an empty or a repeated run").into());
            }
            if length as usize > LIST_ITEMS_MAX - values.len() {
                return Err(too_long(reader));
            }
            values.extend(std::iter::repeat_n(value, length as usize));
        }
        Ok(Runs(values))
    }
}

/// Ascending vnodes, sent as runs of the gaps between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Vnodes(pub(super) Vec<Vnode>);

impl Wire for Vnodes {
    fn put(&self, out: &mut Vec<u8>) {
        let mut next = 0;
        Runs(self.0.iter().map(|vnode| vnode.0 - std::mem::replace(&mut next, vnode.0 + 1)).collect()).put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let mut next = 0_u32;
        let mut vnodes = Vec::new();
        for gap in Runs::<u32>::read(reader)?.0 {
            let after = next.checked_add(gap).and_then(|vnode| vnode.checked_add(1));
            next = after.ok_or_else(|| reader.corrupt("a vnode number overflows"))?;
            vnodes.push(Vnode(next - 1));
        }
        Ok(Vnodes(vnodes))
    }
}
