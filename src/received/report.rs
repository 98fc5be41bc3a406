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

use super::Slice;
use super::told::Told;
use crate::Result;
use crate::codec::varint::{Reader, put_varint};
use crate::model::{KeyspaceId, Stamp, Vnode};

/// The version of the encoding; its first byte.
const VERSION: u8 = 1;
/// No slice takes less: keyspace, vnode, placement and standing.
const SLICE_BYTES_MIN: usize = 4;

const REBUILT: u8 = 0;
const WHOLE: u8 = 1;

/// Which report of a node: those of a later run, and of a later number in it, are newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReportNumber {
    /// The start stamp of the sender's run.
    pub incarnation: u64,
    /// 1, 2, 3, ... within the run.
    pub number: u64,
}

/// What one node tells one other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Which report it is.
    pub number: ReportNumber,
    /// The number of the report of the same run on which it builds: what did not change since is not listed. 0: it
    /// lists all.
    pub base: u64,
    /// The last report of the reader that the sender took in.
    pub acked: Option<ReportNumber>,
    /// A promise: the sender names nothing stamped here or before, and accepts nothing so stamped that it has not told,
    /// unless another replica has told it.
    pub closed_through: Stamp,
    /// By ascending slice.
    pub slices: Vec<(Slice, SliceReport)>,
}

/// What a node tells of one slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceReport {
    /// The number of the placement under which it is told.
    pub placement: u64,
    /// What the sender has; none while it is being rebuilt, and counts for nothing.
    pub told: Option<Told>,
}

impl Report {
    /// The bytes (docs/formats.md, "report").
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
        self.slices.iter().for_each(|(slice, told)| told.encode(*slice, &mut out));
        out
    }

    /// Reads what [`Report::encode`] wrote, and nothing else.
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
    /// How many bytes of a report it takes.
    pub(super) fn size(&self, slice: Slice) -> usize {
        let mut out = Vec::new();
        self.encode(slice, &mut out);
        out.len()
    }

    fn encode(&self, (keyspace, vnode): Slice, out: &mut Vec<u8>) {
        put_varint(out, u64::from(keyspace.0));
        put_varint(out, u64::from(vnode.0));
        put_varint(out, self.placement);
        match &self.told {
            None => out.push(REBUILT),
            Some(told) => {
                out.push(WHOLE);
                told.encode(out);
            }
        }
    }

    fn decode(reader: &mut Reader) -> Result<SliceReport> {
        let placement = reader.varint()?;
        let told = match reader.u8()? {
            REBUILT => None,
            WHOLE => Some(Told::decode(reader)?),
            other => return Err(reader.corrupt(format!("unknown vnode state {other}")).into()),
        };
        Ok(SliceReport { placement, told })
    }
}

fn put_number(out: &mut Vec<u8>, number: ReportNumber) {
    out.extend_from_slice(&number.incarnation.to_le_bytes());
    put_varint(out, number.number);
}

fn read_number(reader: &mut Reader) -> Result<ReportNumber> {
    let (incarnation, number) = (reader.u64()?, reader.varint()?);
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
