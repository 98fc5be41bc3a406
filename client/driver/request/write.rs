//! Writes and batches: built from column names and values, sent as mutations.

mod progress;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};
use trefoil_model::{ColumnKind, Token, Value};
use trefoil_proto::convert::value;
use trefoil_proto::v1::batch_item::Result as ItemResult;
use trefoil_proto::v1::cell_write::{Element, Op as CellOp};
use trefoil_proto::v1::change::Op as ChangeOp;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{
    BatchRequest, CellWrite, Change, Consistency, InvalidDetail, MutateRequest, Mutation, Options, Outcome, RowRef,
    RowWrite, WholePartition, WriteResult,
};

use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::request::elements::resolve_write;
use crate::request::place::{Comparison, Equal, Limit, OfKey, encode, locate};
use crate::retry::{Decision, Failure, Repetition, backoff, decide};
use crate::schema::TableView;
use crate::schema_fetch::RequestSchema;
use crate::telemetry::{Access, Summary};
use crate::value::IntoValue;
use progress::Progress;

/// The maximum number of times that a write of a batch is sent.
const ROUNDS_MAX: u32 = 6;

/// A type that [`Write::row`] can write as a row. Columns that it omits keep their values. It can be derived.
pub trait ToRow {
    /// Returns column names and their values; `None` is null.
    fn to_row(&self) -> Vec<(String, Option<Value>)>;
}

/// An insert, update or delete in one partition. Created by [`Client::insert`], [`Client::update`] and
/// [`Client::delete`].
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is sent"]
pub struct Write {
    pub(crate) client: Client,
    pub(crate) table: String,
    kind: Kind,
    values: Vec<(String, Option<Value>)>,
    limits: Vec<Limit>,
    deleted_columns: Vec<String>,
    /// Changes to single elements of non-frozen columns.
    elements: Vec<CellWrite>,
    ttl_s: Option<u32>,
    timestamp_us: Option<i64>,
    /// Whether `timestamp_us` was read from the client's clock.
    is_clock_reading: bool,
    pub(crate) request_id: Option<u128>,
    pub(crate) options: RequestOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Insert,
    Update,
    Delete,
}

impl Client {
    /// Builds an insert into `keyspace.table`. It overwrites the given columns of an existing row. The row then exists
    /// even if all its other columns are null.
    pub fn insert(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Insert)
    }

    /// Builds an update of a row of `keyspace.table`, which need not exist yet. Unlike an inserted row, the row exists
    /// only while one of its non-key columns is not null. With only the partition key, it writes static columns.
    pub fn update(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Update)
    }

    /// Builds a delete from `keyspace.table`. A full primary key deletes one row, a clustering prefix or bounds delete
    /// a range of rows, and the partition key alone deletes the partition. [`Write::column`] deletes single columns
    /// instead.
    pub fn delete(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Delete)
    }

    /// Builds a batch: several writes in one request. Writes to the same partition of the same table are
    /// applied atomically; different partitions succeed or fail independently, unless it is sent with
    /// [`Batch::send_logged`].
    pub fn batch(&self) -> Batch {
        Batch { client: self.clone(), writes: Vec::new(), request_id: None, options: RequestOptions::default() }
    }
}

impl Write {
    fn new(client: &Client, table: String, kind: Kind) -> Write {
        Write {
            client: client.clone(),
            table,
            kind,
            values: Vec::new(),
            limits: Vec::new(),
            deleted_columns: Vec::new(),
            elements: Vec::new(),
            ttl_s: None,
            timestamp_us: None,
            is_clock_reading: false,
            request_id: None,
            options: RequestOptions::default(),
        }
    }

    /// Sets a column, which may be a key column. `None` is null.
    pub fn value(mut self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.values.push((column.into(), value.into_value()));
        self
    }

    /// Sets a primary key column. This is a synonym of [`Write::value`].
    pub fn key(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.value(column, value)
    }

    /// Sets all columns that `row` provides.
    pub fn row(mut self, row: &impl ToRow) -> Write {
        self.values.extend(row.to_row());
        self
    }

    /// Restricts a delete to this column. Call it once for each column.
    pub fn column(mut self, column: impl Into<String>) -> Write {
        self.deleted_columns.push(column.into());
        self
    }

