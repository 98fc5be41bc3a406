//! Reads and writes one table of the target, and retries while it is unavailable or overloaded.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::Code;
use trefoil_driver::{Client, Error as ClientError, Outcome, Repetition};
use trefoil_model::Token;
use trefoil_proto::v1::batch_item::Result as Item;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target as Rows;
use trefoil_proto::v1::{
    BatchItem, BatchRequest, ClusteringRange, IncrementRequest, Mutation, Options, Projection, ReadRequest, Slice,
    TableRef, TokenScan, ValueForm,
};

use super::decode::target_records;
use super::difference::Rules;
use super::edits::{Edit, batches, increments};
use super::pace::{Backoff, is_stale, now_s};
use super::record::{Key, Layout, Record, Rejected};
use super::scan::{Cursor, Page};
use super::span::Span;
use crate::data::import::load::is_retryable;
use crate::terminal::error::{Error, Result};

/// The maximum number of rows in one request.
const BATCH_ROWS_MAX: usize = 128;
/// The maximum number of requests in flight for one page.
const BATCHES_IN_FLIGHT: usize = 2;
/// How long to wait for an increment with an unknown outcome to take effect, before its counter is read again.
const INCREMENT_SETTLE_TIME: Duration = Duration::from_secs(10);

/// The edits of one mutation.
#[derive(Clone, Copy)]
struct Write<'a> {
    /// At least one edit, all of the same row.
    edits: &'a [Edit<'a>],
    is_whole_row: bool,
}

/// A table of the target.
pub struct Target<'a> {
    client: &'a Client,
    layout: &'a Layout,
    /// The table's ID without a version, so that a new index does not stop the copy. TRUNCATE changes the ID, and so
    /// does stop it.
    table: TableRef,
}

