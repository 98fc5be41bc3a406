//! What a plan says of the data that is loaded beyond its point in time: open logged batches, and salvaged writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tonic::Code;
use trefoil::backup::KeyspaceReach;
use trefoil::metadata::{ClusterState, Level};
use trefoil::model::{Keyspace, NodeId, Stamp, Table};
use trefoil::unstable::cold::CollectMap;
use trefoil::unstable::extras::{Salvage, SalvagedLoads};
use trefoil::unstable::restore::{Selection, Wanted};
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::When;
use trefoil_s3::repository::{Moment, Repository};

use super::instant::record_in;

/// Keyspaces that one warning names, at most.
const NAMED_MAX: usize = 5;

/// Refuses a salvage with a point in time, or below cluster level 3.
pub(super) fn check_request(request: &v1::RestoreRequest, state: &ClusterState) -> Result<(), v1::Error> {
    if !request.salvage {
        return Ok(());
    }
    if !matches!(request.when, None | Some(When::Latest(_))) {
        let text = "a salvage restores all that is archived, so it takes no point in time; omit one of the two";
        return Err(v1::Error::invalid(v1::InvalidDetail::new(text)));
    }
    let allowed = state.require_level(Level::THREE, "salvaging writes after the latest consistent time");
    allowed.map_err(|refusal| v1::Error::new(Code::FailedPrecondition, refusal.to_string(), v1::Outcome::NotApplied))
}

/// What the metadata log stores of a salvage.
pub(super) fn salvaged_logs(salvage: &Salvage) -> v1::SalvagedLogs {
    let runs = salvage.runs.iter().map(|run| v1::SalvagedRun { node: run.node.0, first: run.first, last: run.last });
    let loads = salvage.loads.followed.iter().map(|(restore, plan)| v1::SalvagedLoad {
        restore: Bytes::copy_from_slice(restore.as_bytes()),
        plan: plan.clone(),
    });
    v1::SalvagedLogs { runs: runs.collect(), loads: loads.collect() }
}

/// Searches for open batches as every task will, and adds the findings and the salvage to a plan.
pub(super) async fn describe(
    repository: &Repository,
    moment: &Moment,
    (asked, selection): (&Wanted, &Selection),
    plan: &mut v1::RestorePlan,
) -> trefoil_s3::Result<()> {
    let parts = repository.batch_parts(moment, &moment.logs()).await?;
    for (table, keyspace, name) in &selection.sources {
        plan.warnings.extend(parts.warning(*table, &format!("{}.{name}", keyspace.name)));
    }
    plan.warnings.extend(unsearched_batches(moment));
    if let Some(salvage) = moment.salvage() {
        let summary = summarize(moment, salvage, asked, selection);
        plan.warnings.push(format!(
            "the data is consistent only up to {}; about {} later writes, up to {}, are salvaged: any write or \
             deletion of that period may be missing, also if a later one that depends on it is restored",
            moment.at, summary.writes, salvage.through
        ));
        plan.warnings.extend(summary.reduced_tables.iter().map(|table| {
            format!(
                "table {table} was rewound, dropped or truncated after {}, or lost a column; restore its earlier rows \
                 with --at {}",
                moment.at, moment.at.0
            )
        }));
        describe_loads(&salvage.loads, selection, plan);
        plan.objects += summary.chunks;
        plan.requests += summary.chunks * u64::from(plan.nodes);
        plan.salvage = Some(summary);
    }
    Ok(())
}

/// Names the tables that a salvage restores without some of the data that was loaded into them.
fn describe_loads(loads: &SalvagedLoads, selection: &Selection, plan: &mut v1::RestorePlan) {
    for (table, keyspace, name) in &selection.sources {
        let name = format!("{}.{name}", keyspace.name);
        if loads.cancelled.contains(table) {
            plan.warnings.push(format!("table {name} may lack the old rows that a cancelled undo had merged"));
        }
        if let Some(reason) = loads.unreadable.get(table) {
            plan.incomplete
                .push(format!("table {name} lacks the rows that a restore, rewind or undo loaded: {reason}"));
        }
    }
}

/// A warning if the entries of some open batches cannot be found.
fn unsearched_batches(moment: &Moment) -> Option<String> {
    let state = moment.consistent_state();
    if state.level() < Level::THREE {
        let text = "the cluster was at level 2, so a logged batch that was in flight at that time may be incomplete";
        return (state.level() == Level::TWO).then(|| text.to_owned());
    }
    let closed: BTreeMap<NodeId, Stamp> =
        moment.sources.iter().filter_map(|(node, source)| Some((*node, source.pieces.last()?.told))).collect_map();
    let coverage = &moment.point().findings.coverage;
    let is_behind = |keyspace: &Keyspace| {
        !moment.is_about(keyspace.id)
            && KeyspaceReach::covered(state, keyspace, &closed, coverage).through() < Some(moment.at)
    };
    let behind = state.keyspaces().filter(|keyspace| is_behind(keyspace));
    let names: Vec<&str> = behind.map(|keyspace| keyspace.name.as_str()).collect();
    let more = if names.len() > NAMED_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "the archive of keyspace {}{more} does not reach that time, so a logged batch whose first write is to it \
             may be incomplete",
            names[..names.len().min(NAMED_MAX)].join(", ")
        )
    })
}

fn summarize(moment: &Moment, salvage: &Salvage, asked: &Wanted, selection: &Selection) -> v1::SalvagePlan {
    let keyspaces: BTreeSet<_> = selection.sources.iter().map(|(_, keyspace, _)| keyspace.id).collect();
    let new = selection.sources.iter().filter(|(table, ..)| salvage.consistent_state.table(*table).is_none());
    v1::SalvagePlan {
        through_us: salvage.through.0,
        writes: salvage.writes(moment.point(), &keyspaces),
        chunks: salvage.runs.iter().map(|run| run.last - run.first + 1).sum(),
        new_tables: new.map(|(_, keyspace, name)| format!("{}.{name}", keyspace.name)).collect(),
        nodes_with_gaps: salvage.gaps.iter().map(|node| node.0).collect(),
        reduced_tables: reduced_tables(salvage, asked),
    }
}

/// The requested tables of which a later command has removed data that they had at the consistent time.
fn reduced_tables(salvage: &Salvage, asked: &Wanted) -> Vec<String> {
    let (before, after) = (&salvage.consistent_state, &salvage.newest_state);
    let undos = salvage.loads.followed.values().map(record_in).filter(|record| record.removed.is_some());
    let undone: Vec<v1::RestoreTable> = undos.filter_map(|record| record.order).flat_map(|it| it.tables).collect();
    let keeps = |old: &Table, new: &Table| {
        if new.id == old.id {
            return old.columns.iter().all(|column| new.columns.iter().any(|it| it.id == column.id));
        }
        undone.contains(&v1::RestoreTable { source: table_id(old.id), table: table_id(new.id) })
            && old.columns.iter().all(|column| new.columns.iter().any(|it| it.name == column.name))
    };

    let mut reduced = Vec::new();
    for old in before.tables().filter(|table| asked.includes(table, before)) {
        let Some(keyspace) = before.keyspace(old.keyspace) else { continue };
        if !after.table_named(&keyspace.name, &old.name).is_some_and(|new| keeps(old, new)) {
            reduced.push(format!("{}.{}", keyspace.name, old.name));
        }
    }
    reduced
}
