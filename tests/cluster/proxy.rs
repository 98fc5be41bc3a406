//! Links that can be cut between any two nodes of one region: the WAN of `trefoild dev`, without delay.

use std::time::Duration;

use trefoil_server::dev::Wan;

use crate::process::Place;

/// Proxies between all nodes, which are numbered from 1. To the [`Wan`], each node is a region named by its number.
pub struct Proxies(Wan);

impl Proxies {
    /// Proxies between nodes at these places.
    pub async fn between(places: &[Place]) -> Proxies {
        let nodes: Vec<_> = (1_u32..).zip(places).map(|(id, place)| (id.to_string(), place.peer)).collect();
        Proxies(Wan::start(&nodes, Duration::ZERO, false).unwrap())
    }

    /// The variable by which a node finds its proxies.
    pub fn routes(&self, from: u32) -> (String, String) {
        self.0.routes(from)
    }

    /// Holds back the traffic from one node to another.
    pub fn cut(&self, from: u32, to: u32) {
        self.0.cut_one_way(from, to);
    }

    /// Holds back all traffic from and to each of these nodes.
    pub fn cut_off(&self, nodes: &[u32]) {
        nodes.iter().for_each(|node| self.0.cut(&node.to_string()));
    }

    /// Ends all cuts.
    pub fn mend(&self) {
        self.0.mend();
    }
}
