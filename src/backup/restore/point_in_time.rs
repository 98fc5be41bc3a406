//! The sources of a restore to a point in time, and the choice among the replicas' copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId, TokenRange};
use trefoil_storage::commitlog::Logged;
use trefoil_storage::received::{ReceivedSet, ReceivedSets, Slice};

use super::forecast::LogSize;
use super::origins::Loads;
use crate::objects::{Coverage, Covered, KeyspaceReach, LogChunkHead, Manifest, Part, StoredFile, covering};

/// The version of the choice that `PointInTime::copies` makes. A task must not resume under another one.
pub const CHOICE_VERSION: u32 = 1;

/// Why a table cannot be read at a point in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteTable {
    /// Too few replicas of its keyspace reach the time.
    #[error(
        "table {name} lacks a quorum of replicas in this backup and its logs; use another backup or an earlier time"
    )]
    Unreached {
        /// The table's name.
        name: String,
    },
    /// A restore, or an undo that was then cancelled, was loading it after the backup began.
    #[error(
        "table {name} was restored after this backup was taken, or an undo into it was cancelled, so the backup lacks \
         the loaded data; use a later backup"
    )]
    RestoredLater {
        /// The table's name, or its ID if the metadata lacks it.
        name: String,
    },
}

/// A point in time, resolved into objects of the bucket.
pub struct Resolved {
    /// Records up to this HLC timestamp are restored.
    pub at: Stamp,
    /// The base backup.
    pub manifest: Manifest,
    /// The metadata at that time.
    pub state: ClusterState,
    /// Each node's part and log.
    pub sources: BTreeMap<NodeId, Source>,
    /// The findings about which data the sources cover.
    pub findings: Findings,
}

/// The findings about which data the sources of a point in time cover.
pub struct Findings {
    /// The vnodes of which each source is a copy.
    pub coverage: Coverage,
    /// Tables whose loaded data the backup and its logs may lack.
    pub loading: BTreeSet<TableId>,
    /// The origins that have that data.
    pub loads: Loads,
    /// Keyspaces whose copies must all be read. Either some node had yet to load an undo between the backup and the
    /// point in time, so that its copy lacks the loaded data, or the copies may lack skipped blocks.
    pub undone: BTreeSet<KeyspaceId>,
    /// The reach of the keyspaces that were asked for.
    pub wanted: Vec<KeyspaceReach>,
    /// Keyspaces of the backup that have no copy in it, or that a required region has not archived up to the time.
    pub unreached: BTreeSet<KeyspaceId>,
    /// The node and number of the log chunk that records the metadata at that time; `None` if the manifest does.
    pub state_chunk: Option<(NodeId, u64)>,
    /// The size of each source's log tail, also if it is summarized.
    pub log_sizes: BTreeMap<NodeId, LogSize>,
    /// The sources that are no copy themselves, and only have the SSTables that others borrow.
    pub files_only: BTreeSet<NodeId>,
    /// The numbers of the chunks to replay from each lean source. Empty unless the sources are lean.
    pub lean_runs: BTreeMap<NodeId, Vec<RangeInclusive<u64>>>,
}

/// A borrowed [`Resolved`], whose fields have the same meaning.
#[derive(Clone, Copy)]
pub struct PointInTime<'a> {
    /// The time.
    pub at: Stamp,
    /// The metadata.
    pub state: &'a ClusterState,
    /// The parts and logs.
    pub sources: &'a BTreeMap<NodeId, Source>,
    /// The findings about which data they cover.
    pub findings: &'a Findings,
}

/// One node's part and archived log.
pub struct Source {
    /// The part, which lists the node's SSTables.
    pub part: Part,
    /// The headers of the chunks from the part up to the point in time, without a gap. Their mutation IDs and states
    /// are left out.
    pub chunks: Vec<LogChunkHead>,
    /// The node's mutation IDs with an HLC timestamp up to the point in time.
    pub names: ReceivedSets,
}

