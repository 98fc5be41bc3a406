//! Decides which SSTables and log records of a backup make up one table. If one node's copy of a vnode is sufficient,
//! its files can be copied block by block, and the other replicas' files are not read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_meta::metadata::Conflict;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{KeyspaceId, NodeId, TableId, Token, TokenRange, Vnode, VnodeBits};
use trefoil_storage::commitlog::Logged;
use uuid::Uuid;

use super::point_in_time::PointInTime;
use crate::objects::StoredFile;

/// An SSTable, and the token ranges that are taken from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extract {
    /// The file.
    pub file: StoredFile,
    /// The ranges, in ascending order. No two of them touch.
    pub tokens: Vec<TokenRange>,
}

impl Extract {
    /// An ID that distinguishes this extract from every other extract of any file.
    pub fn id(&self) -> Uuid {
        let mut digest = Sha256::new();
        digest.update(self.file.meta.id.as_bytes());
        for TokenRange { after, up_to } in &self.tokens {
            digest.update(after.map_or(i64::MIN, |after| after.0).to_le_bytes());
            digest.update(up_to.map_or(i64::MAX, |up_to| up_to.0).to_le_bytes());
        }

        let mut id = [0; 16];
        id.copy_from_slice(&digest.finish()[..16]);
        Uuid::from_bytes(id)
    }
}

type ByVnode = Arc<[Vec<NodeId>]>;

/// The replicas whose copies of a table are read.
pub struct TableCopies {
    keyspace: KeyspaceId,
    table: TableId,
    /// The vnodes of the cluster that was backed up.
    bits: VnodeBits,
    /// The copies of each vnode, whose logs are read.
    logs: ByVnode,
    /// The nodes whose SSTables these copies have.
    by_vnode: ByVnode,
    /// Like `by_vnode`, for a table that is borrowed in every borrowed vnode.
    ordinary: ByVnode,
}

impl TableCopies {
    /// Chooses the copies of every vnode.
    pub fn new(point: PointInTime<'_>, (keyspace, table): (KeyspaceId, TableId)) -> TableCopies {
        let bits = point.state.ring().vnode_bits();
        let logs: ByVnode = (0..bits.count()).map(|vnode| point.copies((keyspace, Vnode(vnode)))).collect();
        let ordinary = file_sources(point, &logs, keyspace, None);
        TableCopies { keyspace, table, bits, logs, by_vnode: ordinary.clone(), ordinary }.for_table(point, table)
    }

    /// The same choice for another table of the keyspace.
    pub(super) fn for_table(&self, point: PointInTime<'_>, table: TableId) -> TableCopies {
        let keyspace = self.keyspace;
        let logs = self.logs.clone();
        let ordinary = self.ordinary.clone();
        let mut sections = point.sources.values().map(|source| &source.part.sections);
        let is_own = table.is_internal() || sections.any(|sections| sections.sharing.own_tables.contains(&table));
        let by_vnode = if is_own { file_sources(point, &logs, keyspace, Some(table)) } else { ordinary.clone() };
        TableCopies { keyspace, table, bits: self.bits, logs, by_vnode, ordinary }
    }

    /// The same choice for the vnodes that the ascending `tokens` touch, and no copy of the others.
    #[must_use]
    pub fn within(&self, tokens: &[TokenRange]) -> TableCopies {
        let is_read = |vnode: u32| clipped(tokens, self.bits.range(Vnode(vnode))).next().is_some();
        let clip = |all: &ByVnode| -> ByVnode {
            all.iter().zip(0..).map(|(nodes, vnode)| if is_read(vnode) { nodes.clone() } else { Vec::new() }).collect()
        };
        TableCopies { logs: clip(&self.logs), by_vnode: clip(&self.by_vnode), ordinary: clip(&self.ordinary), ..*self }
    }

    /// The nodes whose logs of a vnode are read.
    pub fn logs_of(&self, vnode: Vnode) -> &[NodeId] {
        self.logs.get(vnode.0 as usize).map_or(&[], Vec::as_slice)
    }

    /// The nodes whose SSTables of a vnode are read.
    pub fn of(&self, vnode: Vnode) -> &[NodeId] {
        self.by_vnode.get(vnode.0 as usize).map_or(&[], Vec::as_slice)
    }

    /// Whether the odd value of a conflict in this table is in a copy that is read.
    pub fn has_odd_value(&self, conflict: &Conflict) -> bool {
        let mut read = self.of(conflict.vnode).iter().chain(self.logs_of(conflict.vnode));
        read.any(|node| conflict.odd.contains(node))
    }

