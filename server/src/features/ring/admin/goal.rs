//! Resolves an operator's goal to a metadata entry and a preview of its effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use trefoil_cluster::topology::last_copies::{LastCopies, unrecorded_before};
use trefoil_cluster::topology::{self, Goal};
use trefoil_meta::metadata::{Entry, Plan, PlanStart, Reason, Refusal, TopologyChange, apply};
use trefoil_meta::ring::{Node, NodeState, Zone};
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::ring_goal::Change;
use uuid::Uuid;

use super::nodes::unpark_hint;
use super::preview::{Planner, rebuild_preview, start_preview};

/// A change that has not been proposed.
pub(crate) struct Planned {
    pub(crate) change: TopologyChange,
    pub(super) preview: v1::RingPlan,
}

pub(super) fn refuse<T>(subject: impl Into<String>, explanation: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(Reason::BadMembers, subject, explanation))
}

fn refuse_node<T>(id: NodeId, explanation: impl Into<String>) -> Result<T, Refusal> {
    refuse(format!("node {}", id.0), explanation)
}

impl Planner {
    /// Plans the change for a goal. Also returns the entries that must precede the change.
    pub(crate) fn plan(&self, goal: &v1::RingGoal) -> Result<(Vec<Entry>, Planned), Refusal> {
        match &goal.change {
            Some(Change::RemoveRegion(remove)) if remove.accept_loss => self.plan_lost_region(goal, remove),
            _ => self.plan_keeping_copies(goal),
        }
    }

    /// Like `plan`, but the only preceding entries are those that keep the change from discarding last copies.
    pub(super) fn plan_keeping_copies(&self, goal: &v1::RingGoal) -> Result<(Vec<Entry>, Planned), Refusal> {
        let mut planned = self.resolve(goal)?;
        let entry = Entry::Topology(planned.change.clone());
        let alive = self.live_members();
        let unrecorded = unrecorded_before(&self.state, &entry, &alive);
        let Some(last) = LastCopies::discarded_by(&self.state, &entry, &alive, &self.observations) else {
            let text =
                "vnodes whose former replicas are down are compared afterwards, which resets their change streams";
            planned.preview.warnings.extend((!unrecorded.is_empty()).then(|| text.to_owned()));
            return Ok((unrecorded, planned));
        };

        // A dead region is removed only with consent.
        let accepts_loss = goal.accept_loss || matches!(planned.change, TopologyChange::CutRegion { .. });
        let forward = last.roll_forward(&self.observations, accepts_loss)?;

        let mut planned = Planner { state: Arc::new(forward.state), ..self.clone() }.resolve(goal)?;
        planned.preview.warnings.extend(forward.warnings);
        if self.uploads.is_some() && !forward.entries.is_empty() {
            let text = "those moves wait for no backup, so the times until the next one may not be restorable";
            planned.preview.warnings.push(text.to_owned());
        }
        Ok(([unrecorded, forward.entries].concat(), planned))
    }

    pub(super) fn live_members(&self) -> BTreeSet<NodeId> {
        self.state.ring().members().map(|node| node.id).filter(|id| self.is_alive(*id)).collect()
    }

    fn resolve(&self, goal: &v1::RingGoal) -> Result<Planned, Refusal> {
        let mut planned = self.resolve_change(goal)?;
        if goal.skip_backup {
            planned.preview.estimated_s -= std::mem::take(&mut planned.preview.backup_s);
        }
        Ok(planned)
    }

    fn resolve_change(&self, goal: &v1::RingGoal) -> Result<Planned, Refusal> {
        match &goal.change {
            None => self.resize(&v1::ResizeRing::default()),
            Some(Change::Resize(resize)) => self.resize(resize),
            Some(Change::AddRegion(add)) => self.add_region(add),
            Some(Change::RemoveRegion(remove)) => self.remove_region(remove),
            Some(Change::Replace(v1::ReplaceNode { node, spare })) => self.replace(self.node(*node)?, *spare),
            Some(Change::Remove(v1::RemoveNode { node })) => match self.node(*node)? {
                live if self.is_alive(live.id) => refuse_node(
                    live.id,
                    format!("it is alive; use `trefoil node decommission {node}`, which moves its data first"),
                ),
                dead => self.declare_lost(dead, None),
            },
        }
    }

