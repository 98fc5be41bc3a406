//! How a request travels: its coordinator, its protocol and its consistency level.

use std::fmt;
use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;
use trefoil_proto::v1::{Consistency, SerialConsistency};

use crate::cluster::{Cluster, Node};
use crate::ledger::Replicas;
use crate::swarm::{Random, Switch};

const QUORUM_LEVELS: [(Consistency, u32); 4] =
    [(Consistency::LocalQuorum, 6), (Consistency::Quorum, 3), (Consistency::EachQuorum, 1), (Consistency::All, 1)];
const COUNTED_LEVELS: [Consistency; 4] =
    [Consistency::One, Consistency::LocalOne, Consistency::Two, Consistency::Three];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Cql,
}

#[derive(Clone)]
pub struct Route {
    pub node: Arc<Node>,
    pub protocol: Protocol,
    pub level: Consistency,
    /// For a conditional write or a serial read.
    pub serial: Option<SerialConsistency>,
}

impl Route {
    pub fn over_grpc(node: Arc<Node>, level: Consistency) -> Route {
        Route { node, protocol: Protocol::Grpc, level, serial: None }
    }

    /// A random route, with the serial level of `serial_partition` if there is one. `None` if no suitable node runs.
    pub fn draw(cluster: &Cluster, random: &mut Random, serial_partition: Option<i64>) -> Option<Route> {
        let swarm = &cluster.setup.swarm;
        let home = serial_partition.and_then(|partition| home_region(cluster, partition));
        let serial = if home.is_some() { SerialConsistency::LocalSerial } else { SerialConsistency::Serial };

        let mut nodes = cluster.nodes();
        nodes.retain(|node| node.is_member() && node.is_running() && home.is_none_or(|home| node.place.region == home));

        let level = if swarm.is_on(Switch::WeakLevels) && random.random_ratio(1, 4) {
            *COUNTED_LEVELS.choose(random).unwrap()
        } else {
            QUORUM_LEVELS.choose_weighted(random, |(_, weight)| *weight).unwrap().0
        };
        let protocol = if swarm.is_on(Switch::CqlDriver) && random.random() { Protocol::Cql } else { Protocol::Grpc };
        Some(Route { node: nodes.choose(random)?.clone(), protocol, level, serial: serial_partition.map(|_| serial) })
    }

    /// Each region has at most three replicas.
    pub fn replicas(&self, cluster: &Cluster) -> Replicas {
        let regions = cluster.regions();
        let local = Replicas::LocalQuorum(regions.iter().position(|it| *it == self.node.place.region).unwrap());

        match (self.serial, self.level) {
            (None, Consistency::One | Consistency::LocalOne) => Replicas::Few,
            (None, Consistency::All) => Replicas::All,
            _ if regions.len() == 1 => Replicas::Quorum,
            (Some(SerialConsistency::LocalSerial), _) | (None, Consistency::LocalQuorum) => local,
            (Some(_), _) | (None, Consistency::Quorum) => Replicas::Quorum,
            (None, Consistency::EachQuorum) => Replicas::EachQuorum,
            (None, _) => Replicas::Few,
        }
    }

    pub fn switches(&self) -> impl Iterator<Item = Switch> + use<> {
        let driver = (self.protocol == Protocol::Cql).then_some(Switch::CqlDriver);
        driver.into_iter().chain(COUNTED_LEVELS.contains(&self.level).then_some(Switch::WeakLevels))
    }
}

/// The only region that uses a partition, at LOCAL_SERIAL; `None` if all use it, at SERIAL.
fn home_region(cluster: &Cluster, partition: i64) -> Option<&'static str> {
    cluster.regions().get(partition as usize % 3).copied()
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {:?}", self.node, self.protocol, self.level)?;
        self.serial.map_or(Ok(()), |serial| write!(f, " {serial:?}"))
    }
}
