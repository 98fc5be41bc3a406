//! Describes in a plan the writes after its point in time: those that it salvages, and those that it leaves out.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_backup::restore::hazards::{Hazard, HazardKind, Subject};
use trefoil_backup::restore::later_loads::SalvagedLoads;
use trefoil_backup::restore::salvage::Salvage;
use trefoil_backup::restore::{Selection, Wanted};
use trefoil_model::Table;
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::When;
use trefoil_s3::repository::Moment;

use super::instant::record_in;

/// Refuses a salvage with a point in time.
pub(super) fn check_request(request: &v1::RestoreRequest) -> Result<(), v1::Error> {
    if request.salvage && !matches!(request.when, None | Some(When::Latest(_))) {
        let text = "a salvage restores all that is archived, so it takes no point in time; omit one of the two";
        return Err(v1::Error::invalid(v1::InvalidDetail::new(text)));
    }
    Ok(())
}

/// The form of a salvage that the metadata log stores.
pub(super) fn salvaged_logs(salvage: &Salvage) -> v1::SalvagedLogs {
    let runs = salvage.runs.iter().map(|run| v1::SalvagedRun { node: run.node.0, first: run.first, last: run.last });
    let loads = salvage.loads.followed.iter().map(|(restore, plan)| v1::SalvagedLoad {
        restore: Bytes::copy_from_slice(restore.as_bytes()),
        plan: plan.clone(),
    });
    v1::SalvagedLogs { runs: runs.collect(), loads: loads.collect() }
}

/// Adds the salvage to a plan, if there is one. Returns the tables that it restores without some of their rows.
pub(super) fn describe_salvage(
    moment: &Moment,
    asked: &Wanted,
    selection: &Selection,
    plan: &mut v1::RestorePlan,
) -> Vec<Hazard> {
    let Some(salvage) = moment.salvage() else { return Vec::new() };
    let summary = summarize(moment, salvage, asked, selection);

    plan.warnings.push(format!(
        "the data is consistent only up to {}; about {} later writes, up to {}, are salvaged: any write or \
         deletion of that period may be missing, also if a later one that depends on it is restored",
        moment.at.pasteable(),
        summary.writes,
        salvage.through
    ));
    plan.warnings.extend(summary.reduced_tables.iter().map(|table| {
        format!(
            "table {table} was rewound, dropped or truncated after {}, or lost a column; restore its earlier rows \
             with --at {}",
            moment.at, moment.at.0
        )
    }));

    plan.objects += summary.chunks;
    plan.requests += summary.chunks * u64::from(plan.nodes);
    plan.salvage = Some(summary);
    describe_loads(&salvage.loads, selection, plan)
}

/// Warns of cancelled undos, and returns the tables whose loaded data cannot be read.
fn describe_loads(loads: &SalvagedLoads, selection: &Selection, plan: &mut v1::RestorePlan) -> Vec<Hazard> {
    let mut incomplete = Vec::new();
    for (table, keyspace, name) in &selection.sources {
        let name = format!("{}.{name}", keyspace.name);
        if loads.cancelled.contains(table) {
            plan.warnings.push(format!("table {name} may lack the old rows that a cancelled undo had merged"));
        }
        if let Some(reason) = loads.unreadable.get(table) {
            let text = format!("table {name} lacks the rows that a restore, rewind or undo loaded: {reason}");
            incomplete.push(Hazard::new(HazardKind::IncompleteTable, text));
        }
    }
    incomplete
}

/// Converts the hazard of the writes that a restore leaves out.
pub(super) fn later_writes(hazard: &Hazard) -> v1::LaterWrites {
    let mut writes = v1::LaterWrites { description: hazard.to_string(), ..v1::LaterWrites::default() };
    if let Some(Subject::Writes { newest, keyspaces, option }) = &hazard.subject {
        writes.newest_us = Some(newest.0);
        writes.keyspaces.clone_from(keyspaces);
        option.unwrap_or_default().clone_into(&mut writes.option);
    }
    writes
}

fn summarize(moment: &Moment, salvage: &Salvage, asked: &Wanted, selection: &Selection) -> v1::SalvagePlan {
    let keyspaces: BTreeSet<_> = selection.sources.iter().map(|(_, keyspace, _)| keyspace.id).collect();
    let new = selection.sources.iter().filter(|(table, ..)| salvage.consistent_state.schema().table(*table).is_none());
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
    let before = &salvage.consistent_state;
    let after = &salvage.newest_state;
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
    for old in before.schema().tables().filter(|table| asked.includes(table, before)) {
        let Some(keyspace) = before.schema().keyspace(old.keyspace) else { continue };
        if !after.schema().table_named(&keyspace.name, &old.name).is_some_and(|new| keeps(old, new)) {
            reduced.push(format!("{}.{}", keyspace.name, old.name));
        }
    }
    reduced
}
