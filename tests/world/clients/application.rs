//! Sends requests to the cluster, and reports each to the ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::availability::{self, Failed};
use super::call::{Answer, Call, Failure, Object};
use super::driver::Driver;
use super::grpc::Grpc;
use super::route::{Protocol, Route};
use super::rows;
use super::statements::restriction;
use crate::cluster::Cluster;
use crate::keys::uuid;
use crate::ledger::{Key, Ledger, Outcome, Read, Selection, Span, Write, WriteId, now_us};
use crate::shape::KEYSPACES;
use crate::swarm::Switch;
use crate::tables::{Column, Table, VIEW_COLUMNS};
use crate::trace::{elapsed, trace, unix_us};

/// A read of a table, or of one of its views.
pub struct Query<'a> {
    pub table: &'a Table,
    pub view: Option<&'a str>,
    pub selection: Selection,
    pub page_rows: u32,
}

pub struct Application {
    pub cluster: Arc<Cluster>,
    pub ledger: Ledger,
    grpc: Grpc,
    driver: Driver,
    /// The last known [`Column::A`] of the rows of conditional writes, so that most conditions hold.
    claims: Mutex<BTreeMap<(String, Key), Option<i64>>>,
}

impl Application {
    pub fn new(cluster: &Arc<Cluster>, ledger: &Ledger) -> Application {
        Application {
            cluster: cluster.clone(),
            ledger: ledger.clone(),
            grpc: Grpc::default(),
            driver: Driver::default(),
            claims: Mutex::default(),
        }
    }

    pub fn claim(&self, table: &Table, key: Key) -> Option<i64> {
        self.claims.lock().get(&(table.name.clone(), key)).copied().flatten()
    }

    pub fn claimed_rows(&self, table: &Table) -> Vec<Key> {
        let claims = self.claims.lock();
        claims
            .iter()
            .filter(|((name, _), claim)| *name == table.name && claim.is_some())
            .map(|((_, key), _)| *key)
            .collect()
    }

    /// `parts` has one write for each table of the call.
    pub async fn write(&self, call: &Call, parts: &[Write]) -> Outcome {
        let write = &parts[0];
        let ids: Vec<_> = parts.iter().map(|part| self.ledger.begin_write(part.clone())).collect();
        let tables: Vec<&str> = parts.iter().map(|part| part.table.as_str()).collect();
        let result = self.send(call, &tables, ids.first().copied()).await;
        let outcome = match &result {
            Ok(answer) if write.condition.is_some() && !is_applied(&answer.rows[0]) => {
                Outcome::Rejected(answer.rows[0].get(Column::A.name()).and_then(|value| value.as_i64()))
            }
            Ok(answer) => Outcome::Acknowledged(answer.timestamp),
            Err(Failure { may_be_applied: true, .. }) => Outcome::Unknown,
            Err(_) => Outcome::NotApplied,
        };
        trace!("client: {call}: {outcome:?}");
        ids.into_iter().for_each(|id| self.ledger.end_write(id, outcome));

        if write.condition.is_some() || write.is_plain_on_lock() {
            self.remember_claim(write, outcome);
        }
        outcome
    }

    fn remember_claim(&self, write: &Write, outcome: Outcome) {
        let claim = match outcome {
            Outcome::Acknowledged(_) => write.claim(),
            Outcome::Rejected(found) => found,
            Outcome::NotApplied | Outcome::Unknown => return,
        };
        self.claims.lock().insert((write.table.clone(), write.first_key()), claim);
    }

    /// Runs a query, and checks its result.
    pub async fn read(&self, route: Route, query: &Query<'_>) -> Result<Read, Failure> {
        let call = Call { page_rows: query.page_rows, ..Call::new(route, query.text()) };
        let from = now_us();
        let answer = self.send(&call, &[&query.table.name], None).await?;
        trace!("client: {call}: {} rows", answer.rows.len());

        let lacks_extra = query.view.is_none() && answer.rows.iter().any(|row| !row.contains_key(Column::Extra.name()));
        let known_us = || unix_us(availability::known_since(&self.cluster, &call.route.node)).min(from);
        let read = Read {
            table: query.table.name.clone(),
            description: call.to_string(),
            selection: query.selection,
            columns: query.view.map(|_| VIEW_COLUMNS),
            lacks_extra_since_us: lacks_extra.then(known_us),
            replicas: call.route.replicas(&self.cluster, query.table.keyspace()),
            span: Span { from, to: now_us() },
            rows: rows::parse(query.table, &answer.rows).unwrap_or_else(|fault| panic!("{call}: {fault}")),
        };
        self.ledger.check_read(&read);
        Ok(read)
    }

    /// The rows of a table of `system_schema` that describe the application's keyspaces.
    pub async fn describe(&self, route: Route, system_table: &str) -> Result<Vec<Object>, Failure> {
        let names = KEYSPACES.join("', '");
        let text = format!("SELECT * FROM system_schema.{system_table} WHERE keyspace_name IN ('{names}')");
        Ok(self.send(&Call::new(route, text), &[], None).await?.rows)
    }

    /// The name of a view of `table`, if it has any. A restore may have renamed it.
    pub async fn view_of(&self, route: Route, table: &Table) -> Result<Option<String>, Failure> {
        let views = self.describe(route, "views").await?;
        let view = views.iter().find(|view| view["base_table_name"] == table.short_name());
        Ok(view.map(|view| format!("{}.{}", table.keyspace(), view["view_name"].as_str().unwrap())))
    }

    /// Records the features of a request that has succeeded.
    pub fn exercised(&self, switches: impl IntoIterator<Item = Switch>) {
        let setup = &self.cluster.setup;
        switches.into_iter().filter(|switch| setup.swarm.is_on(*switch)).for_each(|switch| setup.reach.met(switch));
    }

    async fn send(&self, call: &Call, tables: &[&str], write: Option<WriteId>) -> Result<Answer, Failure> {
        let began = elapsed();
        let result = match call.route.protocol {
            Protocol::Grpc => self.grpc.run(&self.cluster, call).await,
            Protocol::Cql => self.driver.run(&self.cluster, call).await,
        };

        result.inspect_err(|failure| {
            trace!("client: {call}: {failure}");
            Failed { cluster: &self.cluster, ledger: &self.ledger, call, tables, write, began }.judge(failure);
        })
    }
}

impl Query<'_> {
    fn text(&self) -> String {
        let clauses = match self.selection {
            Selection::Row(key) | Selection::SerialRow(key) => format!(" WHERE {}", restriction(key)),
            Selection::Partition(partition) if partition % 2 == 0 => format!(" WHERE p = {}", uuid(partition)),
            Selection::Partition(partition) => format!(" WHERE p = {} ORDER BY c DESC", uuid(partition)),
            Selection::UpTo(last) => {
                format!(" WHERE p IN ({})", (0..=last).map(|it| uuid(it).to_string()).collect::<Vec<_>>().join(", "))
            }
            Selection::Table => String::new(),
            Selection::Group(group) => format!(" WHERE g = {group} ALLOW FILTERING"),
            Selection::Nearest { to, count } => format!(" ORDER BY e ANN OF [{to}, 7] LIMIT {count}"),
        };
        format!("SELECT * FROM {}{clauses}", self.view.unwrap_or(&self.table.name))
    }
}

/// JSON quotes a column name that has brackets.
fn is_applied(row: &Object) -> bool {
    let (_, value) = row.iter().find(|(name, _)| name.contains("[applied]")).expect("the answer has [applied]");
    value.as_bool().unwrap()
}