impl Source {
    /// Whether the node's SSTables already contain a record of its log: the record precedes the part's position, or the
    /// part lists its mutation ID.
    ///
    /// Such a record must not be merged with the SSTables. A tombstone may have been purged there together with the
    /// data that it deleted, and the record would bring that data back. Mutation IDs alone do not suffice, because IDs
    /// that every replica had are forgotten.
    pub fn is_in_files(&self, logged: &Logged) -> bool {
        let Source { part, .. } = self;
        // The part has no files of a table that it does not list.
        if part.tables.binary_search_by_key(&logged.record.table(), |table| table.id).is_err() {
            return false;
        }
        let is_reported = |(slice, name)| part.received.get(&slice).is_some_and(|set| set.contains(name));
        logged.end <= part.position || logged.record.name(part.vnode_bits).is_some_and(is_reported)
    }

    /// Whether the chunks show everything that the node had at `at`. A chunk holds all records that existed when it was
    /// made, unless it ended early. In that case it repeats the closed timestamp of the chunk before.
    fn is_known_at(&self, at: Stamp) -> bool {
        let is_whole =
            |chunks: &[LogChunkHead]| matches!(chunks, [.., before, last] if last.reported > before.reported);
        self.chunks.last().is_some_and(|head| head.reported >= at || (head.made_at > at && is_whole(&self.chunks)))
    }
}

impl<'a> PointInTime<'a> {
    /// Refuses a table that cannot be read at this time: its keyspace lacks a quorum, or a restore was loading it after
    /// the backup began. Restored data is in no log.
    pub fn check_whole(&self, table: TableId) -> Result<(), IncompleteTable> {
        let known = self.state.schema().table(table);
        let name = || known.map_or_else(|| table.to_string(), |table| table.name.clone());
        if known.is_some_and(|table| !self.reaches(table.keyspace)) {
            Err(IncompleteTable::Unreached { name: name() })
        } else if self.findings.loading.contains(&table) {
            Err(IncompleteTable::RestoredLater { name: name() })
        } else {
            Ok(())
        }
    }

    /// Like `check_whole`, for a caller that also reads the table's origins.
    pub fn check_restorable(&self, table: TableId) -> Result<(), IncompleteTable> {
        let is_reached = self.state.schema().table(table).is_none_or(|table| self.reaches(table.keyspace));
        if is_reached && self.findings.loads.recoverable.contains(&table) { Ok(()) } else { self.check_whole(table) }
    }

    /// Whether the backup has a copy of the keyspace, and its required regions have archived up to the time.
    pub fn reaches(&self, keyspace: KeyspaceId) -> bool {
        !self.findings.unreached.contains(&keyspace)
    }

    /// The number of the last chunk of each log, or 0. A plan records these, so that all nodes read the same objects.
    pub fn logs(&self) -> BTreeMap<NodeId, u64> {
        let with_logs = self.sources.iter().filter(|(node, _)| !self.findings.files_only.contains(*node));
        with_logs.map(|(node, source)| (*node, last_number(&source.chunks))).collect_map()
    }

    /// The SSTables of all parts, each with its node.
    pub fn files(self) -> impl Iterator<Item = (NodeId, &'a StoredFile)> {
        self.sources.iter().flat_map(|(node, source)| source.part.files.iter().map(|file| (*node, file)))
    }

    /// The SSTables of one table, each with its node.
    pub fn files_of(self, table: TableId) -> impl Iterator<Item = (NodeId, &'a StoredFile)> {
        self.files().filter(move |(_, file)| file.meta.table == table)
    }

    /// Whether a file of `node` may hold a token of `range`. Parts from before level 3 rule out none.
    pub fn may_overlap(&self, node: NodeId, file: &StoredFile, range: TokenRange) -> bool {
        self.sources.get(&node).is_none_or(|source| source.part.sections.may_overlap(file.meta.id, range))
    }

