//! Divides one node's restore task into steps, which may run in any order and at the same time.
//!
//! ```text
//!   vnodes for which one copy suffices ─► Step::Copy for each of its files ┐
//!   all other vnodes, in groups ─► Step::Merge of all copies               ├─► new SSTables ─► checkpoint
//!   log chunks ─► Replay                                                   ┘
//! ```
//!
//! **Invariant:** the caller makes a step's SSTables live before it records the step in the checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::cold::ColdSort;
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId, Token, TokenRange, Vnode, VnodeBits};
use trefoil_storage::store::Expected;

use super::adapter::Adapter;
use super::checkpoint::{Checkpoint, runs};
use super::copies::{Extract, TableCopies, clipped, holds_token, vnodes_in};
use super::point_in_time::{CHOICE_VERSION, PointInTime};
use crate::objects::{Coverage, LogChunkHead};

/// The vnodes of the restored tables that a node owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owned {
    /// The number of vnodes of this cluster.
    pub bits: VnodeBits,
    /// For each table, in the plan's order: the vnodes of which the node is a replica, ascending.
    pub vnodes: Vec<Vec<Vnode>>,
}

/// Why a node cannot tell yet which vnodes of a restored table it owns.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OwnedError {
    /// The node's metadata lacks this table.
    #[error("this node's metadata does not have table {0} yet")]
    UnknownTable(TableId),
    /// The node's metadata lacks the keyspace of this table.
    #[error("this node's metadata does not have the keyspace of table {0} yet")]
    UnknownKeyspace(TableId),
}

impl Owned {
    /// Finds the vnodes of `tables` that `node` owns.
    pub fn of(tables: &[(TableId, TableId)], state: &ClusterState, node: NodeId) -> Result<Owned, OwnedError> {
        let ring = state.ring();
        let bits = ring.vnode_bits();

        let mut vnodes = Vec::with_capacity(tables.len());
        for (_, id) in tables {
            let table = state.schema().table(*id).ok_or(OwnedError::UnknownTable(*id))?;
            let keyspace = state.schema().keyspace(table.keyspace).ok_or(OwnedError::UnknownKeyspace(*id))?;
            let all = (0..bits.count()).map(Vnode);
            vnodes.push(all.filter(|vnode| ring.is_replica(keyspace, *vnode, node)).collect());
        }
        Ok(Owned { bits, vnodes })
    }

    /// The nodes of the backed-up cluster whose copies of these vnodes may be read, by its `state` at the point in time.
    pub fn sources(&self, tables: &[(TableId, TableId)], state: &ClusterState) -> BTreeSet<NodeId> {
        let by_keyspace = tables
            .iter()
            .zip(&self.vnodes)
            .filter_map(|((source, _), vnodes)| Some((state.schema().table(*source)?.keyspace, vnodes)));

        let mut nodes = BTreeSet::new();
        let coverage = Coverage::default();
        for (keyspace, vnodes) in by_keyspace.collect::<BTreeSet<_>>() {
            let Some(keyspace) = state.schema().keyspace(keyspace) else { continue };
            for vnode in vnodes.iter().flat_map(|vnode| vnodes_in(state.ring().vnode_bits(), self.bits.range(*vnode))) {
                nodes.extend(coverage.replicas(state, keyspace, vnode).into_iter().map(|(node, _)| node));
            }
        }
        nodes
    }

    /// Identifies a task by its encoded `order`, these vnodes and the logs that it reads.
    pub fn digest(&self, order: &[u8], logs: Option<&BTreeMap<NodeId, u64>>) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(order);
        digest.update([self.bits.bits()]);
        for vnodes in &self.vnodes {
            digest.update((vnodes.len() as u64).to_le_bytes());
            for vnode in vnodes {
                digest.update(vnode.0.to_le_bytes());
            }
        }

        if let Some(logs) = logs {
            digest.update(CHOICE_VERSION.to_le_bytes());
            for (node, last) in logs {
                digest.update(node.0.to_le_bytes());
                digest.update(last.to_le_bytes());
            }
        }
        digest.finish()
    }
}

/// The approximate size of a group of merged vnodes, in bytes of the backup's files.
const GROUP_BYTES: u64 = 64 << 20;

