//! The checkpoint of a restore task: the data that is already loaded, so that a restart can resume.
//!
//! ```text
//! <restore>   TRFLRST1 | version u32 | frame (codec/frame.rs, salt 1) of:                         replaced by rename
//!             order 32 | done u8 | tables varint | table ... | logs varint | (node u32 | number u64) ...
//!             | copies varint | (table 16 | extract ID 16) ...                              version 1: without copies
//! table       id 16 | runs varint | (vnodes before it varint | its vnodes less one varint) ...
//! ```
//!
//! All data that a checkpoint lists is live in the store, and more may be. Losing a checkpoint only causes data to be
//! loaded twice, which changes nothing, so an undecodable file is treated as an empty checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{NodeId, Result, TableId, Vnode, VnodeBits};
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

const MAGIC: &[u8; 8] = b"TRFLRST1";
const VERSION: u32 = 2;
/// The first format version that has `copies`.
const WITH_COPIES: u32 = 2;
const HEADER_BYTES: usize = 12;
const SALT: u64 = 1;

/// The most bytes that are read from the file. No checkpoint grows that large.
const BYTES_MAX: u64 = 64 << 20;

const TABLE_LEAST_BYTES: usize = 17;
const RUN_LEAST_BYTES: usize = 2;
const LOG_LEAST_BYTES: usize = 12;
const COPY_BYTES: usize = 32;

/// The data that a restore task has loaded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Checkpoint {
    /// A digest of the task's order and of this node's part of it. The other fields are valid only for this digest.
    pub order: [u8; 32],
    /// Whether everything is loaded.
    pub is_done: bool,
    /// Vnodes whose files were merged, by the table they went into.
    pub vnodes: BTreeMap<TableId, BTreeSet<Vnode>>,
    /// For each node's log, the number of the chunk up to which all records are loaded.
    pub logs: BTreeMap<NodeId, u64>,
    /// The extracts that were copied from files that need no merging, by table and `Extract::id`.
    pub copies: BTreeSet<(TableId, Uuid)>,
}

/// The checkpoint from which a task with the digest `order` starts. If the plan has not fixed the logs, their selection
/// depended on what the bucket held at the time, so they are read again.
pub fn resume(stored: Checkpoint, order: [u8; 32], has_planned_logs: bool) -> Checkpoint {
    let mut checkpoint = if stored.order == order { stored } else { Checkpoint { order, ..Checkpoint::default() } };
    if !has_planned_logs {
        checkpoint.logs.clear();
    }
    checkpoint
}

impl Checkpoint {
    /// Encodes the contents of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = self.order.to_vec();
        payload.push(u8::from(self.is_done));

        put_varint(&mut payload, self.vnodes.len() as u64);
        for (table, vnodes) in &self.vnodes {
            payload.extend(table.0.as_bytes());
            let runs = runs(vnodes);
            put_varint(&mut payload, runs.len() as u64);
            let mut end = 0;
            for (first, last) in runs {
                put_varint(&mut payload, u64::from(first - end));
                put_varint(&mut payload, u64::from(last - first));
                end = last + 1;
            }
        }

        put_varint(&mut payload, self.logs.len() as u64);
        for (node, number) in &self.logs {
            payload.extend(node.0.to_le_bytes());
            payload.extend(number.to_le_bytes());
        }

        put_varint(&mut payload, self.copies.len() as u64);
        for (table, copy) in &self.copies {
            payload.extend(table.0.as_bytes());
            payload.extend(copy.as_bytes());
        }

        let mut out = MAGIC.to_vec();
        out.extend(VERSION.to_le_bytes());
        put_frame(&mut out, SALT, &payload);
        out
    }

    /// Reads what [`Checkpoint::encode`] wrote. Returns `None` for any other bytes.
    pub fn decode(bytes: &Bytes) -> Option<Checkpoint> {
        let (version, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let version = u32::from_le_bytes(*version);
        if !(1..=VERSION).contains(&version) {
            return None;
        }

        let Framed::Whole(payload, taken) = read_frame(&bytes.slice(HEADER_BYTES..), SALT) else { return None };
        if taken != rest.len() {
            return None;
        }

        let mut reader = Reader::new("notes of a restore", payload);
        let notes = read_checkpoint(&mut reader, version).ok().flatten()?;
        reader.end().ok().map(|()| notes)
    }
}

