//! The row that records a logged batch, and the scan for rows that outlive their coordinator.
//!
//! ```text
//! row    partition: the key of a part | clustering: node u32 and request ID, HLC timestamp
//! value  version u8 | count varint | (length varint | mutation) ...
//! ```

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, VALUE_COLUMN};
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Direction, Error, Fragment, Instant, InternalTable, KeyspaceId, MutationBuilder,
    NodeId, PageEnd, PartitionKey, ReadCommand, Result, Row, Stamp, Table, TableId, Target, TokenRange,
};
use trefoil_storage::store::{Access, Store};

use crate::coordinator::Consistency;
use crate::requests::write::part::Part;

const VERSION: u8 = 1;

/// The first replica replays an entry once it has this age, in microseconds.
const REPLAY_AFTER_US: i64 = 10_000_000;

/// Each further replica waits this many microseconds longer.
const STAGGER_US: i64 = 5_000_000;

/// One scan returns at most this many batches, and stops at this many bytes. The next one finds the rest.
const OPEN_BATCHES_MAX: usize = 1_024;
const OPEN_BYTES_MAX: usize = 16 << 20;

/// The size of one page of the scan, in bytes.
const PAGE_BYTES: u32 = 1 << 20;

/// The location of a batch's row.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) table: TableId,
    pub(super) key: PartitionKey,
    clustering: ClusteringKey,
    /// The timestamp of the row's cell. Each replay renews it.
    pub(super) stamp: Stamp,
}

/// A logged batch that may be incomplete. Pass it to [`crate::requests::SerialOps::replay_batch`].
#[derive(Debug, Clone)]
pub struct OpenBatch {
    pub(super) entry: Entry,
    pub(super) mutations: Vec<Bytes>,
}

impl Entry {
    pub(super) fn new(batches: &Table, key: PartitionKey, (id, node): (&[u8], NodeId), stamp: Stamp) -> Result<Entry> {
        let values = [[&node.0.to_be_bytes(), id].concat().into(), Bytes::copy_from_slice(&stamp.0.to_be_bytes())];
        Ok(Entry {
            table: batches.id,
            key,
            clustering: ClusteringKey::encode(&values, &batches.clustering_types())?,
            stamp,
        })
    }

    /// The row of the same batch in another keyspace.
    pub(super) fn copy_in(&self, keyspace: KeyspaceId, key: PartitionKey) -> Entry {
        Entry { table: TableId::internal(keyspace, InternalTable::Batches), key, ..self.clone() }
    }

    /// The time at which the batch began.
    pub(super) fn logged_at(&self, batches: &Table) -> Option<Stamp> {
        logged_at(&self.clustering, batches)
    }

    /// The encoded mutation that writes the row.
    pub(super) fn insertion(&self, mutations: Vec<Bytes>) -> Bytes {
        self.mutation(self.stamp, CellKind::Live(encode(mutations)))
    }

    /// The encoded mutation that deletes the row.
    pub(super) fn deletion(&self, now: Stamp) -> Bytes {
        self.mutation(now.max(self.stamp), CellKind::Tombstone { ldt_s: now.0.div_euclid(1_000_000) })
    }

    fn mutation(&self, stamp: Stamp, kind: CellKind) -> Bytes {
        let mut builder = MutationBuilder::new(self.table, self.key.clone());
        let mut out = Vec::new();
        let cells = vec![(VALUE_COLUMN, Cell { timestamp: stamp.timestamp(), kind })];
        builder.add_row(self.clustering.clone(), Row { cells, ..Row::default() });
        encode_mutation(&builder.finish(), &mut out);
        out.into()
    }
}

fn logged_at(clustering: &ClusteringKey, batches: &Table) -> Option<Stamp> {
    let values = clustering.decode(&batches.clustering_types()).ok()?;
    Some(Stamp(i64::from_be_bytes(values.last()?[..].try_into().ok()?)))
}

/// A validated part of an entry from a backup.
pub struct ArchivedPart(Part);

impl ArchivedPart {
    /// The encoded mutation.
    pub fn mutation(&self) -> &Bytes {
        &self.0.mutation
    }

