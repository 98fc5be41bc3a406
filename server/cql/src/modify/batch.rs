//! Batches, from a statement's text or from a BATCH message.

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;

use super::conditional;
use super::execution::{self, Step};
use super::modification::Modification;
use super::using::Using;
use super::writes::Collector;
use crate::execution::{BoundValue, Options};
use crate::syntax::{self, BatchKind};
use crate::term::{Binder, Context};
use crate::{Error, Result, WriteType};

/// A prepared `BEGIN BATCH ... APPLY BATCH`.
#[derive(Debug)]
pub struct Batch {
    statements: Vec<Modification>,
    using: Using,
    write_type: WriteType,
}

impl Batch {
    /// Checks a batch against the schema. `keyspace` is the one in use.
    pub fn prepare(
        state: &ClusterState,
        keyspace: Option<&str>,
        batch: &syntax::Batch,
        binder: &mut Binder<'_>,
    ) -> Result<Batch> {
        let prepare = |statement| Modification::prepare(state, keyspace, statement, binder);
        let statements = batch.statements.iter().map(prepare).collect::<Result<Vec<_>>>()?;
        let using = Using::prepare(&batch.using, binder)?;
        let write_type = write_type(batch.kind, statements.iter())?;

        if using.has_ttl() {
            return Err(Error::invalid("a batch cannot have a TTL; set it on each statement"));
        }
        if using.has_timestamp() && write_type == WriteType::Counter {
            return Err(Error::invalid("a batch of counter updates cannot have a TIMESTAMP"));
        }
        if using.has_timestamp() && statements.iter().any(Modification::has_timestamp) {
            return Err(Error::invalid("set the TIMESTAMP either on the batch or on its statements, not on both"));
        }

        if statements.iter().any(Modification::is_conditional) {
            if using.has_timestamp() {
                return Err(Error::invalid("a batch with conditions cannot have a TIMESTAMP; the server assigns it"));
            }
            conditional::check_batch(statements.iter())?;
        }

        Ok(Batch { statements, using, write_type })
    }

    /// The batch's statements.
    pub fn statements(&self) -> &[Modification] {
        &self.statements
    }

    /// Starts one attempt of a request. With a default timestamp, an ID fixes the positions of new list elements.
    pub fn start(&self, state: &Arc<ClusterState>, options: &Options, request_id: &[u8]) -> Result<Step> {
        if self.statements.iter().any(Modification::is_conditional) {
            let statements: Vec<_> = self.statements.iter().map(|statement| (statement, &options.values[..])).collect();
            return conditional::start(&statements, true, state, options);
        }

        let meter = options.meter();
        let context = options.context(&meter);
        let collector = Collector::new(self.write_type, self.using.timestamp(&context)?, options, request_id);
        execution::start(self.statements.iter().map(|statement| statement.bind(state, &context)), collector, options)
    }
}

/// Starts a BATCH message, in which each statement has its own values. The values in `options` are ignored. For
/// `request_id`, see [`Batch::start`].
pub fn start_batch(
    kind: BatchKind,
    statements: &[(&Modification, &[BoundValue])],
    state: &Arc<ClusterState>,
    options: &Options,
    request_id: &[u8],
) -> Result<Step> {
    let write_type = write_type(kind, statements.iter().map(|(statement, _)| *statement))?;
    if statements.iter().any(|(statement, _)| statement.is_conditional()) {
        conditional::check_batch(statements.iter().map(|(statement, _)| *statement))?;
        return conditional::start(statements, true, state, options);
    }

    let now_us = options.now_us;
    let meter = &options.meter();
    let bound = statements.iter().map(|(statement, values)| statement.bind(state, &Context { values, now_us, meter }));
    execution::start(bound, Collector::new(write_type, None, options, request_id), options)
}

/// Checks that the statements fit the kind of batch.
fn write_type<'a>(kind: BatchKind, statements: impl Iterator<Item = &'a Modification>) -> Result<WriteType> {
    let mut has_counters = false;
    let mut has_others = false;
    for statement in statements {
        has_counters |= statement.is_counter();
        has_others |= !statement.is_counter();
    }

    match (kind, has_counters, has_others) {
        (_, true, true) => Err(Error::invalid("a batch cannot change both counters and other columns; split it")),
        (BatchKind::Counter, _, true) => Err(Error::invalid("a counter batch can only change tables of counters")),
        (BatchKind::Logged, true, _) => {
            Err(Error::invalid("Cannot include a counter statement in a logged batch; use a counter batch"))
        }
        (BatchKind::Logged, ..) => Ok(WriteType::Batch),
        (BatchKind::Unlogged, false, _) => Ok(WriteType::UnloggedBatch),
        (BatchKind::Unlogged | BatchKind::Counter, ..) => Ok(WriteType::Counter),
    }
}