/// An undo has at least this many groups, because the size of its logs is not known beforehand.
const UNDO_GROUPS_MIN: usize = 8;

/// The size and timestamps of a table's data, as known before it is loaded.
struct Facts {
    /// The size of one full copy of the table, in bytes.
    copy_bytes: u64,
    stamps: (Stamp, Stamp),
}

impl Facts {
    /// `None` if there are no files.
    fn of(point: PointInTime<'_>, table: TableId) -> Option<Facts> {
        let metas = point.files_of(table).map(|(_, file)| &file.meta);
        let mut bytes = 0_u64;
        let mut stamps = None;
        for meta in metas {
            let (least, greatest) = stamps.unwrap_or(meta.stamps);
            stamps = Some((meta.stamps.0.min(least), meta.stamps.1.max(greatest)));
            bytes = bytes.saturating_add(meta.bytes);
        }

        // The sources may be only some of the nodes, so the vnodes of which they are replicas stand for all.
        let ring = point.state.ring();
        let keyspace =
            point.state.schema().table(table).and_then(|table| point.state.schema().keyspace(table.keyspace));
        let held = |vnode: Vnode| {
            let Some(keyspace) = keyspace else { return 1 };
            let replicas = ring.replicas_of(keyspace, vnode);
            let nodes = replicas.nodes.iter().map(|replica| replica.node);
            let present: Vec<NodeId> = nodes.filter(|node| point.sources.contains_key(node)).collect();
            point.file_sources(&present, (keyspace.id, vnode), Some(table)).len()
        };

        let copies = ring.vnodes().map(held).sum::<usize>().max(1) as f64 / f64::from(ring.vnode_bits().count());
        Some(Facts { copy_bytes: (bytes as f64 / copies) as u64, stamps: stamps? })
    }
}

/// A unit of loading a table's SSTables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Copy these blocks of one file.
    Copy(Extract),
    /// Merge all copies of these vnodes.
    Merge(Vec<Vnode>),
}

/// One node's load of one table.
pub struct TableLoad {
    /// The table's ID in the backup.
    pub source: TableId,
    /// Its keyspace in the backup.
    pub keyspace: KeyspaceId,
    /// Its ID in this cluster.
    pub table: TableId,
    /// The copies that are read.
    pub copies: TableCopies,
    /// The changes that are applied to all loaded data.
    pub adapter: Adapter,
    pub(super) bits: VnodeBits,
    pub(super) vnodes: Vec<Vnode>,
    /// `None` if there are no files.
    facts: Option<Facts>,
    /// If set, only these tokens of the vnodes are loaded.
    only: Option<Vec<TokenRange>>,
}

impl TableLoad {
    /// The loads of `tables`, each given by its ID in the backup and here. The error is a table that did not exist at
    /// the point in time.
    pub fn all(
        point: PointInTime<'_>,
        tables: &[(TableId, TableId)],
        owned: &Owned,
    ) -> Result<Vec<TableLoad>, TableId> {
        let mut by_keyspace = BTreeMap::new();
        let load = |(&(source, table), vnodes): (&(TableId, TableId), &Vec<Vnode>)| {
            let keyspace = point.state.schema().table(source).ok_or(source)?.keyspace;
            let chosen = by_keyspace.entry(keyspace).or_insert_with(|| TableCopies::new(point, (keyspace, source)));
            let copies = chosen.for_table(point, source);
            Ok(TableLoad {
                source,
                keyspace,
                table,
                copies,
                adapter: Adapter::default(),
                bits: owned.bits,
                vnodes: vnodes.clone(),
                facts: Facts::of(point, source),
                only: None,
            })
        };
        tables.iter().zip(&owned.vnodes).map(load).collect()
    }

    /// Restricts the load to `tokens`, which ascend.
    pub fn within(self, tokens: Vec<TokenRange>) -> TableLoad {
        TableLoad { only: Some(tokens), ..self }
    }

    /// Whether this node owns the token.
    pub(super) fn owns(&self, token: Token) -> bool {
        self.vnodes.binary_search(&self.bits.vnode(token)).is_ok()
            && self.only.as_ref().is_none_or(|only| holds_token(only, token))
    }

