//! Applies the entries of a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use trefoil_model::{Keyspace, KeyspaceId, NodeId, Vnode};
use uuid::Uuid;

use super::pause::moving_vnodes;
use super::{EndedPlan, Plan, PlanOutcome, PlanStart, Target, Topology, TopologyEditor, enter};
use crate::metadata::change_streams::losses::Lost;
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, Reason, Refusal, Verdict, validate};
use crate::ring::{Factors, Move, NodeState, Phase, Ring};

/// Longest author or purpose of a plan, in bytes.
const TEXT_MAX_BYTES: usize = 1_024;

impl Plan {
    /// The purpose of a plan that adds a region. It is stored, and command lines of any release find the plan by it.
    pub fn purpose_of_adding(region: &str) -> String {
        format!("add region {region}")
    }

    /// Like [`Plan::purpose_of_adding`], for a plan that removes a region.
    pub fn purpose_of_removing(region: &str) -> String {
        format!("remove region {region}")
    }

    /// The part of a refusal that reveals the purpose, and is removed for callers that may not see plans.
    pub fn purpose_in_refusal(&self) -> String {
        format!(" ({})", self.purpose.escape_debug())
    }
}

impl Topology {
    /// Refuses `subject` while a plan is running.
    pub fn no_plan(&self, subject: &str) -> Result<(), Refusal> {
        let Some(plan) = self.plan() else { return Ok(()) };
        let explanation = format!(
            "a plan is running{}; wait for it with `trefoil ring status`, or stop it with `trefoil ring abort`",
            plan.purpose_in_refusal()
        );
        Err(Refusal::new(Reason::InUse, subject, explanation))
    }
}

