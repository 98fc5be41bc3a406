//! Instant restores, whose tables open before any node has loaded them.
//!
//! ```text
//!   RestoreBegun or RewindBegun ─► RestoreOpened: every node is pending ─► task restored, node by node
//!
//!  134 restore opened     restore 16
//!  135 restore switched   restore 16 | plan bytes
//!  section                count varint | restore 16 ...
//! ```
//!
//! An open instant restore is a [`CatchUp`] whose pending nodes serve reads by merging the backup with their own data.

use std::ops::RangeInclusive;

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{Result, TableId};
use uuid::Uuid;

use super::{Kind, RunningLoads, restore};
use crate::metadata::encoding::parts;
use crate::metadata::{Applied, CatchUp, ClusterState, Entry, Level, Reason, Refusal, Verdict};
use crate::ring::Ring;

const OPENED: u8 = 134;
const SWITCHED: u8 = 135;

/// The kinds of [`Entry::RestoreOpened`] and [`Entry::RestoreSwitched`].
pub(in crate::metadata) const KINDS: RangeInclusive<u8> = OPENED..=SWITCHED;

impl RunningLoads {
    /// Whether a catch-up belongs to an instant restore.
    pub fn is_instant(&self, restore: Uuid) -> bool {
        self.kind(restore) == Some(Kind::Instant)
    }

    /// Whether an instant restore has opened the table, and some node has not loaded it.
    pub fn is_hydrating(&self, table: TableId) -> bool {
        self.of_table(table).any(|load| load.kind == Kind::Instant)
    }

    /// The open instant restores that some node has not loaded.
    pub(crate) fn instant_restores(&self) -> impl Iterator<Item = (Uuid, &CatchUp)> {
        self.of_kind(Kind::Instant).filter_map(|(restore, load)| Some((restore, load.catch_up()?)))
    }

    pub(in crate::metadata) fn open_restore(&mut self, ring: &Ring, restore: Uuid) -> Verdict {
        let Some(load) = self.get(restore).filter(|load| !load.is_open()) else { return Ok(Applied::AlreadySo) };
        let progress = load.progress_among(ring.data_nodes().map(|node| node.id).collect());
        self.open(restore, Kind::Instant, progress);
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn switch_restore(&mut self, restore: Uuid, plan: &Bytes) -> Verdict {
        let Some(load) = self.get(restore).filter(|load| load.kind == Kind::Instant) else {
            let explanation = "it is not an instant restore that is open and still loading";
            return Err(Refusal::new(Reason::BadOption, format!("restore {restore}"), explanation));
        };
        if load.plan() == plan {
            return Ok(Applied::AlreadySo);
        }
        self.switch(restore, plan.clone());
        Ok(Applied::Changed)
    }
}

pub(in crate::metadata) fn put_opened(out: &mut Vec<u8>, id: Uuid) {
    restore::put_end(out, OPENED, id);
}

pub(in crate::metadata) fn put_switched(out: &mut Vec<u8>, id: Uuid, plan: &Bytes) {
    restore::put_end(out, SWITCHED, id);
    put_bytes(out, plan);
}

/// Reads the body of an entry whose kind is one of [`KINDS`].
pub(in crate::metadata) fn read_entry(kind: u8, reader: &mut Reader) -> Result<Entry> {
    let restore = parts::uuid(reader)?;
    Ok(if kind == OPENED {
        Entry::RestoreOpened(restore)
    } else {
        Entry::RestoreSwitched { restore, plan: reader.bytes()? }
    })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    let count = state.loads.of_kind(Kind::Instant).count();
    if count > 0 {
        put_varint(out, count as u64);
        for (restore, _) in state.loads.of_kind(Kind::Instant) {
            out.extend_from_slice(restore.as_bytes());
        }
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    for id in parts::ascending(reader, |reader| Ok((parts::uuid(reader)?, ())))?.into_keys() {
        let is_allowed = state.level >= Level::THREE && !state.loads().is_undo(id);
        let Some(progress) = state.loads().catch_up(id).filter(|_| is_allowed).cloned() else {
            return Err(reader.corrupt("an instant restore has no catch-up").into());
        };
        state.loads.open(id, Kind::Instant, progress);
    }
    Ok(())
}