fn read_checkpoint(reader: &mut Reader, version: u32) -> Result<Option<Checkpoint>> {
    let mut notes = Checkpoint { order: reader.array()?, ..Checkpoint::default() };
    notes.is_done = match reader.u8()? {
        0 => false,
        1 => true,
        _ => return Ok(None),
    };

    for _ in 0..reader.count(TABLE_LEAST_BYTES)? {
        let table = TableId(Uuid::from_bytes(reader.array()?));
        let Some(vnodes) = read_vnodes(reader)? else { return Ok(None) };
        if notes.vnodes.last_key_value().is_some_and(|(last, _)| *last >= table) {
            return Ok(None);
        }
        notes.vnodes.insert(table, vnodes);
    }

    for _ in 0..reader.count(LOG_LEAST_BYTES)? {
        let node = NodeId(reader.u32()?);
        let number = reader.u64()?;
        if notes.logs.last_key_value().is_some_and(|(last, _)| *last >= node) {
            return Ok(None);
        }
        notes.logs.insert(node, number);
    }

    if version >= WITH_COPIES {
        for _ in 0..reader.count(COPY_BYTES)? {
            let copy = (TableId(Uuid::from_bytes(reader.array()?)), Uuid::from_bytes(reader.array()?));
            if notes.copies.last().is_some_and(|last| *last >= copy) {
                return Ok(None);
            }
            notes.copies.insert(copy);
        }
    }

    Ok(Some(notes))
}

fn read_vnodes(reader: &mut Reader) -> Result<Option<BTreeSet<Vnode>>> {
    let most = 1_u64 << VnodeBits::MAX;
    let mut vnodes = BTreeSet::new();
    let mut end = 0_u64;
    for _ in 0..reader.count(RUN_LEAST_BYTES)? {
        let gap = reader.varint()?;
        let more = reader.varint()?;
        // Reject vnodes beyond the largest possible count, and runs that touch.
        let first = end.saturating_add(gap);
        let last = first.saturating_add(more);
        if last >= most || (gap == 0 && !vnodes.is_empty()) {
            return Ok(None);
        }

        vnodes.extend((first..=last).map(|number| Vnode(number as u32)));
        end = last + 1;
    }
    Ok(Some(vnodes))
}

/// The runs of consecutive vnodes, as the first and the last of each.
pub(super) fn runs(vnodes: &BTreeSet<Vnode>) -> Vec<(u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for vnode in vnodes {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == vnode.0 => *last = vnode.0,
            _ => runs.push((vnode.0, vnode.0)),
        }
    }
    runs
}

/// The file that holds the checkpoint of one restore.
pub struct CheckpointFile {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    restore: Uuid,
}

impl CheckpointFile {
    /// The file of `restore` in `directory`.
    pub fn new(vfs: Arc<dyn Vfs>, directory: PathBuf, restore: Uuid) -> CheckpointFile {
        CheckpointFile { vfs, directory, restore }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(self.restore.to_string())
    }

    /// Reads the checkpoint. Returns an empty one if the file is missing or cannot be decoded.
    pub fn read(&self) -> Result<Checkpoint> {
        let path = self.path();
        if !self.vfs.exists(&path)? {
            return Ok(Checkpoint::default());
        }

        let file = self.vfs.open(&path)?;
        let len = file.len()?.min(BYTES_MAX);
        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, 0)?;
        Ok(Checkpoint::decode(&bytes.into()).unwrap_or_default())
    }

    /// Replaces the file with `notes`, atomically and durably.
    pub fn write(&self, notes: &Checkpoint) -> Result<()> {
        self.vfs.create_dir(&self.directory)?;
        let temporary = self.directory.join(format!("{}.new", self.restore));
        if self.vfs.exists(&temporary)? {
            self.vfs.remove(&temporary)?;
        }

        let file = self.vfs.create(&temporary)?;
        file.write_at(&notes.encode(), 0)?;
        file.sync()?;

        self.vfs.rename(&temporary, &self.path())?;
        self.vfs.sync_dir(&self.directory)
    }

    /// Removes the file, if it exists.
    pub fn remove(&self) -> Result<()> {
        let path = self.path();
        if self.vfs.exists(&path)? {
            self.vfs.remove(&path)?;
            self.vfs.sync_dir(&self.directory)?;
        }
        Ok(())
    }
}