    /// Appends elements to a non-frozen list, or adds them to a non-frozen set or map. Existing map keys are
    /// overwritten. No operation on elements reads before it writes.
    pub fn append(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Append(wire(elements)))
    }

    /// Prepends elements to a non-frozen list.
    pub fn prepend(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Prepend(wire(elements)))
    }

    /// Removes elements from a set, or entries from a map. Pass the elements or map keys as a set.
    pub fn remove(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Remove(wire(elements)))
    }

    /// Sets the value of a map key, or a named field of a user-defined type. `None` deletes it.
    pub fn set_element(self, column: impl Into<String>, path: impl IntoValue, value: impl IntoValue) -> Write {
        let element = Element { path: Some(wire(path)), value: Some(wire(value)) };
        self.element(column, CellOp::SetElement(element))
    }

    /// Deletes a map entry by its key, a set element, or a named field of a user-defined type.
    pub fn delete_element(self, column: impl Into<String>, path: impl IntoValue) -> Write {
        self.element(column, CellOp::DeleteElement(wire(path)))
    }

    fn element(mut self, column: impl Into<String>, op: CellOp) -> Write {
        self.elements.push(CellWrite { column: column.into(), op: Some(op) });
        self
    }

    /// Restricts a delete to rows with `column >= value`. A bound applies to the first clustering column that
    /// [`Write::key`] has not set.
    pub fn at_least(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::AtLeast, value)
    }

    /// Restricts a delete to rows with `column > value`. See [`Write::at_least`].
    pub fn more_than(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::MoreThan, value)
    }

    /// Restricts a delete to rows with `column <= value`. See [`Write::at_least`].
    pub fn at_most(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::AtMost, value)
    }

    /// Restricts a delete to rows with `column < value`. See [`Write::at_least`].
    pub fn less_than(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::LessThan, value)
    }

    fn limit(mut self, column: String, comparison: Comparison, value: impl IntoValue) -> Write {
        self.limits.push((column, comparison, value.into_value()));
        self
    }

    /// Sets the time to live (TTL) of the written values, overriding the table's default. With 0 they never expire.
    pub fn ttl_s(mut self, seconds: u32) -> Write {
        self.ttl_s = Some(seconds);
        self
    }

    /// Sets the write timestamp in microseconds since 1970; the highest timestamp wins. The default comes from the
    /// client's clock.
    pub fn timestamp_us(mut self, timestamp_us: i64) -> Write {
        self.timestamp_us = Some(timestamp_us);
        self.is_clock_reading = false;
        self
    }

    /// Sets a timestamp from [`Client::next_timestamp_us`]. Nodes treat it like a default one: the write waits or is
    /// refused if the clock is ahead. Of the timestamps in a [`Batch::send`], they check the highest.
    pub fn clock_timestamp_us(self, timestamp_us: i64) -> Write {
        Write { timestamp_us: Some(timestamp_us), is_clock_reading: true, ..self }
    }

    /// Sets the request ID, which appears in the nodes' logs. By default the client generates one.
    ///
    /// With both an explicit timestamp and an explicit ID, the write is idempotent across calls of [`Write::send`],
    /// even if it adds to a list: the positions of new elements derive from the two.
    pub fn request_id(mut self, id: u128) -> Write {
        self.request_id = Some(id);
        self
    }

    /// Overrides the client's consistency level.
    pub fn consistency(mut self, consistency: Consistency) -> Write {
        self.options.consistency = Some(consistency);
        self
    }

    /// Overrides the client's timeout, which covers all attempts.
    pub fn timeout(mut self, timeout: Duration) -> Write {
        self.options.timeout = Some(timeout);
        self
    }

    /// Sets whether the client may retry the write after an unknown outcome. The default is [`Repetition::Safe`].
    pub fn repetition(mut self, repetition: Repetition) -> Write {
        self.options.repetition = repetition;
        self
    }

    /// Has the cluster record a trace; see [`Client::traces`].
    pub fn traced(mut self) -> Write {
        self.options.is_traced = true;
        self
    }

    /// Sends the write and waits until the consistency level is met. After an error, [`Error::outcome`] says whether it
    /// may have been applied.
    pub async fn send(self) -> Result<WriteResult> {
        let measurement = self.client.shared.measure(Access::Write, &self.options, || self.summary());
        let result = measurement.cover(self.execute()).await;
        measurement.end(result)
    }

    async fn execute(&self) -> Result<WriteResult> {
        // The timestamp and ID are fixed once, so that every attempt is the same write.
        let timestamp_us = self.timestamp_us.unwrap_or_else(|| self.client.shared.next_timestamp());
        let id = self.request_id.unwrap_or_else(|| self.client.shared.next_request_id());
        let deadline = self.client.shared.deadline(&self.options);

        let mut schema = RequestSchema::new(self.client.table_until(&self.table, Some(deadline)).await?);
        loop {
            match self.send_to(&schema.view, id, timestamp_us, deadline).await {
                Err(error) => schema.renew(&self.client, error, deadline).await?,
                result => return result,
            }
        }
    }

    async fn send_to(&self, view: &TableView, id: u128, timestamp_us: i64, deadline: Instant) -> Result<WriteResult> {
        let shared = &self.client.shared;
        let operation = || {
            let (token, mutation) = self.build_with_default(view, Some(timestamp_us))?;
            let options = Some(shared.options(id, &self.options, Some(timestamp_us)));
            let op = Op::Mutate(Box::new(MutateRequest { options, mutation: Some(mutation) }));
            Ok((token, op))
        };

        let (token, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        let options = RequestOptions { repetition: self.options.repetition.in_table(&view.table), ..self.options };
        match shared.execute_until(op, again, Some((&view.keyspace, token)), &options, deadline).await? {
            Answer::Write(result) => Ok(result),
            other => Err(Error::unexpected(&other)),
        }
    }

    pub(crate) fn summary(&self) -> Summary<'_> {
        let operation = match self.kind {
            Kind::Insert => "INSERT",
            Kind::Update => "UPDATE",
            Kind::Delete => "DELETE",
        };
        Summary::new(operation, &self.table)
    }

    /// Like `build`, for a request with this default timestamp, which then stands for an equal clock reading.
    fn build_with_default(&self, view: &TableView, default_us: Option<i64>) -> Result<(Token, Mutation)> {
        let (token, mut mutation) = self.build(view)?;
        if self.is_clock_reading && self.timestamp_us == default_us {
            mutation.changes[0].timestamp_us = None;
        }
        Ok((token, mutation))
    }

    /// The mutation, and the token of its partition.
    pub(crate) fn build(&self, view: &TableView) -> Result<(Token, Mutation)> {
        let mut key: OfKey<Equal<'_>> = OfKey::new();
        // At least one of the values belongs to the key.
        let mut cells = Vec::with_capacity(self.values.len().saturating_sub(1) + self.deleted_columns.len());
        for (name, value) in &self.values {
            let column = view.column(name)?;
            if matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_)) {
                key.push((name, value));
                continue;
            }
            if self.kind == Kind::Delete {
                let reason = "is not part of the primary key; to delete a column, pass its name without a value";
                return Err(view.place(InvalidDetail::new(reason).column(name)));
            }

            let value = match value {
                Some(value) => value::raw(encode(view, column, value)?),
                None => value::null(),
            };
            cells.push(CellWrite::set(name, value));
        }

        let deleted = |name: &String| CellWrite::set(name, value::null());
        cells.extend(self.deleted_columns.iter().map(deleted));
        for write in &self.elements {
            let mut write = write.clone();
            resolve_write(view, &mut write)?;
            cells.push(write);
        }

        let located = locate(view, &key, &self.limits)?;
        let Some((key, partition)) = located.partition else {
            return Err(view.place(InvalidDetail::new("the partition key is missing")));
        };
        if self.kind != Kind::Delete && !(self.deleted_columns.is_empty() && self.limits.is_empty()) {
            return Err(
                view.place(InvalidDetail::new("range bounds and columns without a value are valid only in a delete"))
            );
        }

        let write = RowWrite { clustering: located.prefix.clone(), cells };
        let op = match self.kind {
            Kind::Insert => ChangeOp::Insert(write),
            Kind::Update => ChangeOp::Update(write),
            Kind::Delete if !write.cells.is_empty() => ChangeOp::Update(write),
            Kind::Delete if located.prefix.len() == view.table.clustering().count() && !located.prefix.is_empty() => {
                ChangeOp::DeleteRow(RowRef { clustering: located.prefix })
            }
            Kind::Delete => match located.range {
                Some(range) => ChangeOp::DeleteRange(range),
                None => ChangeOp::DeletePartition(WholePartition {}),
            },
        };

        let change = Change { timestamp_us: self.timestamp_us, ttl_s: self.ttl_s, op: Some(op) };
        let mutation = Mutation { table: Some(view.reference.clone()), partition, changes: vec![change] };
        Ok((key.token(), mutation))
    }
}

