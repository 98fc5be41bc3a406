//! One node's plans and results of drills as alarms, log lines and messages. None of them makes a request.

use bytes::Bytes;
use trefoil_backup::drill::{Outcome, Sample, TableRecord, Verdict};
use trefoil_backup::objects::Scope;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Stamp, TableId};
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1;
use uuid::Uuid;

use super::{DrillError, Drills};
use crate::clock;
use crate::coordinate::Shared;

/// The result of a table that still exists.
pub(crate) struct TableResult {
    /// `keyspace.table`.
    pub(crate) name: String,
    pub(crate) proven: Option<Stamp>,
    /// How it differs, if it does.
    pub(crate) difference: Option<String>,
    pub(crate) is_overdue: bool,
}

fn name(state: &ClusterState, id: TableId) -> Option<String> {
    let table = state.schema().table(id)?;
    Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name))
}

/// This node's results.
pub(crate) fn tables(shared: &Shared) -> Vec<TableResult> {
    let Some(archive) = &shared.archive else { return Vec::new() };
    let state = shared.cluster.load();
    let now = Stamp(clock::wall_us());
    let every_us = archive.settings.drill.every_us();
    let result = |(id, record): (&TableId, &TableRecord)| {
        let difference = match &record.verdict {
            Verdict::Different { reason } => Some(reason.clone()),
            Verdict::Equal | Verdict::NotProven { .. } => None,
        };
        let is_overdue = record.is_overdue(now, every_us);
        Some(TableResult { name: name(&state, *id)?, proven: record.proven, difference, is_overdue })
    };

    let ledger = archive.drills.lock();
    ledger.tables.iter().filter_map(result).collect()
}

/// The first of some tables, and the number of the others.
fn first_of(shared: &Shared, is_wanted: fn(&TableResult) -> bool) -> Option<(TableResult, String)> {
    let mut wanted = tables(shared).into_iter().filter(is_wanted);
    let first = wanted.next()?;
    let others = wanted.count();
    Some((first, if others > 0 { format!(" (and {others} more)") } else { String::new() }))
}

/// The alarm for a drill that found that the backup differs from this replica, or cannot be read.
pub(crate) fn different_alarm(shared: &Shared) -> Option<String> {
    if let Some((table, more)) = first_of(shared, |table| table.difference.is_some()) {
        return Some(format!(
            "the backup of table {}{more} differs from this replica: {}; run `trefoil repair start --wait`, `trefoil \
             backup create --wait`, then `trefoil backup drill`",
            table.name, table.difference?
        ));
    }
    let damage = shared.archive.as_ref()?.drills.lock().damage.clone()?;
    Some(format!(
        "a drill cannot restore the newest backup: {damage}; find its ID with `trefoil backup list`, and verify it"
    ))
}

/// The alarm for a table that no drill has proven for three intervals.
pub(crate) fn overdue_alarm(shared: &Shared) -> Option<String> {
    let (table, more) = first_of(shared, |table| table.is_overdue)?;
    let since = table.proven.map(|proven| format!(" since {proven}")).unwrap_or_default();
    Some(format!(
        "no drill has proven table {}{more} restorable{since}; `trefoil backup drill --status` shows why",
        table.name
    ))
}

pub(super) fn log(state: &ClusterState, outcome: &Outcome) {
    let drill = outcome.summary.id;
    let mut equal = 0_u64;
    for (id, finding) in &outcome.findings {
        equal += u64::from(finding.verdict == Verdict::Equal);
        if let Verdict::Different { reason } = &finding.verdict {
            let table = name(state, *id).unwrap_or_default();
            tracing::error!(%drill, table, reason, "a restored sample differs from this replica");
        }
    }

    match &outcome.summary.failure {
        Some(reason) => tracing::warn!(%drill, reason, "a restore drill ended early"),
        None => tracing::info!(%drill, tables = outcome.findings.len(), equal, "a restore drill has ended"),
    }
}

/// The bytes of an ID; empty for the nil ID.
fn id_bytes(id: Uuid) -> Bytes {
    if id.is_nil() { Bytes::new() } else { Bytes::copy_from_slice(id.as_bytes()) }
}

impl Drills {
    /// The samples that a drill would take now. Blocks briefly.
    pub(crate) fn planned(&self, scope: Scope) -> Result<v1::NodeDrill, DrillError> {
        let (plan, (archive, _)) = (self.plan(scope)?, self.ready()?);
        let table = |sample: &Sample| v1::TableDrill {
            id: table_id(sample.table),
            sample_bytes: sample.bytes,
            table_bytes: sample.table_bytes,
            ..v1::TableDrill::default()
        };
        Ok(v1::NodeDrill {
            disk_bytes: plan.disk_bytes,
            bytes_per_s: archive.rates.drill_bytes_per_s(),
            tables: plan.samples.iter().map(table).collect(),
            ..v1::NodeDrill::default()
        })
    }

    /// The running or last drill, and the results that `request` asks for.
    pub(crate) fn status(&self, request: &v1::DrillStatusRequest) -> Result<v1::NodeDrill, DrillError> {
        let (archive, _) = self.ready()?;
        // Read first: a drill is in the ledger before it stops running.
        let running = *self.running.lock();
        let ledger = archive.drills.lock();
        let now = Stamp(clock::wall_us());

        let mut node = v1::NodeDrill { estimated_restore_s: ledger.restore_s, ..v1::NodeDrill::default() };
        if let Some(running) = running {
            (node.drill, node.started_at_us) = (id_bytes(running.id), running.started.0);
            (node.steps, node.steps_done) = (running.steps, running.steps_done);
            node.activity = running.activity.to_owned();
        } else if let Some(last) = &ledger.last {
            (node.drill, node.started_at_us) = (id_bytes(last.id), last.started.0);
            (node.backup, node.fetched_bytes) = (id_bytes(last.backup), last.fetched_bytes);
            node.failure = last.failure.clone().unwrap_or_default();
        }

        for (id, record) in ledger.tables.iter().filter(|_| !request.without_tables) {
            if request.drill.is_empty() || request.drill[..] == record.drill.as_bytes()[..] {
                node.tables.push(table_message(*id, record, record.is_overdue(now, archive.settings.drill.every_us())));
            }
        }
        Ok(node)
    }
}

fn table_message(id: TableId, record: &TableRecord, overdue: bool) -> v1::TableDrill {
    let (verdict, reason) = match &record.verdict {
        Verdict::Equal => (v1::DrillVerdict::Equal, String::new()),
        Verdict::Different { reason } => (v1::DrillVerdict::Different, reason.clone()),
        Verdict::NotProven { reason } => (v1::DrillVerdict::NotProven, reason.clone()),
    };
    v1::TableDrill {
        id: table_id(id),
        verdict: verdict.into(),
        reason,
        proven_at_us: record.proven.map(|proven| proven.0),
        overdue,
        rows: record.rows,
        sample_bytes: record.sample_bytes,
        table_bytes: record.table_bytes,
        ..v1::TableDrill::default()
    }
}
