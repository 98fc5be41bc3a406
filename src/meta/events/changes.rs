//! Describes the difference between two cluster states as events.

use std::collections::BTreeSet;

use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::removal::Removal;
use super::{Event, Topic};
use crate::metadata::{
    ClusterState, Epoch, Plan, PlanOutcome, RepairJob, RepairMode, RepairScope, RepairSpec, RepairState, RewindPhase,
    removals_between,
};
use crate::ring::NodeState;

/// A topic, what happened, and its cause.
type Change = (Topic, String, String);

/// The events between two states of one cluster, as seen at the time `at`. Their texts do not depend on which states in
/// between a node has seen, so that journals can be merged.
pub fn changes(before: &ClusterState, after: &ClusterState, at: Stamp) -> Vec<Event> {
    if before.epoch() >= after.epoch() {
        return Vec::new();
    }

    let mut found = Vec::new();
    for describe in [metadata_log, nodes, sizes, plans, repairs, restores, instant_restores, undos, removals, rewinds] {
        describe(before, after, &mut found);
    }
    settings(before, after, &mut found);

    let epochs = Some((before.epoch(), after.epoch()));
    // A microsecond apart, to keep their order.
    let event =
        |((topic, text, cause), us): (Change, i64)| Event { epochs, ..Event::new(Stamp(us), topic, &text, &cause) };
    found.into_iter().zip(at.0..).map(event).collect()
}

/// The latest forced recovery, if `node` survived it. It happens offline, so no node sees it as a change.
pub(super) fn forced_recovery(state: &ClusterState, node: NodeId, at: Stamp) -> Option<Event> {
    let (end, survivors) = state.last_recovery().filter(|(_, survivors)| survivors.contains(&node))?;
    let text = format!("a forced recovery declared all nodes lost except {}", list(survivors.iter().copied()));
    let epochs = Some((end, Epoch { generation: state.epoch().generation, ..end }));
    Some(Event { epochs, ..Event::new(at, Topic::Node, &text, "trefoild recover apply") })
}

fn metadata_log(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let mut add = |text: String, cause: &str| found.push((Topic::Node, text, cause.to_owned()));
    if before.level() != after.level() {
        add(format!("the cluster level is {}", after.level()), "trefoil upgrade finish");
    }
    if before.voters() != after.voters() {
        add(format!("the voters are nodes {}", list(after.voters().iter().copied())), "the membership changed");
    }
}

fn settings(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let old = before.settings();
    let new = after.settings();
    let mut add = |text: String| found.push((Topic::Node, text, "a command".to_owned()));
    for (name, value) in new.iter().filter(|(name, value)| old.get(*name) != Some(*value)) {
        add(format!("the setting {name} is {value} on all nodes"));
    }
    for name in old.keys().filter(|name| !new.contains_key(*name)) {
        add(format!("the setting {name} was reset to each node's own value"));
    }
}

fn nodes(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let plan = after.topology().plan().or(after.topology().ended_plan().map(|ended| &ended.plan));
    let by_plan = || plan.map(name).unwrap_or_default();
    for node in after.ring().nodes() {
        let mut add =
            |what: String, cause: String| found.push((Topic::Node, format!("node {} {what}", node.id.0), cause));
        let was = before.ring().node(node.id).map(|node| node.state);
        if was.is_none() {
            add(format!("joined in zone {}", node.zone), "a join token".to_owned());
        }

        let inherits = after.topology().heirs().find(|(_, heir, _)| *heir == node.id).map(|(_, _, heir)| heir.of);
        match node.state {
            state if state == was.unwrap_or(NodeState::Joining) => {}
            NodeState::Serving | NodeState::Draining => {
                add(
                    "takes over vnodes".to_owned(),
                    inherits.map_or_else(by_plan, |of| format!("it replaces node {}", of.0)),
                );
            }
            NodeState::Leaving => add("hands over its vnodes".to_owned(), by_plan()),
            NodeState::Joining => add("is a spare".to_owned(), by_plan()),
            NodeState::Down => {
                let heirs: BTreeSet<NodeId> = after
                    .topology()
                    .heirs()
                    .filter(|(_, _, heir)| heir.of == node.id)
                    .map(|(_, heir, _)| heir)
                    .collect();
                let cause = if heirs.is_empty() { String::new() } else { format!("replaced by node {}", list(heirs)) };
                add("was declared lost".to_owned(), cause);
            }
            NodeState::Gone if was == Some(NodeState::Leaving) => add("retired".to_owned(), by_plan()),
            NodeState::Gone => add("retired".to_owned(), "nothing depends on it any more".to_owned()),
        }
    }
}