/// A value in its typed wire form; the node checks it against the column's type.
pub(crate) fn wire(value: impl IntoValue) -> trefoil_proto::v1::Value {
    value.into_value().map_or_else(value::null, value::from_model)
}

/// Several writes in one request. Created by [`Client::batch`].
#[derive(Debug, Clone)]
#[must_use = "a batch does nothing until it is sent"]
pub struct Batch {
    pub(crate) client: Client,
    pub(crate) writes: Vec<Write>,
    pub(crate) request_id: Option<u128>,
    pub(crate) options: RequestOptions,
}

impl Batch {
    /// Adds a write. The batch's request ID, consistency level, timeout and retry policy replace those of the write.
    pub fn with(mut self, write: Write) -> Batch {
        self.writes.push(write);
        self
    }

    /// Sets the request ID; see [`Write::request_id`]. A resent batch is idempotent if it has the same writes in the
    /// same order, each with an explicit timestamp.
    pub fn request_id(mut self, id: u128) -> Batch {
        self.request_id = Some(id);
        self
    }

    /// Overrides the client's consistency level for all writes of the batch.
    pub fn consistency(mut self, consistency: Consistency) -> Batch {
        self.options.consistency = Some(consistency);
        self
    }

    /// Overrides the client's timeout, which covers all attempts.
    pub fn timeout(mut self, timeout: Duration) -> Batch {
        self.options.timeout = Some(timeout);
        self
    }

