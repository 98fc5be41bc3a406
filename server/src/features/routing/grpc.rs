//! The gRPC service `Routing`: the topology, reduced to what a client in one region needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::routing_server::Routing;

use crate::admin::{TopologyAdmin, access};
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::clock;

type Updates = BoxStream<'static, Result<v1::Routes, Status>>;

pub(crate) struct RoutingService(pub(crate) Arc<TopologyAdmin>);

#[apply(service!)]
impl Routing for RoutingService {
    type WatchRoutesStream = Updates;

    async fn watch_routes(&self, request: Request<v1::RoutesRequest>) -> Result<Response<Updates>, Status> {
        let (call, v1::RoutesRequest { region }) = guard::open(request)?;
        let catch_up_end_us = clock::catch_up().end_us;

        let reduce = move |topology| {
            routes(access::hide_keyspaces(&call, topology), &region).map(|it| v1::Routes { catch_up_end_us, ..it })
        };
        Ok(Response::new(self.0.watch_topology(catch_up_end_us).map(reduce).boxed()))
    }
}

fn routes(topology: v1::Topology, wanted_region: &str) -> Result<v1::Routes, Status> {
    let region = choose_region(&topology, wanted_region)?.to_owned();
    let layouts = layouts(&topology, &region);

    let nodes = topology.nodes;
    let is_on_probation = nodes.iter().any(|node| node.id == topology.answered_by && node.on_probation);
    let is_in_minority = 2 * nodes.iter().filter(|node| node.alive).count() < nodes.len();
    let misses_region = !nodes.iter().any(|node| node.region == region && node.alive);

    let nodes = nodes.into_iter().map(|v1::Node { id, region, zone, client_address, alive, .. }| v1::RouteNode {
        id,
        region,
        zone,
        address: client_address,
        avoid: !alive,
    });
    Ok(v1::Routes {
        cluster_id: topology.cluster_id,
        epoch: topology.epoch,
        region,
        nodes: nodes.collect(),
        vnode_bits: topology.vnode_bits,
        layouts,
        doubtful: is_on_probation || is_in_minority || misses_region,
        catch_up_end_us: 0,
    })
}

/// The region that the client names, or else that of this node. A witness or a spare may be in a region without data.
fn choose_region<'a>(topology: &'a v1::Topology, wanted: &str) -> Result<&'a str, Status> {
    let mut regions = BTreeSet::new();
    regions.extend(topology.zones.iter().map(|zone| zone.region.as_str()));

    let own = topology.nodes.iter().find(|node| node.id == topology.answered_by).map_or("", |node| &node.region);
    let (found, problem) = match wanted {
        "" if regions.len() == 1 => (regions.first(), String::new()),
        "" => (regions.get(own), "this node's region holds no data".to_owned()),
        wanted => (regions.get(wanted), format!("the cluster has no region named '{wanted:.64}'")),
    };
    found.copied().ok_or_else(|| {
        let names = Vec::from_iter(regions.iter().copied()).join(", ");
        let reason = format!("{problem}; set the client's region to one of: {names}");
        v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status()
    })
}

/// Applies the rule that [`v1::KeyspaceReplication`] documents.
fn layouts(topology: &v1::Topology, region: &str) -> Vec<v1::RouteLayout> {
    let zones: Vec<_> = topology.zones.iter().filter(|zone| zone.region == region).collect();

    let mut by_factor: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for v1::KeyspaceReplication { name, replication } in &topology.keyspaces {
        let default = if replication.is_empty() { zones.len() } else { 0 };
        let factor = replication.get(region).map_or(default, |factor| zones.len().min(*factor as usize));
        by_factor.entry(factor).or_default().push(name.clone());
    }
    by_factor.remove(&0);

    let layout = |(factor, keyspaces): (usize, Vec<String>)| {
        let zones = &zones;
        let replicas_of = |vnode: usize| (0..factor).map(move |turn| zones[(vnode + turn) % zones.len()].owners[vnode]);
        let replicas = (0..1_usize << topology.vnode_bits).flat_map(replicas_of).collect();
        v1::RouteLayout { keyspaces, replication_factor: factor as u32, replicas }
    };
    by_factor.into_iter().map(layout).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Nodes 1 to 4 in three zones of `eu`, and node 5 in `us`.
    fn topology(answered_by: u32, dead: &[u32]) -> v1::Topology {
        let region = |id: u32| if id == 5 { "us" } else { "eu" }.to_owned();
        let node = |id| v1::Node { id, region: region(id), alive: !dead.contains(&id), ..Default::default() };
        let zone =
            |owners: [u32; 4]| v1::ZoneOwners { region: region(owners[0]), zone: String::new(), owners: owners.into() };
        let keyspace = |name: &str, factors: &[(&str, u32)]| v1::KeyspaceReplication {
            name: name.to_owned(),
            replication: factors.iter().map(|(region, factor)| ((*region).to_owned(), *factor)).collect(),
        };
        v1::Topology {
            vnode_bits: 2,
            nodes: (1..=5).map(node).collect(),
            zones: [[1, 1, 4, 4], [2; 4], [3; 4], [5; 4]].map(zone).into(),
            keyspaces: vec![keyspace("all", &[]), keyspace("two", &[("eu", 2)]), keyspace("far", &[("us", 3)])],
            answered_by,
            ..Default::default()
        }
    }

    #[test]
    fn the_replicas_are_those_of_one_region() {
        let listed = |region| {
            let layouts = routes(topology(1, &[]), region).unwrap().layouts.into_iter();
            layouts.map(|layout| format!("{} {:?}", layout.keyspaces.join("+"), layout.replicas)).collect::<Vec<_>>()
        };
        assert_eq!(listed(""), ["two [1, 2, 2, 3, 3, 4, 4, 2]", "all [1, 2, 3, 2, 3, 1, 3, 4, 2, 4, 2, 3]"]);
        assert_eq!(listed("us"), ["all+far [5, 5, 5, 5]"]);

        for (node, region) in [(1, "asia"), (9, "")] {
            assert!(routes(topology(node, &[]), region).unwrap_err().message().ends_with("one of: eu, us"));
        }
    }

    #[test]
    fn a_node_that_is_cut_off_doubts_its_routes() {
        let is_doubtful = |dead: &[u32], region| routes(topology(1, dead), region).unwrap().doubtful;
        assert!(is_doubtful(&[2, 3, 4], "eu") && is_doubtful(&[5], "us") && !is_doubtful(&[2, 5], "eu"));
    }
}