    /// Whether an earlier call has applied the plan `id` for `goal`.
    pub(super) fn is_applied(&self, goal: &v1::RingGoal, id: &str) -> bool {
        let mut plans =
            self.state.topology().plan().into_iter().chain(self.state.topology().ended_plan().map(|ended| &ended.plan));
        if let Some(Change::RemoveRegion(v1::RemoveRegion { name, accept_loss: true, .. })) = &goal.change {
            return self.state.ring().region(name).is_none();
        }

        let dead = match goal.change {
            Some(Change::Replace(v1::ReplaceNode { node, .. }) | Change::Remove(v1::RemoveNode { node })) => node,
            _ => 0,
        };
        let is_removed = |node: &Node| !self.state.ring().is_member(node.id) && !self.owns_vnodes(node);
        plans.any(|plan| plan.id.to_string() == id) || self.state.ring().node(NodeId(dead)).is_some_and(is_removed)
    }

    fn owns_vnodes(&self, node: &Node) -> bool {
        let ring = self.state.ring();
        let mut sides = [ring.owners(), ring.target_owners()].into_iter().filter_map(|side| side.get(&node.zone));
        sides.any(|owners| owners.contains(&node.id))
    }

    fn node(&self, id: u32) -> Result<&Node, Refusal> {
        match self.state.ring().node(NodeId(id)) {
            None => refuse("plan", format!("there is no node {id}; see `trefoil node list`")),
            Some(node) if node.state == NodeState::Gone => refuse("plan", format!("node {id} has retired already")),
            Some(node) => Ok(node),
        }
    }

    /// Whether a spare can be given vnodes.
    fn is_available(&self, spare: NodeId) -> bool {
        self.is_alive(spare) && !self.state.sizing().parked().contains(&spare)
    }

    fn live_spare(&self, id: u32) -> Result<&Node, Refusal> {
        let node = self.node(id)?;
        if !self.state.ring().spares().any(|spare| spare.id == node.id) {
            return refuse_node(node.id, "it is not a spare; see `trefoil node list`");
        }
        if self.is_alive(node.id) { Ok(node) } else { refuse_node(node.id, "it is not running; start it first") }
    }

    fn resize(&self, resize: &v1::ResizeRing) -> Result<Planned, Refusal> {
        self.state.topology().no_plan("plan")?;

        let ring = self.state.ring();
        let mut goal = Goal { retire: !resize.keep_as_spares, ..Goal::default() };
        for id in &resize.add {
            goal.add.insert(self.live_spare(*id)?.id);
        }
        for id in &resize.remove {
            let node = self.node(*id)?.id;
            if !self.is_alive(node) {
                let advice = format!("start it, or use `trefoil node replace {id}` or `trefoil node remove {id}`");
                return refuse_node(node, format!("it is not running, so it cannot hand over its data; {advice}"));
            }
            goal.remove.insert(node);
        }
        for name in &resize.remove_zones {
            let (region, zone) = name.split_once('/').unwrap_or(("", name));
            goal.remove_zones.insert(Zone { region: region.to_owned(), name: zone.to_owned() });
        }
        for (name, factors) in &resize.replication {
            let Some(keyspace) = self.state.schema().keyspace_named(name) else {
                return refuse(format!("keyspace {}", name.escape_debug()), "no such keyspace");
            };
            goal.replication.insert(keyspace.id, factors.regions.clone());
        }

        let is_default = goal == Goal { retire: goal.retire, ..Goal::default() };
        if is_default {
            // A new zone would add a replica to keyspaces, so its spares must be named.
            let spares = ring.spares().filter(|spare| ring.owners().contains_key(&spare.zone));
            goal.add = spares.map(|spare| spare.id).filter(|id| self.is_available(*id)).collect();
        }

        let planned = self.plan_move(&goal, BTreeSet::new())?;
        let is_idle = |start: &PlanStart| start.plan.retiring.is_empty() && start.target.replication.is_empty();
        match &planned.change {
            TopologyChange::Start(start) if planned.preview.vnodes == 0 && is_idle(start) => match is_default {
                true => refuse("nothing to do", self.without_spares()),
                false => refuse("nothing to do", "the ring is as requested already"),
            },
            _ => Ok(planned),
        }
    }

