//! Conditional writes to one partition. They are not idempotent, so they are never retried after an unknown outcome.

use std::time::Duration;

use tokio::time::Instant;
use trefoil_model::Token;
use trefoil_proto::v1::change::Op as ChangeOp;
use trefoil_proto::v1::conditional_write_result::Result as Decision;
use trefoil_proto::v1::guard::{AllOf, Kind};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{
    self, ConditionalWriteRequest, Consistency, Guard, InvalidDetail, Mutation, Outcome, SerialConsistency, ValueForm,
};

use crate::client::RequestOptions;
use crate::error::{Error, Result};
use crate::request::condition::Condition;
use crate::request::elements::resolve_condition;
use crate::request::write::{Write, at_index};
use crate::retry::Repetition;
use crate::row::Row;
use crate::schema::TableView;
use crate::schema_fetch::RequestSchema;
use crate::telemetry::Access;
use crate::value::IntoValue;

/// One or more writes to one partition of one table that are applied together, and only if all their conditions hold.
/// Created by [`Write::if_not_exists`], [`Write::if_exists`], [`Write::if_equal`] and [`Write::only_if`].
///
/// The client retries it only if it certainly was not applied. After an unknown outcome ([`Error::outcome`]), find out
/// with [`Select::serial`](crate::Select::serial). The cluster chooses the timestamp, so [`Write::timestamp_us`] is
/// rejected.
///
/// ```no_run
/// # async fn example(client: trefoil_client::Client) -> trefoil_client::Result<()> {
/// let claim = client.insert("app.names").key("name", "ada").value("owner", 7).if_not_exists().send().await?;
/// if let Some(row) = claim.current.first() {
///     println!("taken by {}", row.get::<i32>("owner")?);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is sent"]
pub struct ConditionalWrite {
    /// The writes, of which there is at least one. The first gives the table, the partition and the request ID.
    writes: Vec<Write>,
    /// The guards, each with the index of the write whose row it applies to.
    guards: Vec<(usize, Kind)>,
    options: RequestOptions,
}

/// The result of a [`ConditionalWrite`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
#[must_use = "the write may not have been applied"]
pub struct ConditionalResult {
    /// Whether all conditions held, so that the writes were applied.
    pub applied: bool,
    /// If not applied: the existing rows that have a condition, with all columns, in clustering order. If none exists,
    /// there may be a row with only the static columns ([`Row::is_static_only`]). If all conditions are on the static
    /// row, this is the partition's first row.
    pub current: Vec<Row>,
    /// If applied: the write timestamp in microseconds since 1970. It rises with each conditional write of the
    /// partition, so it can serve as a fencing token.
    pub timestamp_us: Option<i64>,
    /// Warnings for humans, for example that the write came close to a guardrail.
    pub warnings: Vec<String>,
}

impl Write {
    /// Applies the write only if its row does not exist.
    pub fn if_not_exists(self) -> ConditionalWrite {
        ConditionalWrite::new(self, Kind::Exists(false))
    }

    /// Applies the write only if its row exists.
    pub fn if_exists(self) -> ConditionalWrite {
        ConditionalWrite::new(self, Kind::Exists(true))
    }

    /// Applies the write only if a column of its row has this value; `None` is null.
    pub fn if_equal(self, column: impl Into<String>, value: impl IntoValue) -> ConditionalWrite {
        self.only_if(Condition::column(column).equals(value))
    }

    /// Applies the write only if `condition` holds for its row. If the write has no clustering key, the condition must
    /// be on a static column.
    pub fn only_if(self, condition: Condition) -> ConditionalWrite {
        ConditionalWrite::new(self, all_of(condition))
    }
}

impl ConditionalWrite {
    fn new(write: Write, guard: Kind) -> ConditionalWrite {
        // A retry cannot follow an attempt that timed out, so one attempt gets all the time.
        let serial = Some(SerialConsistency::Serial);
        let options = RequestOptions { repetition: Repetition::Unsafe, may_be_slow: true, serial, ..write.options };
        ConditionalWrite { writes: vec![write], guards: vec![(0, guard)], options }
    }

    /// Adds the condition that a column has this value; see [`ConditionalWrite::only_if`].
    pub fn if_equal(self, column: impl Into<String>, value: impl IntoValue) -> ConditionalWrite {
        self.only_if(Condition::column(column).equals(value))
    }

    /// Adds a condition on the row of the write that was added last.
    pub fn only_if(mut self, condition: Condition) -> ConditionalWrite {
        let last = self.writes.len() - 1;
        match self.guards.last_mut() {
            Some((at, Kind::AllOf(all))) if *at == last => all.conditions.push(condition.0),
            _ => self.guards.push((last, all_of(condition))),
        }
        self
    }

    /// Adds a write to the same partition, which makes this a conditional batch. Its options are ignored.
    pub fn with(mut self, write: Write) -> ConditionalWrite {
        self.writes.push(write);
        self
    }

    /// Adds the writes and conditions of `other`, which must be on the same partition. Its options are ignored.
    pub fn and(mut self, other: ConditionalWrite) -> ConditionalWrite {
        let offset = self.writes.len();
        self.writes.extend(other.writes);
        self.guards.extend(other.guards.into_iter().map(|(at, guard)| (offset + at, guard)));
        self
    }