impl TopologyEditor<'_> {
    pub(super) fn start_plan(&mut self, PlanStart { plan, target, ring_version }: &PlanStart) -> Verdict {
        let ended = self.topology.ended_plan().map(|ended| &ended.plan);
        if self.topology.plan().into_iter().chain(ended).any(|known| known.id == plan.id) {
            return Ok(Applied::AlreadySo);
        }

        self.topology.no_plan("plan")?;
        let refuse = |reason, explanation: &str| Err(Refusal::new(reason, "plan", explanation));
        if !self.loads.may_move() {
            return refuse(Reason::InUse, "a restore is running; wait until every node has loaded it");
        }
        if *ring_version != self.ring.version() {
            return refuse(Reason::OtherVersion, "the ring has changed since this plan was computed; plan again");
        }
        if plan.by.len().max(plan.purpose.len()) > TEXT_MAX_BYTES {
            return refuse(Reason::TooMany, &format!("its author and purpose are limited to {TEXT_MAX_BYTES} bytes"));
        }
        self.check_target(plan, target)?;

        let is_new =
            |(id, new): &(&KeyspaceId, &Factors)| self.schema.keyspace(**id).is_some_and(|it| it.replication != **new);
        let replication = target.replication.iter().filter(is_new).map(|(id, new)| (*id, new.clone())).collect();
        let phases = vec![Phase::Pending; self.ring.placements().len()];
        self.edit_ring(|layout| layout.moving = Some(Move { owners: target.owners.clone(), replication, phases }));
        self.topology_mut().plan = Some(Plan { is_reversed: false, ..plan.clone() });
        Ok(Applied::Changed)
    }

    fn check_target(&self, plan: &Plan, target: &Target) -> Result<(), Refusal> {
        let owners: BTreeSet<NodeId> = target.owners.values().flatten().copied().collect();
        let named = owners.iter().chain(&plan.retiring).chain(self.ring.owners().values().flatten());
        for id in named {
            let explanation = match self.ring.node(*id).map(|node| node.state) {
                None | Some(NodeState::Gone) => "it is not a member; see `trefoil node list`",
                Some(NodeState::Down) => "it is down; replace it first with `trefoil node replace`",
                _ if self.ring.witness() == Some(*id) => "it is the witness, which takes part in no plan",
                _ if owners.contains(id) && plan.retiring.contains(id) => "it cannot both retire and own vnodes",
                _ => continue,
            };
            return Err(Refusal::new(Reason::BadMembers, format!("node {}", id.0), explanation));
        }

        let is_added =
            |name: &String| self.ring.zones_in(name) == 0 && target.owners.keys().any(|it| it.region == *name);
        if let Some(region) = plan.seeded.iter().find(|region| !is_added(region)) {
            let explanation = "only a region that the plan adds can be loaded from a backup";
            return Err(Refusal::new(Reason::UnknownRegion, format!("region {}", region.escape_debug()), explanation));
        }

        self.schema.keyspaces().try_for_each(|keyspace| {
            let replication = target.replication.get(&keyspace.id).unwrap_or(&keyspace.replication);
            validate::replication_on(&keyspace.name, replication, &target.owners)
        })
    }

    pub(super) fn advance(&mut self, phase: Phase, vnodes: &BTreeMap<Vnode, u64>) -> Verdict {
        let may_enter = |vnode: &Vnode| match (self.ring.phase(*vnode), phase) {
            (Phase::Pending, Phase::Learn) => {
                self.topology.plan().is_some()
                    && !self.topology.is_plan_paused(self.loads)
                    && self.topology.may_move(self.ring, self.schema, self.compared, *vnode)
            }
            (Phase::Learn, Phase::Joint) | (Phase::Joint, Phase::Done) => true,
            (from, to) => from.is_moving() && to == Phase::Pending,
        };
        let vnodes: BTreeSet<Vnode> = self.unchanged(vnodes).filter(may_enter).collect();
        if vnodes.is_empty() {
            return Ok(Applied::AlreadySo);
        }

        // In Joint the new replicas assign mutation IDs. A read repair may have copied such a mutation, without its ID,
        // to some of the old replicas, so its ID is lost when the new ones leave.
        let loses_ids = |vnode: &Vnode| phase == Phase::Pending && self.ring.phase(*vnode) == Phase::Joint;
        let (in_doubt, clean): (BTreeSet<Vnode>, BTreeSet<Vnode>) = vnodes.iter().copied().partition(loses_ids);
        self.stream_losses.record(
            self.level,
            self.ring,
            self.schema,
            self.change_streams,
            Lost::NewReplicas,
            &in_doubt,
        );

        self.edit_ring(|layout| {
            for vnode in &vnodes {
                enter(layout, *vnode, phase);
            }
        });
        self.compared.retain(|(_, vnode)| !vnodes.contains(vnode));
        self.topology_mut().clean.retain(|vnode| !in_doubt.contains(vnode));
        self.topology_mut().clean.extend(clean);
        Ok(Applied::Changed)
    }

    pub(super) fn finish_plan(&mut self, id: Uuid) -> Verdict {
        let Some(plan) = self.topology.plan().filter(|plan| plan.id == id).cloned() else {
            return Ok(Applied::AlreadySo);
        };
        if let Some(vnode) = self.ring.vnodes().find(|vnode| self.ring.phase(*vnode) != Phase::Done) {
            return Err(Refusal::new(Reason::InUse, "plan", format!("vnode {} has not moved yet", vnode.0)));
        }

        plan.retiring.iter().try_for_each(|node| self.set_gone(*node))?;
        self.swap_sides();
        self.end_plan(if plan.is_reversed { PlanOutcome::Aborted } else { PlanOutcome::Finished });
        Ok(Applied::Changed)
    }

    pub(super) fn abort_plan(&mut self, id: Uuid) -> Verdict {
        if !self.topology.plan().is_some_and(|plan| plan.id == id && !plan.is_reversed) {
            return Ok(Applied::AlreadySo);
        }

        let moving = moving_vnodes(self.ring);
        self.advance(Phase::Pending, &moving)?;

        let has_moved = self
            .ring
            .vnodes()
            .any(|vnode| self.ring.phase(vnode) == Phase::Done && is_affected(self.ring, self.schema, vnode));
        let changes_only_owners = self
            .ring
            .moving()
            .is_some_and(|to| to.replication.is_empty() && to.owners.keys().eq(self.ring.owners().keys()));

        if changes_only_owners || !has_moved {
            let owners = self.ring.routed_owners();
            self.edit_ring(|layout| layout.owners = owners);
            self.end_plan(PlanOutcome::Aborted);
        } else if let Some(plan) = &mut self.topology_mut().plan {
            (plan.retiring, plan.seeded, plan.is_reversed) = (BTreeSet::new(), BTreeSet::new(), true);
            self.swap_sides();
        }
        Ok(Applied::Changed)
    }

    pub(super) fn skip_backup(&mut self, id: Uuid) -> Verdict {
        let plan = self.topology_mut().plan.as_mut().filter(|plan| plan.id == id && !plan.skips_backup);
        let Some(plan) = plan else { return Ok(Applied::AlreadySo) };
        plan.skips_backup = true;
        Ok(Applied::Changed)
    }

    /// Exchanges the old layout and the target while no vnode is moving. Every vnode keeps its replicas.
    fn swap_sides(&mut self) {
        let mut keyspaces = mem::take(&mut self.schema.keyspaces);
        self.edit_ring(|layout| {
            let Some(to) = &mut layout.moving else { return };
            mem::swap(&mut layout.owners, &mut to.owners);
            for (id, replication) in &mut to.replication {
                if let Some(keyspace) = keyspaces.get_mut(id) {
                    mem::swap(&mut Arc::make_mut(keyspace).replication, replication);
                }
            }
            for phase in &mut to.phases {
                *phase = if *phase == Phase::Done { Phase::Pending } else { Phase::Done };
            }
        });
        self.schema.keyspaces = keyspaces;
    }

    fn end_plan(&mut self, outcome: PlanOutcome) {
        self.edit_ring(|layout| layout.moving = None);
        let topology = self.topology_mut();
        topology.ended = topology.plan.take().map(|plan| EndedPlan { plan, outcome });
    }

    /// Marks the pending vnodes that have nothing to move as Done. Their holders and placement versions stay.
    pub(super) fn skip_unaffected_vnodes(&mut self) {
        let is_idle =
            |vnode: &Vnode| self.ring.phase(*vnode) == Phase::Pending && !is_affected(self.ring, self.schema, *vnode);
        let idle: Vec<Vnode> = self.ring.vnodes().filter(is_idle).collect();
        self.edit_ring(|layout| {
            if let Some(to) = &mut layout.moving {
                for vnode in &idle {
                    to.phases[vnode.0 as usize] = Phase::Done;
                }
            }
        });
    }

    /// Removes dropped keyspaces from the plan.
    pub(in crate::metadata) fn forget_dropped_moves(&mut self) {
        let changed = self.ring.moving().into_iter().flat_map(|to| to.replication.keys());
        let dropped: Vec<KeyspaceId> = changed.filter(|id| self.schema.keyspace(**id).is_none()).copied().collect();
        if !dropped.is_empty() {
            self.edit_ring(|layout| {
                if let Some(to) = &mut layout.moving {
                    to.replication.retain(|id, _| !dropped.contains(id));
                }
            });
            self.skip_unaffected_vnodes();
        }
    }
}

/// Whether the plan changes a vnode's replicas in some keyspace, including any that may yet be created.
pub(in crate::metadata) fn is_affected(ring: &Ring, schema: &Schema, vnode: Vnode) -> bool {
    let Some(to) = ring.moving() else { return false };
    let at = vnode.0 as usize;
    let [old, new] = [ring.owners(), &to.owners].map(|owners| owners.values().map(move |zone| zone.get(at)));
    let differs =
        |keyspace: &Arc<Keyspace>| ring.old_replicas_of(keyspace, vnode) != ring.new_replicas_of(keyspace, vnode);
    !old.eq(new) || to.replication.keys().filter_map(|id| schema.keyspace(*id)).any(differs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_purposes_of_region_plans_keep_their_released_words() {
        assert_eq!(Plan::purpose_of_adding("us"), "add region us");
        assert_eq!(Plan::purpose_of_removing("us"), "remove region us");
    }
}