    /// Has the cluster record a trace; see [`Client::traces`].
    pub fn traced(mut self) -> Batch {
        self.options.is_traced = true;
        self
    }

    /// Sends the batch to a replica of its first write and returns one result per write, in order. Writes that fail
    /// with a transient error are retried; those of one partition stay atomic.
    pub async fn send(self) -> Result<Vec<Result<WriteResult>>> {
        let measurement =
            self.client.shared.measure(Access::Write, &self.options, || Summary::batch(self.writes.len()));
        let result = measurement.cover(Box::pin(self.execute())).await;

        let failed = result.iter().flatten().filter_map(|item| item.as_ref().err());
        let worst = failed.max_by_key(|error| error.outcome() != Outcome::NotApplied);
        measurement.end_with(result.as_ref().err().or(worst));
        result
    }

    async fn execute(&self) -> Result<Vec<Result<WriteResult>>> {
        // The ID and timestamp are fixed once, so that a retry is the same write.
        let shared = &self.client.shared;
        let id = self.request_id.unwrap_or_else(|| shared.next_request_id());
        let needs_default = self.writes.iter().any(|write| write.timestamp_us.is_none());
        let readings = self.writes.iter().filter(|write| write.is_clock_reading && !needs_default);
        let default_us = readings.filter_map(|write| write.timestamp_us).max();
        let options = shared.options(id, &self.options, default_us.or_else(|| Some(shared.next_timestamp())));
        let deadline = self.client.shared.deadline(&self.options);

        let mut progress = Progress::new(self.writes.len(), self.options.repetition);
        let mut pending: Vec<usize> = (0..self.writes.len()).collect();
        while !pending.is_empty() {
            progress.round += 1;
            let items = match self.send_some(&pending, &options, &mut progress.repetition, deadline).await {
                Ok(items) => items,
                Err(error) if progress.round == 1 && !error.is_schema_out_of_date() => return Err(error),
                Err(error) => pending.iter().map(|_| Err(error.clone())).collect(),
            };

            pending = self.record_results(&pending, items, &mut progress, deadline);
            if progress.stale
                && let Err(error) = Box::pin(self.refresh_tables(&pending, deadline)).await
            {
                // An error for the whole batch would say that none of it was applied.
                if progress.is_untouched() {
                    return Err(error);
                }
                break;
            }

            progress.stale = false;
            if pending.is_empty() || Instant::now() + progress.delay >= deadline {
                break;
            }
            unconstrained(sleep(progress.delay)).await;
            shared.recorder.count_retry();
        }

        Ok(progress.results.into_iter().flatten().collect())
    }

    async fn refresh_tables(&self, places: &[usize], deadline: Instant) -> Result<()> {
        let tables: BTreeSet<&str> = places.iter().map(|place| self.writes[*place].table.as_str()).collect();
        for table in tables {
            self.client.fetch_table(table, Some(deadline)).await?;
        }
        Ok(())
    }

