//! Decides whether a [tie](trefoil_model::tie) is a conflict.
//!
//! A replica refuses an offer that would replace a value by another of the same timestamp. The driver then asks all
//! replicas repeatedly for their mutation IDs and, after that, the row:
//!
//! 1. The first answers show the tie.
//! 2. The IDs in the second answers include every write that the first answers reflect.
//! 3. If the tie persists when all replicas have those IDs, it is a conflict.
//!
//! A real tie ends when the missing mutation arrives, so the audit never needs to write one.

use trefoil_meta::metadata::{ClusterState, Conflict, Conflicts, Entry, RepairChange};
use trefoil_model::tie::{CellId, Tie, with_hashed_values};
use trefoil_model::{NodeId, Result, Row, wire_struct};
use trefoil_storage::received::ReceivedSet;

use super::content::Content;
use super::items::{Item, Position};
use super::plan::Scope;
use super::session::Local;
use crate::repair::outcome::Finding;

/// How long a replica waits for writes in flight before it gives its [`Evidence`], in microseconds.
pub(super) const EVIDENCE_PAUSE_US: u64 = 1_000_000;

/// The maximum number of rounds in which the replicas are asked for their [`Evidence`] of one tie.
const ROUNDS_MAX: u8 = 8;

/// One replica's mutation IDs, and a row that reflects at least those.
#[derive(Debug)]
pub(super) struct Evidence {
    received: ReceivedSet,
    /// The row, with hashes in place of the values.
    row: Option<Row>,
}

wire_struct!(Evidence { received, row });

impl Evidence {
    pub(super) fn gather(local: &Local<'_>, scope: &Scope, at: &Position, read_bytes: &mut u64) -> Result<Evidence> {
        let received = local.store.received_of(scope.slice);
        let row = Content::read(local.store, scope, at, read_bytes)?.merged(scope.unseen.now_s, true);
        Ok(Evidence { received, row: (!row.is_empty()).then(|| with_hashed_values(row)) })
    }
}

/// The driver's inquiry into the ties of one row.
#[derive(Debug)]
pub(super) struct Inquiry {
    /// The replica that refused the offer.
    pub(super) refuser: NodeId,
    rounds: u8,
    /// The tied cells of the first round.
    cells: Vec<CellId>,
    /// The IDs that any replica had in the second round.
    awaited: ReceivedSet,
}

/// The result of an [`Inquiry`].
pub(super) enum Conclusion {
    Conflicts(Vec<Tie<NodeId>>),
    /// The ties have ended.
    Settled,
    /// Some replica still lacks mutations.
    Undecided,
}

impl Inquiry {
    pub(super) fn new(refuser: NodeId) -> Inquiry {
        Inquiry { refuser, rounds: 0, cells: Vec::new(), awaited: ReceivedSet::default() }
    }

    /// Takes the answers of one round. Returns `None` if another round is needed.
    pub(super) fn on_evidence(&mut self, item: &Item, answers: &[(NodeId, Evidence)]) -> Option<Conclusion> {
        let rows: Vec<_> = answers.iter().filter_map(|(node, evidence)| Some((*node, evidence.row.clone()?))).collect();
        let mut ties = item.position.row_key().ties(&rows);

        self.rounds += 1;
        match self.rounds {
            1 => self.cells = ties.iter().map(|tie| tie.cell).collect(),
            2 => {
                for (_, evidence) in answers {
                    self.awaited.union(&evidence.received);
                }
            }
            _ => {}
        }
        ties.retain(|tie| self.cells.contains(&tie.cell));

        if ties.is_empty() {
            Some(Conclusion::Settled)
        } else if self.rounds > 1 && answers.iter().all(|(_, evidence)| evidence.received.covers(&self.awaited)) {
            Some(Conclusion::Conflicts(ties))
        } else {
            (self.rounds >= ROUNDS_MAX).then_some(Conclusion::Undecided)
        }
    }
}

/// Whether this replica refuses a tied offer. A learner holds only a copy of another replica, so it refuses only if the
/// unit has a recorded conflict.
pub(super) fn refuses_ties(local: &Local<'_>, scope: &Scope) -> bool {
    let (_, vnode) = scope.slice;
    // From Joint on, a new holder counts for reads, and its copy is about to replace its source's.
    let is_established = !local.state.is_learner(local.node, scope.slice);
    let has_conflict =
        local.state.repairs().conflicts().all().iter().any(|it| it.table == scope.table && it.vnode == vnode);
    has_conflict || is_established
}

/// The conflicts that one audit has found.
#[derive(Debug, Default)]
pub(super) struct Found(Vec<Conflict>);

impl Found {
    pub(super) fn add(&mut self, state: &ClusterState, unit: &Finding, at: &Position, ties: Vec<Tie<NodeId>>) {
        let at = at.detached();
        let is_short = at.key_bytes() <= Conflict::KEY_BYTES_MAX;
        let is_rebuilt =
            state.schema().table(unit.table).is_some_and(|table| !state.ids_imply_data((table.keyspace, unit.vnode)));

        for mut tie in ties.into_iter().take(Conflicts::MAX - self.0.len()) {
            let column = state.schema().table(unit.table).and_then(|table| table.column_by_id(tie.column));
            // A rebuilt replica only repeats its source, so a majority of one shows nothing.
            if is_rebuilt && tie.majority.len() == tie.odd.len() + 1 {
                tie.odd.append(&mut tie.majority);
            }
            tie.odd.sort_unstable();
            self.0.push(Conflict {
                table: unit.table,
                vnode: unit.vnode,
                cell: tie.cell,
                column: column.map(|column| column.name.clone()).unwrap_or_default(),
                key: is_short.then(|| (at.partition.clone(), at.row_key().clustering.cloned())),
                odd: tie.odd,
            });
        }
    }

    /// The metadata entry that adds the found conflicts to those that were `known` before the audit. It also removes
    /// the known conflicts that were not found again in the units that the audit has `compared` on all replicas.
    pub(super) fn entry<'a>(self, known: &Conflicts, compared: impl Iterator<Item = &'a Finding>) -> Option<Entry> {
        let mut resolved = Vec::new();
        for unit in compared.filter(|unit| unit.is_proven() || self.0.len() < Conflicts::MAX) {
            let in_unit = known.all().iter().filter(|it| it.table == unit.table && it.vnode == unit.vnode);
            resolved.extend(in_unit.map(Conflict::id).filter(|id| self.0.iter().all(|found| found.id() != *id)));
        }

        let found: Vec<Conflict> = self.0.into_iter().filter(|found| !known.all().contains(found)).collect();
        (!found.is_empty() || !resolved.is_empty())
            .then_some(Entry::Repair(RepairChange::Conflicts { found, resolved }))
    }
}
