//! A cluster with TLS, roles and backups ([`Site`]), a CQL application that logs in to it with a password
//! ([`Application`]), and the model of that application's writes ([`Ledger`]).
//!
//! Like a driver, the application gives each write its own timestamp. A later write therefore wins, also over one with
//! an unknown outcome that arrives after it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::{MissedTickBehavior, interval};
use trefoil_client::certs::ISSUER_FILE;

use super::native::Connection;
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::identity::Identity;
use crate::load::{self, Fate};
use crate::process::{Place, Settings, free_run};
use crate::restore_refusals::trefoil;
use crate::topology::operate;
use crate::wait::until;

/// The application's table. Its role has `read` and `write` on this table alone.
pub const TABLE: &str = "shop.ledger";
const ROLE: &str = "shop";
const PASSWORD: &str = "the password of the shop";

const SCHEMA: [&str; 2] = [
    "CREATE KEYSPACE shop",
    "CREATE TABLE shop.ledger (account bigint, entry bigint, amount bigint, PRIMARY KEY (account, entry))",
];

/// The partitions of a table.
const ACCOUNTS: i64 = 48;

/// The interval between the writes of [`Application::during`].
const PACE: Duration = Duration::from_millis(50);

/// The writes, which bind the amount (if any), the account and the entry.
const WRITES: [(&str, Effect); 5] = [
    ("INSERT INTO shop.ledger (amount, account, entry) VALUES (?, ?, ?)", Effect::Sets),
    ("UPDATE shop.ledger SET amount = ? WHERE account = ? AND entry = ?", Effect::Sets),
    ("INSERT INTO shop.ledger (amount, account, entry) VALUES (?, ?, ?) USING TTL 86400", Effect::SetsWithTtl),
    ("INSERT INTO shop.ledger (amount, account, entry) VALUES (?, ?, ?) USING TTL 1", Effect::Expires),
    ("DELETE FROM shop.ledger WHERE account = ? AND entry = ?", Effect::Deletes),
];

#[derive(Clone, Copy, PartialEq)]
enum Effect {
    Sets,
    SetsWithTtl,
    Expires,
    Deletes,
}

/// An account and one of its entries.
pub type Key = (i64, i64);

/// An amount, and whether it has a TTL.
type Row = (i64, bool);

pub type Rows = BTreeMap<Key, Row>;

/// A write that the application has sent.
#[derive(Debug, Clone, Copy)]
pub struct Write {
    pub table: &'static str,
    pub key: Key,
    /// `None` if it removes the row, at once or after a second.
    pub row: Option<Row>,
    pub sent_us: i64,
    pub is_acknowledged: bool,
}

pub fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

/// Three nodes that require authentication. The harness and `trefoil` connect as the superuser `admin`.
pub struct Site {
    pub cluster: Cluster,
    cql_addresses: Vec<SocketAddr>,
}

impl Site {
    /// A cluster without keyspaces and roles.
    pub async fn empty(bucket: &Bucket) -> Site {
        Site::with_settings(bucket.settings()).await
    }

    /// The same with any `[backup]` section.
    pub async fn with_settings(settings: Settings) -> Site {
        let mut site = Site::prepare(settings);
        site.cluster.start_all().await;
        site
    }

    /// The same with nodes that are not started yet.
    pub fn prepare(settings: Settings) -> Site {
        Site::prepare_at(ZONES.map(Place::new).into(), settings)
    }

    /// The same with nodes in any places.
    pub fn prepare_at(places: Vec<Place>, settings: Settings) -> Site {
        let replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
        let mut cluster = Cluster::prepare_at(places, Settings { vnodes: 16, replication, ..settings });
        let authority = cluster.use_tls();
        std::fs::copy(authority.add_issuer().unwrap(), authority.node_path(1).join(ISSUER_FILE)).unwrap();
        let mut cql_addresses = Vec::new();
        for id in cluster.ids() {
            let (node, address) = (cluster.node_mut(id), SocketAddr::from((Ipv4Addr::LOCALHOST, free_run(1))));
            node.add_settings("[auth]\nrequired = true\nsuperusers = [\"admin\"]\n");
            node.set_variable("TREFOIL_NODE_CQL_ADDRESS", &address.to_string());
            cql_addresses.push(address);
        }
        Site { cluster, cql_addresses }
    }

    /// A cluster with the application's table and role.
    pub async fn start(bucket: &Bucket) -> Site {
        let site = Site::empty(bucket).await;
        site.install().await;
        site
    }

    /// Creates the application's table and role.
    pub async fn install(&self) {
        for statement in SCHEMA {
            self.cluster.door(1).apply(statement).await.unwrap();
        }
        self.cluster.client().await.create_role(ROLE, Some(PASSWORD), false).await.unwrap();
        operate(&self.cluster, &format!("role grant {ROLE} read,write --on {TABLE}")).await;
    }

    /// Connects to one node with the application's role.
    pub async fn log_in(&self, node: u32) -> io::Result<Connection> {
        let tls = self.cluster.admin().presenting(None);
        Connection::open(&tls, self.cql_addresses[node as usize - 1], ROLE, PASSWORD).await
    }

    /// Waits until the table can be restored to this time. The cluster must have a backup from before it.
    pub async fn archived(&self, at_us: i64) {
        let words = format!("restore plan --table {TABLE} --as probe --at {at_us}");
        until("the archive reaches the time", async || match trefoil(&self.cluster, &words).await {
            (0, _) => Ok(()),
            (_, printed) => Err(printed),
        })
        .await;
    }
}

pub type Ledger = load::Ledger<Key, Row>;

