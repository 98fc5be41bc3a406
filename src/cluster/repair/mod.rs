//! Repair: detects and removes differences between replicas. It has three layers:
//!
//! - *Copies* bring the data of a keyspace vnode to a replica that lacks it: this file, `stream` and `fetcher.rs`.
//! - *Audits* compare the stored data of replicas by hash trees, and heal the rows that differ: `audit`.
//! - *Jobs* prove that the replicas of whole tables are equal, on request or on a schedule: `job`.
//!
//! # Copies
//!
//! Normally a replica finds its missing mutations by their IDs, and fetches them from a peer's commit log
//! (`fetcher.rs`). It copies the vnode from other replicas when mutation IDs cannot identify the missing data, or when
//! no commit log still has it.
//!
//! ```text
//!   fill      missing mutations are in no log. Source: one replica that has their IDs.
//!             Merge its pages with ours ─► log the data that is missing here
//!             (for restores; otherwise only differences are sent: see stream/fill.rs)
//!   rebuild   this node lost data. Sources: at least a quorum of the others, or fewer if an operator accepts the loss.
//!             Send each source the data that it lacks ─► copy the SSTable blocks of one (stream/mod.rs)
//!   merge     after backdated writes (merges.rs). Sources: all other replicas.
//!             Merge their pages with ours ─► send each replica the data that it lacks; no mutation IDs are adopted
//!   finally   adopt the mutation IDs that the sources reported before their data was read
//! ```
//!
//! [`Copying`] runs the fills and merges that work by pages. It returns the next step, and the caller executes it and
//! passes in the result. No progress is saved: after an error or a restart of any participant, the repair starts over.
//!
//! **Invariants** of a copy:
//!
//! - A source's mutation IDs are fetched before its data is read, so the data includes every mutation that they list.
//! - The result counts only if the vnode's replicas and tables are unchanged at the end.
//!
//! # Audits
//!
//! Mutation IDs show which writes a replica has received, but not whether its stored data is intact. An audit therefore
//! compares the data itself, for some tables in a batch of vnodes. Each replica scans its data and builds a hash tree.
//! The driver descends where the trees differ, down to single rows. A holder of each differing row then offers its
//! version, and the other replicas write the parts that they lack. An *incremental* audit compares only the rows that
//! have changed since the vnode's last proof, so it cannot find damage to older data.
//!
//! A table is *proven* in a vnode if every compared replica has all data that any of them had when the audit began. An
//! audit reports two kinds of difference without healing them:
//!
//! - Rows below a replica's purge limit that no majority holds. The others may have deleted them and purged the
//!   tombstone.
//! - Different values under one timestamp, on replicas that received the same writes. One copy is damaged, and a merge
//!   could destroy the right value.
//!
//! `audit/mod.rs` has the protocol and its exact invariants, and `outcome.rs` the input and the result.
//!
//! # Jobs
//!
//! A job is started by an operator or by the nightly schedule. The metadata log records its parameters, state and
//! summary (`metadata::repairs`), and the lowest live node drives it. It has one of two modes:
//!
//! - *Reconcile* reads no data. It proves by mutation IDs that every replica has every write that was acknowledged
//!   before the job's start.
//! - *Audit* divides the vnodes into batches, and has workers audit them. A node is a replica of at most one running
//!   batch.
//!
//! The driver stores nothing. Workers save their progress in ledgers, from which a new driver continues. A result
//! counts only under the placement version that it was reached under, and a proof holds as of the job's start.
//! `job/mod.rs` has the details.

use trefoil_meta::ring::Replicas;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{
    Direction, Fragment, Mutation, NodeId, Page, PageEnd, PagePosition, ReadCommand, RowPosition, Stamp, TableId,
    Target, TokenRange,
};
use trefoil_storage::received::reported_state::ReportedState;

use crate::coordinator::conflicts::withhold_ties;
use crate::coordinator::read_repair::{self, Merged};

pub use batch_hold::BatchHold;
pub use confirmation::Confirmation;
pub use fetcher::{COPIES_MAX, FetchOutcome, FetchTask, FetchTiming, Fetcher};
pub use lacking::Lacking;
pub use losses::{Demand, Failure, Losses, Setback, Waiting};
pub use merges::{MergeTask, Merges};
pub use pages::{PageAnswer, PageRound};
pub use readiness::Readiness;
pub use sources::{Found, Sources, to_renumber};