impl<'a> Target<'a> {
    /// The table of `layout`.
    pub fn new(client: &'a Client, layout: &'a Layout) -> Target<'a> {
        let id = Bytes::copy_from_slice(layout.table.id.0.as_bytes());
        Target { client, layout, table: TableRef { id, ..TableRef::default() } }
    }

    /// Reads the page at a cursor. Also returns the cursor of the next page.
    pub async fn scan(&self, cursor: Cursor<Bytes>, page_rows: u32) -> Result<(Option<Cursor<Bytes>>, Page)> {
        let read = async |span: Span, state: Option<Bytes>| {
            let scan = TokenScan { after_token: Some(span.after), up_to_token: Some(span.up_to), ranges: Vec::new() };
            let paging_state = state.unwrap_or_default();
            let request = ReadRequest { paging_state, page_rows, ..self.request(Rows::Scan(scan)) };

            let mut result = self.read(Token(span.up_to), &request).await;
            // Before a partition is skipped, try a page of one row: its rows may be too large only together.
            if matches!(result, Err(Error::Unreadable(_))) && span.width() == 1 {
                result = self.read(Token(span.up_to), &ReadRequest { page_rows: 1, ..request }).await;
            }
            result.map(|(records, next)| (next, Page { records, ..Page::default() }))
        };
        Box::pin(cursor.next_page(read)).await
    }

    /// The record with this key.
    pub async fn lookup(&self, key: &Key) -> Result<Option<Record>> {
        let values = key.wire_clustering();
        let range = ClusteringRange { from: values.clone(), to: values, ..ClusteringRange::default() };
        let ranges = if range.from.is_empty() { Vec::new() } else { vec![range] };
        let slice = Slice { partition: key.wire_partition(), ranges };
        let mut request = ReadRequest { limit: 1, ..self.request(Rows::Slice(slice)) };

        loop {
            let (records, next) = self.read(key.token(), &request).await?;
            match (records.into_iter().find(|record| record.key.position == key.position), next) {
                (None, Some(state)) => request.paging_state = state,
                (found, _) => return Ok(found),
            }
        }
    }

    fn request(&self, rows: Rows) -> ReadRequest {
        let projection = Projection {
            columns: self.layout.cells.iter().map(|column| column.name.clone()).collect(),
            with_metadata: true,
            with_elements: true,
            value_form: ValueForm::Raw.into(),
            omit_columns: true,
        };
        let table = Some(self.table.clone());
        ReadRequest { table, projection: Some(projection), target: Some(rows), ..ReadRequest::default() }
    }

    async fn read(&self, token: Token, request: &ReadRequest) -> Result<(Vec<Record>, Option<Bytes>)> {
        let build = |options: Options| Op::Read(Box::new(ReadRequest { options: Some(options), ..request.clone() }));
        let mut backoff = Backoff::start();
        loop {
            let error = match self.send(token, Repetition::Safe, &build).await {
                Ok(Answer::Page(page)) => {
                    let records = target_records(self.layout, &page).map_err(Error::Migration)?;
                    return Ok((records, Some(page.paging_state).filter(|state| !state.is_empty())));
                }
                Ok(_) => unexpected(),
                Err(error) if is_beyond_limits(&error) => {
                    return Err(Error::Unreadable(format!("cannot read from this cluster: {error}")));
                }
                Err(error) => error,
            };

            if !(is_retryable(&error) && backoff.pause().await) {
                return Err(error.into());
            }
        }
    }

    /// Sends the edits of rows that were read at `read_s`, and returns the rows that the target has refused. Returns
    /// `None` if the rows have become too old to be written, and must be read again.
    pub async fn write(&self, edits: &[Edit<'_>], read_s: i64) -> Result<Option<Vec<Rejected>>> {
        let bytes = |edits: &[Edit<'_>]| edits.iter().map(|edit| edit.bytes).sum::<usize>();
        let mut writes = Vec::new();
        for row in edits.chunk_by(|one, other| std::ptr::eq(one.key, other.key)) {
            // A row that fits in one mutation is written atomically, so nothing of it remains if it is refused.
            let parts = batches(row, usize::MAX, |edit| edit.bytes);
            writes.extend(parts.iter().map(|edits| Write { edits, is_whole_row: parts.len() == 1 }));
        }

        let batches = stream::iter(batches(&writes, BATCH_ROWS_MAX, |write| bytes(write.edits)));
        let sent = batches.map(|batch| self.write_batch(batch, read_s)).buffered(BATCHES_IN_FLIGHT);
        let outcomes: Vec<Option<Vec<Rejected>>> = sent.try_collect().await?;

        let Some(rejected) = outcomes.into_iter().collect::<Option<Vec<_>>>() else { return Ok(None) };
        let mut rejected = rejected.concat();
        rejected.dedup_by(|one, other| one.key == other.key);
        Ok(Some(rejected))
    }

    async fn write_batch(&self, batch: &[Write<'_>], read_s: i64) -> Result<Option<Vec<Rejected>>> {
        let mut pending = batch.to_vec();
        let mut rejected = Vec::new();
        let mut at_once = batch.len();
        let mut backoff = Backoff::start();
        while !pending.is_empty() {
            if is_stale(read_s, now_s()) {
                return Ok(None);
            }

            let sent: Vec<Write<'_>> = pending.drain(..at_once.min(pending.len())).collect();
            let results = self.attempt(&sent).await;
            let mut transient = None;
            for (&write, result) in sent.iter().zip(results) {
                match result {
                    Ok(()) => backoff.extend(),
                    Err(error) if is_retryable(&error) => {
                        pending.push(write);
                        transient = Some(error);
                    }
                    Err(error) if error.code() != Code::InvalidArgument => return Err(error.into()),
                    Err(error) if sent.len() == 1 => {
                        let key = self.layout.key_json(write.edits[0].key.values());
                        let rest = if write.is_whole_row { "" } else { "; this cluster may hold a part of the row" };
                        rejected.push(Rejected { key, reason: format!("{error}{rest}") });
                    }
                    // The rows of a partition fail together. Sent alone, each shows whether it is at fault.
                    Err(_) => {
                        pending.push(write);
                        at_once = 1;
                    }
                }
            }

            if let Some(error) = transient
                && !backoff.pause().await
            {
                return Err(error.into());
            }
        }

        Ok(Some(rejected))
    }

    /// Sends at least one write, and returns a result for each.
    async fn attempt(&self, writes: &[Write<'_>]) -> Vec<Result<(), ClientError>> {
        let build = |options: Options| {
            let now_s = now_s();
            let mutations = writes.iter().map(|Write { edits, .. }| Mutation {
                table: Some(self.table.clone()),
                partition: edits[0].key.wire_partition(),
                changes: edits.iter().map(|edit| edit.change(now_s)).collect(),
            });
            Op::Batch(Box::new(BatchRequest { options: Some(options), mutations: mutations.collect() }))
        };

        let result = |item: BatchItem| match item.result {
            Some(Item::Write(_)) => Ok(()),
            Some(Item::Error(error)) => {
                Err(ClientError::Refused { outcome: error.outcome(), error: Box::new(error), attempts: 1 })
            }
            None => Err(unexpected()),
        };

        match self.send(writes[0].edits[0].key.token(), Repetition::Safe, &build).await {
            Ok(Answer::Batch(batch)) if batch.items.len() == writes.len() => {
                batch.items.into_iter().map(result).collect()
            }
            Ok(_) => vec![Err(unexpected()); writes.len()],
            Err(error) => vec![Err(error); writes.len()],
        }
    }

    /// Increments the counters of a row until they equal the source's. Each attempt first reads them, so that neither a
    /// retry nor a resumed copy counts twice.
    pub async fn level_counters(&self, key: &Key, source: Option<&Record>) -> Result<()> {
        let rules = Rules { now_s: 0, tolerance_s: 0, ignores_write_times: true, keeps_rows: false };
        let mut backoff = Backoff::start();
        loop {
            let present = self.lookup(key).await?;
            let difference = rules.compare(self.layout, source, present.as_ref());
            let adds = difference.map(|difference| increments(self.layout, &difference)).unwrap_or_default();
            if adds.is_empty() {
                return Ok(());
            }

            let build = |options: Options| {
                Op::Increment(Box::new(IncrementRequest {
                    options: Some(options),
                    table: Some(self.table.clone()),
                    partition: key.wire_partition(),
                    clustering: key.wire_clustering(),
                    adds: adds.clone(),
                }))
            };

            let Err(error) = self.send(key.token(), Repetition::Unsafe, &build).await else { return Ok(()) };
            if !(is_retryable(&error) && backoff.pause().await) {
                return Err(error.into());
            }
            if error.outcome() != Outcome::NotApplied {
                tokio::time::sleep(INCREMENT_SETTLE_TIME).await;
            }
        }
    }

    async fn send(
        &self,
        token: Token,
        repetition: Repetition,
        build: &dyn Fn(Options) -> Op,
    ) -> Result<Answer, ClientError> {
        Box::pin(self.client.send_operation((&self.layout.keyspace, token), repetition, build)).await
    }
}

/// Whether a read has met a row that exceeds a message, or too many tombstones.
fn is_beyond_limits(error: &ClientError) -> bool {
    match error.code() {
        Code::OutOfRange => true,
        Code::FailedPrecondition => matches!(error.detail(), Some(Detail::Limit(_))),
        _ => false,
    }
}

fn unexpected() -> ClientError {
    ClientError::Column { column: String::new(), reason: "the response does not match the request".to_owned() }
}