fn sizes(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let old = before.sizing();
    let new = after.sizing();
    let mut add = |text: String| found.push((Topic::Ring, text, "trefoil ring target".to_owned()));
    for (region, size) in new.regions().iter().filter(|(region, size)| old.regions().get(*region) != Some(*size)) {
        add(format!(
            "the target of region {region} is set; nodes per zone: {}, spares: {}",
            size.per_zone, size.spares
        ));
    }
    for region in old.regions().keys().filter(|region| !new.regions().contains_key(*region)) {
        add(format!("region {region} has no target any more"));
    }

    for node in old.parked().symmetric_difference(new.parked()).filter(|node| after.ring().is_member(**node)) {
        let what = if new.parked().contains(node) { "is parked, and may be switched off" } else { "is unparked" };
        found.push((Topic::Node, format!("node {} {what}", node.0), String::new()));
    }
}

fn plans(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let ended = after.topology().ended_plan().filter(|ended| before.topology().ended_plan() != Some(ended));
    let was = |plan: &Plan| before.topology().plan().filter(|was| was.id == plan.id);
    let started = |plan: &Plan| {
        was(plan).is_none().then(|| (Topic::Ring, format!("{} started: {}", name(plan), plan.purpose), plan.by.clone()))
    };

    if let Some(ended) = ended {
        let (what, cause) = match ended.outcome {
            PlanOutcome::Finished => ("finished", "all its vnodes have moved"),
            PlanOutcome::Aborted => ("was aborted", "trefoil ring abort"),
        };
        found.extend(started(&ended.plan));
        found.push((Topic::Ring, format!("{} {what}", name(&ended.plan)), cause.to_owned()));
    }

    if let Some(plan) = after.topology().plan() {
        found.extend(started(plan));
        if plan.is_reversed && was(plan).is_none_or(|was| !was.is_reversed) {
            found.push((Topic::Ring, format!("{} moves its vnodes back", name(plan)), "trefoil ring abort".to_owned()));
        }

        match (before.is_plan_paused(), after.is_plan_paused()) {
            (false, true) => found.push((Topic::Ring, format!("{} paused", name(plan)), "a restore".to_owned())),
            (true, false) if was(plan).is_some() => {
                found.push((Topic::Ring, format!("{} resumed", name(plan)), "no restore is running".to_owned()));
            }
            _ => {}
        }
    }
}

fn repairs(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    for RepairJob { id, spec, scheduled, state, end, .. } in after.repairs().jobs() {
        let mut add = |what: &str, cause: String| found.push((Topic::Repair, format!("repair job {id} {what}"), cause));
        let was = before.repairs().job(*id).map(|job| job.state);
        let command = || "a command".to_owned();
        if was.is_none() {
            add("started", if *scheduled { "the repair schedule".to_owned() } else { command() });
        }

        let counts = end.as_ref().map(|(_, summary)| summary.counts).unwrap_or_default();
        let result = || match spec.mode {
            RepairMode::Reconcile => "it checked mutation IDs, and compared no rows".to_owned(),
            RepairMode::Audit => {
                format!("{} compared, {} differing, {} healed", counts.compared, counts.differing, counts.healed)
            }
        };
        let is_partial = end.as_ref().is_some_and(|(_, summary)| after.deferred_vnodes(summary) > 0);
        match state {
            _ if *state == was.unwrap_or(RepairState::Active) => {}
            RepairState::Active => add("resumed", command()),
            RepairState::Paused => add("paused", command()),
            RepairState::Cancelled => add("was cancelled", command()),
            RepairState::Proven if after.repairs().is_incremental(*id) => {
                add(&format!("{}, in the rows written since their last proof", proof(spec, is_partial)), result());
            }
            RepairState::Proven => add(&proof(spec, is_partial), result()),
            RepairState::Differing => add("found differences", result()),
            RepairState::NotProven => add("ended without a proof", result()),
        }
    }
}

/// Describes what a successful repair job has proven. `is_partial` means that it deferred some vnodes.
fn proof(spec: &RepairSpec, is_partial: bool) -> String {
    let tables = match &spec.scope {
        RepairScope::All => String::new(),
        RepairScope::Keyspace { keyspace } => format!(" of keyspace {keyspace}"),
        RepairScope::Table { keyspace, table } => format!(" of table {keyspace}.{table}"),
    };
    let regions = spec.regions.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let place = if regions.is_empty() { String::new() } else { format!(" in {regions}") };
    let copies = format!("all copies{tables}{place}");
    let others = if regions.is_empty() { "" } else { "; no other region was checked" };

    match spec.mode {
        RepairMode::Reconcile => format!("proved that {copies} received the same writes{others}"),
        RepairMode::Audit if is_partial => format!("proved the vnodes{tables} that fit into its window{place}{others}"),
        RepairMode::Audit => format!("proved {copies} equal{others}"),
    }
}