pub mod audit;
mod batch_hold;
pub mod batch_size;
mod confirmation;
pub mod extent;
mod fetcher;
mod importers;
pub mod job;
mod lacking;
mod losses;
mod merges;
pub mod outcome;
mod pages;
mod readiness;
mod sources;
pub mod stream;
#[cfg(test)]
mod tests;

/// The size of a page, in bytes.
const PAGE_BYTES: u32 = 256 << 10;

/// Records are logged or sent in batches of at most this many bytes; a larger record is a batch by itself.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// The reason why a keyspace vnode cannot be copied at present.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// Too few replicas can serve as sources.
    #[error("too few source replicas: {found} available, {needed} needed ({why_not})")]
    TooFew {
        /// The number of sources needed.
        needed: usize,
        /// The number of usable sources.
        found: usize,
        /// The reasons why the other replicas cannot be used.
        why_not: String,
    },
    /// Too few replicas in this node's region can serve as sources, however many can in other regions.
    #[error("too few source replicas in this region: {found} available, {needed} needed ({why_not})")]
    TooFewNear {
        /// The number of sources needed in this region.
        needed: usize,
        /// The number of usable sources in this region.
        found: usize,
        /// The number of usable sources in all regions.
        anywhere: usize,
        /// The reasons why the other replicas cannot be used, including those in other regions.
        why_not: String,
    },
    /// The vnode's replicas, tables or sources changed during the copy.
    #[error("the vnode's replicas or tables changed during the repair")]
    Changed,
    /// This replica returned a page that is not a valid answer to the request.
    #[error("{0} returned an invalid page")]
    Page(NodeId),
}

/// The metadata that a copy depends on, as this node knows it. The copy counts only if it is unchanged at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ground {
    /// The replicas of the keyspace vnode.
    pub replicas: Replicas,
    /// The tables of its keyspace.
    pub tables: Vec<TableId>,
}

/// The next action for the caller of a copy.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Read this page from each of these nodes, the first of which is this node. The data in a page must be durable
    /// on its node.
    Read(Vec<NodeId>, ReadCommand),
    /// Log these mutations on each of these nodes, without mutation IDs and with the watermark
    /// [`Copying::known_through`]. Continue once they are durable and readable.
    Write(Vec<(NodeId, Vec<Mutation>)>),
    /// All data has been copied.
    Copied,
}

/// A running copy of one keyspace vnode.
#[derive(Debug)]
pub struct Copying {
    own: NodeId,
    ground: Ground,
    range: TokenRange,
    purpose: Purpose,
    sources: Sources,
    /// The tables that are not copied yet. The last one is in progress.
    tables: Vec<TableId>,
    /// The position at which the next page of that table begins.
    after: Option<PagePosition>,
    /// Size of the static row that the next page repeats, in bytes.
    static_bytes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// This replica lacks some mutations.
    Fill,
    /// Any replica may lack data.
    Merge,
}

impl Copying {
    /// Starts a fill, which gets missing mutations from one source. `range` holds the tokens of the vnode.
    pub fn fill(own: NodeId, ground: Ground, range: TokenRange, source: Sources) -> Copying {
        Copying::new(own, ground, range, source, Purpose::Fill)
    }

    /// Whether this node's own pages only show what it lacks, and none of their data is sent to others.
    pub fn is_fill(&self) -> bool {
        self.purpose == Purpose::Fill
    }

    fn new(own: NodeId, ground: Ground, range: TokenRange, sources: Sources, purpose: Purpose) -> Copying {
        let tables = ground.tables.clone();
        Copying { own, ground, range, purpose, sources, tables, after: None, static_bytes: 0 }
    }

    /// The copy's watermark: the copied data includes every mutation with an HLC timestamp up to this one.
    pub fn known_through(&self) -> Stamp {
        self.sources.known_through
    }

    /// Takes this node's reconciled watermark, before pages are read. A merge needs it: replicas keep raising their
    /// purge watermarks meanwhile, and would reject its data after some minutes.
    pub fn observe_reconciled(&mut self, reconciled: Stamp) {
        if self.purpose == Purpose::Merge {
            self.sources.known_through = self.sources.known_through.max(reconciled);
        }
    }

    /// The placement version under which the vnode is copied.
    pub fn placement(&self) -> u64 {
        self.ground.replicas.placement
    }

