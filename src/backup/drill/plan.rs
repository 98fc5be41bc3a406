//! Chooses the tokens that a drill restores of each table.
//!
//! The budget is divided fairly: small tables are sampled whole, and large ones share the rest. A sample continues
//! through the node's vnodes from the table's cursor, and may be any fraction of one vnode. Tokens are hashes, so a
//! fraction of them holds about that fraction of the data. If it holds much more, the ledger narrows the table's next
//! samples.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{KeyspaceId, NodeId, TableId, Token, TokenRange, Vnode, VnodeBits};
use trefoil_storage::received::Slice;
use trefoil_storage::store::Store;

use super::ledger::DrillLedger;
use crate::objects::{Holding, Scope};
use crate::restore::vnodes_in;

/// The disk budget is this many times the size of the samples: they are stored twice, and the backup is less compacted.
const DISK_PER_SAMPLE: u64 = 4;

/// A download is too short to measure a rate below this size.
const MEASURABLE_BYTES: u64 = 64 << 20;

/// The number of tokens. An *offset* counts them from the lowest.
const RING: u128 = 1 << 64;

/// The part of one table that a drill covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// The table.
    pub table: TableId,
    /// The table's keyspace.
    pub keyspace: KeyspaceId,
    /// The sampled token ranges, ascending. No two of them touch.
    pub tokens: Vec<TokenRange>,
    /// The vnodes of these tokens, ascending.
    pub vnodes: Vec<Vnode>,
    /// Their estimated size on this node.
    pub bytes: u64,
    /// The size of the whole table on this node.
    pub table_bytes: u64,
    /// The offsets at which this sample and the next one start.
    pub(super) cursors: (u64, u64),
}

/// The samples of one node's drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// A sample for each table in scope of which the node holds a vnode, unless a rewind or an undo is loading it.
    pub samples: Vec<Sample>,
    /// The disk budget.
    pub disk_bytes: u64,
    /// Whether all tables are in scope.
    pub is_full: bool,
    /// The size of all tables on this node.
    pub(super) node_bytes: u64,
}

impl Plan {
    /// Plans the drill of `node`, whose store is `store`. Reads no file.
    pub fn new(
        (node, store): (NodeId, &Store),
        state: &ClusterState,
        ledger: &DrillLedger,
        scope: Scope,
        disk_bytes: u64,
    ) -> Plan {
        let mut held: BTreeMap<KeyspaceId, Vec<Vnode>> = BTreeMap::new();
        for (keyspace, vnode) in Holding::of(node, state).slices() {
            held.entry(keyspace).or_default().push(vnode);
        }

        let own = state.schema().tables().filter(|table| held.contains_key(&table.keyspace) && !table.is_staged());
        let mut tables: Vec<_> =
            own.map(|table| (store.table_size_bytes(table.id), table.id, table.keyspace)).collect();
        let node_bytes = tables.iter().map(|(bytes, ..)| *bytes).sum();
        // Data that an undo is loading is in no backup yet.
        tables
            .retain(|(_, table, _)| scope.covers(Scope::Table(*table), state) && !state.loads().is_under_undo(*table));
        tables.sort_unstable();

        // Replicas of the same vnodes start far apart.
        let first_cursor = u64::from(node.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let bits = state.ring().vnode_bits();
        let mut left = disk_bytes / DISK_PER_SAMPLE;
        let mut samples = Vec::new();
        for (done, &(table_bytes, table, keyspace)) in tables.iter().enumerate() {
            let record = ledger.tables.get(&table);
            let (cursor, narrowing) = record.map_or((first_cursor, 0), |record| (record.cursor, record.narrowing));
            let share = table_bytes.min(left / (tables.len() - done) as u64);

            let vnodes = &held[&keyspace];
            let all = vnodes.len() as u128 * (RING >> bits.bits());
            let length = if share == table_bytes { all } else { all * u128::from(share) / u128::from(table_bytes) };
            let narrowing = narrowing.min(63);
            let (tokens, next) = take(bits, vnodes, cursor, (length >> narrowing).max(1));

            let mut vnodes: Vec<Vnode> = tokens.iter().flat_map(|range| vnodes_in(bits, *range)).collect();
            vnodes.dedup();
            let bytes = share >> narrowing;
            left -= bytes;
            samples.push(Sample { table, keyspace, tokens, vnodes, bytes, table_bytes, cursors: (cursor, next) });
        }
        Plan { samples, disk_bytes, is_full: scope == Scope::All, node_bytes }
    }

    /// Whether a sample took much more space than its estimate allows.
    pub(super) fn is_excessive(&self, sample: &Sample, used_bytes: u64) -> bool {
        used_bytes > sample.bytes * DISK_PER_SAMPLE + self.disk_bytes / (8 * self.samples.len() as u64)
    }

    /// Estimates the seconds that this node would take to load all its tables: the time of the drill's own load, which
    /// includes the logs, plus the rest at the measured rate. `bytes_per_s` stands in if too little was fetched.
    pub fn restore_s(&self, fetched_bytes: u64, load_s: f64, bytes_per_s: u64) -> u64 {
        let rest = self.node_bytes.saturating_sub(self.samples.iter().map(|sample| sample.bytes).sum());
        let rate = if fetched_bytes < MEASURABLE_BYTES { bytes_per_s as f64 } else { fetched_bytes as f64 / load_s };
        (load_s + rest as f64 / rate).ceil() as u64
    }
}

impl Sample {
    /// Its keyspace vnodes.
    pub fn slices(&self) -> impl Iterator<Item = Slice> {
        self.vnodes.iter().map(|vnode| (self.keyspace, *vnode))
    }
}

/// The offset of a token.
pub(super) fn offset_of(token: Token) -> u64 {
    (token.0 ^ i64::MIN) as u64
}

/// Takes `length` tokens of the ascending `vnodes` from the offset `cursor` on, wrapping around. Also returns the
/// offset after the last one.
pub(super) fn take(bits: VnodeBits, vnodes: &[Vnode], cursor: u64, mut length: u128) -> (Vec<TokenRange>, u64) {
    let width = RING >> bits.bits();
    let start = u128::from(cursor);
    let spans = || vnodes.iter().map(|vnode| (u128::from(vnode.0) * width, (u128::from(vnode.0) + 1) * width));
    let later = spans().map(|(from, to)| (from.max(start), to));
    let earlier = spans().map(|(from, to)| (from, to.min(start)));

    let mut taken = Vec::new();
    let mut next = cursor;
    for (from, to) in later.chain(earlier).filter(|(from, to)| from < to) {
        if length == 0 {
            break;
        }
        let to = to.min(from + length);
        length -= to - from;
        next = (to % RING) as u64;
        taken.push((from, to));
    }
    taken.sort_unstable();

    let before = |offset: u128| Token(((offset - 1) as u64 as i64) ^ i64::MIN);
    let mut tokens: Vec<TokenRange> = Vec::new();
    for (from, to) in taken {
        let range = TokenRange { after: (from > 0).then(|| before(from)), up_to: (to < RING).then(|| before(to)) };
        match tokens.last_mut() {
            Some(last) if last.up_to == range.after => last.up_to = range.up_to,
            _ => tokens.push(range),
        }
    }
    (tokens, next)
}
