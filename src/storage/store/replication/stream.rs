//! The sending side of streaming: pins the SSTables that hold some vnodes, and reads them in pieces.
//!
//! **Invariant:** the pinned files of a table come from one view, so a tombstone and the data that it covers are either
//! both in them or both purged. They hold every mutation that was in a received set before [`StreamSender::pin`] was
//! called.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{Error, KeyspaceId, Result, Stamp, TableId, TokenRange, Vnode, VnodeBits, wire_struct};

use crate::sstable::Export;
use crate::store::integrity::quarantine::Quarantines;
use crate::store::manifest::vnode_runs;
use crate::store::read::TableReader;
use crate::store::tables::memory::Memory;
use crate::store::tables::view::LiveFile;
use crate::store::write::flush::Flusher;
use crate::store::{Access, Content, Store};

/// The description of a pinned file, which a receiver gets before the file's chunks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamedFile {
    /// The table that the file belongs to.
    pub table: TableId,
    /// The lowest and highest HLC timestamps of its records.
    pub(crate) stamps: (Stamp, Stamp),
    /// The approximate numbers of its partitions and rows in the requested vnodes.
    pub(crate) partitions: u64,
    pub(crate) rows: u64,
    /// The stored size of the blocks that hold them, in bytes.
    pub(crate) bytes: u64,
    /// The number of chunks in which the file is sent.
    pub pieces: u32,
}

wire_struct!(StreamedFile { table, stamps, partitions, rows, bytes, pieces });

/// A file that stays readable, and on disk, until this is dropped.
pub struct PinnedFile {
    /// The description that the receiver gets.
    pub summary: StreamedFile,
    export: Export,
}

/// Finds and reads the data that another replica copies from this one.
pub struct StreamSender<'a> {
    pub(super) memory: &'a Memory,
    flusher: Flusher<'a>,
    pub(super) reader: TableReader<'a>,
    quarantines: Quarantines<'a>,
}

impl Store {
    /// The part of the store that reads data for another replica to copy.
    pub fn stream_sender(&self) -> StreamSender<'_> {
        StreamSender {
            memory: &self.memory,
            flusher: self.flusher(),
            reader: self.reader(),
            quarantines: self.quarantines(),
        }
    }
}

impl StreamSender<'_> {
    /// Flushes the tables of a keyspace, and pins their files that hold any of `vnodes`. Blocks.
    ///
    /// # Errors
    /// If the files may lack data of these vnodes: one awaits a rebuild, a file is quarantined, or a table is being
    /// loaded.
    pub fn pin(&self, keyspace: KeyspaceId, vnodes: &BTreeSet<Vnode>, piece_bytes: u64) -> Result<Vec<PinnedFile>> {
        let tokens = token_ranges(self.memory.vnode_bits, vnodes.iter().copied());
        let mut pinned = Vec::new();
        for table in self.memory.tables.load_full().values().filter(|table| table.spec().keyspace == keyspace) {
            let spec = table.spec();
            if spec.content == Content::Loading {
                return Err(Error::invalid(format!("table {}", spec.label.table), "it is being restored"));
            }

            self.flusher.flush_table(table)?;
            let view = table.view();
            let withdrawn = self.memory.withdrawn.load_full();
            for vnode in vnodes.iter().copied() {
                if withdrawn.contains_key(&(keyspace, vnode)) {
                    return Err(Error::Withdrawn { table: spec.id, vnode });
                }
                if let Some(file) = view.quarantined.iter().find(|file| file.quarantine.touches(vnode, vnode)) {
                    return Err(self.quarantines.quarantined_error(file));
                }
            }

            for file in &view.files {
                let file = pin_file(file, vnodes, &tokens, piece_bytes);
                pinned.extend(file.map_err(|error| self.quarantines.on_failed_read(table, error, Access::Disk))?);
            }
        }
        Ok(pinned)
    }

    /// Reads one piece of a pinned file. A file that turns out to be damaged is quarantined. Blocks.
    pub fn read_piece(&self, file: &PinnedFile, piece: u32) -> Result<Bytes> {
        let read = file.export.read(piece).map_err(|error| match self.memory.tables.load().get(&file.summary.table) {
            Some(table) => self.quarantines.on_failed_read(table, error, Access::Disk),
            None => error,
        });
        read?.ok_or_else(|| Error::invalid(format!("piece {piece}"), "the streamed file has fewer pieces"))
    }
}

/// Pins one file. Returns `None` if it holds none of `vnodes`.
fn pin_file(
    file: &LiveFile,
    vnodes: &BTreeSet<Vnode>,
    tokens: &[TokenRange],
    piece_bytes: u64,
) -> Result<Option<PinnedFile>> {
    let spans = || file.sstable.held_vnodes().contents().filter(|span| vnodes.contains(&span.vnode));
    if spans().next().is_none() {
        return Ok(None);
    }

    let export = Export::new(&file.sstable, tokens, piece_bytes)?;
    let summary = StreamedFile {
        table: file.meta.table,
        stamps: file.meta.stamps,
        partitions: spans().map(|span| span.partitions).sum(),
        rows: spans().map(|span| span.rows).sum(),
        bytes: export.bytes(),
        pieces: export.pieces(),
    };
    Ok(Some(PinnedFile { summary, export }))
}

/// The tokens of `vnodes`, which ascend, with one range for each run of adjacent vnodes.
pub fn token_ranges(bits: VnodeBits, vnodes: impl IntoIterator<Item = Vnode>) -> Vec<TokenRange> {
    let tokens = |(first, last)| TokenRange { after: bits.range(first).after, up_to: bits.range(last).up_to };
    vnode_runs::collect(vnodes).into_iter().map(tokens).collect()
}
