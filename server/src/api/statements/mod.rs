//! The path of a CQL statement from its text or ID to its start, for the native port, gRPC and the console.
//!
//! ```text
//!   parse or find ─► bind ─► start ─┬─► statements on stored tables ─► a group ─► the lane
//!                                   └─► schema, roles, system tables ─► a task ─► Admin
//! ```
//!
//! **Invariant:** a [`Dispatcher`] returns a statement to run only if the caller has the rights for it.

mod hidden;
mod prepared;
mod rights;
mod trace;

use std::sync::Arc;

use tokio::task::yield_now;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::overload::{Charge, SMALL_BYTES};
use trefoil_cql::execution::Options;
use trefoil_cql::native::{Parameters, consistency};
use trefoil_cql::statement::{self, Plan, Statement};
use trefoil_cql::{Error, Result};
use trefoil_meta::metadata::ClusterState;

use crate::admin::Admin;
use crate::admin::statements::Executed;
use crate::auth::Call;
use crate::coordinate::cql::{Incoming, Reply, StatementResult, Work, out_of_memory};
use crate::coordinate::workload::Shaped;
use crate::coordinate::{Lane, Shared};
use crate::memory::Account;
use crate::runtime::erased::spawn_blocking;

pub(crate) use hidden::Placeholder;
pub(crate) use prepared::{Id, Prepared, PreparedCache, alias, retyped, text_id, unprepared};
pub(crate) use rights::refused_login;

use rights::Intent;

/// A longer text is parsed on another thread. The task also yields to the lane each time that shorter texts add up to
/// this.
const PARSED_ON_LANE_BYTES: usize = 64 << 10;

/// Starts the statements of one caller on one lane.
pub(crate) struct Dispatcher {
    lane: Arc<Lane>,
    admin: Arc<Admin>,
    prepared: Arc<PreparedCache>,
    call: Arc<Call>,
    /// Statements that wait for [`Dispatcher::start_group`].
    group: Vec<Incoming>,
    /// The text that has been parsed since the last yield, in bytes.
    parsed_bytes: usize,
}

/// A statement with its values, ready to start.
pub(crate) enum Bound {
    /// USE, with its keyspace.
    Use(String),
    /// A statement on stored tables, with the native protocol's number for its consistency level.
    Data(Work, Options, u16),
    /// A statement for [`Admin`], with the keyspace in use.
    Admin(Arc<Shaped>, Options, Option<String>),
}

impl Dispatcher {
    pub(crate) fn new(lane: Arc<Lane>, admin: Arc<Admin>, prepared: Arc<PreparedCache>, call: Arc<Call>) -> Dispatcher {
        Dispatcher { lane, admin, prepared, call, group: Vec::new(), parsed_bytes: 0 }
    }

    pub(crate) fn shared(&self) -> &Shared {
        self.lane.shared()
    }

    /// Parses a statement that is to run once.
    pub(crate) async fn parse(&mut self, keyspace: Option<&str>, text: &str) -> Result<Arc<Shaped>> {
        let statement = self.resolve(Shaped::prepare, Intent::Run, keyspace, text).await?;
        Intent::Run.authorize(&self.call, &statement)?;
        Ok(Arc::new(statement))
    }

    /// Prepares a statement in order to describe it. Only [`Dispatcher::find`] checks that the caller may run it.
    pub(crate) async fn prepare(&mut self, keyspace: Option<&str>, text: &str) -> Result<Arc<Prepared>> {
        self.prepare_for(Intent::Prepare, keyspace, text).await
    }

    /// The placeholder for a statement that [`Dispatcher::prepare`] has denied, if it has one.
    pub(crate) fn placeholder(&self, keyspace: Option<&str>, text: &str) -> Option<Placeholder> {
        let is_short = text.len() <= PARSED_ON_LANE_BYTES;
        is_short.then(|| Placeholder::new(&self.call, &self.prepared, &self.shared().cluster.load(), keyspace, text))?
    }

    /// Prepares a statement that is to run now.
    pub(crate) async fn prepare_to_run(&mut self, keyspace: Option<&str>, text: &str) -> Result<Arc<Prepared>> {
        self.prepare_for(Intent::Run, keyspace, text).await
    }

    /// The prepared statement with this ID, resolved against the current schema, in order to run it.
    pub(crate) fn find(&self, id: &[u8]) -> Result<Arc<Prepared>> {
        let prepared = self.prepared.get(id, &self.shared().cluster.load())?;
        Intent::Run.authorize(&self.call, &prepared.statement)?;
        Ok(prepared)
    }

    /// Checks one execution of a statement, whose request has `bytes`. The values must be positional.
    pub(crate) fn bind(
        &self,
        statement: Arc<Shaped>,
        parameters: Parameters<'_>,
        bytes: usize,
        warnings: &mut Vec<String>,
    ) -> Result<Bound> {
        statement.check_value_count(parameters.values.len())?;
        let shared = self.shared();
        let number = parameters.consistency;
        let level = match &statement.plan {
            Plan::Select(select) if select.system_table().is_none() => consistency::of_read(number)?,
            Plan::Modify(_) => consistency::of_write(number)?,
            Plan::Batch(batch) => {
                warnings.extend(shared.check_cql_batch(batch.statements().len(), bytes)?);
                consistency::of_write(number)?
            }
            Plan::Use(keyspace) => return Ok(Bound::Use(keyspace.clone())),
            Plan::Select(_) | Plan::Admin(_) => {
                let keyspace = parameters.keyspace.map(str::to_owned);
                return Ok(Bound::Admin(statement.clone(), shared.cql_options(parameters, Consistency::One), keyspace));
            }
        };
        Ok(Bound::Data(Work::Statement(statement), shared.cql_options(parameters, level), number))
    }

