//! The operator, who runs the command line as the manual says, and tells the ledger what each command promises.
//!
//! This is one half of the oracle. A command succeeds, or fails for a [reason](refusals) that the history explains.
//! If that reason can pass, the command is repeated, and must succeed once the faults have ended.

mod backups;
mod buckets;
mod catalog;
mod change;
mod clones;
mod deaths;
mod disaster;
mod ending;
mod inquiry;
mod last_copy;
mod maintenance;
mod month;
mod omissions;
mod outage;
mod patience;
mod platform;
mod refusals;
mod replication;
mod restore;
mod retention;
mod revert;
mod rewind;
mod ring;
mod rollback;
mod schema;
mod shift;
mod site_loss;
mod standstill;
mod streams;
mod target;
mod terminal;
mod undo;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::RwLock;
use trefoil_meta::metadata::Level;

pub use self::buckets::outlast_absence;
use self::catalog::Catalog;
pub use self::disaster::work_until_disaster;
pub use self::ending::{prove_health, restore_last_backup, settle};
pub use self::month::work_unattended;
use self::platform::Platform;
pub use self::retention::pass_days;
pub use self::schema::create_tables;
pub use self::shift::Shift;
pub use self::site_loss::work_until_site_loss;
use crate::clients::Clients;
use crate::cluster::{Cluster, Setup};
use crate::consumers::Consumers;
use crate::faults::Faults;
use crate::ledger::Ledger;
use crate::proofs::Proofs;
use crate::reach::During;
use crate::swarm::{Random, Switch};
use crate::{simulator, tables};

/// What the strands of a [`Shift`] share. They all run in one task.
pub struct Operator<'a> {
    cluster: &'a Arc<Cluster>,
    ledger: &'a Ledger,
    clients: &'a Clients,
    consumers: &'a Consumers,
    faults: &'a Faults,
    proofs: &'a Proofs,
    catalog: Catalog,
    level: Cell<Level>,
    platform: Platform,
    /// The region whose size is declared.
    target_region: Cell<Option<&'static str>>,
    /// Shared by the commands that lock no table. Take it before any table.
    maintenance: RwLock<()>,
    /// Whether all nodes will be lost. The next cluster needs all regions of this one.
    is_doomed: Cell<bool>,
    /// See [`terminal::Reply::failing_since`].
    failing_since: RefCell<BTreeMap<String, Duration>>,
    /// The damaged objects whose loss a command has accepted.
    skipped: RefCell<BTreeSet<String>>,
    /// The commands that have accepted such a loss, but have not listed its objects.
    unlisted_skips: Cell<u32>,
    random: RefCell<Random>,
    stream_random: RefCell<Random>,
}

impl<'a> Operator<'a> {
    pub fn new(
        cluster: &'a Arc<Cluster>,
        ledger: &'a Ledger,
        clients: &'a Clients,
        consumers: &'a Consumers,
        faults: &'a Faults,
        proofs: &'a Proofs,
    ) -> Operator<'a> {
        let swarm = &cluster.setup.swarm;
        Operator {
            cluster,
            ledger,
            clients,
            consumers,
            faults,
            proofs,
            catalog: Catalog::new(tables::draw(swarm)),
            level: Cell::new(cluster.settings.founding_level),
            platform: Platform::default(),
            target_region: Cell::new(None),
            maintenance: RwLock::default(),
            is_doomed: Cell::new(false),
            failing_since: RefCell::default(),
            skipped: RefCell::default(),
            unlisted_skips: Cell::new(0),
            random: RefCell::new(swarm.random("operator")),
            stream_random: RefCell::new(swarm.random("streams")),
        }
    }

    /// Whether an operation is switched on, and the cluster has what it needs.
    pub fn may(&self, operation: Switch) -> bool {
        let Cluster { setup: Setup { swarm, .. }, shape, .. } = &**self.cluster;
        let is_possible = match operation {
            Switch::Interruptions => true,
            Switch::Replacement => shape.has_spare_copy,
            Switch::HiddenRollback => shape.has_spare_copy && swarm.can_use(operation),
            Switch::LastCopy => *shape.factors.start() == 1 && swarm.can_use(operation),
            Switch::Replication | Switch::RegionLoss | Switch::BucketChange => swarm.can_use(operation),
            Switch::BucketAbsence | Switch::SiteLoss => swarm.can_use(operation) && simulator::is_active(),
            _ => swarm.is_on(Switch::Backups) || !operation.prerequisites().contains(&Switch::Backups),
        };
        swarm.is_on(operation) && is_possible
    }

    /// Whether a command gets this variant: once in so many `times`, or more often if a wanted pair has it.
    fn picks(&self, variant: Switch, times: u32) -> bool {
        self.may(variant) && (self.one_in(times) || self.wants(variant) && !self.one_in(4))
    }

    fn wants(&self, operation: Switch) -> bool {
        self.cluster.setup.reach.wants(operation)
    }

    /// One of `operations` that is switched on, and usually one that is wanted.
    fn choose_operation(&self, operations: impl Iterator<Item = Switch> + Clone) -> Option<Switch> {
        let allowed = operations.filter(|operation| self.may(*operation));
        let wanted = self.choose(allowed.clone().filter(|operation| self.wants(*operation)));
        wanted.filter(|_| !self.one_in(8)).or_else(|| self.choose(allowed))
    }

    fn during(&self, operation: Switch) -> During {
        self.cluster.setup.reach.during(operation)
    }

    /// Whether any fault was in effect, or a node dead, at that time of the trace or later.
    fn had_faults_since(&self, since: Duration) -> bool {
        let health = self.cluster.incidents.health_since(since);
        health.has_faults() || health.is_bucket_faulty
    }

    fn ever_had(&self, incidents: &[Switch]) -> bool {
        self.cluster.incidents.any_since(incidents, Duration::ZERO)
    }

    fn one_in(&self, times: u32) -> bool {
        self.random.borrow_mut().random_ratio(1, times)
    }

    fn draw(&self, range: Range<i64>) -> i64 {
        self.random.borrow_mut().random_range(range)
    }

    fn choose<T: Clone>(&self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        Vec::from_iter(choices).choose(&mut self.random.borrow_mut()).cloned()
    }

    async fn pause_ms(&self, range: Range<i64>) {
        tokio::time::sleep(Duration::from_millis(self.draw(range) as u64)).await;
    }
}
