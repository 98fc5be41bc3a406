//! Writes: built by column names, sent as one mutation, or several in a batch.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};
use trefoil::model::{ColumnKind, Token, Value};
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
use crate::place::{Comparison, Equal, Limit, OfKey, encode, locate};
use crate::retry::{Decision, Failure, Repetition, backoff, decide};
use crate::schema::TableView;
use crate::schema_fetch::RequestSchema;
use crate::value::IntoValue;

/// How many times the failed writes of a batch are sent, at most.
const ROUNDS_MAX: u32 = 6;

/// What can be written as a row: pairs of column and value. A column that is left out stays as it is.
pub trait ToRow {
    /// Columns and their values; `None` is null.
    fn to_row(&self) -> Vec<(String, Option<Value>)>;
}

/// One write to one partition. Made by [`Client::insert`], [`Client::update`] and [`Client::delete`].
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is sent"]
pub struct Write {
    client: Client,
    table: String,
    kind: Kind,
    values: Vec<(String, Option<Value>)>,
    limits: Vec<Limit>,
    deleted_columns: Vec<String>,
    /// What becomes of elements of columns that are not frozen.
    elements: Vec<CellWrite>,
    ttl_s: Option<u32>,
    timestamp_us: Option<i64>,
    request_id: Option<u128>,
    options: RequestOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Insert,
    Update,
    Delete,
}