    /// The next read, or the end of the copy. Call it at the beginning and after each [`Step::Write`].
    pub fn next(&self) -> Step {
        let Some(table) = self.tables.last() else { return Step::Copied };
        Step::Read([self.own].into_iter().chain(self.sources.nodes.iter().copied()).collect(), self.command(*table))
    }

    /// Starts collecting the pages of a [`Step::Read`] from its `nodes`.
    pub fn page_round(&self, nodes: &[NodeId]) -> PageRound {
        PageRound::new(self.own, &self.ground.replicas, nodes)
    }

    fn command(&self, table: TableId) -> ReadCommand {
        // A repeated static row takes at most half of a page. Otherwise a large one would be sent once per row.
        let limit_bytes = PAGE_BYTES.saturating_add(self.static_bytes.saturating_mul(2));
        page_command(table, self.range, self.after.clone(), limit_bytes)
    }

    /// Merges the requested pages, given in the order of the nodes, and returns the data that each replica lacks.
    pub fn read(&mut self, pages: Vec<Page>) -> Result<Step, Obstacle> {
        let Some(table) = self.tables.last() else { return Ok(Step::Copied) };

        let pages: Vec<(usize, Page)> = pages.into_iter().enumerate().collect();
        let node = |at: usize| at.checked_sub(1).map_or(self.own, |source| self.sources.nodes[source]);

        let command = self.command(*table);
        let mut merged = read_repair::merge(&command, &pages, None).map_err(|at| Obstacle::Page(node(at)))?;

        // A merge adopts no mutation IDs, so catch-up still delivers the winner of a real tie.
        if self.purpose == Purpose::Merge {
            merged.differences.retain_mut(|lacking| {
                withhold_ties(&command, &pages[lacking.replica].1, lacking);
                !lacking.mutations.is_empty()
            });
        }

        let static_bytes = repeated_static_bytes(&merged);
        let lacking = merged.differences.into_iter().map(|lacking| (node(lacking.replica), lacking.mutations));
        // A fill writes only to this node, and does not repair its source.
        let lacking = lacking.filter(|(node, _)| self.purpose != Purpose::Fill || *node == self.own).collect();

        self.static_bytes = static_bytes;
        match merged.end {
            PageEnd::At(position) => self.after = Some(position),
            PageEnd::Complete => {
                self.tables.pop();
                self.after = None;
            }
        }
        Ok(Step::Write(lacking))
    }

    /// Ends a fill, and returns the mutation IDs to adopt. `ground` must reflect the current metadata.
    pub fn filled(self, ground: &Ground) -> Result<ReportedState, Obstacle> {
        if *ground == self.ground { Ok(self.sources.reported) } else { Err(Obstacle::Changed) }
    }
}

/// A read of all stored data of a table in `range`. Nothing counts as expired.
fn page_command(table: TableId, range: TokenRange, after: Option<PagePosition>, limit_bytes: u32) -> ReadCommand {
    let target = Target::Scan(range);
    let direction = Direction::Forward;
    ReadCommand { table, target, slices: Vec::new(), direction, after, now_s: 0, limit_rows: u32::MAX, limit_bytes }
}

/// Groups records so that each group fits a message and the queue of the commit log.
pub fn record_batches(records: impl Iterator<Item = CheckedRecord>) -> Vec<Vec<CheckedRecord>> {
    let (mut batches, mut bytes): (Vec<Vec<CheckedRecord>>, usize) = (Vec::new(), 0);
    for record in records {
        let size = record.bytes().len();
        bytes += size;
        match batches.last_mut() {
            Some(batch) if bytes <= BATCH_BYTES_MAX => batch.push(record),
            _ => {
                batches.push(vec![record]);
                bytes = size;
            }
        }
    }
    batches
}

/// Size in bytes of the static row of the partition in which a page ends; the next page begins with it again.
fn repeated_static_bytes(merged: &Merged) -> u32 {
    let PageEnd::At(end) = &merged.end else { return 0 };
    let static_row = merged.fragments.iter().rev().find_map(|fragment| match fragment {
        Fragment::Partition(header) if header.key == end.partition && end.row != RowPosition::End => {
            header.static_row.as_ref()
        }
        _ => None,
    });
    static_row.map_or(0, |row| u32::try_from(row.bytes().len()).unwrap_or(u32::MAX))
}