    /// The SSTables of a vnode that may hold a token of `range`. Only their partitions in that vnode may be read.
    pub fn files<'a>(
        &'a self,
        point: PointInTime<'a>,
        vnode: Vnode,
        range: TokenRange,
    ) -> impl Iterator<Item = &'a StoredFile> {
        let table = self.table;
        let tokens = both(self.bits.range(vnode), range);
        let sources = point.sources.iter().filter(move |(node, _)| self.of(vnode).contains(node));
        sources.flat_map(move |(node, source)| {
            let files = source.part.files.iter();
            files.filter(move |file| file.meta.table == table && point.may_overlap(*node, file, tokens))
        })
    }

    /// Whether a record of this table in the log of `node` is restored.
    pub fn includes(&self, point: PointInTime<'_>, node: NodeId, logged: &Logged) -> bool {
        let vnode = self.bits.vnode(logged.record.token());
        logged.record.stamp() <= point.at
            && self.logs_of(vnode).contains(&node)
            && !point.is_in_files(node, (self.keyspace, vnode), logged)
    }

    /// Whether one node's SSTables suffice for each vnode of these tokens. The node may differ between vnodes.
    pub fn needs_no_merge(&self, tokens: TokenRange) -> bool {
        vnodes_in(self.bits, tokens).all(|vnode| self.of(vnode).len() == 1)
    }

    /// The nodes whose logs of these tokens are read.
    pub fn nodes(&self, tokens: &[TokenRange]) -> BTreeSet<NodeId> {
        let vnodes = tokens.iter().flat_map(|range| vnodes_in(self.bits, *range));
        vnodes.flat_map(|vnode| self.logs_of(vnode)).copied().collect()
    }

    /// The extracts that together make up all copies of `tokens`. The ranges must [need no
    /// merge](TableCopies::needs_no_merge), ascend and not overlap. A file may turn out to hold none of its extract's
    /// tokens.
    pub fn extracts(&self, point: PointInTime<'_>, tokens: &[TokenRange]) -> Vec<Extract> {
        let mut of_node: BTreeMap<NodeId, Vec<TokenRange>> = BTreeMap::new();
        for range in tokens {
            for vnode in vnodes_in(self.bits, *range) {
                let next = both(self.bits.range(vnode), *range);
                for node in self.of(vnode) {
                    let tokens = of_node.entry(*node).or_default();
                    match tokens.last_mut() {
                        Some(last) if last.up_to == next.after => last.up_to = next.up_to,
                        _ => tokens.push(next),
                    }
                }
            }
        }

        let files = point.files_of(self.table);
        let extract = |(node, file): (NodeId, &StoredFile)| {
            let tokens = of_node.get(&node)?;
            let is_read = tokens.iter().any(|range| point.may_overlap(node, file, *range));
            is_read.then(|| Extract { file: file.clone(), tokens: tokens.clone() })
        };
        files.filter_map(extract).collect()
    }
}

fn file_sources(point: PointInTime<'_>, logs: &[Vec<NodeId>], keyspace: KeyspaceId, table: Option<TableId>) -> ByVnode {
    logs.iter().zip(0..).map(|(copies, vnode)| point.file_sources(copies, (keyspace, Vnode(vnode)), table)).collect()
}

/// The vnodes that a range touches.
pub fn vnodes_in(bits: VnodeBits, range: TokenRange) -> impl Iterator<Item = Vnode> + Send {
    let first = range.after.map_or(0, |after| bits.vnode(Token(after.0.saturating_add(1))).0);
    let last = range.up_to.map_or(bits.count() - 1, |up_to| bits.vnode(up_to).0);
    (first..=last).map(Vnode)
}

/// Whether one of the ascending `ranges` has the token.
pub fn holds_token(ranges: &[TokenRange], token: Token) -> bool {
    let first = ranges.partition_point(|range| range.up_to.is_some_and(|end| end < token));
    ranges.get(first).is_some_and(|range| range.contains(token))
}

/// The parts of the ascending `ranges` that lie in `outer`.
pub(super) fn clipped(ranges: &[TokenRange], outer: TokenRange) -> impl Iterator<Item = TokenRange> {
    let precedes = |one: &TokenRange, other: &TokenRange| one.up_to.is_some() && one.up_to <= other.after;
    let first = ranges.partition_point(|range| precedes(range, &outer));
    ranges[first..].iter().take_while(move |range| !precedes(&outer, range)).map(move |range| both(*range, outer))
}

/// The tokens that lie in both ranges.
pub fn both(one: TokenRange, other: TokenRange) -> TokenRange {
    let up_to = match (one.up_to, other.up_to) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    };
    TokenRange { after: one.after.max(other.after), up_to }
}
