//! The replicated cluster state: membership, vnode ownership and schema.
//!
//! ```text
//!  entry ──► apply(state, epoch, entry) ──► next state, result       pure: the same on all nodes and versions
//!  entry.rs  apply.rs                       encoding/: its bytes
//! ```
//!
//! The server owns the Raft log, its elections and its files. Here, entries arrive already ordered, and a
//! [`ClusterState`] is the result of applying all entries up to an [`Epoch`]. States are immutable, shared, and
//! replaced as a whole.
//!
//! The state consists of sections. Each has its own type, which answers its queries and applies its entries, and whose
//! methods take the other sections that they read. An entry that changes several sections is applied by an *editor*,
//! which borrows only the sections that it needs. `apply.rs` dispatches the entries, and `queries` has the public API.
//!
//! | folder | sections | editor |
//! |---|---|---|
//! | `schema` | `Schema`: keyspaces, tables, types, indexes and views | `SchemaEditor` |
//! | `topology` | `Topology`: plans, heirs and rebuilds; `Sizing` | `TopologyEditor` |
//! | `membership` | `Joins`, `Voters`, addresses and forced recoveries | |
//! | `roles` | `Roles`, `Revocations` | `RoleEditor` |
//! | `repairs` | `Repairs`: jobs, their schedule and their results | `RepairEditor` |
//! | `loads` | `RunningLoads`, `Rewinds` and the notices of undos | |
//! | `purging` | `Suspensions`, `PurgeRules` | |
//! | `change_streams` | `ChangeStreams`, `Losses` | |
//! | `history` | `DataHistory` | |
//! | `lineage.rs` | `Lineage`: the definitions that entries have replaced | |
//! | `options` | `TrafficLimits`, `Settings` and the defaults of backups | |
//!
//! **Invariants,** checked by [`ClusterState::check`] whenever a state is decoded:
//!
//! - Those of [`crate::ring::Ring`].
//! - Keyspace names are unique in the cluster, and table names in their keyspace.
//! - Every user-defined type belongs to a keyspace, and every use of a type carries its resolved fields.
//! - Every table belongs to a keyspace and is not listed as dropped.
//! - Every index has a column, and its name is unique in its keyspace.
//! - Every view fits its table, and no table or other view of its keyspace has its name.
//! - Every ID is below the next one to be allocated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use uuid::Uuid;

pub use trefoil_model::level::Level;
use trefoil_model::{Error, KeyspaceId, NodeId, Result, TableId, Vnode};

use crate::ring::Ring;
use options::settings::Settings;
use topology::Compared;

mod apply;
mod change_streams;
mod encoding;
mod entry;
mod history;
mod level;
mod lineage;
mod loads;
mod membership;
mod options;
mod purging;
mod queries;
mod refusal;
mod repairs;
mod roles;
mod schema;
#[cfg(test)]
mod tests;
mod topology;
mod transition;
mod validate;

pub use apply::{Applied, Verdict, apply, initial_state};
pub use change_streams::{ChangeStream, ChangeStreams, REREAD, Resets};
pub use encoding::snapshot::{decode_definition, decode_table, encode_table};
pub use entry::{BootstrapRecord, Entry, Member};
pub(crate) use history::{Fact, HistoryRecord, removals_between};
pub use history::{HistoryChange, Loss, LossCause, RecordedEntry, Removed, UndoOf, UndoOutcome};
pub use loads::RunningLoads;
pub use loads::catch_up::CatchUp;
pub use loads::outage::Outage;
pub use loads::restore::{Restore, RestoreBegun, RestoredTable};
pub use loads::rewind::{Rewind, RewindPhase, Rewinds, RewoundTable};
pub use loads::undo::UndoBegun;
pub use loads::undo_notice::{OldTimestamps, UndoNotice};
pub use membership::addresses::NodeAddresses;
pub use membership::join::{Fingerprint, JOIN_TOKENS_MAX, JoinChange, JoinToken, Joins, PinnedAuthority, TokenRecord};
pub use membership::recovery::{ForcedRecovery, Survivor};
pub use membership::voters::{RaftMembers, VoterStep, Voters, founding_voters};
pub use membership::witness::bootstrap_with_witness;
pub use options::limits::{AdaptiveLimit, LimitChange, Quota, Subject, TrafficLimits};
pub use purging::purge_rule::PurgeRules;
pub use purging::suspension::{ReplicasMerged, SuspendedTable, Suspensions};
pub use refusal::{Reason, Refusal};
pub use repairs::conflicts::{Conflict, Conflicts};
pub use repairs::{
    AuditCoverage, OPEN_REPAIRS_MAX, REPAIR_HISTORY_MAX, RepairChange, RepairCounts, RepairExtent, RepairFinding,
    RepairJob, RepairMode, RepairSchedule, RepairScope, RepairSpec, RepairStarter, RepairState, RepairSummary,
    RepairTotals, Repairs, Verification,
};
pub use roles::revocations::{CertificateChange, CertificateFacts, Revocation, RevocationTarget, Revocations};
pub use roles::{BucketPath, Grant, Object, PasswordHash, Right, Role, RoleAction, RoleChange, Scope};
pub use roles::{Permission, Permit, Rights, RoleLife, Roles};
pub use schema::Schema;
pub use schema::dropped_columns::DroppedColumn;
pub use schema::internal::VALUE_COLUMN;
pub use topology::sizing::{DeclaredSize, SizeChange, Sizing};
pub use topology::{EndedPlan, Heir, Plan, PlanOutcome, PlanStart, Target, Topology, TopologyChange};
pub use validate::{COLUMNS_MAX, KEYSPACES_MAX, NAME_MAX_CHARS, TABLES_MAX};