impl Client {
    /// Writes a row of `keyspace.table` and makes it exist even if all its columns are null.
    pub fn insert(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Insert)
    }

    /// Writes columns of a row of `keyspace.table`, which exists as long as one of them is not null. With the partition
    /// key alone: static columns.
    pub fn update(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Update)
    }

    /// Deletes from `keyspace.table`: the row of a whole key, the rows of a shorter one or of limits, or the partition if
    /// only its key is given. With [`Write::column`]: only these columns.
    pub fn delete(&self, table: impl Into<String>) -> Write {
        Write::new(self, table.into(), Kind::Delete)
    }

    /// Several writes in one request. Those of one partition of one table are made as a whole; each partition by itself.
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
            request_id: None,
            options: RequestOptions::default(),
        }
    }

    /// A column and its value; `None` is null. Key columns too.
    pub fn value(mut self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.values.push((column.into(), value.into_value()));
        self
    }

    /// The same as [`Write::value`], for columns of the key.
    pub fn key(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.value(column, value)
    }

    /// All columns of a row.
    pub fn row(mut self, row: &impl ToRow) -> Write {
        self.values.extend(row.to_row());
        self
    }

    /// Of a delete: this column only.
    pub fn column(mut self, column: impl Into<String>) -> Write {
        self.deleted_columns.push(column.into());
        self
    }

    /// Adds elements to a list, set or map that is not frozen: behind the others of a list; in a map they replace what
    /// stands at their keys. None of these operations on elements reads before it writes.
    pub fn append(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Append(wire(elements)))
    }

    /// Adds elements to a list that is not frozen, before the others.
    pub fn prepend(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Prepend(wire(elements)))
    }

    /// Removes these elements of a set, or what stands at these keys of a map, given as a set.
    pub fn remove(self, column: impl Into<String>, elements: impl IntoValue) -> Write {
        self.element(column, CellOp::Remove(wire(elements)))
    }

    /// Sets what stands at a key of a map, or a field of a user-defined type by its name; `None` deletes it.
    pub fn set_element(self, column: impl Into<String>, path: impl IntoValue, value: impl IntoValue) -> Write {
        let element = Element { path: Some(wire(path)), value: Some(wire(value)) };
        self.element(column, CellOp::SetElement(element))
    }

    /// Deletes what stands at a key of a map, an element of a set, or a field of a user-defined type by its name.
    pub fn delete_element(self, column: impl Into<String>, path: impl IntoValue) -> Write {
        self.element(column, CellOp::DeleteElement(wire(path)))
    }

    fn element(mut self, column: impl Into<String>, op: CellOp) -> Write {
        self.elements.push(CellWrite { column: column.into(), op: Some(op) });
        self
    }

    /// Of a delete: only rows whose first clustering column without a value is at least this.
    pub fn at_least(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::AtLeast, value)
    }

    /// Of a delete: only rows whose first clustering column without a value is more than this.
    pub fn more_than(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::MoreThan, value)
    }

    /// Of a delete: only rows whose first clustering column without a value is at most this.
    pub fn at_most(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::AtMost, value)
    }

    /// Of a delete: only rows whose first clustering column without a value is less than this.
    pub fn less_than(self, column: impl Into<String>, value: impl IntoValue) -> Write {
        self.limit(column.into(), Comparison::LessThan, value)
    }

    fn limit(mut self, column: String, comparison: Comparison, value: impl IntoValue) -> Write {
        self.limits.push((column, comparison, value.into_value()));
        self
    }

    /// What is written is gone after so many seconds; 0: never, whatever the table's default is.
    pub fn ttl_s(mut self, seconds: u32) -> Write {
        self.ttl_s = Some(seconds);
        self
    }

    /// Microseconds since 1970 that decide between versions, instead of the client's clock.
    pub fn timestamp_us(mut self, timestamp_us: i64) -> Write {
        self.timestamp_us = Some(timestamp_us);
        self
    }

    /// Names the request in the nodes' logs, instead of a number of the client's. A write with a timestamp and an id of its own is the
    /// same write whenever it is sent, also where it adds to a list: the places of new elements come from both.
    pub fn request_id(mut self, id: u128) -> Write {
        self.request_id = Some(id);
        self
    }

    /// How many replicas must have it, instead of the client's level.
    pub fn consistency(mut self, consistency: Consistency) -> Write {
        self.options.consistency = Some(consistency);
        self
    }

    /// How long it may take with all attempts, instead of the client's timeout.
    pub fn timeout(mut self, timeout: Duration) -> Write {
        self.options.timeout = Some(timeout);
        self
    }

    /// Whether it may be sent again after an unknown outcome; [`Repetition::Safe`] if it is not set.
    pub fn repetition(mut self, repetition: Repetition) -> Write {
        self.options.repetition = repetition;
        self
    }

    /// Sends it.
    pub async fn send(self) -> Result<WriteResult> {
        // Fixed once, so that every attempt is the same write.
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
            let (token, mutation) = self.build(view)?;
            let options = Some(shared.options(id, &self.options, Some(timestamp_us)));
            let op = Op::Mutate(Box::new(MutateRequest { options, mutation: Some(mutation) }));
            Ok((token, op))
        };
        let (token, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        match shared.execute_until(op, again, Some((&view.keyspace, token)), &self.options, deadline).await? {
            Answer::Write(result) => Ok(result),
            other => Err(Error::unexpected(&other)),
        }
    }

    /// The mutation, and the token of its partition.
    fn build(&self, view: &TableView) -> Result<(Token, Mutation)> {
        let mut key: OfKey<Equal<'_>> = OfKey::new();
        // One of the values at least is of the key.
        let mut cells = Vec::with_capacity(self.values.len().saturating_sub(1) + self.deleted_columns.len());
        for (name, value) in &self.values {
            let column = view.column(name)?;
            if matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_)) {
                key.push((name, value));
                continue;
            }
            if self.kind == Kind::Delete {
                let reason = "is not part of the key; columns to delete are named without a value";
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
            view.column(&write.column)?;
            cells.push(write.clone());
        }
        let located = locate(view, &key, &self.limits)?;
        let Some((key, partition)) = located.partition else {
            return Err(view.place(InvalidDetail::new("the key is not given")));
        };
        if self.kind != Kind::Delete && !(self.deleted_columns.is_empty() && self.limits.is_empty()) {
            return Err(view.place(InvalidDetail::new("limits and columns without a value are for deletes")));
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

/// A value in its typed form; the node checks whether it fits its column.
fn wire(value: impl IntoValue) -> trefoil_proto::v1::Value {
    value.into_value().map_or_else(value::null, value::from_model)
}

/// Several writes in one request. Made by [`Client::batch`].
#[derive(Debug, Clone)]
#[must_use = "a batch does nothing until it is sent"]
pub struct Batch {
    client: Client,
    writes: Vec<Write>,
    request_id: Option<u128>,
    options: RequestOptions,
}

impl Batch {
    /// Adds a write. Its own id, level, timeout and repetition do not count, those of the batch do.
    pub fn with(mut self, write: Write) -> Batch {
        self.writes.push(write);
        self
    }

    /// See [`Write::request_id`]: of writes that all have a timestamp of their own, in the same order.
    pub fn request_id(mut self, id: u128) -> Batch {
        self.request_id = Some(id);
        self
    }

    /// How many replicas must have each write, instead of the client's level.
    pub fn consistency(mut self, consistency: Consistency) -> Batch {
        self.options.consistency = Some(consistency);
        self
    }

    /// How long it may take with all attempts, instead of the client's timeout.
    pub fn timeout(mut self, timeout: Duration) -> Batch {
        self.options.timeout = Some(timeout);
        self
    }

    /// Sends it to a replica of the first write: one result for each write, in their order. Writes that failed in a way that
    /// time heals are sent again, those of one partition still as a whole.
    pub async fn send(self) -> Result<Vec<Result<WriteResult>>> {
        // Fixed once, id and timestamp: what is sent again is the same write.
        let shared = &self.client.shared;
        let id = self.request_id.unwrap_or_else(|| shared.next_request_id());
        let options = shared.options(id, &self.options, Some(shared.next_timestamp()));
        let deadline = self.client.shared.deadline(&self.options);
        let mut progress = Progress::new(self.writes.len());
        let mut pending: Vec<usize> = (0..self.writes.len()).collect();
        while !pending.is_empty() {
            progress.round += 1;
            let items = match self.send_some(&pending, &options, deadline).await {
                Ok(items) => items,
                Err(error) if progress.round == 1 && !error.is_schema_out_of_date() => return Err(error),
                Err(error) => pending.iter().map(|_| Err(error.clone())).collect(),
            };
            pending = self.sort_out(&pending, items, &mut progress);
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

    /// Sends the writes of these places; one result for each.
    async fn send_some(
        &self,
        places: &[usize],
        options: &Options,
        deadline: Instant,
    ) -> Result<Vec<Result<WriteResult>>> {
        let shared = &self.client.shared;
        let mut mutations = Vec::with_capacity(places.len());
        let mut target = None;
        for &place in places {
            let write = &self.writes[place];
            let view = self.client.table_until(&write.table, Some(deadline)).await?;
            let (token, mutation) = write.build(&view).map_err(|error| at_index(error, place))?;
            target.get_or_insert_with(|| (view.keyspace.clone(), token));
            mutations.push(mutation);
        }
        let op = Op::Batch(Box::new(BatchRequest { options: Some(options.clone()), mutations }));
        let target = target.as_ref().map(|(keyspace, token)| (keyspace.as_str(), *token));
        match shared.execute_until(op.clone(), || Ok(op.clone()), target, &self.options, deadline).await? {
            Answer::Batch(batch) if batch.items.len() == places.len() => {
                Ok(batch.items.into_iter().map(|item| item_result(item.result)).collect())
            }
            other => Err(Error::unexpected(&other)),
        }
    }

    /// Records the latest result of each write; returns the places of those to retry.
    fn sort_out(&self, places: &[usize], items: Vec<Result<WriteResult>>, progress: &mut Progress) -> Vec<usize> {
        let mut at_least = Duration::ZERO;
        let mut again = Vec::new();
        // One request, whatever the number of writes: those of one partition must not be sent again in part.
        let may_repeat = LazyCell::new(|| self.client.shared.may_repeat());
        for (&place, mut item) in places.iter().zip(items) {
            progress.doubtful[place] |= item.as_ref().is_err_and(|error| error.outcome() != Outcome::NotApplied);
            if progress.doubtful[place] {
                item = item.map_err(Error::doubtful);
            }
            let decision = match &item {
                Err(Error::Refused { error, .. }) => {
                    decide(&Failure::Refused((**error).clone()), self.options.repetition)
                }
                _ => Decision::GiveUp,
            };
            let stale = item.as_ref().is_err_and(Error::is_schema_out_of_date);
            match decision {
                _ if stale && progress.round == 1 => {
                    progress.stale = true;
                    again.push(place);
                }
                Decision::Later { at_least: asked } if progress.round < ROUNDS_MAX && *may_repeat => {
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

/// What has become of the writes of a batch, by their places.
struct Progress {
    /// How many times a request was sent.
    round: u32,
    results: Vec<Option<Result<WriteResult>>>,
    /// Whose outcome was unknown once; it stays so, whatever a later round says.
    doubtful: Vec<bool>,
    /// A table has changed.
    stale: bool,
    /// Before the next round.
    delay: Duration,
}

impl Progress {
    fn new(writes: usize) -> Progress {
        let results = (0..writes).map(|_| None).collect();
        Progress { round: 0, results, doubtful: vec![false; writes], stale: false, delay: Duration::ZERO }
    }

    /// Whether it is certain that no write was applied.
    fn is_untouched(&self) -> bool {
        !self.doubtful.contains(&true) && self.results.iter().flatten().all(Result::is_err)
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

fn at_index(error: Error, index: usize) -> Error {
    match error {
        Error::Invalid(invalid) => Error::Invalid(invalid.op(index)),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::*;
    use crate::select::Select;

    fn size<T, F: Future>(_: impl FnOnce(T) -> F) -> usize {
        size_of::<F>()
    }

    /// Whoever spawns a request moves all of it several times: what is hardly ever needed lies apart.
    #[test]
    fn what_waits_for_an_answer_is_small() {
        let sizes = [size(Write::send), size(Batch::send), size(Select::one)];
        assert!(sizes.into_iter().zip([1_536, 1_536, 2_560]).all(|(size, most)| size <= most), "{sizes:?}");
    }
}
