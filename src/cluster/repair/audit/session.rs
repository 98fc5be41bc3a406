//! A replica's state for the audits in which it takes part, and its view of the node.
//!
//! Sessions are kept in memory only. After a restart the replica fails the audit's next call, so a result never
//! combines data from before and after a loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, NodeId, Stamp};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::store::Store;

use super::changes::JobState;
use super::items::Position;
use super::message::{JobTerms, Problems};
use super::plan::{Plan, Scope, Unit};
use super::problem::Problem;
use super::selection::Selection;
use super::tree::Tree;
use super::wire::Hash;

/// The maximum number of sessions on a node. A further session replaces the least recently used one.
const SESSIONS_MAX: usize = 16;

/// A session that is unused for this long is removed, in microseconds. Its driver has stopped.
const IDLE_MAX_US: u64 = 15 * 60 * 1_000_000;

/// The node on which a step of a [`super::Serving`] runs.
pub struct Local<'a> {
    /// The node's ID.
    pub node: NodeId,
    /// The node's latest metadata, loaded for this step.
    pub state: &'a ClusterState,
    /// The node's store. A step reads files, so it must run on a thread that may block.
    pub store: &'a Store,
    /// The node's audit sessions.
    pub sessions: &'a Sessions,
    /// The replication state of a keyspace vnode at the moment of the call.
    pub standing: &'a dyn Fn(Slice) -> Standing,
    /// The time by the node's monotonic clock.
    pub now: Instant,
    /// The time by the node's wall clock.
    pub wall: Stamp,
}

/// The sizes that bound a replica's work. The simulation lowers them, so that little data reaches them.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Memory for the leaves of one tree.
    pub tree_bytes: usize,
    /// A step ends after reading about this many bytes.
    pub step_bytes: u64,
    /// A list of branches ends after reading about this many bytes.
    pub span_bytes: u64,
    /// An answer or an offer ends once it has this many bytes.
    pub message_bytes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { tree_bytes: 8 << 20, step_bytes: 256 << 10, span_bytes: 4 << 20, message_bytes: 4 << 20 }
    }
}

/// The replication state of one keyspace vnode.
#[derive(Debug, Clone, Copy)]
pub struct Standing {
    /// False while the vnode awaits a rebuild.
    pub is_intact: bool,
    /// The reconciled watermark.
    pub reconciled: Stamp,
    /// The purge watermark.
    pub purged: Stamp,
    /// Whether other replicas have reported mutations that have not arrived here.
    pub is_behind: bool,
}

impl Standing {
    /// Reads the state of `slice` from the node's exchange.
    pub fn of(exchange: &Exchange, slice: Slice) -> Standing {
        let purged = exchange.purged(slice);
        Standing {
            is_intact: exchange.is_whole(slice),
            reconciled: exchange.reconciled(slice).max(purged),
            purged,
            is_behind: !exchange.missing_mutations(slice).is_empty(),
        }
    }
}

/// The sessions of a node.
#[derive(Debug, Default)]
pub struct Sessions {
    /// The open sessions by ID, each with the time of its last use.
    open: Mutex<BTreeMap<u64, (Arc<Session>, Instant)>>,
    pub(super) limits: Limits,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) plan: Plan,
    pub(super) tree: Mutex<Tree>,
    /// The units that could not be scanned.
    pub(super) problems: Mutex<Problems>,
    /// Set if the audit belongs to a repair job. Never locked while `tree` or `problems` is.
    pub(super) job: Option<Mutex<JobState>>,
}

impl Sessions {
    /// Creates an empty set of sessions with `limits` instead of the default limits.
    pub fn with_limits(limits: Limits) -> Sessions {
        Sessions { open: Mutex::default(), limits }
    }

    /// Frees the sessions of audits that were abandoned.
    pub fn expire(&self, now: Instant) {
        self.open.lock().retain(|_, (_, used)| now.since_us(*used) < IDLE_MAX_US);
    }

    /// Opens a session, unless a repeated request has opened it already.
    pub(super) fn open(&self, id: Hash, plan: Plan, terms: Option<JobTerms>, now: Instant) {
        let mut sessions = self.open.lock();
        let tree = Mutex::new(Tree::new(self.limits.tree_bytes));
        let job = terms.map(|terms| Mutex::new(JobState::new(terms)));
        let session = || (Arc::new(Session { plan, tree, problems: Mutex::default(), job }), now);
        sessions.entry(id.0).or_insert_with(session);

        let others = sessions.iter().filter(|(other, _)| **other != id.0);
        let oldest = others.min_by_key(|(_, (_, used))| *used).map(|(oldest, _)| *oldest);
        if let Some(oldest) = oldest.filter(|_| sessions.len() > SESSIONS_MAX) {
            sessions.remove(&oldest);
        }
    }

    pub(super) fn get(&self, id: Hash, now: Instant) -> Result<Arc<Session>, Problem> {
        let mut sessions = self.open.lock();
        let (session, used) = sessions.get_mut(&id.0).ok_or(Problem::NoSession { sessions_max: SESSIONS_MAX })?;
        *used = now;
        Ok(session.clone())
    }

    pub(super) fn close(&self, id: Hash) {
        self.open.lock().remove(&id.0);
    }
}

impl Session {
    /// The state of the repair job, for a request that needs one.
    pub(super) fn job(&self) -> Result<MutexGuard<'_, JobState>, Problem> {
        self.job.as_ref().map(Mutex::lock).ok_or(Problem::NoJob)
    }

    /// The rows that are being compared; `None` for all.
    pub(super) fn selection(&self) -> Option<Arc<Selection>> {
        self.job.as_ref()?.lock().selection()
    }

    /// The scope of a unit, if this replica can vouch for it now.
    pub(super) fn scope(&self, local: &Local<'_>, unit: Unit) -> Result<Scope, Problem> {
        if unit as usize >= self.plan.units() {
            return Err(Problem::ForeignVnode);
        }

        let scope = self.plan.scope(local.state, unit)?;
        if local.store.is_loading(scope.table) {
            return Err(Problem::Loading);
        }
        if !local.state.ring().owns(local.node, scope.slice.1) || !(local.standing)(scope.slice).is_intact {
            return Err(Problem::AwaitsRebuild);
        }
        Ok(scope)
    }

    /// Like `scope`, but also checks that the position `at` lies in the unit.
    pub(super) fn scope_at(&self, local: &Local<'_>, unit: Unit, at: Option<&Position>) -> Result<Scope, Problem> {
        let scope = self.scope(local, unit)?;
        match at.is_none_or(|at| scope.tokens.contains(at.partition.token())) {
            true => Ok(scope),
            false => Err(Problem::ForeignPartition),
        }
    }
}

/// Adds a unit, extending the last range if it is adjacent and has the same problem.
pub(super) fn note_problem(problems: &mut Problems, unit: Unit, problem: Problem) {
    match problems.last_mut() {
        Some(((_, end), last)) if *end == unit && *last == problem => *end += 1,
        _ => problems.push(((unit, unit + 1), problem)),
    }
}