    /// Sets the replicas that agree on the order of the partition's conditional writes. The default is SERIAL. Use the
    /// same level for all conditional writes and serial reads of one partition.
    pub fn serial_consistency(mut self, level: SerialConsistency) -> ConditionalWrite {
        self.options.serial = Some(level);
        self
    }

    /// Overrides the client's consistency level for the commit, which decides when ordinary reads see the write.
    pub fn consistency(mut self, consistency: Consistency) -> ConditionalWrite {
        self.options.consistency = Some(consistency);
        self
    }

    /// Overrides the client's timeout, which covers all attempts.
    pub fn timeout(mut self, timeout: Duration) -> ConditionalWrite {
        self.options.timeout = Some(timeout);
        self
    }

    /// Has the cluster record a trace; see [`Client::traces`](crate::Client::traces).
    pub fn traced(mut self) -> ConditionalWrite {
        self.options.is_traced = true;
        self
    }

    /// Sends the write. A condition that does not hold is no error: check [`ConditionalResult::applied`].
    pub async fn send(self) -> Result<ConditionalResult> {
        let first = &self.writes[0];
        let measurement = first.client.shared.measure(Access::Write, &self.options, || first.summary());
        let result = measurement.cover(self.execute()).await;
        measurement.end(result)
    }

    async fn execute(&self) -> Result<ConditionalResult> {
        let Write { client, table, .. } = &self.writes[0];
        let deadline = client.shared.deadline(&self.options);
        let mut schema = RequestSchema::new(client.table_until(table, Some(deadline)).await?);
        loop {
            match self.send_to(&schema.view, deadline).await {
                Err(error) if error.outcome() == Outcome::NotApplied => schema.renew(client, error, deadline).await?,
                result => return result,
            }
        }
    }

    async fn send_to(&self, view: &TableView, deadline: Instant) -> Result<ConditionalResult> {
        let shared = &self.writes[0].client.shared;
        let id = self.writes[0].request_id.unwrap_or_else(|| shared.next_request_id());
        let operation = || {
            let (token, mutation, guards) = self.build(view)?;
            let request = ConditionalWriteRequest {
                options: Some(shared.options(id, &self.options, None)),
                mutation: Some(mutation),
                guards,
                serial_consistency: self.options.serial.unwrap_or_default().into(),
                value_form: ValueForm::Raw.into(),
                omit_columns: true,
            };
            Ok((token, Op::ConditionalWrite(Box::new(request))))
        };

        let (token, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        match shared.execute_until(op, again, Some((&view.keyspace, token)), &self.options, deadline).await? {
            Answer::Conditional(result) => match result.result {
                Some(decision) => ConditionalResult::new(view, decision),
                None => Err(Error::unexpected(&Answer::Conditional(Box::default())).with_unknown_outcome()),
            },
            other => Err(Error::unexpected(&other).with_unknown_outcome()),
        }
    }

    /// The partition's token, a mutation with one change per write, and the guards.
    fn build(&self, view: &TableView) -> Result<(Token, Mutation, Vec<Guard>)> {
        let (token, mut mutation) = self.writes[0].build(view)?;

        for (at, write) in self.writes.iter().enumerate().skip(1) {
            let elsewhere = || {
                let reason = "all writes of a conditional batch must be to the same partition of the same table";
                view.place(InvalidDetail::new(reason).op(at))
            };
            if write.table != self.writes[0].table {
                return Err(elsewhere());
            }
            let (_, other) = write.build(view).map_err(|error| at_index(error, at))?;
            if other.partition != mutation.partition {
                return Err(elsewhere());
            }
            mutation.changes.extend(other.changes);
        }

        let guard = |(at, kind): &(usize, Kind)| {
            let clustering = guarded_row(&mutation.changes[*at]).ok_or_else(|| {
                view.place(InvalidDetail::new("a delete of a range of rows cannot have a condition").op(*at))
            })?;
            let mut kind = kind.clone();
            if let Kind::AllOf(all) = &mut kind {
                all.conditions.iter_mut().try_for_each(|condition| resolve_condition(view, condition))?;
            }
            Ok(Guard { clustering, kind: Some(kind) })
        };
        let guards = self.guards.iter().map(guard).collect::<Result<_>>()?;
        Ok((token, mutation, guards))
    }
}

impl ConditionalResult {
    fn new(view: &TableView, decision: Decision) -> Result<ConditionalResult> {
        Ok(match decision {
            Decision::Applied(write) => ConditionalResult {
                applied: true,
                current: Vec::new(),
                timestamp_us: Some(write.timestamp_us),
                warnings: write.warnings,
            },
            Decision::Current(page) => ConditionalResult {
                applied: false,
                current: page.rows.into_iter().map(|row| Row::new(&view.heading, row)).collect::<Result<_>>()?,
                timestamp_us: None,
                warnings: page.warnings,
            },
        })
    }
}

fn all_of(condition: Condition) -> Kind {
    Kind::AllOf(AllOf { conditions: vec![condition.0] })
}

/// The clustering key of the row that a change's conditions refer to; empty for the static columns.
fn guarded_row(change: &v1::Change) -> Option<Vec<v1::Value>> {
    match change.op.as_ref()? {
        ChangeOp::Insert(row) | ChangeOp::Update(row) => Some(row.clustering.clone()),
        ChangeOp::DeleteRow(row) => Some(row.clustering.clone()),
        ChangeOp::DeletePartition(_) => Some(Vec::new()),
        ChangeOp::DeleteRange(_) => None,
    }
}
