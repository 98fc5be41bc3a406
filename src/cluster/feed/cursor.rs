//! A consumer's position in a change stream, and its encoding (docs/formats.md, "Change cursor").

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::{Epoch, Resets};
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::{Reader, put_varint, put_zigzag};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Corrupt, Result, Stamp, TableId, Vnode, VnodeBits, wire_enum, wire_struct};
use trefoil_storage::received::reported_state::ReportedState;
use uuid::Uuid;

const WHAT: &str = "change cursor";
const MAGIC: &[u8] = b"TRFLCUR1";
const SALT: u64 = 0;

/// The most incarnations in all vnodes together. It bounds the memory of a decoded cursor.
const RUNS_MAX: usize = 1 << 21;

/// An encoded origin and incarnation.
type Run = [u8; 12];

/// The position of one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The stream that it belongs to.
    pub stream: StreamId,
    /// The kind of data in the consumer's events.
    pub view: View,
    /// The metadata of the gateway that issued it.
    pub epoch: Epoch,
    /// The vnodes of the consumer's part.
    pub vnodes: BTreeMap<Vnode, Progress>,
}

/// One stream, as it is read in one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamId {
    /// The cluster's ID.
    pub cluster: Uuid,
    /// The name of the gateway's region.
    pub region: String,
    /// Identifies the table across TRUNCATE and rewinds.
    pub lineage: Uuid,
    /// The table's ID.
    pub table: TableId,
    /// The stream's number.
    pub number: u32,
}

/// The kind of data in the events of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// Current rows.
    Rows,
    /// Cells and deletions.
    Mutations,
}

/// A consumer's progress in one vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Whether it has the snapshot.
    pub stage: Stage,
    /// The counters for which its copy is valid. They stay behind the stream's until the noted rows are reread.
    pub resets: Resets,
    /// The changes up to this time are delivered, and the retention counts from here. It is 0 until `told` is known.
    pub through: Stamp,
    /// No mutation up to this HLC timestamp needs delivery, whichever replica has it.
    pub settled: Stamp,
    /// The mutation IDs that were delivered, are part of the snapshot, or belong to other tables.
    pub reported: ReportedState,
}

/// The state of a vnode's snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The consumer has yet to get the reset that makes it discard the vnode. Its changes are delivered meanwhile.
    Due {
        /// The reason for the snapshot.
        reason: ResetReason,
    },
    /// The snapshot is being sent.
    Scanning {
        /// The position at which it continues; empty at its start.
        position: Bytes,
    },
    /// The snapshot is complete.
    Following,
}

/// Why a vnode gets a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetReason {
    /// The consumer had no cursor.
    Start,
    /// TRUNCATE or a rewind replaced the table's contents.
    Replaced,
    /// An undo or a restore loaded rows.
    Loaded,
    /// A column was dropped.
    ColumnDropped,
    /// Rows may have changed without an event.
    Gap,
}

wire_struct!(StreamId { cluster, region, lineage, table, number });
wire_enum!(View { 0 => Rows {}, 1 => Mutations {} });
wire_enum!(Stage { 0 => Due { reason }, 1 => Scanning { position }, 2 => Following {} });
wire_enum!(ResetReason { 1 => Start {}, 2 => Replaced {}, 3 => Loaded {}, 4 => ColumnDropped {}, 5 => Gap {} });

impl Progress {
    /// The progress of a consumer without a cursor.
    pub(super) fn start(resets: Resets) -> Progress {
        let stage = Stage::Due { reason: ResetReason::Start };
        Progress { stage, resets, through: Stamp(0), settled: Stamp(0), reported: ReportedState::default() }
    }

    pub(super) fn is_due(&self) -> bool {
        matches!(self.stage, Stage::Due { .. })
    }

    /// Whether `told` says which changes the consumer lacks.
    pub(super) fn has_position(&self) -> bool {
        self.through > Stamp(0)
    }

    /// Asks for a new snapshot, which will be valid for these counters. The position stays, so that no change is skipped.
    pub(super) fn reset(&mut self, reason: ResetReason, resets: Resets) {
        self.resets = resets;
        if !self.is_due() {
            self.stage = Stage::Due { reason };
        }
    }

    /// Moves from the stream `old` to `new` with its counters, unless the consumer `may_reread` and that suffices.
    pub(super) fn adapt(&mut self, old: &StreamId, new: &StreamId, resets: Resets, may_reread: bool) {
        if may_reread && !self.is_due() && old == new && self.resets.allows_rereads(resets) {
            return;
        }

        let causes = [
            (old.table != new.table, ResetReason::Replaced),
            (old.number != new.number, ResetReason::Gap),
            (self.resets.loaded != resets.loaded, ResetReason::Loaded),
            (self.resets.column_dropped != resets.column_dropped, ResetReason::ColumnDropped),
            (self.resets != resets, ResetReason::Gap),
        ];
        let Some((_, reason)) = causes.into_iter().find(|(applies, _)| *applies) else { return };

        // The stream was off, and the new one may be pending for longer than the retention.
        if old.table == new.table && old.number != new.number {
            self.through = Stamp(0);
            self.reported = ReportedState::default();
        }

        self.reset(reason, resets);
    }
}