    /// The steps that the checkpoint lacks, largest first.
    pub fn steps(&self, point: PointInTime<'_>, checkpoint: &Checkpoint) -> Vec<Step> {
        let Some(facts) = &self.facts else { return Vec::new() };
        let bits = self.bits;

        let is_merged = |vnode: &Vnode| checkpoint.vnodes.get(&self.table).is_some_and(|merged| merged.contains(vnode));
        let left: Vec<Vnode> = self.vnodes.iter().filter(|vnode| !is_merged(vnode)).copied().collect();
        let (alone, together): (Vec<Vnode>, Vec<Vnode>) = left
            .into_iter()
            .partition(|vnode| self.adapter.is_identity() && self.copies.needs_no_merge(bits.range(*vnode)));

        let mut extracts = self.copies.extracts(point, &self.ranges(&alone));
        extracts.retain(|extract| !checkpoint.copies.contains(&(self.table, extract.id())));
        extracts.cold_sort_by_key(|extract| std::cmp::Reverse(extract.file.meta.bytes));

        let bytes = facts.copy_bytes as f64 * together.len() as f64 / f64::from(bits.count());
        let groups = ((bytes / GROUP_BYTES as f64).ceil() as usize).clamp(1, together.len().max(1));
        let groups = together.chunks(together.len().div_ceil(groups).max(1)).map(|group| Step::Merge(group.to_vec()));
        groups.chain(extracts.into_iter().map(Step::Copy)).collect()
    }

    /// The steps of an undo that the checkpoint lacks. Its table is being read, so each step must merge the files with
    /// the staged log records: a part of the old data by itself could show rows that had been deleted.
    pub fn undo_steps(&self, checkpoint: &Checkpoint) -> Vec<Step> {
        let is_merged = |vnode: &Vnode| checkpoint.vnodes.get(&self.table).is_some_and(|merged| merged.contains(vnode));
        let left: Vec<Vnode> = self.vnodes.iter().filter(|vnode| !is_merged(vnode)).copied().collect();
        let vnode_bytes = self.facts.as_ref().map_or(0, |facts| facts.copy_bytes / u64::from(self.bits.count()));
        let size = ((GROUP_BYTES / vnode_bytes.max(1)) as usize).min(left.len() / UNDO_GROUPS_MIN).max(1);
        left.chunks(size).map(|group| Step::Merge(group.to_vec())).collect()
    }

    /// The tokens of ascending vnodes of this cluster.
    pub fn ranges(&self, vnodes: &[Vnode]) -> Vec<TokenRange> {
        let bits = self.bits;
        let runs = runs(&vnodes.iter().copied().collect());
        let range = |(first, last)| TokenRange { after: bits.range(Vnode(first)).after, ..bits.range(Vnode(last)) };
        let whole = runs.into_iter().map(range);
        match &self.only {
            Some(only) => whole.flat_map(|range| clipped(only, range)).collect(),
            None => whole.collect(),
        }
    }

    /// The size of a merge of the table's files. `None` if it has none.
    pub fn expected(&self) -> Option<Expected> {
        let facts = self.facts.as_ref()?;
        Some(Expected { stamps: facts.stamps, density_bytes: facts.copy_bytes as f64 })
    }

    /// Records a step whose SSTables are live.
    pub fn record(&self, step: &Step, checkpoint: &mut Checkpoint) {
        match step {
            Step::Copy(extract) => checkpoint.copies.extend([(self.table, extract.id())]),
            Step::Merge(group) => checkpoint.vnodes.entry(self.table).or_default().extend(group),
        }
    }
}

/// The log chunks that the checkpoint lacks, node by node, in log order. Only the logs of the chosen copies are read.
pub fn chunks_to_replay<'a>(
    point: PointInTime<'a>,
    loads: &[TableLoad],
    checkpoint: &Checkpoint,
) -> Vec<&'a LogChunkHead> {
    let nodes: BTreeSet<NodeId> = loads.iter().flat_map(|load| load.copies.nodes(&load.ranges(&load.vnodes))).collect();
    let sources = point.sources.iter().filter(|(node, _)| nodes.contains(node));
    let is_left = |head: &&LogChunkHead| checkpoint.logs.get(&head.node).is_none_or(|number| head.number > *number);
    sources.flat_map(|(_, source)| &source.chunks).filter(is_left).collect()
}