/// Identifies a state of the cluster: the one after metadata entry `index` in a `generation` of the log.
///
/// The generation rises only when the log is recovered by force after its voters were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch {
    /// How often the log was recovered by force.
    pub generation: u32,
    /// The log position of the last applied entry.
    pub index: u64,
}

trefoil_model::wire_struct!(Epoch { generation, index });

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.index)
    }
}

/// The cluster's metadata after all log entries up to an epoch have been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterState {
    epoch: Epoch,
    cluster: Uuid,
    name: String,
    level: Level,
    has_one_zone_backups: bool,
    has_frequent_archiving: bool,
    ring: Arc<Ring>,
    schema: Schema,
    loads: RunningLoads,
    /// The latest announcement of an undo for each table.
    undo_notices: BTreeMap<TableId, UndoNotice>,
    rewinds: Rewinds,
    history: Arc<history::DataHistory>,
    lineage: Arc<lineage::Lineage>,
    started: BTreeSet<NodeId>,
    /// The version of the addresses of each node that has moved.
    address_versions: BTreeMap<NodeId, u64>,
    compared: Compared,
    suspensions: Suspensions,
    purge_rules: PurgeRules,
    change_streams: Arc<ChangeStreams>,
    voters: Voters,
    recoveries: membership::recovery::History,
    joins: Arc<Joins>,
    roles: Roles,
    revocations: Arc<Revocations>,
    limits: Arc<TrafficLimits>,
    settings: Settings,
    repairs: Repairs,
    counter_claims: Arc<membership::counter_claims::Claims>,
    /// The data losses that affect change streams.
    stream_losses: Arc<change_streams::losses::Losses>,
    topology: Arc<Topology>,
    sizing: Arc<Sizing>,
    next_node: u32,
}

impl ClusterState {
    /// The last entry that this state contains.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The cluster's ID, assigned at bootstrap.
    pub fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// The cluster's human-readable name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The nodes, their zones, and the owners of the vnodes.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    /// Whether the table with this ID was dropped. Mutations for such a table count as received, but have no effect. If
    /// an ID is neither live nor dropped, this node has not yet applied the entry that creates it.
    pub fn is_dropped(&self, id: TableId) -> bool {
        self.schema.dropped.contains(&id)
            || id.internal_keyspace().is_some_and(|keyspace| self.schema.is_keyspace_dropped(keyspace))
            || change_streams::has_ended(self, id)
    }

    /// Whether `node` has ever started with a directory of its own. Its directory must never be empty again.
    pub fn has_started(&self, node: NodeId) -> bool {
        self.started.contains(&node)
    }

    /// Checks the invariants in the module's header. The error names the violated one.
    pub fn check(&self) -> Result<()> {
        self.schema.check_definitions(self.level)?;

        let broken = |reason: String| Err(Error::invalid("cluster state", reason));
        let recorded = self.loads.iter().filter_map(|(_, load)| load.progress()).flat_map(|progress| &progress.tables);
        let mut restored = self.loads.iter().flat_map(|(_, load)| load.tables()).chain(recorded);
        if let Some(table) = restored.find(|id| self.schema.table(**id).is_none()) {
            return broken(format!("table {table} is being restored but does not exist"));
        }

        self.rewinds.check(&self.schema, &self.loads)?;
        self.topology.check(self.level, &self.ring, &self.schema, &self.loads)?;
        self.schema.check_types()?;
        self.schema.check_dropped_columns()?;
        self.schema.check_indexes()?;
        self.schema.check_views()?;
        change_streams::check(self)?;
        self.roles
            .check(self.level, &self.schema)
            .and_then(|()| self.limits.check(&self.schema, &self.roles))
            .or_else(|refusal| broken(refusal.to_string()))?;

        if let Some(node) = self.started.iter().find(|node| self.ring.node(**node).is_none()) {
            return broken(format!("{node} is recorded as started but does not exist"));
        }

        let is_due = |(keyspace, vnode): &&(KeyspaceId, Vnode)| {
            self.schema.keyspaces.contains_key(keyspace) && self.ring.placement(*vnode) > 1
        };
        if let Some((keyspace, vnode)) = self.compared.iter().find(|slice| !is_due(slice)) {
            return broken(format!(
                "vnode {} of keyspace {} is recorded as compared but was never rebuilt",
                vnode.0, keyspace.0
            ));
        }

        match self.ring.nodes().find(|node| node.id.0 == 0 || node.id.0 >= self.next_node) {
            Some(node) => broken(format!("node ID {} has not been allocated", node.id)),
            None => Ok(()),
        }
    }

    /// Rebuilds the derived parts of the schema.
    fn index_names(&mut self) {
        self.schema.rebuild_names();
        self.schema.internal = self.schema.derive_internal_tables(self.level, &self.change_streams);
    }
}
