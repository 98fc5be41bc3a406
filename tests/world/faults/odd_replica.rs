//! A memory fault: one replica has another value than the others, under the same timestamp.
//!
//! Weak reads and restores may return that value, which the ledger would take for one that nobody wrote. So the cell is
//! in a keyspace of its own, and this module checks the promise `contained`.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rand::RngExt;
use rand::seq::SliceRandom;
use trefoil_model::{Cell, CellKind, ClusteringKey, Mutation, PartitionKey, Row, Table, Timestamp};

use super::injector::Injector;
use crate::cluster::{Cluster, Extent, Node, Peers};
use crate::proofs::Proofs;
use crate::trace::trace;
use crate::wait::until;

pub const KEYSPACE: &str = "probe";
const TABLE: &str = "probe.cells";

const RIGHT_VALUE: i64 = 100;
/// It is the greater, so it would win a real tie.
const ODD_VALUE: i64 = 900;

/// A read that meets the conflict waits until its deadline.
const READ_WAIT_MAX: Duration = Duration::from_secs(3);

/// The cell that is corrupted.
struct Target {
    cluster: Arc<Cluster>,
    generation: u32,
    peers: Peers,
    table: Table,
    key: i64,
}

/// Gives up if the cluster is lost, since the next one starts only when all faults have ended.
pub async fn create_table(cluster: &Cluster) {
    let generation = cluster.generation();
    let schema = format!(
        "CREATE KEYSPACE IF NOT EXISTS {KEYSPACE}; CREATE TABLE IF NOT EXISTS {TABLE} (k bigint PRIMARY KEY, v bigint)"
    );

    let create = async || match cluster.is_lost(generation) {
        true => Ok(()),
        false => cluster.trefoil(&["cql", &schema]).await.success().map(drop),
    };
    until(&format!("{TABLE} exists"), create).await;
}

pub async fn corrupt(injector: &mut Injector, proofs: &Proofs) -> Option<()> {
    let cluster = injector.cluster.clone();
    let _spare_copy = cluster.try_spare_copy()?;
    let target = Target::find(&cluster, injector.random.random::<u32>().into()).await?;
    let mut replicas = target.replicas();
    replicas.shuffle(&mut injector.random);
    let (odd, others) = replicas.split_first()?;

    let timestamp = now_us();
    target.write_right_value(timestamp).await.ok()?;
    let _fault = injector.begin(Extent::Nothing, format!("key {} on {odd}", target.key));
    target.plant(odd, timestamp).await;

    injector.hold_ms(&[0..2_000, 2_000..20_000]).await;
    if injector.random.random() {
        target.has_odd_value(odd, "ALL").await;
    }
    // Whether it can finish depends on the other faults. It must not spread the value in any case.
    drop(proofs.around(target.audit()).await);
    target.check_contained(others).await;

    until("writing the cell again ends its conflict", async || {
        if cluster.is_lost(target.generation) {
            return Ok(());
        }
        target.write_right_value(now_us()).await?;
        target.audit().await
    })
    .await;
    Some(())
}

impl Target {
    async fn find(cluster: &Arc<Cluster>, key: i64) -> Option<Target> {
        let generation = cluster.generation();
        let admin = cluster.admin_builder().connect().await.ok()?;
        let table = Table::clone(&admin.table(TABLE).await.ok()?.table);
        let peers = Peers::connect(cluster, &admin).await.ok()?;
        let target = Target { cluster: cluster.clone(), generation, peers, table, key };
        (!cluster.is_lost(generation)).then_some(target)
    }

    fn partition(&self) -> PartitionKey {
        PartitionKey::from_bytes(bigint(self.key))
    }

    fn replicas(&self) -> Vec<Arc<Node>> {
        let ids = self.peers.replicas(KEYSPACE, self.peers.vnode(&self.partition()));
        ids.into_iter().map(|id| self.cluster.node(id)).collect()
    }

    /// Returns the standard output. A command must not reach the next generation, nor wait for this one once it is lost.
    async fn trefoil(&self, arguments: &[&str]) -> Result<String, String> {
        tokio::select! {
            biased;
            () = self.cluster.until_lost(self.generation) => Err("the cluster is lost".to_owned()),
            output = self.cluster.trefoil(arguments) => output.success().map(|it| it.stdout).map_err(|it| it.to_string()),
        }
    }

    async fn write_right_value(&self, timestamp: i64) -> Result<(), String> {
        let insert =
            format!("INSERT INTO {TABLE} (k, v) VALUES ({}, {RIGHT_VALUE}) USING TIMESTAMP {timestamp}", self.key);
        self.trefoil(&["cql", "--consistency", "ALL", &insert]).await.map(drop)
    }

    async fn audit(&self) -> Result<(), String> {
        self.trefoil(&["repair", "start", "--table", TABLE, "--wait"]).await.map(drop)
    }

    async fn has_odd_value(&self, coordinator: &Node, level: &str) -> bool {
        let select = format!("SELECT v FROM {TABLE} WHERE k = {}", self.key);
        let arguments =
            ["cql", "--json", "--consistency", level, "--coordinator", &coordinator.id.to_string(), &select];
        let read = tokio::time::timeout(READ_WAIT_MAX, self.trefoil(&arguments)).await;
        matches!(read, Ok(Ok(row)) if row.contains(&ODD_VALUE.to_string()))
    }

    /// A weak read may be forwarded to the odd replica, so the value has spread only if quorum reads agree.
    async fn check_contained(&self, others: &[Arc<Node>]) {
        for node in others {
            if self.has_odd_value(node, "LOCAL_ONE").await && self.has_odd_value(node, "ALL").await {
                // The exception `conflict-spread`: a new replica may have copied the odd one.
                let Some(now) = Target::find(&self.cluster, self.key).await else { return };
                assert!(
                    now.peers.ring.zones != self.peers.ring.zones,
                    "contained: the odd value of key {} has reached {node}",
                    self.key
                );
            }
        }
    }

    async fn plant(&self, receiver: &Node, timestamp: i64) {
        let column = self.table.columns.iter().find(|column| column.name == "v").unwrap().id;
        let cell = Cell { timestamp: Timestamp(timestamp), kind: CellKind::Live(bigint(ODD_VALUE)) };
        let clustering = ClusteringKey::encode(&[], &[]).unwrap();
        let rows = vec![(clustering, Row { cells: vec![(column, cell)], ..Row::default() })];
        let mutation = Mutation { rows, ..Mutation::new(self.table.id, self.partition()) };

        if let Err(reason) = self.peers.write(receiver.id, &self.table, &[mutation]).await {
            trace!("fault: the odd value may not have arrived: {reason}");
        }
    }
}

fn bigint(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn now_us() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_micros() as i64
}