    /// Sends the writes with these indexes and returns one result for each. Their tables may restrict `repetition`.
    async fn send_some(
        &self,
        places: &[usize],
        options: &Options,
        repetition: &mut Repetition,
        deadline: Instant,
    ) -> Result<Vec<Result<WriteResult>>> {
        let shared = &self.client.shared;
        let mut views = Vec::with_capacity(places.len());
        for &place in places {
            views.push(self.client.table_until(&self.writes[place].table, Some(deadline)).await?);
        }

        *repetition = views.iter().fold(*repetition, |wanted, view| wanted.in_table(&view.table));
        let policy = RequestOptions { repetition: *repetition, ..self.options };
        // A retry builds the request again, so that no copy of it is kept while it is in flight.
        let operation = || -> Result<_> {
            let mut target = None;
            let mut mutations = Vec::with_capacity(places.len());
            for (&place, view) in places.iter().zip(&views) {
                let built = self.writes[place].build_with_default(view, options.default_timestamp_us);
                let (token, mutation) = built.map_err(|error| at_index(error, place))?;
                target.get_or_insert((view.keyspace.as_str(), token));
                mutations.push(mutation);
            }
            Ok((target, Op::Batch(Box::new(BatchRequest { options: Some(options.clone()), mutations }))))
        };

        let (target, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        match shared.execute_until(op, again, target, &policy, deadline).await? {
            Answer::Batch(batch) if batch.items.len() == places.len() => {
                Ok(batch.items.into_iter().map(|item| item_result(item.result)).collect())
            }
            other => Err(Error::unexpected(&other)),
        }
    }

    /// Records the latest result of each write, and returns the indexes of the writes to retry.
    fn record_results(
        &self,
        places: &[usize],
        items: Vec<Result<WriteResult>>,
        progress: &mut Progress,
        deadline: Instant,
    ) -> Vec<usize> {
        let mut at_least = Duration::ZERO;
        let mut again = Vec::new();
        // One withdrawal from the budget covers all writes, so that a partition is never retried in part.
        let may_repeat = LazyCell::new(|| self.client.shared.may_repeat());

        for (&place, mut item) in places.iter().zip(items) {
            progress.doubtful[place] |= item.as_ref().is_err_and(|error| error.outcome() != Outcome::NotApplied);
            if progress.doubtful[place] {
                item = item.map_err(Error::with_unknown_outcome);
            }

            let decision = match &item {
                Err(Error::Refused { error, .. }) => decide(&Failure::Refused((**error).clone()), progress.repetition),
                _ => Decision::GiveUp,
            };
            let stale = item.as_ref().is_err_and(Error::is_schema_out_of_date);

            match decision {
                _ if stale && progress.round == 1 => {
                    progress.stale = true;
                    again.push(place);
                }
                Decision::Later { at_least: asked }
                    if progress.round < ROUNDS_MAX && Instant::now() + asked < deadline && *may_repeat =>
                {
                    at_least = at_least.max(asked);
                    again.push(place);
                }
                _ => {}
            }
            progress.results[place] = Some(item);
        }

        progress.delay = at_least + backoff(progress.round, rand::random_range(0.0..=1.0));
        again
    }
}

fn item_result(item: Option<ItemResult>) -> Result<WriteResult> {
    let error = match item {
        Some(ItemResult::Write(result)) => return Ok(result),
        Some(ItemResult::Error(error)) => error,
        None => trefoil_proto::v1::Error::default(),
    };
    let outcome = error.outcome();
    Err(Error::Refused { error: Box::new(error), outcome, attempts: 1 })
}

pub(crate) fn at_index(error: Error, index: usize) -> Error {
    match error {
        Error::Invalid(invalid) => Error::Invalid(invalid.op(index)),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::*;
    use crate::request::select::Select;

    fn size<T, F: Future>(_: impl FnOnce(T) -> F) -> usize {
        size_of::<F>()
    }

    /// Spawning a request moves its future several times, so rarely used state is boxed.
    #[test]
    fn what_waits_for_an_answer_is_small() {
        let sizes = [size(Write::send), size(Batch::send), size(Select::one)];
        assert!(sizes.into_iter().zip([1_536, 1_536, 2_560]).all(|(size, most)| size <= most), "{sizes:?}");
    }
}
