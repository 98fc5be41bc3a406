//! Checks the promise `proven` against the replicas themselves.
//!
//! An *inspection* fetches the cluster's [claims], and then reads every replica of every table. Writes in flight make
//! replicas differ for a moment, so one inspection shows nothing. But if a row differs in two inspections, and each
//! replica stores the same version of it in both, then it differed all the time between them. That refutes a proof
//! which began after the first inspection and was claimed before the second:
//!
//! - a full audit, or `verified_at`;
//! - an incremental audit, or `changes_verified_at`, if no earlier audit can have proven the row since a replica
//!   received a write for it.
//!
//! Whoever starts an audit therefore inspects before and after it.

mod claims;
mod copies;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use trefoil_model::{Table, TableId};

use self::claims::Claims;
use self::copies::{Difference, RowKey};
use crate::cluster::{Cluster, Peers};
use crate::ledger::now_us;
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};

/// An inspection that faults delay for longer is given up.
const INSPECTION_MAX: Duration = Duration::from_secs(10);

/// How far a node's clock may be from the true time.
const CLOCK_ERROR: Duration = Duration::from_millis(100);
const CLOCK_ERROR_US: i64 = CLOCK_ERROR.as_micros() as i64;

/// Clones share one record.
#[derive(Clone)]
pub struct Proofs {
    cluster: Arc<Cluster>,
    /// Locked during an inspection.
    record: Rc<tokio::sync::Mutex<Record>>,
    /// See [`Proofs::note_damage`].
    damaged: Rc<RefCell<BTreeSet<TableId>>>,
}

/// What the inspections of one generation have found.
#[derive(Default)]
struct Record {
    generation: u32,
    claims: Claims,
    /// The differences of each table's last inspection.
    tables: BTreeMap<TableId, BTreeMap<RowKey, Lasting>>,
}

struct Lasting {
    difference: Difference,
    /// The end of the first inspection that found it.
    since_us: i64,
}

impl Proofs {
    pub fn new(cluster: &Arc<Cluster>) -> Proofs {
        Proofs { cluster: cluster.clone(), record: Rc::default(), damaged: Rc::default() }
    }

    /// Every difference in this table begins with a write that some replica receives, so incremental audits must find
    /// all of them. In other tables, only a timestamp shows that a write is new.
    pub fn note_damage(&self, table: TableId) {
        self.damaged.borrow_mut().insert(table);
    }

    /// Runs an audit between two inspections.
    pub async fn around<T>(&self, audit: impl Future<Output = T>) -> T {
        self.inspect().await;
        let result = audit.await;
        self.inspect().await;
        result
    }

    /// Fails the history if a claim is false. Returns whether all replicas were read and found equal.
    pub async fn inspect(&self) -> bool {
        let mut record = self.record.lock().await;
        if record.generation != self.cluster.generation() {
            *record = Record { generation: self.cluster.generation(), ..Record::default() };
        }

        let mut refutations = Vec::new();
        let inspection = Box::pin(self.inspect_tables(&mut record, &mut refutations));
        let result = timeout(INSPECTION_MAX, inspection).await.unwrap_or_else(|_| Err("it took too long".to_owned()));
        assert!(refutations.is_empty(), "broken promise `proven`: {}", refutations.join("\n"));

        let differing: usize = record.tables.values().map(BTreeMap::len).sum();
        match &result {
            Ok(()) => trace!("proofs: {differing} rows differ; {} claims hold", record.claims.all.len()),
            Err(reason) => trace!("proofs: the inspection is incomplete: {reason}"),
        }
        if differing > 0 {
            // The next audit must begin after this inspection by any node's clock.
            sleep(CLOCK_ERROR).await;
        }
        result.is_ok() && differing == 0
    }

    async fn inspect_tables(&self, record: &mut Record, refutations: &mut Vec<String>) -> Result<(), String> {
        let began = elapsed();
        let admin = self.cluster.admin_builder().connect().await.map_err(|error| error.to_string())?;
        record.claims.update(&admin).await?;

        let peers = Peers::connect(&self.cluster, &admin).await?;
        let tables = admin.schema().await.map_err(|error| error.to_string())?.tables;
        record.tables.retain(|id, _| tables.iter().any(|(_, table)| table.id == *id));

        let mut result = Ok(());
        for (keyspace, table) in &tables {
            let found = copies::differences(&peers, keyspace, table).await;
            if self.cluster.incidents.any_since(&[Switch::Moves], began) {
                return Err("the ring does not tell the replicas of a moving vnode".to_owned());
            }

            match found {
                Ok(differences) => {
                    record.update(table.id, differences);
                    refutations.extend(self.refute(record, keyspace, table));
                }
                Err(reason) => result = Err(format!("{keyspace}.{}: {reason}", table.name)),
            }
        }
        result
    }

    /// Describes the claims about a table that its lasting differences refute, if there are any.
    fn refute(&self, record: &Record, keyspace: &str, table: &Table) -> Option<String> {
        let mut sources = Vec::new();
        let mut example = None;

        let is_damaged = self.damaged.borrow().contains(&table.id);
        for claim in record.claims.all.iter().filter(|claim| claim.includes(keyspace, &table.name)) {
            let compared_until_us = record.claims.compared_until_us(claim).saturating_add(CLOCK_ERROR_US);
            let is_covered = |(_, lasting): &(&RowKey, &Lasting)| {
                let is_new = is_damaged || lasting.difference.newest_timestamp_us() > compared_until_us;
                lasting.since_us + CLOCK_ERROR_US <= claim.started_us && (is_new || !claim.is_incremental)
            };
            let missed: Vec<_> = record.tables[&table.id].iter().filter(is_covered).collect();
            let vnodes: BTreeSet<_> = missed.iter().map(|(_, lasting)| lasting.difference.vnode).collect();

            if vnodes.len() as u64 > claim.deferred_vnodes {
                sources.push(format!("{} ({} rows)", claim.source, missed.len()));
                example = missed.first().map(|(key, lasting)| format!("{key:?} {:?}", lasting.difference));
            }
        }

        let sources = sources.join(" and ");
        Some(format!("{keyspace}.{} differs despite {sources}, for example in {}", table.name, example?))
    }
}

impl Record {
    fn update(&mut self, table: TableId, differences: BTreeMap<RowKey, Difference>) {
        let earlier = self.tables.remove(&table).unwrap_or_default();
        let lasting = differences.into_iter().map(|(key, difference)| {
            let same = earlier.get(&key).filter(|lasting| lasting.difference == difference);
            let since_us = same.map_or_else(now_us, |lasting| lasting.since_us);
            (key, Lasting { difference, since_us })
        });
        self.tables.insert(table, lasting.collect());
    }
}
