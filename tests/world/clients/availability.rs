//! Checks that a request fails only for a reason. A healthy coordinator with enough healthy replicas must serve it.

use std::time::Duration;

use tonic::Code;
use trefoil_meta::metadata::Level;
use trefoil_proto::v1::{Consistency, SerialConsistency};

use super::call::{Call, Failure};
use crate::cluster::{Cluster, Health, Node};
use crate::excuses::{Excuse, Fit};
use crate::ledger::{Effect, Ledger, Presence, WriteId};
use crate::shape::Factors;
use crate::swarm::Switch;
use crate::tables::{Table, keyspace_of};
use crate::trace::{elapsed, unix_us};

/// The cluster has this long to adapt to the start or the end of a fault.
const ADAPTATION: Duration = Duration::from_secs(10);

/// A failure up to this long after its cause has narrowly missed an excuse.
const NEARLY_ADAPTED: Duration = Duration::from_secs(20);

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
    /// The entry of a write, or of its first part.
    pub write: Option<WriteId>,
    /// A time of the trace.
    pub began: Duration,
}

impl Failed<'_> {
    /// Fails the history if nothing explains the failure.
    pub fn judge(&self, failure: &Failure) {
        let is_excused = match failure.code {
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted => {
                Excuse::apply_first(&[
                    self.faulty_coordinator(),
                    self.no_quorum(),
                    self.undetected_fault(),
                    self.changing_table(),
                    self.lagging_driver(failure),
                    self.stale_schema(),
                    self.unfinished_load(),
                    self.contention(),
                    self.overtaken(failure),
                ])
            }
            Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => Excuse::apply_first(&[
                self.changing_table(),
                self.stale_schema(),
                self.unfinished_load(),
                self.late_write(),
                self.overtaken(failure),
                self.old_level(),
            ]),
            // A new cluster gets its roles from the restore.
            Code::Unauthenticated | Code::PermissionDenied if self.cluster.generation() > 1 => {
                Excuse::apply_first(&[self.changing_table()])
            }
            _ => false,
        };

        let Failed { call, began, .. } = self;
        let health = self.health(ADAPTATION);
        assert!(is_excused, "broken promise `available`: {failure}\n{call}\nsince {began:?}: {health:?}");
    }

    fn faulty_coordinator(&self) -> Fit {
        let node = &self.call.route.node;
        let health = self.health(ADAPTATION);
        Excuse::Coordinator
            .holds_if(health.is_faulty(node) || node.is_gone() || self.may_await_a_peer(&health))
            .near_if(self.health(NEARLY_ADAPTED).is_faulty(node))
    }

    fn no_quorum(&self) -> Fit {
        let health = self.health(ADAPTATION);
        let lacks_voters = self.is_backdated() && self.health(METADATA_CATCH_UP).may_lack_voters();
        Excuse::NoQuorum.holds_if(!self.has_replicas(&health) || lacks_voters).near_if(health.has_faults())
    }

    fn undetected_fault(&self) -> Fit {
        Excuse::Detection
            .holds_if(self.health(ADAPTATION).has_worsened)
            .near_if(self.health(NEARLY_ADAPTED).has_worsened)
    }

    fn changing_table(&self) -> Fit {
        let may_be_missing = self.tables.iter().any(|table| self.ledger.exists(table) != Presence::Must);
        Excuse::TableChanging
            .holds_if(may_be_missing || self.had_effect(ADAPTATION, |_| true))
            .near_if(self.had_effect(NEARLY_ADAPTED, |_| true))
    }

    fn lagging_driver(&self, failure: &Failure) -> Fit {
        let has_cause = self.health(DRIVER_ADAPTATION).has_faults() || self.had_moves(DRIVER_ADAPTATION);
        Excuse::Driver.holds_if(failure.is_from_driver && has_cause).near_if(failure.is_from_driver)
    }

    fn stale_schema(&self) -> Fit {
        let lag = self.began.saturating_sub(known_since(self.cluster, &self.call.route.node));
        Excuse::StaleSchema.holds_if(self.had_effect(lag, |_| true)).near_if(!lag.is_zero())
    }

    fn unfinished_load(&self) -> Fit {
        let had_load = self.had_effect(LOAD_AFTERMATH, Effect::is_load);
        let health = self.health(LOAD_AFTERMATH);
        Excuse::UnfinishedLoad.holds_if(had_load && (health.has_faults() || health.is_bucket_faulty)).near_if(had_load)
    }

    fn contention(&self) -> Fit {
        let is_delayed = self.health(ADAPTATION).is_slow || self.had_moves(ADAPTATION);
        Excuse::Contention.holds_if(self.call.route.serial.is_some() && is_delayed).near_if(is_delayed)
    }

    /// Only a plain write to a lock can be under a conditional one.
    fn overtaken(&self, failure: &Failure) -> Fit {
        let Some(write) = self.write.filter(|write| self.ledger.is_plain_on_lock(*write)) else {
            return Excuse::Overtaken.holds_if(false);
        };
        let is_delayed = self.health(ADAPTATION).has_faults() || self.had_moves(ADAPTATION);
        let has_cause = is_delayed || self.ledger.is_retry_or_overlapped(write);
        Excuse::Overtaken.holds_if(failure.may_be_applied && has_cause).near_if(true)
    }

    fn late_write(&self) -> Fit {
        let can_be_late = !self.call.is_read() && self.call.has_own_timestamp();
        Excuse::LateWrite.holds_if(can_be_late && self.health(ADAPTATION).has_faults()).near_if(can_be_late)
    }

    /// Below level 7, a deleted counter refuses increments.
    fn old_level(&self) -> Fit {
        let Failed { cluster, call, .. } = self;
        let has_risen = |since| cluster.incidents.any_since(&[Switch::LevelRise], since);
        let is_finished =
            has_risen(Duration::ZERO) && !has_risen(self.began.min(known_since(cluster, &call.route.node)));
        let is_old = cluster.settings.founding_level < Level::SEVEN && cluster.generation() == 1 && !is_finished;
        Excuse::OldLevel.holds_if(is_old && call.is_increment() && cluster.setup.swarm.is_on(Switch::Deletes))
    }

    /// Such a write needs the metadata log, to begin or extend the suspension of purging.
    fn is_backdated(&self) -> bool {
        let is_written = |table: &Table| self.tables.contains(&table.name.as_str());
        self.call.has_own_timestamp()
            && !self.call.is_read()
            && self.ledger.tables().iter().any(|table| is_written(table) && table.timestamps.are_old())
    }

    fn had_moves(&self, before: Duration) -> bool {
        self.cluster.incidents.any_since(&[Switch::Moves], self.began.saturating_sub(before))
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
