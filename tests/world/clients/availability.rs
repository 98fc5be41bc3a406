//! Checks that a request fails only for a reason. A healthy coordinator with enough healthy replicas must serve it.

use std::time::Duration;

use tonic::Code;
use trefoil_proto::v1::{Consistency, SerialConsistency};

use super::call::{Call, Failure};
use crate::cluster::{Cluster, Health, Node};
use crate::excuses::Excuse;
use crate::ledger::{Effect, Ledger, Presence};
use crate::shape::Factors;
use crate::swarm::Switch;
use crate::tables::keyspace_of;
use crate::trace::{elapsed, unix_us};

/// The cluster has this long to adapt to the start or the end of a fault.
const ADAPTATION: Duration = Duration::from_secs(10);

/// A driver pauses between its attempts to connect, and between its looks at the ring.
const DRIVER_ADAPTATION: Duration = Duration::from_secs(70);

/// How long a node that was cut off takes to follow the metadata log again.
const METADATA_CATCH_UP: Duration = Duration::from_secs(20);

/// How long after its command a load can still be running on some nodes.
const LOAD_AFTERMATH: Duration = Duration::from_secs(120);

/// A request that has failed.
pub struct Failed<'a> {
    pub cluster: &'a Cluster,
    pub ledger: &'a Ledger,
    pub call: &'a Call,
    pub tables: &'a [&'a str],
    /// A time of the trace.
    pub began: Duration,
}

impl Failed<'_> {
    /// Fails the history if nothing explains the failure.
    pub fn judge(&self, failure: &Failure) {
        let Failed { cluster, call, .. } = self;
        let node = &call.route.node;
        let health = self.health(ADAPTATION);
        let is_moving = cluster.incidents.any_since(&[Switch::Moves], self.began.saturating_sub(ADAPTATION));

        let is_changing = self.had_effect(ADAPTATION, |_| true)
            || self.tables.iter().any(|table| self.ledger.exists(table) != Presence::Must);
        let may_be_loading = self.had_effect(LOAD_AFTERMATH, Effect::is_load) && {
            let since_load = self.health(LOAD_AFTERMATH);
            since_load.has_faults() || since_load.is_bucket_faulty
        };
        let may_lag = self.had_effect(self.began - known_since(cluster, node).min(self.began), |_| true);
        let is_driver_behind = failure.is_from_driver && {
            let since = self.began.saturating_sub(DRIVER_ADAPTATION);
            self.health(DRIVER_ADAPTATION).has_faults() || cluster.incidents.any_since(&[Switch::Moves], since)
        };

        let is_excused = match failure.code {
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted => {
                Excuse::apply_first(&[
                    (Excuse::Coordinator, health.is_faulty(node) || node.is_gone() || self.may_await_a_peer(&health)),
                    (Excuse::NoQuorum, !self.has_replicas(&health)),
                    (Excuse::Detection, health.has_worsened),
                    (Excuse::TableChanging, is_changing),
                    (Excuse::Driver, is_driver_behind),
                    (Excuse::StaleSchema, may_lag),
                    (Excuse::UnfinishedLoad, may_be_loading),
                    (Excuse::Contention, call.route.serial.is_some() && (health.is_slow || is_moving)),
                ])
            }
            Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => Excuse::apply_first(&[
                (Excuse::TableChanging, is_changing),
                (Excuse::StaleSchema, may_lag),
                (Excuse::UnfinishedLoad, may_be_loading),
                (Excuse::LateWrite, !call.is_read() && call.has_own_timestamp() && health.has_faults()),
            ]),
            // A new cluster gets its roles from the restore.
            Code::Unauthenticated | Code::PermissionDenied => {
                Excuse::apply_first(&[(Excuse::TableChanging, is_changing && cluster.generation() > 1)])
            }
            _ => false,
        };
        assert!(is_excused, "broken promise `available`: {failure}\n{call}\nsince {:?}: {health:?}", self.began);
    }

    /// From this long before the request until now.
    fn health(&self, before: Duration) -> Health {
        self.cluster.incidents.health_since(self.began.saturating_sub(before))
    }

    fn had_effect(&self, before: Duration, matches: fn(&Effect) -> bool) -> bool {
        let since_us = unix_us(self.began.saturating_sub(before));
        self.tables.iter().any(|table| self.ledger.had_effect(table, since_us, matches))
    }

    /// A node that has been restarted serves nothing until another node with data has answered.
    fn may_await_a_peer(&self, health: &Health) -> bool {
        let node = &self.call.route.node;
        let mut others = self.cluster.nodes().into_iter().filter(|other| other.id != node.id && other.is_member());
        self.cluster.incidents.health_since(self.cluster.founded()).is_faulty(node)
            && others.all(|other| health.is_faulty(&other))
    }

    fn has_replicas(&self, health: &Health) -> bool {
        let route = &self.call.route;
        let quorum = match route.serial {
            Some(SerialConsistency::LocalSerial) => Some(Consistency::LocalQuorum),
            Some(_) => Some(Consistency::Quorum),
            None => self.call.is_logged_batch().then_some(Consistency::LocalQuorum),
        };

        let mut possible = self.tables.iter().flat_map(|table| self.cluster.replication.possible(keyspace_of(table)));
        possible.all(|factors| {
            quorum
                .into_iter()
                .chain([route.level])
                .all(|level| can_meet(level, &factors, &route.node.place.region, health))
        })
    }
}

fn can_meet(level: Consistency, factors: &Factors, own_region: &str, health: &Health) -> bool {
    let factor = |region: &str| factors.get(region).copied().unwrap_or(0);
    let healthy = |region: &str| match health.is_wan_cut && region != own_region {
        true => 0,
        false => health.replicas(region, factor(region)),
    };
    let has_quorum = |region: &str| 2 * healthy(region) > factor(region);
    let all: usize = factors.values().sum();
    let all_healthy: usize = factors.keys().map(|region| healthy(region)).sum();

    match level {
        Consistency::One => all_healthy >= 1,
        Consistency::Two => all_healthy >= 2,
        Consistency::Three => all_healthy >= 3,
        Consistency::Quorum => 2 * all_healthy > all,
        Consistency::All => all_healthy == all,
        Consistency::EachQuorum => factors.keys().all(|region| has_quorum(region)),
        Consistency::LocalOne => healthy(own_region) >= 1,
        Consistency::LocalQuorum | Consistency::Unspecified => has_quorum(own_region),
    }
}

/// The time of the trace up to which a node must know all changes of the metadata.
pub fn known_since(cluster: &Cluster, node: &Node) -> Duration {
    let before = |time: Duration| cluster.incidents.health(time.saturating_sub(METADATA_CATCH_UP), time);

    // A new fault of another node may have removed the leader.
    let mut time = elapsed();
    if before(time).has_worsened {
        time = time.saturating_sub(METADATA_CATCH_UP);
    }
    while !time.is_zero() && before(time).may_lag(node) {
        time = time.saturating_sub(METADATA_CATCH_UP / 2);
    }
    time
}
