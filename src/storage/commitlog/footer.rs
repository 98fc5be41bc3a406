//! The segment footer: the mutation IDs in the segment and their range of HLC timestamps.

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{KeyspaceId, Result, Stamp, Vnode, VnodeBits};

use super::retention::Everywhere;
use super::segment::FOOTER;
use crate::received::gathered::Gathered;
use crate::received::{ReceivedSet, ReceivedSets};

/// A summary of the records written to a segment so far.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Contents {
    /// The number of records, with or without a mutation ID.
    records: u64,
    /// The lowest and highest HLC timestamps, if there is any record.
    stamps: Option<(Stamp, Stamp)>,
    /// The mutation IDs, by keyspace vnode.
    names: Gathered,
}

impl Contents {
    /// Adds a record to the summary.
    pub(super) fn add(&mut self, record: &CheckedRecord, vnode_bits: VnodeBits) {
        let stamp = record.stamp();
        let (lowest, highest) = self.stamps.unwrap_or((stamp, stamp));
        self.records += 1;
        self.stamps = Some((lowest.min(stamp), highest.max(stamp)));
        if let Some((slice, name)) = record.name(vnode_bits) {
            self.names.add(slice, name);
        }
    }

    /// Adds a group of records to the summary.
    pub(super) fn add_all<R: AsRef<CheckedRecord>>(&mut self, records: &[R], vnode_bits: VnodeBits) {
        self.names.prefetch(records.iter().map(|record| record.as_ref().slice(vnode_bits)));
        for record in records {
            self.add(record.as_ref(), vnode_bits);
        }
    }

    /// Whether another replica may lack one of these mutations, because the highest timestamp is above the watermark of
    /// one of their keyspace vnodes. A vnode that is not in `everywhere` has no other replica.
    pub(super) fn may_be_lacked(&self, everywhere: &Everywhere) -> bool {
        let Some((_, highest)) = self.stamps else { return false };
        let through = |slice: &(KeyspaceId, Vnode)| everywhere.get(slice).is_some_and(|through| *through < highest);
        self.names.slices().any(through)
    }

    /// Whether the segment holds any of these mutation IDs.
    pub(super) fn has_any(&self, wanted: &ReceivedSets) -> bool {
        let has = |(slice, set): (&(KeyspaceId, Vnode), &ReceivedSet)| self.names.meets(*slice, set);
        wanted.iter().any(has)
    }

    /// Encodes the payload of the footer.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FOOTER];
        put_varint(&mut out, self.records);
        if let Some((lowest, highest)) = self.stamps {
            out.extend_from_slice(&lowest.0.to_le_bytes());
            out.extend_from_slice(&highest.0.to_le_bytes());
        }

        let names = self.names.in_order();
        put_varint(&mut out, names.len() as u64);
        for ((keyspace, vnode), set) in names {
            out.extend_from_slice(&keyspace.0.to_le_bytes());
            put_varint(&mut out, u64::from(vnode.0));
            set.encode(&mut out);
        }
        out
    }

    /// Decodes the output of [`Contents::encode`].
    pub(super) fn decode(payload: &Bytes) -> Result<Contents> {
        let mut reader = Reader::new("log segment footer", payload.slice(1..));
        let mut contents = Contents { records: reader.varint()?, ..Contents::default() };
        if contents.records > 0 {
            let lowest = Stamp(reader.i64()?);
            let highest = Stamp(reader.i64()?);
            if lowest > highest {
                return Err(reader.corrupt("the minimum timestamp is above the maximum").into());
            }
            contents.stamps = Some((lowest, highest));
        }

        let mut before = None;
        for _ in 0..reader.varint()? {
            let slice = (KeyspaceId(reader.u32()?), Vnode(reader.varint_u32()?));
            let set = ReceivedSet::decode(&mut reader)?;
            if before >= Some(slice) || set.is_empty() {
                return Err(reader.corrupt("received sets are empty or not in ascending order").into());
            }
            before = Some(slice);
            contents.names.add_all(slice, set);
        }

        reader.end()?;
        Ok(contents)
    }
}
