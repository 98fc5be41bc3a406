//! Declares the ring's size, parks spares, and reports how far the ring is from its size.

use std::collections::BTreeSet;

use tokio::time::timeout;
use tonic::Status;
use trefoil_cluster::topology::Driver;
use trefoil_cluster::topology::sizing::{Census, Obstacle, ZoneCensus};
use trefoil_meta::metadata::{ClusterState, DeclaredSize, Entry, SizeChange};
use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;

use super::RingAdmin;
use crate::admin::commit::latest_state;
use crate::admin::fan_out::REPORT_TIMEOUT;
use crate::admin::names::known_node;
use crate::auth::Call;

const DEFAULT_SETTLE_S: u32 = 300;

/// Long enough for a machine that is off during a weekend.
const DEFAULT_KEEP_PARKED_S: u32 = 3 * 86_400;

impl RingAdmin {
    pub(crate) async fn set_target(
        &self,
        call: &Call,
        request: v1::SetRingTargetRequest,
    ) -> Result<v1::RingStatus, Status> {
        let state = latest_state(&self.cluster).await.map_err(v1::Error::into_status)?;

        let mut regions: BTreeSet<String> = state.ring().owners().keys().map(|zone| zone.region.clone()).collect();
        if !request.region.is_empty() {
            if !regions.contains(&request.region) {
                let name = request.region.escape_debug();
                return Err(Status::not_found(format!("no region named {name} holds data; see `trefoil ring`")));
            }
            regions = [request.region].into();
        }

        let size = request.target.map(declared_size);
        if let Some(size) = &size {
            self.check_settling_time(&state, &regions, size)?;
        }

        let names = Vec::from_iter(regions.iter().map(String::as_str)).join(", ");
        call.about(&match &size {
            Some(size) => format!("{} nodes and {} spares per zone in {names}", size.per_zone, size.spares),
            None => format!("no target in {names}"),
        });
        let regions = regions.into_iter().map(|region| (region, size.clone())).collect_map();
        self.change_sizing(SizeChange::Declare { regions }).await
    }

    /// Refuses to shorten the time in which the platform may stop a machine that it has just found removable.
    fn check_settling_time(
        &self,
        state: &ClusterState,
        regions: &BTreeSet<String>,
        size: &DeclaredSize,
    ) -> Result<(), Status> {
        let census = Census::take(state, &self.cluster.shared.peers.alive());
        let is_shortened = |it: &&ZoneCensus| regions.contains(&it.zone.region) && size.settle_s < it.size.settle_s;
        let promise = census.zones.iter().filter(is_shortened).find_map(|it| Some((it.removable.first()?, it.size)));
        let Some((NodeId(id), DeclaredSize { settle_s, .. })) = promise else { return Ok(()) };

        Err(Status::failed_precondition(format!(
            "node {id} is removable, so the platform may stop it within {settle_s} s; pass --settle {settle_s}s, or stop \
             the removable machines before you shorten that time"
        )))
    }

    pub(crate) async fn park(&self, call: &Call, request: v1::ParkRequest) -> Result<v1::RingStatus, Status> {
        let state = latest_state(&self.cluster).await.map_err(v1::Error::into_status)?;
        call.about(format_args!("{} nodes {:?}", if request.unpark { "unpark" } else { "park" }, request.nodes));

        let nodes: BTreeSet<NodeId> =
            request.nodes.into_iter().map(|id| known_node(&state, id)).collect::<Result<_, _>>()?;
        if let Some(NodeId(id)) = self.running_in_sized_zone(&state, &nodes) {
            return Err(Status::failed_precondition(format!(
                "node {id} is running in a zone whose spares follow the ring's target; change that with `trefoil ring \
                 target`, for example with --spares or --remove {id}"
            )));
        }

        let change = match request.unpark {
            true => SizeChange::Unpark { version: None, nodes },
            false => SizeChange::Park { version: None, nodes },
        };
        self.change_sizing(change).await
    }

    /// One of `nodes` that the sizer would park or unpark again.
    fn running_in_sized_zone(&self, state: &ClusterState, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        let alive = self.cluster.shared.peers.alive();
        let census = Census::take(state, &alive);
        let mut spares = state.ring().spares().filter(|spare| nodes.contains(&spare.id) && alive.contains(&spare.id));
        spares.find(|spare| census.zones.iter().any(|zone| *zone.zone == spare.zone)).map(|spare| spare.id)
    }

    async fn change_sizing(&self, change: SizeChange) -> Result<v1::RingStatus, Status> {
        self.propose_entry(Entry::Sizing(Box::new(change))).await?;
        Ok(self.ring_status().await)
    }

    /// `None` unless a size is declared.
    pub(super) async fn target_status(&self, state: &ClusterState) -> Option<v1::RingTargetStatus> {
        let alive = BTreeSet::clone(&self.cluster.shared.peers.alive());
        let census = Census::take(state, &alive);
        if census.zones.is_empty() {
            return None;
        }

        let zones = census.zones.iter().map(zone_status).collect();
        if census.is_met() {
            return Some(v1::RingTargetStatus { zones, is_met: true, ..v1::RingTargetStatus::default() });
        }

        let obstacles = census.obstacles();
        let mut waiting: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        let awaits_node = obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::Unreachable(_)));
        if awaits_node && self.driver.limits().replace_after_ms == 0 {
            waiting.push("no node is replaced automatically, because topology.replace_after_s is 0".to_owned());
        }

        let mut is_blocked = !waiting.is_empty();
        let delay = timeout(REPORT_TIMEOUT, self.driver.size_delay()).await;
        match delay.unwrap_or_else(|_| Err("the leader of the metadata log does not answer".to_owned())) {
            Ok(delay) => {
                is_blocked |= delay.is_refusal;
                waiting.extend(Some(delay.reason).filter(|reason| !reason.is_empty()));
            }
            Err(reason) => waiting.push(reason),
        }

        if waiting.is_empty() {
            let is_busy = Driver::has_work(state);
            waiting
                .push(if is_busy { "the change in progress must end" } else { "the next step is due shortly" }.into());
        }
        Some(v1::RingTargetStatus { zones, is_met: false, waiting, is_blocked })
    }
}

fn declared_size(target: v1::RingTarget) -> DeclaredSize {
    DeclaredSize {
        per_zone: target.per_zone,
        spares: target.spares,
        remove: target.remove.into_iter().map(NodeId).collect(),
        hosts: target.hosts.into_iter().collect(),
        settle_s: target.settle_s.unwrap_or(DEFAULT_SETTLE_S),
        keep_parked_s: target.keep_parked_s.unwrap_or(DEFAULT_KEEP_PARKED_S),
    }
}

fn zone_status(census: &ZoneCensus) -> v1::ZoneSize {
    let size = census.size;
    let target = v1::RingTarget {
        per_zone: size.per_zone,
        spares: size.spares,
        remove: size.remove.iter().map(|node| node.0).collect(),
        hosts: size.hosts.iter().cloned().collect(),
        settle_s: Some(size.settle_s),
        keep_parked_s: Some(size.keep_parked_s),
    };
    v1::ZoneSize {
        region: census.zone.region.clone(),
        zone: census.zone.name.clone(),
        target: Some(target),
        machines_wanted: census.machines_wanted() as u32,
        nodes: census.node_count() as u32,
        spares: census.spare_count() as u32,
        removable: census.removable.iter().map(|node| node.0).collect(),
        has_surplus: census.has_surplus(),
    }
}
