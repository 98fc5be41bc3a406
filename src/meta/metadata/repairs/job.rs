//! A repair job as the metadata log records it: its parameters, its state, and the summary of its results.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Stamp, TableId, Vnode, wire_enum, wire_struct};

/// How a job proves that replicas are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepairMode {
    /// By mutation IDs: every replica has every write that was acknowledged before the job's start. Reads no data.
    Reconcile,
    /// By hash trees of the data. Heals the rows that differ.
    Audit,
}

/// The tables of a job. Names are resolved once, at its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairScope {
    /// All tables.
    All,
    /// The tables of one keyspace.
    Keyspace {
        /// The keyspace's name.
        keyspace: String,
    },
    /// One table.
    Table {
        /// The name of its keyspace.
        keyspace: String,
        /// The table's name.
        table: String,
    },
}

/// The parameters of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairSpec {
    /// The tables.
    pub scope: RepairScope,
    /// The regions whose replicas take part; empty for all.
    pub regions: BTreeSet<String>,
    /// The kind of proof.
    pub mode: RepairMode,
    /// Find differences without healing them.
    pub dry_run: bool,
    /// How long the job waits for a replica that is down, failing or behind, in seconds.
    pub give_up_after_s: u32,
}

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairState {
    /// Running, or waiting for an earlier job of its mode.
    Active,
    /// Paused by an operator.
    Paused,
    /// Ended by an operator.
    Cancelled,
    /// Ended: all replicas are equal, possibly after healing.
    Proven,
    /// Ended: everything was compared, and differences remain.
    Differing,
    /// Ended: some vnodes could not be proven.
    NotProven,
}

impl RepairState {
    /// Whether the job has not ended.
    pub fn is_open(self) -> bool {
        matches!(self, RepairState::Active | RepairState::Paused)
    }
}

/// The rows that an audit has seen. A partition tombstone and each end of a range tombstone count as rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairCounts {
    /// Rows that were compared on all replicas.
    pub compared: u64,
    /// Rows that were found to differ.
    pub differing: u64,
    /// Differing rows that were made equal.
    pub healed: u64,
}

impl RepairCounts {
    /// Adds other counts; saturates.
    pub fn add(&mut self, other: RepairCounts) {
        self.compared = self.compared.saturating_add(other.compared);
        self.differing = self.differing.saturating_add(other.differing);
        self.healed = self.healed.saturating_add(other.healed);
    }
}

/// Vnodes that are not proven, all for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairFinding {
    /// A keyspace, or a table as `keyspace.table`.
    pub object: String,
    /// How many vnodes.
    pub vnodes: u32,
    /// The lowest of them.
    pub first: Vnode,
    /// Why, and what to do.
    pub reason: String,
}

/// The results of a job, final or so far. Its size is bounded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RepairSummary {
    /// The job's tables that still exist.
    pub tables: u32,
    /// The units of work: each vnode of each table.
    pub vnodes: u64,
    /// The units that were checked on all replicas.
    pub vnodes_checked: u64,
    /// The totals of all tables.
    pub counts: RepairCounts,
    /// Bytes of rows that were sent to heal replicas.
    pub streamed_bytes: u64,
    /// Bytes of the comparison and of healing, by sending and receiving region.
    pub links: BTreeMap<(String, String), u64>,
    /// The tables with the most differences, as `keyspace.table`.
    pub differences: Vec<(String, RepairCounts)>,
    /// The largest groups of vnodes that are not proven, or that the job is waiting for.
    pub findings: Vec<RepairFinding>,
}

impl RepairSummary {
    /// The most entries in `differences` and in `findings`.
    pub const LISTED_MAX: usize = 16;
}

/// A repair job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairJob {
    /// Its number, counted from 1.
    pub id: u64,
    /// The idempotency key of its start.
    pub key: String,
    /// The job's parameters.
    pub spec: RepairSpec,
    /// Whether the schedule started it.
    pub scheduled: bool,
    /// When it was requested. Everything that it proves is read later.
    pub started_at: Stamp,
    /// The job's state.
    pub state: RepairState,
    /// The tables in its scope at the start; empty once it has ended.
    pub tables: BTreeSet<TableId>,
    /// When it ended, and its results.
    pub end: Option<(Stamp, RepairSummary)>,
}

wire_enum!(RepairMode { 1 => Reconcile {}, 2 => Audit {} });
wire_enum!(RepairScope { 0 => All {}, 1 => Keyspace { keyspace }, 2 => Table { keyspace, table } });
wire_enum!(RepairState {
    1 => Active {}, 2 => Paused {}, 3 => Cancelled {}, 4 => Proven {}, 5 => Differing {}, 6 => NotProven {},
});
wire_struct!(RepairSpec { scope, regions, mode, dry_run, give_up_after_s });
wire_struct!(RepairCounts { compared, differing, healed });
wire_struct!(RepairFinding { object, vnodes, first, reason });
wire_struct!(RepairSummary { tables, vnodes, vnodes_checked, counts, streamed_bytes, links, differences, findings });
wire_struct!(RepairJob { id, key, spec, scheduled, started_at, state, tables, end });
