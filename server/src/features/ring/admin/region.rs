//! Plans that add or remove a whole region.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_cluster::topology::Goal;
use trefoil_meta::metadata::{Entry, Plan, Refusal, TopologyChange, apply};
use trefoil_meta::ring::{Factors, Node};
use trefoil_model::KeyspaceId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use super::goal::{Planned, refuse};
use super::nodes::vnodes_served;
use super::preview::{Planner, node_change};

fn refuse_region<T>(name: &str, explanation: impl Into<String>) -> Result<T, Refusal> {
    refuse(format!("region {}", name.escape_debug()), explanation)
}

impl Planner {
    /// Gives vnodes to all spares of a new region.
    pub(super) fn add_region(&self, add: &v1::AddRegion) -> Result<Planned, Refusal> {
        self.state.topology().no_plan("plan")?;
        let ring = self.state.ring();
        let name = &add.name;
        let spares: Vec<&Node> = ring.spares().filter(|node| node.zone.region == *name).collect();
        if ring.region(name).is_some() {
            return refuse_region(name, "it holds data already; add nodes to it with `trefoil ring apply`");
        } else if spares.is_empty() {
            return refuse_region(name, "no node has joined it");
        } else if let Some(dead) = spares.iter().find(|node| !self.is_alive(node.id)) {
            let id = dead.id.0;
            return refuse_region(
                name,
                format!("its node {id} is not running; start it, or use `trefoil node remove {id}`"),
            );
        } else if !add.stream && self.uploads.is_none() {
            let advice = "add a [backup] section to every node, or pass --stream to copy all data across the WAN";
            return refuse_region(name, format!("the cluster has no backup bucket to load it from; {advice}"));
        }

        let zones = BTreeSet::from_iter(spares.iter().map(|node| &node.zone)).len() as u32;
        let replication = self.replication_with(add, zones)?;
        let goal = Goal { add: spares.iter().map(|node| node.id).collect(), replication, ..Goal::default() };
        let seeded = (!add.stream).then(|| name.clone()).into_iter().collect();
        let mut planned = self.plan_move(&goal, seeded)?.with_purpose(Plan::purpose_of_adding(name));
        if add.stream {
            planned.preview.warnings.push("every replica of the new region is copied across the WAN".to_owned());
        }
        Ok(planned)
    }

    /// The replication of each keyspace, once a region with this many zones is added.
    fn replication_with(&self, add: &v1::AddRegion, zones: u32) -> Result<BTreeMap<KeyspaceId, Factors>, Refusal> {
        if let Some(unknown) = add.keyspaces.keys().find(|name| self.state.schema().keyspace_named(name).is_none()) {
            return refuse(format!("keyspace {}", unknown.escape_debug()), "no such keyspace");
        }

        let ring = self.state.ring();
        let mut changed = BTreeMap::new();
        for keyspace in self.state.schema().keyspaces() {
            let asked = if add.keyspaces.is_empty() { Some(0) } else { add.keyspaces.get(&keyspace.name).copied() };
            let mut factors = keyspace.replication.clone();
            match (factors.is_empty(), asked) {
                (true, Some(0)) | (false, None) => continue,
                // The default replication extends to every region, so it must be spelled out.
                (true, _) => {
                    factors = ring.region_names().map(|name| (name.to_owned(), ring.zones_in(name))).collect_map()
                }
                (false, Some(_)) => {}
            }

            let unmet = self.state.unmet_factors(keyspace);
            let usual = factors.values().chain(unmet.values()).copied().max().unwrap_or(zones).min(zones);
            factors.extend(asked.map(|copies| (add.name.clone(), if copies == 0 { usual } else { copies })));
            changed.insert(keyspace.id, factors);
        }
        Ok(changed)
    }

    /// Retires all nodes of a region: by a plan if they are running, or else at once if the loss is accepted.
    pub(super) fn remove_region(&self, remove: &v1::RemoveRegion) -> Result<Planned, Refusal> {
        let ring = self.state.ring();
        let name = &remove.name;
        if ring.region(name).is_none() {
            let known = ring.region_names().collect::<Vec<_>>().join(", ");
            return refuse_region(name, format!("no region of this name holds data; the cluster has {known}"));
        }

        let nodes: Vec<&Node> = ring.members().filter(|node| node.zone.region == *name).collect();
        let (alive, dead): (Vec<&Node>, Vec<&Node>) = nodes.iter().partition(|node| self.is_alive(node.id));
        let dead = dead.iter().find(|node| ring.data_nodes().any(|with_data| with_data.id == node.id));

        match (remove.accept_loss, alive.first(), dead) {
            (true, Some(node), _) => {
                let advice = "start all its nodes and omit --accept-loss, which loses nothing, or stop them all";
                refuse_region(name, format!("its node {} is running; {advice}", node.id.0))
            }
            (true, None, _) => self.cut_region(name, &nodes),
            (false, _, Some(node)) => {
                let advice = "start it, or pass --accept-loss if the whole region is lost for good";
                refuse_region(
                    name,
                    format!(
                        "its node {} is not running, and may have the only copy of some writes; {advice}",
                        node.id.0
                    ),
                )
            }
            (false, _, None) => {
                let remove_zones = ring.owners().keys().filter(|zone| zone.region == *name).cloned().collect();
                let remove = alive.iter().map(|node| node.id).collect();
                let goal = Goal { remove, remove_zones, retire: true, ..Goal::default() };
                let mut planned = self.plan_move(&goal, BTreeSet::new())?.with_purpose(Plan::purpose_of_removing(name));
                planned
                    .preview
                    .warnings
                    .push(format!("requests at a local level in {name} will fail; move its clients first"));
                Ok(planned)
            }
        }
    }

    fn cut_region(&self, name: &str, nodes: &[&Node]) -> Result<Planned, Refusal> {
        let change = TopologyChange::CutRegion { region: name.to_owned() };
        apply(&self.state, self.state.epoch(), &Entry::Topology(change.clone())).1?;

        let served = vnodes_served(self.state.ring());
        let retired = |node: &&Node| v1::NodeChange {
            vnodes_before: served.get(&node.id).copied().unwrap_or(0),
            retires: true,
            ..node_change(&self.state, node.id)
        };

        let preview = v1::RingPlan {
            id: self.id_of(change.clone()).to_string(),
            purpose: format!("remove dead region {name}"),
            nodes: nodes.iter().map(retired).collect(),
            declared_lost: nodes.first().map_or(u32::MAX, |node| node.id.0),
            warnings: vec![format!(
                "writes that never left {name} are lost, and data that was deleted only there reappears, unless they \
                 are salvaged; its nodes can never return, and this cannot be undone"
            )],
            ..v1::RingPlan::default()
        };
        Ok(Planned { change, preview })
    }
}

impl Planned {
    fn with_purpose(mut self, purpose: String) -> Planned {
        if let TopologyChange::Start(start) = &mut self.change {
            start.plan.purpose.clone_from(&purpose);
        }
        self.preview.purpose = purpose;
        self
    }
}