impl Cursor {
    /// The bytes that a consumer saves.
    pub fn encode(&self) -> Bytes {
        let mut out = self.stream.to_wire();
        self.view.put(&mut out);
        self.epoch.put(&mut out);
        put_varint(&mut out, self.vnodes.len() as u64);

        let mut numbers: BTreeMap<Run, usize> = BTreeMap::new();
        let mut abbreviate = |reader: &mut Reader, out: &mut Vec<u8>| -> Result<()> {
            let run: Run = reader.array()?;
            let unused = numbers.len();
            let number = *numbers.entry(run).or_insert(unused);
            put_varint(out, number as u64);
            if number == unused {
                out.extend_from_slice(&run);
            }
            Ok(())
        };

        let mut through = Stamp(0);
        let mut settled = Stamp(0);
        for (vnode, progress) in &self.vnodes {
            vnode.put(&mut out);
            progress.stage.put(&mut out);
            progress.resets.put(&mut out);
            put_zigzag(&mut out, progress.through.0.wrapping_sub(through.0));
            put_zigzag(&mut out, progress.settled.0.wrapping_sub(settled.0));
            (through, settled) = (progress.through, progress.settled);

            let mut reported = Vec::new();
            progress.reported.encode(&mut reported);
            copy_reported(&mut Reader::new(WHAT, reported.into()), &mut out, &mut abbreviate)
                .expect("it was just encoded");
        }

        let mut cursor = MAGIC.to_vec();
        put_frame(&mut cursor, SALT, &out);
        cursor.into()
    }

    /// Reads what [`Cursor::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Cursor> {
        if !bytes.starts_with(MAGIC) {
            return Err(Corrupt::new(WHAT, "wrong magic number or unknown version").into());
        }
        let Framed::Whole(payload, _) = read_frame(&bytes.slice(MAGIC.len()..), SALT) else {
            return Err(Corrupt::new(WHAT, "wrong length or checksum").into());
        };

        let reader = &mut Reader::new(WHAT, payload);
        let cursor = Cursor {
            stream: StreamId::read(reader)?,
            view: View::read(reader)?,
            epoch: Epoch::read(reader)?,
            vnodes: read_vnodes(reader)?,
        };
        if cursor.encode() != bytes {
            return Err(Corrupt::new(WHAT, "trailing bytes, or repeated or unordered items").into());
        }
        Ok(cursor)
    }
}

fn read_vnodes(reader: &mut Reader) -> Result<BTreeMap<Vnode, Progress>> {
    let mut runs: Vec<Run> = Vec::new();
    let mut expanded = 0;
    let mut expand = |reader: &mut Reader, out: &mut Vec<u8>| -> Result<()> {
        expanded += 1;
        if expanded > RUNS_MAX {
            return Err(reader.corrupt(format!("it lists more than {RUNS_MAX} incarnations")).into());
        }

        let number = reader.varint_u32()? as usize;
        if number == runs.len() {
            runs.push(reader.array()?);
        }
        let run = runs.get(number).ok_or_else(|| reader.corrupt("an incarnation is used before it is defined"))?;
        out.extend_from_slice(run);
        Ok(())
    };

    let mut vnodes = BTreeMap::new();
    let mut through = Stamp(0);
    let mut settled = Stamp(0);
    for _ in 0..reader.count(1)? {
        let vnode = Vnode::read(reader)?;
        if vnode.0 >> VnodeBits::MAX != 0 {
            return Err(reader.corrupt(format!("no cluster has a vnode {}", vnode.0)).into());
        }

        let stage = Stage::read(reader)?;
        let resets = Resets::read(reader)?;
        through = Stamp(through.0.wrapping_add(reader.zigzag()?));
        settled = Stamp(settled.0.wrapping_add(reader.zigzag()?));

        let mut reported = Vec::new();
        copy_reported(reader, &mut reported, &mut expand)?;
        let reported = ReportedState::decode(&mut Reader::new(WHAT, reported.into()))?;
        vnodes.insert(vnode, Progress { stage, resets, through, settled, reported });
    }
    Ok(vnodes)
}

/// Copies an encoded [`ReportedState`], and lets `copy_run` translate its incarnations. All vnodes share a few of those.
fn copy_reported(
    reader: &mut Reader,
    out: &mut Vec<u8>,
    copy_run: &mut impl FnMut(&mut Reader, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let watermarks = copy_varint(reader, out)?;
    for _ in 0..watermarks {
        copy_run(reader, out)?;
    }

    let runs = copy_varint(reader, out)?;
    for _ in 0..runs {
        copy_run(reader, out)?;
        let intervals = copy_varint(reader, out)?;
        for _ in 0..intervals.saturating_mul(2) {
            copy_varint(reader, out)?;
        }
    }
    Ok(())
}

fn copy_varint(reader: &mut Reader, out: &mut Vec<u8>) -> Result<u64> {
    let value = reader.varint()?;
    put_varint(out, value);
    Ok(value)
}
