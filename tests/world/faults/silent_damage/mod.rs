//! Damage under valid checksums: in every vnode, one replica lacks deletions and rows, or has them in another form.
//!
//! ```text
//!   probe.proven     old rows ──► full audit ──► damage ─┐
//!   probe.unproven                 old rows ──► damage ──┴─► a short night ──► lateness passes ──► two audits
//! ```
//!
//! The first of the two audits is incremental.
//!
//! The ledger would take the damage for lost writes, so it is in tables of its own, which are dropped afterwards.
//! [`Proofs`] judges what the audits claim.

mod mutations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::sleep;
use trefoil_model::{Mutation, Table, Vnode};
use trefoil_proto::v1::RepairJob;

use self::mutations::{COLUMNS, Damage, Partition, partition_key};
use super::injector::Injector;
use super::odd_replica::KEYSPACE;
use crate::cluster::{Cluster, Extent, Peers};
use crate::ledger::{SECOND_US, now_us};
use crate::proofs::Proofs;
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};
use crate::wait::{until, within};

const PROVEN: &str = "proven";
const UNPROVEN: &str = "unproven";

const PARTITIONS_PER_VNODE: usize = 2;
const LATENESS_S: u64 = 3;

/// The age of the first rows' timestamps.
const FIRST_ROWS_AGE_US: i64 = 3_600 * SECOND_US;

/// How long replicas take to report to each other, and to derive their watermarks.
const REPORTING: Duration = Duration::from_secs(4);

/// After this time a step that other faults prevent is given up.
const STEP_MAX: Duration = Duration::from_secs(30);
const NIGHT_MAX: Duration = Duration::from_secs(90);

/// From the change of the schedule to the night, in whole seconds.
const NIGHT_DELAY_S: i64 = 2;

/// One run through the steps.
struct Episode<'a> {
    injector: &'a mut Injector,
    cluster: Arc<Cluster>,
    proofs: &'a Proofs,
}

/// A table that has its first rows.
struct Filled {
    table: Table,
    keys: BTreeMap<Vnode, Vec<i64>>,
    first_us: i64,
}

/// The timestamp of a damaged write.
#[derive(Debug, Clone, Copy)]
enum Age {
    Recent,
    /// Just above that of the first rows.
    Old,
}

/// The mutations that each node gets in each vnode.
type Writes = BTreeMap<(u32, Vnode), Vec<Mutation>>;

pub async fn damage(injector: &mut Injector, proofs: &Proofs) -> Option<()> {
    let cluster = injector.cluster.clone();
    let _spare_copy = cluster.try_spare_copy().filter(|_| injector.is_cluster_restored())?;
    let generation = cluster.generation();

    let mut episode = Episode { injector, cluster: cluster.clone(), proofs };
    let run = async {
        let result = episode.run().await;
        clean_up(&cluster).await;
        result.inspect_err(|reason| trace!("fault: SilentDamage is given up: {reason}")).ok()
    };
    tokio::select! {
        biased;
        () = cluster.until_lost(generation) => Some(()),
        result = Box::pin(run) => result,
    }
}

/// Drops the tables, and resets the schedule. A restored cluster may have both.
pub async fn clean_up(cluster: &Cluster) {
    let drops = [PROVEN, UNPROVEN].map(|name| format!("DROP TABLE IF EXISTS {KEYSPACE}.{name}")).join("; ");
    for arguments in [&["repair", "schedule", "--at", "02:00", "--window", "4h"][..], &["cql", &drops]] {
        until("the silent damage is removed", async || cluster.trefoil(arguments).await.success()).await;
    }
}

