//! Injects the faults that are switched on. Each has a task and random numbers of its own, so they overlap freely.
//!
//! Faults may make the cluster unavailable, but they stay within what `docs/guarantees.md` promises to survive. Each one
//! is recorded in [`Cluster::incidents`].

mod bucket;
mod injector;
mod links;
mod lost_copy;
mod machine;
mod odd_replica;
mod process;
mod silent_damage;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

pub use self::injector::Calm;
use self::injector::{Activity, Injector};
pub use self::odd_replica::KEYSPACE as ODD_REPLICA_KEYSPACE;
use crate::cluster::{BucketFault, Cluster};
use crate::proofs::Proofs;
use crate::swarm::{Kind, Switch};

/// For a fault that finds no occasion.
const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(5);

pub struct Faults(watch::Sender<Activity>);

impl Faults {
    pub fn start(cluster: &Arc<Cluster>, proofs: &Proofs) -> Faults {
        let activity = watch::Sender::default();
        let swarm = &cluster.setup.swarm;

        for &switch in swarm.on.0.iter().filter(|switch| switch.kind() == Kind::Fault && swarm.can_use(**switch)) {
            tokio::task::spawn_local(repeat(Injector::new(cluster.clone(), switch, activity.clone()), proofs.clone()));
        }
        Faults(activity)
    }

    /// Ends all faults. Returns when their nodes are started and lost copies are rebuilt. Damaged objects stay damaged.
    pub async fn calm(&self) -> Calm {
        Calm::begin(&self.0, 0).await
    }

    /// Like [`Faults::calm`], but does not wait for the faults to end.
    pub fn begin_calm(&self) -> Calm {
        Calm::new(&self.0)
    }

    /// Call it once a lost cluster is restored. Removes the silent damage that the restore has brought back.
    pub async fn after_restore(&self, cluster: &Cluster) {
        if cluster.setup.swarm.is_on(Switch::SilentDamage) {
            silent_damage::clean_up(cluster).await;
        }
        self.0.send_modify(|activity| activity.restored_generation = Some(cluster.generation()));
    }
}

async fn repeat(mut injector: Injector, proofs: Proofs) {
    if injector.switch == Switch::OddReplica {
        let _turn = injector.turn().await;
        odd_replica::create_table(&injector.cluster).await;
    }

    loop {
        injector.rest().await;
        for _ in 0..ATTEMPTS_MAX {
            let turn = injector.turn().await;
            if inject(&mut injector, &proofs).await.is_some() {
                break;
            }

            drop(turn);
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
    }
}

/// Causes one fault and ends it. Returns `None` if there was no occasion, such as no free node.
async fn inject(injector: &mut Injector, proofs: &Proofs) -> Option<()> {
    match injector.switch {
        Switch::Kill | Switch::PowerLoss => process::crash(injector).await,
        Switch::Blackout => process::black_out(injector).await,
        Switch::Restart => process::restart(injector).await,
        Switch::Pause => process::pause(injector).await,

        Switch::CutNode => links::cut(injector, links::Scope::Node).await,
        Switch::CutPair => links::cut(injector, links::Scope::Pair).await,
        Switch::CutOneWay => links::cut(injector, links::Scope::OneWay).await,
        Switch::CutRegion => links::cut(injector, links::Scope::Region).await,
        Switch::BrokenConnections => links::break_connections(injector).await,
        Switch::FlappingLinks => links::flap(injector).await,
        Switch::SlowLinks => links::slow(injector).await,

        Switch::SlowDisk => machine::slow_disk(injector).await,
        Switch::HungDisk => machine::hang_disk(injector).await,
        Switch::FullDisk => machine::fill_disk(injector).await,
        Switch::ClockSkew => machine::skew_clocks(injector).await,
        Switch::ClockStep => machine::step_clock(injector).await,

        Switch::DamagedFile => lost_copy::damage_file(injector).await,
        Switch::RevertedDisk => lost_copy::revert_disk(injector).await,
        Switch::OddReplica => odd_replica::corrupt(injector, proofs).await,
        Switch::SilentDamage => silent_damage::damage(injector, proofs).await,

        Switch::BucketOutage => bucket::outage(injector).await,
        Switch::BucketSlowDown => bucket::refuse(injector, BucketFault::AnswersSlowDown).await,
        Switch::SlowBucket => bucket::slow(injector).await,
        Switch::DamagedObject => bucket::damage_object(injector).await,

        other => unreachable!("{other} is not a fault"),
    }
}
