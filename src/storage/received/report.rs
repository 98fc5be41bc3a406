//! The replication report that a replica sends to each peer about once a second.
//!
//! ```text
//!  report 7, base 5, acked 12, closed through 10:00:00
//!     ks 1, vnode 30, placement 2, set ...         changed since report 5, the last one that the peer acknowledged
//!     ks 1, vnode 31, placement 3, being rebuilt
//! ```
//!
//! A report carries the full state of every vnode that changed since the last acknowledged report, so a lost report
//! does no harm: the next one repeats it. A receiver that lacks the base, because it restarted, ignores the report. The
//! `acked` field of its own next report shows this, and the sender falls back to base 0, which lists everything. If
//! nothing changed, a report lists no vnodes.
//!
//! Changes that exceed one message are split over several reports, oldest first. All but the last have a closed
//! timestamp of 0, which promises nothing, because the receiver's sets for the remaining vnodes are older than the real
//! closed timestamp.

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{KeyspaceId, Result, Stamp, Vnode};

use super::Slice;
use super::reported_state::ReportedState;

/// The format version, which is the first byte of an encoded report.
const VERSION: u8 = 1;
/// The minimum encoded size of a keyspace vnode's entry: keyspace, vnode, placement version and state.
const SLICE_BYTES_MIN: usize = 4;

const REBUILT: u8 = 0;
const WHOLE: u8 = 1;

/// Identifies and orders the reports of a node: first by incarnation, then by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReportNumber {
    /// The sender's incarnation.
    pub incarnation: u64,
    /// The position within the incarnation, counted from 1.
    pub number: u64,
}

/// A replication report from one node to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The identity of this report.
    pub number: ReportNumber,
    /// The number of the earlier report, of the same incarnation, on which this one builds. Vnodes that have not
    /// changed since then are omitted. If it is 0, all are listed.
    pub base: u64,
    /// The last report from the receiver that the sender has applied.
    pub acked: Option<ReportNumber>,
    /// The sender's closed timestamp. The sender assigns no more mutation IDs at or below it, and accepts a mutation
    /// that old only if some replica has already reported it.
    pub closed_through: Stamp,
    /// The listed keyspace vnodes, in ascending order.
    pub slices: Vec<(Slice, SliceReport)>,
}

/// A report's entry for one keyspace vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceReport {
    /// The placement version under which the state is reported.
    pub placement: u64,
    /// The sender's mutation IDs, or `None` while the vnode awaits a rebuild and the sender does not count as a
    /// replica.
    pub reported: Option<ReportedState>,
}

impl Report {
    /// Encodes the report (docs/formats.md, "report").
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_number(&mut out, self.number);
        put_varint(&mut out, self.base);
        match self.acked {
            None => out.push(0),
            Some(acked) => {
                out.push(1);
                put_number(&mut out, acked);
            }
        }

        out.extend_from_slice(&self.closed_through.0.to_le_bytes());
        put_varint(&mut out, self.slices.len() as u64);
        for (slice, reported) in &self.slices {
            reported.encode(*slice, &mut out);
        }
        out
    }

    /// Decodes the output of [`Report::encode`], and rejects any other input.
    pub fn decode(bytes: Bytes) -> Result<Report> {
        let mut reader = Reader::new("report", bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(reader
                .corrupt(format!("format version {version} is not supported; this build reads {VERSION}"))
                .into());
        }

        let number = read_number(&mut reader)?;
        let base = reader.varint()?;
        if base >= number.number {
            return Err(reader.corrupt("a delta report is based on a report that is not older").into());
        }

        let acked = match reader.u8()? {
            0 => None,
            1 => Some(read_number(&mut reader)?),
            other => return Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
        };
        let closed_through = Stamp(reader.i64()?);
        let slices = read_slices(&mut reader)?;
        reader.end()?;

        Ok(Report { number, base, acked, closed_through, slices })
    }
}

impl SliceReport {
    /// The encoded size of this entry, in bytes.
    pub(super) fn size(&self, slice: Slice) -> usize {
        let mut out = Vec::new();
        self.encode(slice, &mut out);
        out.len()
    }

    fn encode(&self, (keyspace, vnode): Slice, out: &mut Vec<u8>) {
        put_varint(out, u64::from(keyspace.0));
        put_varint(out, u64::from(vnode.0));
        put_varint(out, self.placement);
        match &self.reported {
            None => out.push(REBUILT),
            Some(reported) => {
                out.push(WHOLE);
                reported.encode(out);
            }
        }
    }

    fn decode(reader: &mut Reader) -> Result<SliceReport> {
        let placement = reader.varint()?;
        let reported = match reader.u8()? {
            REBUILT => None,
            WHOLE => Some(ReportedState::decode(reader)?),
            other => return Err(reader.corrupt(format!("unknown vnode state {other}")).into()),
        };
        Ok(SliceReport { placement, reported })
    }
}

fn put_number(out: &mut Vec<u8>, number: ReportNumber) {
    out.extend_from_slice(&number.incarnation.to_le_bytes());
    put_varint(out, number.number);
}

fn read_number(reader: &mut Reader) -> Result<ReportNumber> {
    let incarnation = reader.u64()?;
    let number = reader.varint()?;
    if number == 0 {
        return Err(reader.corrupt("invalid report number 0").into());
    }
    Ok(ReportNumber { incarnation, number })
}

fn read_slices(reader: &mut Reader) -> Result<Vec<(Slice, SliceReport)>> {
    let count = reader.count(SLICE_BYTES_MIN)?;
    let mut slices: Vec<(Slice, SliceReport)> = Vec::new();
    for _ in 0..count {
        let slice = (KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?));
        if slices.last().is_some_and(|(last, _)| *last >= slice) {
            return Err(reader.corrupt("the vnodes of a report are not in ascending order").into());
        }
        slices.push((slice, SliceReport::decode(reader)?));
    }
    Ok(slices)
}