    /// The most files of a table whose token bounds touch one vnode, over all sources.
    pub fn files_per_vnode_max(self, table: TableId) -> usize {
        let bits = self.state.ring().vnode_bits();
        let mut edges: Vec<(u32, isize)> = Vec::new();
        for (node, file) in self.files_of(table) {
            let bounds = self.sources.get(&node).and_then(|it| it.part.sections.token_bounds.get(&file.meta.id));
            let (first, last) = bounds.map_or((0, bits.count() - 1), |it| (bits.vnode(it.0).0, bits.vnode(it.1).0));
            edges.extend([(first, 1), (last + 1, -1)]);
        }

        edges.sort_unstable();
        let mut open = 0_usize;
        let mut most = 0;
        for (_, change) in edges {
            open = open.saturating_add_signed(change);
            most = open.max(most);
        }
        most
    }

    /// The nodes whose copies of a keyspace vnode must be read: one node if it is known to have every mutation ID,
    /// otherwise all replicas. A former owner's leftovers, and a part from before its node got the vnode, are never
    /// read.
    ///
    /// All copies are also read where equal mutation IDs do not imply equal data:
    /// - A replica has lost data, and the replicas have not been compared since ([`ClusterState::ids_imply_data`]).
    /// - It is not known of every replica what it had. One that was gone by then may earlier have passed on a write
    ///   that no other node had, without its mutation ID.
    /// - Purging is suspended. A tombstone that hides a backdated write may be left on one replica only.
    /// - Some replica loaded an undo after its snapshot, or only some copies hold a restored table.
    ///
    /// A borrowed copy is never read alone: it may list the ID of a mutation that it got as repair data, which its
    /// supplier's purge watermark excludes. A replica with the odd value of a conflict is the last choice.
    pub fn copies(&self, slice: Slice) -> Vec<NodeId> {
        let Some(keyspace) = self.state.schema().keyspace(slice.0) else { return Vec::new() };
        let replicas = self.findings.coverage.replicas(self.state, keyspace, slice.1);
        let has_log = |node: &NodeId| !self.findings.files_only.contains(node);
        let copy = |(node, is_copy): &(NodeId, bool)| self.sources.get(node).filter(|_| *is_copy && has_log(node));
        let borrows = |node: NodeId| self.supplier(node, slice, None).is_some();
        let set = |source: &Source| (source.part.node, source.names.get(&slice).cloned().unwrap_or_default());
        let mut sets: Vec<(NodeId, ReceivedSet)> = replicas.iter().filter_map(copy).map(set).collect();

        let is_odd = |node: &NodeId| {
            self.state.repairs().conflicts().in_slice(self.state, slice).any(|it| it.odd.contains(node))
        };
        // All of a zone's nodes together have one whole copy.
        sets.cold_sort_by_key(|(node, _)| {
            (borrows(*node), is_odd(node), self.state.ring().node(*node).map(|node| &node.zone), *node)
        });

        let are_known = replicas.iter().all(|replica| copy(replica).is_some_and(|source| source.is_known_at(self.at)));
        let mut suspended = self
            .state
            .suspensions()
            .suspended_tables()
            .filter_map(|suspended| self.state.schema().table(suspended.table));
        let is_suspended = suspended.any(|table| table.keyspace == slice.0) || self.findings.undone.contains(&slice.0);
        let nodes: Vec<NodeId> = sets.iter().map(|(node, _)| *node).collect();
        if self.findings.loads.differ(slice.0, &nodes) {
            return nodes;
        }

        let ids_suffice = are_known && !is_suspended && self.state.ids_imply_data(slice);
        match covering(&sets) {
            Covered::ByOne(node) if ids_suffice && !borrows(node) => vec![node],
            Covered::ByOne(_) | Covered::ByAll => sets.into_iter().map(|(node, _)| node).collect(),
        }
    }
}

pub(super) fn last_number(chunks: &[LogChunkHead]) -> u64 {
    chunks.last().map_or(0, |head| head.number)
}