impl Ledger {
    /// The state of a table after these writes.
    pub fn of(table: &str, writes: &[Write]) -> Ledger {
        let mut ledger = Ledger::default();
        for write in writes.iter().filter(|write| write.table == table) {
            ledger.record(write.key, write.row, Fate::acknowledged_if(write.is_acknowledged));
        }
        ledger
    }
}

/// Uses one node at a time, and the next after any error. It borrows nothing, so nodes can be killed while it writes.
pub struct Application {
    /// Of [`TABLE`].
    pub ledger: Ledger,
    /// The tables that it writes in turn. They have the columns of [`TABLE`]. Set them before the first write.
    pub tables: Vec<&'static str>,
    /// It leaves the accounts below this one alone.
    pub first_account: i64,
    /// Oldest first.
    pub history: Vec<Write>,
    /// Those of the writes with an unknown outcome.
    pub errors: Vec<String>,
    /// Trusts the cluster, and has no certificate.
    tls: Identity,
    nodes: Vec<SocketAddr>,
    /// Whether it uses LOCAL_QUORUM.
    is_local: bool,
    /// With the IDs of [`WRITES`] for each table.
    session: Option<(Connection, Vec<Bytes>)>,
    /// The timestamp of the last write, which is also its amount.
    last_us: i64,
}

impl Application {
    /// Connects when it is first used.
    pub fn new(site: &Site, ledger: Ledger) -> Application {
        let (tls, nodes) = (site.cluster.admin().presenting(None), site.cql_addresses.clone());
        let (tables, history, errors) = (vec![TABLE], Vec::new(), Vec::new());
        Application {
            ledger,
            tables,
            first_account: 0,
            history,
            errors,
            tls,
            nodes,
            is_local: false,
            session: None,
            last_us: 0,
        }
    }

    /// Uses only the nodes of one region, at LOCAL_QUORUM.
    pub fn within(self, region: &[u32]) -> Application {
        let nodes = region.iter().map(|id| self.nodes[*id as usize - 1]).collect();
        Application { nodes, is_local: true, ..self }
    }

    /// Inserts, updates and deletes rows until `count` more writes are acknowledged.
    pub async fn write(&mut self, count: usize) {
        for _ in 0..count {
            until("a write is acknowledged", async || self.try_write().await).await;
        }
    }

    /// Writes for as long as `work` runs.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let working = Box::pin(async {
            let result = work.await;
            is_done.set(true);
            result
        });
        let writing = async {
            let mut pace = interval(PACE);
            pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !is_done.get() {
                self.write(1).await;
                pace.tick().await;
            }
        };
        tokio::join!(working, writing).0
    }

    /// Waits until `table` can be read, and equals the ledger. Rows with the short TTL take a second to expire.
    pub async fn check(&mut self, table: &str) {
        until(&format!("{table} equals the ledger"), async || {
            let rows = self.rows(table).await.map_err(|error| error.to_string())?;
            self.ledger.compare(rows)
        })
        .await;
    }

    /// Reads a table with the columns of [`TABLE`], once. The error has the node's message.
    pub async fn rows(&mut self, table: &str) -> io::Result<Rows> {
        let (mut connection, ids) = self.take_session().await?;
        let select = connection.prepare(&format!("SELECT account, entry, amount, TTL(amount) FROM {table}")).await?;
        let rows = connection.execute(&select, &[], now_us()).await?;
        self.session = Some((connection, ids));
        let row = |row: Vec<Option<i64>>| ((row[0].unwrap(), row[1].unwrap()), (row[2].unwrap(), row[3].is_some()));
        Ok(rows.into_iter().map(row).collect())
    }

    async fn try_write(&mut self) -> io::Result<()> {
        let (mut connection, ids) = self.take_session().await?;
        self.last_us = now_us().max(self.last_us + 1);
        let number = self.history.len();
        // The keys come from a growing range. Later writes therefore change many old rows, but never all of them.
        let drawn = (((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % (number as u64 + 1)) as i64;
        let key = ((drawn % ACCOUNTS).max(self.first_account), drawn / ACCOUNTS);
        let (turn, at) = (number % self.tables.len(), number % WRITES.len());
        let (table, id) = (self.tables[turn], &ids[turn * WRITES.len() + at]);
        let (amount, effect) = (self.last_us, WRITES[at].1);
        let values = [amount, key.0, key.1];
        let result = connection.execute(id, &values[usize::from(effect == Effect::Deletes)..], amount).await;
        let row = match effect {
            Effect::Sets => Some((amount, false)),
            Effect::SetsWithTtl => Some((amount, true)),
            Effect::Expires | Effect::Deletes => None,
        };
        if table == TABLE {
            self.ledger.record(key, row, Fate::acknowledged_if(result.is_ok()));
        }
        self.history.push(Write { table, key, row, sent_us: amount, is_acknowledged: result.is_ok() });
        result.inspect_err(|error| self.errors.push(error.to_string()))?;
        self.session = Some((connection, ids));
        Ok(())
    }

    /// The open session, or one with the next node. The caller puts it back unless it has failed.
    async fn take_session(&mut self) -> io::Result<(Connection, Vec<Bytes>)> {
        if let Some(session) = self.session.take() {
            return Ok(session);
        }
        let node = self.nodes[0];
        self.nodes.rotate_left(1);
        let mut connection = Connection::open(&self.tls, node, ROLE, PASSWORD).await?;
        if self.is_local {
            connection.use_local_quorum();
        }
        let mut ids = Vec::new();
        for table in &self.tables {
            for (text, _) in WRITES {
                ids.push(connection.prepare(&text.replace(TABLE, table)).await?);
            }
        }
        Ok((connection, ids))
    }
}