    /// Whether a replay at `now` would have dropped the part. `batches` and `clustering` locate the entry. A part of a
    /// table that does not exist is never too late.
    pub fn is_too_late(
        &self,
        state: &ClusterState,
        (batches, clustering): (TableId, &ClusteringKey),
        now: Stamp,
    ) -> bool {
        let began = state.schema().table(batches).and_then(|batches| logged_at(clustering, batches)).unwrap_or(now);
        state.schema().table(self.0.table).is_some_and(|table| self.0.is_too_late_in(state, table, began, now))
    }
}

/// The parts in the value of an entry.
pub fn archived_parts(value: Bytes) -> Result<Vec<ArchivedPart>> {
    let check = |mutation| Part::check(mutation, Consistency::Quorum, Stamp::default(), Instant(0)).map(ArchivedPart);
    decode(value)?.into_iter().map(check).collect()
}

/// Finds the batches that `node` should replay at `now`. Blocks on the disk. Vnodes that cannot be read are skipped: their
/// other replicas replay them.
pub fn open_batches(store: &Store, state: &ClusterState, node: NodeId, now: Stamp) -> Vec<OpenBatch> {
    let ring = state.ring();
    let mut scan = Scan { store, open: Vec::new(), bytes: 0 };
    for keyspace in state.schema().keyspaces() {
        let table = TableId::internal(keyspace.id, InternalTable::Batches);
        if !store.has_rows(table) {
            continue;
        }

        for vnode in ring.vnodes() {
            let replicas = ring.replicas_of(keyspace, vnode);
            let Some(rank) = replicas.nodes.iter().position(|replica| replica.node == node) else { continue };
            let logged_before = Stamp(now.0.saturating_sub(REPLAY_AFTER_US + STAGGER_US * rank as i64));
            if let Err(error) = scan.vnode(table, ring.vnode_bits().range(vnode), logged_before) {
                tracing::debug!(%error, keyspace = keyspace.name, vnode = vnode.0, "cannot scan for logged batches");
            }
        }
    }
    scan.open
}

struct Scan<'a> {
    store: &'a Store,
    open: Vec<OpenBatch>,
    bytes: usize,
}

impl Scan<'_> {
    fn is_full(&self) -> bool {
        self.open.len() >= OPEN_BATCHES_MAX || self.bytes >= OPEN_BYTES_MAX
    }

    fn vnode(&mut self, table: TableId, tokens: TokenRange, logged_before: Stamp) -> Result<()> {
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

        while !self.is_full() {
            let page = self.store.read(&command, Access::Disk)?;
            let mut reader = Reader::new("logged batches", page.entries);
            let mut partition = None;
            while reader.remaining() > 0 && !self.is_full() {
                match (read_entry(&mut reader, Trust::Trusted)?, &partition) {
                    (Fragment::Partition(header), _) => partition = Some(header.key),
                    (Fragment::Row(clustering, row), Some(key)) => {
                        let row = row.decode()?;
                        let Some(Cell { timestamp, kind: CellKind::Live(value) }) = row.cell(VALUE_COLUMN) else {
                            continue;
                        };
                        let entry = Entry { table, key: key.clone(), clustering, stamp: Stamp(timestamp.0) };
                        if entry.stamp < logged_before {
                            self.bytes += value.len();
                            self.open.push(OpenBatch { entry, mutations: decode(value.clone())? });
                        }
                    }
                    _ => {}
                }
            }

            let PageEnd::At(position) = page.end else { break };
            command.after = Some(position);
        }
        Ok(())
    }
}

fn encode(mutations: Vec<Bytes>) -> Bytes {
    (VERSION, mutations).to_wire().into()
}

fn decode(value: Bytes) -> Result<Vec<Bytes>> {
    match <(u8, Vec<Bytes>)>::from_wire("logged batch", value)? {
        (VERSION, mutations) => Ok(mutations),
        (version, _) => Err(Error::invalid("logged batch", format!("format version {version} is not supported"))),
    }
}

pub(in crate::requests) fn reencode_entry(value: Bytes) -> Result<Bytes> {
    decode(value).map(encode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_its_bytes() {
        assert_eq!(decode(Bytes::from_static(b"\x01\x02\x01a\x02bc")).ok(), Some(vec!["a".into(), "bc".into()]));
        assert!(decode(Bytes::from_static(b"\x02\x00")).is_err());
    }
}