    /// Why the default goal changes nothing, and how to add nodes.
    fn without_spares(&self) -> String {
        let ring = self.state.ring();
        let spares = ring.spares().filter(|spare| ring.zones_in(&spare.zone.region) > 0 && self.is_available(spare.id));
        let ids: Vec<String> = spares.map(|spare| spare.id.0.to_string()).collect();
        let advice = match ids.is_empty() {
            true => "join nodes first, or unpark some".to_owned(),
            false => format!("to add the spares in new zones, run `trefoil ring apply --add {}`", ids.join(",")),
        };
        format!("the ring is balanced, and there is no live spare in its zones; {advice}")
    }

    /// The plan that moves vnodes between live nodes.
    pub(super) fn plan_move(&self, goal: &Goal, seeded: BTreeSet<String>) -> Result<Planned, Refusal> {
        let proposal = topology::plan(&self.state, goal, &self.observations, &self.limits)?;
        let plan =
            Plan { purpose: goal.purpose(&self.state), retiring: proposal.retiring.clone(), seeded, ..Plan::default() };
        let mut start = PlanStart { plan, target: proposal.target.clone(), ring_version: proposal.ring_version };
        start.plan.id = self.id_of(TopologyChange::Start(Box::new(start.clone())));
        let preview = start_preview(self, &start.plan, &proposal);
        Ok(Planned { change: TopologyChange::Start(Box::new(start)), preview })
    }

    fn replace(&self, node: &Node, spare: u32) -> Result<Planned, Refusal> {
        let id = node.id.0;
        let zone = &node.zone;
        if !self.owns_vnodes(node) {
            let advice = match (node.state, self.is_alive(node.id)) {
                (NodeState::Down, _) => "it is being replaced; follow that with `trefoil ring status`".to_owned(),
                (_, true) => format!("use `trefoil node decommission {id}`"),
                (_, false) => format!("use `trefoil node remove {id}`"),
            };
            return refuse_node(node.id, format!("it owns no vnodes; {advice}"));
        }

        let mut spares = self.state.ring().spares().filter(|spare| spare.zone == *zone && self.is_available(spare.id));
        let hint = unpark_hint(&self.state, node.id);
        let Some(spare) = (if spare == 0 { spares.next() } else { Some(self.live_spare(spare)?) }) else {
            return refuse_node(
                node.id,
                format!("its zone {zone} has no live spare; join a node in that zone first{hint}"),
            );
        };
        if spare.zone != *zone {
            return refuse_node(spare.id, format!("it is in zone {}, but node {id} is in {zone}", spare.zone));
        }

        if !self.is_alive(node.id) {
            return self.declare_lost(node, Some(spare.id));
        }
        let goal = Goal { add: [spare.id].into(), remove: [node.id].into(), retire: true, ..Goal::default() };
        self.plan_move(&goal, BTreeSet::new())
    }

    fn declare_lost(&self, node: &Node, spare: Option<NodeId>) -> Result<Planned, Refusal> {
        if node.state == NodeState::Down && !self.owns_vnodes(node) {
            return refuse_node(node.id, "it was declared lost already; follow that with `trefoil ring status`");
        }

        let change = TopologyChange::Remove { node: node.id, spare };
        let (after, verdict) = apply(&self.state, self.state.epoch(), &Entry::Topology(change.clone()));
        verdict?;

        let preview = rebuild_preview(self, &after, node.id);
        let purpose = match spare {
            Some(spare) => format!("replace dead node {} with node {}", node.id.0, spare.0),
            None => format!("remove dead node {}", node.id.0),
        };
        let preview = v1::RingPlan { id: self.id_of(change.clone()).to_string(), purpose, ..preview };
        Ok(Planned { change, preview })
    }

    /// A plan's ID. It includes the ID of the last ended plan, so that a plan differs from an identical one that was
    /// aborted.
    pub(super) fn id_of(&self, change: TopologyChange) -> Uuid {
        let mut hash = Context::new(&SHA256);
        hash.update(self.state.cluster().as_bytes());
        hash.update(self.state.topology().ended_plan().map_or(Uuid::nil(), |ended| ended.plan.id).as_bytes());
        hash.update(&Entry::Topology(change).encode());
        Uuid::from_slice(&hash.finish().as_ref()[..16]).unwrap_or_default()
    }
}
