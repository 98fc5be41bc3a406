//! Takes the checkpoint of open logged batches for a log chunk.

use bytes::Bytes;
use trefoil_meta::metadata::VALUE_COLUMN;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Direction, Error, Fragment, PageEnd, ReadCommand, Result, Stamp, TableId, Target,
    TokenRange, Vnode,
};
use trefoil_storage::store::{Access, Store};

use crate::objects::formats::batch_checkpoint::{BatchCheckpoint, BatchEntry};

/// A chunk gets no checkpoint if the open batches take more than this many bytes.
const CHECKPOINT_BYTES_MAX: usize = 16 << 20;

/// The bytes of one page of the scan.
const PAGE_BYTES: u32 = 1 << 20;

/// Scans the tables of batches at the HLC time `now`. `None` if too many are open. Blocks.
pub(super) fn checkpoint(store: &Store, now: Stamp) -> Result<Option<BatchCheckpoint>> {
    let mut scan = Scan { store, found: BatchCheckpoint { valid_from: now, entries: Vec::new() }, bytes: 0 };
    let bits = store.archived_vnode_bits();
    for table in store.batch_tables() {
        if !scan.range(table, TokenRange::ALL)? {
            // The node is no copy of the vnodes that it does not serve.
            for vnode in (0..bits.count()).map(Vnode) {
                scan.range(table, bits.range(vnode))?;
            }
        }
    }

    // Purged tombstones were not seen, but lie below the closed timestamp.
    scan.found.valid_from = scan.found.valid_from.max(store.closed_through());
    Ok((scan.bytes <= CHECKPOINT_BYTES_MAX).then_some(scan.found))
}

struct Scan<'a> {
    store: &'a Store,
    found: BatchCheckpoint,
    bytes: usize,
}

impl Scan<'_> {
    /// Returns false if the store does not serve some vnode of the range.
    fn range(&mut self, table: TableId, tokens: TokenRange) -> Result<bool> {
        let mut command = ReadCommand {
            table,
            target: Target::Scan(tokens),
            slices: Vec::new(),
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: PAGE_BYTES,
        };

        while self.bytes <= CHECKPOINT_BYTES_MAX {
            let page = match self.store.read(&command, Access::Disk) {
                Err(Error::Withdrawn { .. }) => return Ok(false),
                page => page?,
            };

            let mut reader = Reader::new("logged batches", page.entries);
            while reader.remaining() > 0 {
                let Fragment::Row(clustering, row) = read_entry(&mut reader, Trust::Trusted)? else { continue };
                let row = row.decode()?;
                let Some(Cell { timestamp, kind }) = row.cell(VALUE_COLUMN) else { continue };
                let stamp = Stamp(timestamp.0);
                self.found.valid_from = self.found.valid_from.max(stamp);
                if let CellKind::Live(value) = kind {
                    self.bytes += value.len();
                    let clustering = ClusteringKey::from_bytes(Bytes::copy_from_slice(clustering.bytes()))?;
                    // Copies, because slices would keep every page in memory.
                    let value = Bytes::copy_from_slice(value);
                    self.found.entries.push(BatchEntry { table, clustering, stamp, value });
                }
            }

            let PageEnd::At(position) = page.end else { break };
            command.after = Some(position);
        }
        Ok(true)
    }
}