fn restores(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let is_rewind = |id: &Uuid| before.rewinds().get(*id).or(after.rewinds().get(*id)).is_some();
    for (id, restore) in
        after.loads().closed().iter().filter(|(id, _)| !before.loads().closed().contains_key(id) && !is_rewind(id))
    {
        let text = format!("restore {id} started, tables: {}", restore.tables.len());
        found.push((Topic::Restore, text, "a command".to_owned()));
    }

    for (id, restore) in
        before.loads().closed().iter().filter(|(id, _)| !after.loads().closed().contains_key(id) && !is_rewind(id))
    {
        if after.loads().is_instant(*id) {
            continue;
        }

        let is_complete = restore.tables.iter().any(|table| after.schema().table(*table).is_some());
        let (what, cause) =
            if is_complete { ("is complete", "its tables are loaded") } else { ("was cancelled", "a command") };
        found.push((Topic::Restore, format!("restore {id} {what}"), cause.to_owned()));
    }
}

fn instant_restores(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let mut add = |text: String, cause: &str| found.push((Topic::Restore, text, cause.to_owned()));
    for (id, restore) in after.loads().instant_restores() {
        match before.loads().catch_up(id) {
            None => add(format!("restore {id} has opened its tables"), "they are served while they load"),
            Some(known) if known.plan != restore.plan => add(format!("restore {id} reads another bucket"), "a command"),
            Some(_) => {}
        }
    }

    for (id, restore) in before.loads().instant_restores().filter(|(id, _)| !after.loads().is_instant(*id)) {
        match restore.tables.iter().any(|table| after.schema().table(*table).is_some()) {
            true => add(format!("restore {id} is complete"), "its tables are loaded"),
            false => add(format!("restore {id} was cancelled"), "its tables were truncated or dropped"),
        }
    }
}

fn undos(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let mut add = |text: String, cause: &str| found.push((Topic::Restore, text, cause.to_owned()));
    for (id, undo) in after.loads().undos() {
        if !before.loads().is_undo(id) {
            add(format!("undo {id} started, tables: {}", undo.tables.len()), "a command");
        }
        if after.loads().is_undo_cancelled(id) && !before.loads().is_undo_cancelled(id) {
            add(format!("undo {id} was cancelled"), "a command");
        }
    }

    for (id, undo) in
        before.loads().undos().filter(|(id, _)| !after.loads().is_undo(*id) && !before.loads().is_undo_cancelled(*id))
    {
        match undo.tables.iter().any(|table| after.schema().table(*table).is_some()) {
            true => add(format!("undo {id} is complete"), "every node has merged the old data"),
            false => add(format!("undo {id} was cancelled"), "its tables were truncated or dropped"),
        }
    }
}

fn removals(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    let records = removals_between(before, after, Stamp::default());
    let events = records.iter().filter_map(Removal::of_record);
    found.extend(events.map(|(_, event)| (event.topic, event.text, event.cause)));
}

fn rewinds(before: &ClusterState, after: &ClusterState, found: &mut Vec<Change>) {
    for (rewind, phase) in after.rewinds().all() {
        let id = rewind.id;
        let was = before.rewinds().get(rewind.id).map(|(_, phase)| *phase);
        let mut add = |what: &str, cause: &str| {
            let text = format!("rewind {id} {what}, tables: {}", rewind.names().join(", "));
            found.push((Topic::Restore, text, cause.to_owned()));
        };

        if was.is_none() {
            let goal = rewind.undoes.map_or_else(|| format!("to {}", rewind.at), |id| format!("to undo rewind {id}"));
            add(&format!("{goal} started"), "a command");
        }
        match phase {
            RewindPhase::Complete if was != Some(*phase) => add("is complete", "its tables are loaded"),
            RewindPhase::Cancelled if was != Some(*phase) => add("was cancelled", "a command"),
            _ => {}
        }
    }
}

fn name(plan: &Plan) -> String {
    format!("plan {:08x}", plan.id.as_fields().0)
}

fn list(nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_event_claims_only_what_its_job_checked() {
        let mut spec = RepairSpec {
            scope: RepairScope::All,
            regions: BTreeSet::new(),
            mode: RepairMode::Audit,
            dry_run: false,
            give_up_after_s: 1,
        };
        assert_eq!(proof(&spec, false), "proved all copies equal");
        assert_eq!(proof(&spec, true), "proved the vnodes that fit into its window");

        let reconcile = RepairSpec { mode: RepairMode::Reconcile, ..spec.clone() };
        assert_eq!(proof(&reconcile, false), "proved that all copies received the same writes");

        spec.scope = RepairScope::Keyspace { keyspace: "app".to_owned() };
        spec.regions.insert("us".to_owned());
        assert_eq!(proof(&spec, false), "proved all copies of keyspace app in us equal; no other region was checked");
    }
}