impl Episode<'_> {
    async fn run(&mut self) -> Result<(), String> {
        let began = elapsed();
        let proven = self.fill(PROVEN).await?;
        self.maybe_rewrite_files(PROVEN).await;
        self.audit(&[]).await?;
        let unproven = self.fill(UNPROVEN).await?;

        let _fault = self.injector.begin(Extent::Nothing, KEYSPACE);
        let may_backdate = self.cluster.setup.swarm.is_on(Switch::AnyTimestamps);
        self.spoil(&unproven, [Age::Old; PARTITIONS_PER_VNODE]).await?;
        self.spoil(&proven, [Age::Recent, if may_backdate { Age::Old } else { Age::Recent }]).await?;

        // Replicas wait three seconds for a recent write that they lack, so the window ends during the first vnodes.
        self.pass_night().await?;
        self.outlast_lateness().await;
        if self.injector.random.random_ratio(1, 3) {
            self.pass_night().await?;
        }

        self.await_end_of_moves().await;
        let incremental = self.audit(&["--incremental"]).await;
        let full = self.audit(&[]).await;
        self.check_success(began, incremental, full);
        Ok(())
    }

    /// Creates a table, and gives all replicas the same old rows.
    async fn fill(&mut self, name: &str) -> Result<Filled, String> {
        let swarm = &self.cluster.setup.swarm;
        let options = match swarm.is_on(Switch::PurgeByDeletionTime) && self.injector.random.random() {
            true => "timestamps = 'any' AND purge_by = 'deletion_time'",
            false if swarm.is_on(Switch::AnyTimestamps) => "timestamps = 'any'",
            false => "timestamps = 'bounded'",
        };
        let schema = format!(
            "CREATE KEYSPACE IF NOT EXISTS {KEYSPACE}; \
             CREATE TABLE IF NOT EXISTS {KEYSPACE}.{name} ({COLUMNS}) WITH lateness = {LATENESS_S} AND {options}"
        );
        within(STEP_MAX, async || self.cluster.trefoil(&["cql", &schema]).await.success()).await?;

        let admin = self.cluster.admin().await;
        let table = within(STEP_MAX, async || admin.table(&format!("{KEYSPACE}.{name}")).await).await?.table.clone();
        let peers = self.peers().await?;
        let first_key = i64::from(self.injector.random.random::<u32>());
        let keys_in = |vnode| {
            let keys = (first_key..).filter(|key| peers.vnode(&partition_key(*key)) == vnode);
            (vnode, keys.take(PARTITIONS_PER_VNODE).collect())
        };
        let filled =
            Filled { table, keys: peers.vnodes().map(keys_in).collect(), first_us: now_us() - FIRST_ROWS_AGE_US };

        let mut writes = Writes::new();
        for (vnode, partition) in filled.partitions() {
            for node in peers.replicas(KEYSPACE, vnode) {
                writes.entry((node, vnode)).or_default().push(partition.first_rows());
            }
        }
        write(&peers, &filled.table, writes).await?;
        Ok(filled)
    }

    /// Writes to every partition, and damages that write on one replica. `ages` is for each vnode's partitions.
    async fn spoil(&mut self, filled: &Filled, ages: [Age; PARTITIONS_PER_VNODE]) -> Result<(), String> {
        let peers = self.peers().await?;
        let mut writes = Writes::new();
        for ((vnode, partition), age) in filled.partitions().zip(ages.into_iter().cycle()) {
            let timestamp_us = match age {
                Age::Recent => now_us(),
                Age::Old => filled.first_us + 1,
            };
            let replicas = peers.replicas(KEYSPACE, vnode);
            let odd = *replicas.choose(&mut self.injector.random).ok_or("a node lacks the keyspace")?;
            let damage = Damage::draw(&mut self.injector.random);
            trace!("fault: {} key {:#x} on node {odd}: {age:?} {damage:?}", filled.table.name, partition.key);

            for node in replicas {
                let mutation = match node == odd {
                    true => partition.damaged(damage, timestamp_us),
                    false => Some(partition.intact(damage, timestamp_us)),
                };
                writes.entry((node, vnode)).or_default().extend(mutation);
            }
        }

        self.proofs.note_damage(filled.table.id);
        write(&peers, &filled.table, writes).await
    }

    async fn peers(&self) -> Result<Peers, String> {
        within(STEP_MAX, async || Peers::connect(&self.cluster, &self.cluster.admin().await).await).await
    }

    /// Leaves a table in its memtable, flushes it, or merges all its files.
    async fn maybe_rewrite_files(&mut self, name: &str) {
        let table = format!("{KEYSPACE}.{name}");
        let commands: [&[&str]; 2] = [&["flush", &table], &["compaction", "run", &table]];
        let count_max = if self.cluster.setup.swarm.is_on(Switch::Compaction) { 2 } else { 1 };

        for arguments in &commands[..self.injector.random.random_range(0..=count_max)] {
            self.cluster.trefoil(arguments).await;
        }
    }

    /// Waits until hashes leave the deletions out. With [`Switch::Purging`], the healthy replicas may also purge them.
    async fn outlast_lateness(&mut self) {
        let settings = &self.cluster.settings;
        let mut wait = Duration::from_secs(settings.closed_behind_s + LATENESS_S) + REPORTING;
        if self.cluster.setup.swarm.is_on(Switch::Purging) && self.injector.random.random() {
            wait += Duration::from_secs(settings.purge_after_s);
        }

        sleep(wait).await;
        self.maybe_rewrite_files(PROVEN).await;
    }

    /// No claim can be checked during a move. The next one may begin at any time.
    async fn await_end_of_moves(&self) {
        let is_moving = || self.cluster.incidents.any_since(&[Switch::Moves], elapsed());
        drop(within(STEP_MAX, async || if is_moving() { Err("vnodes move") } else { Ok(()) }).await);
    }

    /// Runs the nightly jobs with a window of one second.
    async fn pass_night(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        let admin = cluster.admin().await;
        let known = within(STEP_MAX, async || admin.list_repairs().await).await?.last().map_or(0, |job| job.id);
        let is_open = |job: &RepairJob| job.scheduled && job.ended_at_us.is_none();

        let night = async {
            let due_s = (now_us() / SECOND_US + NIGHT_DELAY_S) % 86_400;
            let at = format!("{:02}:{:02}:{:02}", due_s / 3_600, due_s / 60 % 60, due_s % 60);
            let output = cluster.trefoil(&["repair", "schedule", "--at", &at, "--window", "1s"]).await;
            output.success().map_err(|output| output.to_string())?;

            within(NIGHT_MAX, async || {
                let jobs = admin.list_repairs().await.map_err(|error| error.to_string())?;
                let has_begun = jobs.iter().any(|job| job.scheduled && job.id > known);
                if has_begun && !jobs.iter().any(is_open) { Ok(()) } else { Err("the night has not ended".to_owned()) }
            })
            .await
        };
        let result = self.proofs.around(night).await;

        // A nightly job would wait for a quarter of an hour, and hold up all other jobs.
        for job in admin.list_repairs().await.unwrap_or_default() {
            if is_open(&job) {
                drop(admin.cancel_repair(job.id).await);
            } else if job.scheduled && job.id > known {
                trace!("fault: nightly job {} is {:?}, {} vnodes deferred", job.id, job.state(), job.vnodes_deferred);
            }
        }
        result
    }

    /// Succeeds if the job is proven.
    async fn audit(&self, options: &[&str]) -> Result<(), String> {
        let arguments =
            [&["repair", "start", "--wait", "--give-up-after", "30s", "--keyspace", KEYSPACE], options].concat();
        let output = self.proofs.around(self.cluster.trefoil(&arguments)).await;
        output.success().map(drop).map_err(|output| output.to_string())
    }

    /// An audit that never claims a proof breaks no promise, so an undisturbed one must heal the damage. That may be
    /// impossible once tombstones can be purged.
    fn check_success(&self, began: Duration, incremental: Result<(), String>, full: Result<(), String>) {
        let Cluster { incidents, settings, .. } = &*self.cluster;
        let since = began.saturating_sub(STEP_MAX);
        let was_disturbed = incidents.health_since(since).has_faults() || incidents.any_since(&[Switch::Moves], since);
        if was_disturbed || elapsed().as_secs() >= settings.purge_after_s {
            return;
        }

        assert_eq!(full, Ok(()), "a full audit has not healed the silent damage");
        assert_eq!(incremental, Ok(()), "an incremental audit has not healed the silent damage");
    }
}

impl Filled {
    fn partitions(&self) -> impl Iterator<Item = (Vnode, Partition<'_>)> {
        let keys = self.keys.iter().flat_map(|(vnode, keys)| keys.iter().map(|key| (*vnode, *key)));
        keys.map(|(vnode, key)| (vnode, Partition { table: &self.table, key, first_us: self.first_us }))
    }
}

async fn write(peers: &Peers, table: &Table, writes: Writes) -> Result<(), String> {
    for ((node, _), mutations) in writes {
        within(STEP_MAX, async || peers.write(node, table, &mutations).await).await?;
    }
    Ok(())
}