    /// Answers a statement, starts a task that will, or adds it to the group.
    pub(crate) fn start(&mut self, bound: Bound, bytes: usize, mut reply: Reply) {
        match bound {
            Bound::Use(keyspace) => reply.send(StatementResult::Keyspace(keyspace)),
            Bound::Data(work, options, consistency) => {
                self.group.push(Incoming { work, options, consistency, bytes, reply });
            }
            // The task outlives the connection, so that a change of the schema is never left half done.
            Bound::Admin(statement, options, keyspace) => {
                let admin = self.admin.clone();
                let call = self.call.clone();
                let (account, charge) = match self.charge(bytes) {
                    Ok(charge) => (self.account().clone(), charge),
                    Err(error) => return reply.fail(error.into()),
                };

                tokio::spawn(async move {
                    let _charge = charge;
                    // These results grow with the schema, and admission does not limit their number.
                    let _turn = match statement.plan {
                        // This query waits for other nodes, which must not hold up the system tables that drivers need.
                        Plan::Select(ref select) if select.system_table().is_some_and(|it| it.asks_other_nodes()) => {
                            Some((account.turn().await, admin.traces.reads.acquire().await))
                        }
                        Plan::Select(_) | Plan::Admin(statement::Admin::Describe(_)) => {
                            Some((account.turn().await, account.memory.system_reads.acquire().await))
                        }
                        _ => None,
                    };

                    match administer(&admin, &call, keyspace.as_deref(), &statement, &options).await {
                        Ok(Executed { result, warnings }) => {
                            reply.warnings.extend(warnings);
                            reply.send(result);
                        }
                        Err(error) => reply.fail(error.into()),
                    }
                });
            }
        }
    }

    /// Starts the statements of the current group.
    pub(crate) async fn start_group(&mut self) {
        let Dispatcher { lane, call, group, .. } = self;
        if group.is_empty() {
            return;
        }

        let account = call.meter.account(lane.shared().admission.memory());
        let requests = group.len();
        let bytes = group.iter().map(|statement| statement.bytes).sum();
        let mut waiting = (bytes >= SMALL_BYTES).then(|| account.input());
        if let Some(waiting) = &mut waiting {
            waiting.resize(bytes);
        }

        let begin = || {
            drop(waiting);
            lane.begin_statements(&call.sender(), account, group.drain(..));
        };
        lane.group_turns.run(requests, bytes, begin).await;
    }

    fn account(&self) -> &Arc<Account> {
        self.call.meter.account(self.shared().admission.memory())
    }

    /// Counts a large request that waits outside admission.
    fn charge(&self, bytes: usize) -> Result<Option<Charge>> {
        (bytes >= SMALL_BYTES).then(|| self.account().memory.admit(bytes).ok_or_else(out_of_memory)).transpose()
    }

    async fn prepare_for(&mut self, intent: Intent, keyspace: Option<&str>, text: &str) -> Result<Arc<Prepared>> {
        let cache = self.prepared.clone();
        let prepare =
            move |state: &ClusterState, keyspace: Option<&str>, text: &str| cache.prepare(state, keyspace, text);
        let prepared = self.resolve(prepare, intent, keyspace, text).await?;
        intent.authorize(&self.call, &prepared.statement)?;
        Ok(self.prepared.insert(prepared))
    }

    /// Applies `prepare` to a text, without holding up the lane.
    async fn resolve<T: Send + 'static>(
        &mut self,
        prepare: impl Fn(&ClusterState, Option<&str>, &str) -> Result<T> + Send + 'static,
        intent: Intent,
        keyspace: Option<&str>,
        text: &str,
    ) -> Result<T> {
        let _charge = self.charge(text.len())?;
        self.parsed_bytes += text.len();
        if self.parsed_bytes > PARSED_ON_LANE_BYTES {
            self.parsed_bytes = 0;
            self.start_group().await;
            yield_now().await;
        }

        let state = self.shared().cluster.load_full();
        let call = self.call.clone();
        let run = move |keyspace: Option<&str>, text: &str| {
            rights::check_references(&call, keyspace, text)?;
            prepare(&state, keyspace, text).map_err(|error| intent.conceal(error, &call, &state, keyspace, text))
        };
        if text.len() <= PARSED_ON_LANE_BYTES {
            return run(keyspace, text);
        }

        let parsers = self.account().memory.parsers.clone();
        let parser = parsers.acquire_owned().await;
        let keyspace = keyspace.map(str::to_owned);
        let text = text.to_owned();
        let parsed = spawn_blocking(move || {
            let _parser = parser;
            run(keyspace.as_deref(), &text)
        })
        .await;
        parsed.map_err(|error| Error::server(error.to_string()))?
    }
}

/// Runs a statement about the schema or roles, or reads a system table.
async fn administer(
    admin: &Arc<Admin>,
    call: &Arc<Call>,
    keyspace: Option<&str>,
    statement: &Statement,
    options: &Options,
) -> Result<Executed> {
    match &statement.plan {
        Plan::Admin(statement) => admin.statements.execute_statement(call, keyspace, statement).await,
        Plan::Select(select) => {
            let table = select.system_table().ok_or_else(|| Error::server("the table is not a system table"))?;
            let rows = admin.system_tables.system_rows(call, table, select.clone(), options.clone()).await?;
            let warnings = rights::omission(call, table.keyspace).into_iter().collect();
            Ok(Executed { result: StatementResult::Rows(rows), warnings })
        }
        Plan::Modify(_) | Plan::Batch(_) | Plan::Use(_) => Err(Error::server("the statement is not administrative")),
    }
}
