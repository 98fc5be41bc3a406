//! Reads: built from column names and values, fetched page by page.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::time::Instant;
use trefoil_model::{Token, TokenRange, Value};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::{
    self, Consistency, InvalidDetail, Projection, ReadCost, ReadPage, ReadRequest, SerialConsistency,
    SerialReadRequest, TokenScan, ValueForm,
};

use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::request::place::{Comparison, Equal, Limit, Located, OfKey, locate};
use crate::row::{FromRow, Heading, Row};
use crate::schema::TableView;
use crate::schema_fetch::RequestSchema;
use crate::telemetry::{Access, Summary};
use crate::value::IntoValue;

/// A stream of rows, fetched page by page. It ends after the first error.
pub type Rows<T = Row> = Pin<Box<dyn Stream<Item = Result<T>> + Send>>;

/// A stream of pages. It ends after the first error.
pub type Pages = Pin<Box<dyn Stream<Item = Result<Page>> + Send>>;

/// One page of a read's result.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// The rows. A page may be empty even though more pages follow.
    pub rows: Vec<Row>,
    /// Warnings for humans, for example that the read came close to a guardrail.
    pub warnings: Vec<String>,
    /// The cost of reading the page, if [`Select::trace`] was set.
    pub cost: Option<ReadCost>,
}

/// A read of one partition, or a scan of a token range. Created by [`Client::select`].
#[derive(Debug, Clone)]
#[must_use = "a read does nothing until its rows are fetched"]
pub struct Select {
    client: Client,
    table: String,
    columns: Option<Vec<String>>,
    metadata: bool,
    elements: bool,
    equal: Vec<(String, Option<Value>)>,
    limits: Vec<Limit>,
    tokens: TokenRange,
    reversed: bool,
    limit: u64,
    per_partition_limit: u32,
    page_rows: u32,
    page_bytes: u32,
    options: RequestOptions,
}

impl Client {
    /// Builds a read of `keyspace.table`: of one partition if [`Select::key`] sets its key, otherwise of the whole
    /// table.
    pub fn select(&self, table: impl Into<String>) -> Select {
        Select {
            client: self.clone(),
            table: table.into(),
            columns: None,
            metadata: false,
            elements: false,
            equal: Vec::new(),
            limits: Vec::new(),
            tokens: TokenRange::ALL,
            reversed: false,
            limit: 0,
            per_partition_limit: 0,
            page_rows: 0,
            page_bytes: 0,
            options: RequestOptions::default(),
        }
    }
}

impl Select {
    /// Returns only these columns and the primary key. An empty list returns only the key.
    pub fn columns<I: IntoIterator<Item: Into<String>>>(mut self, columns: I) -> Select {
        self.columns = Some(columns.into_iter().map(Into::into).collect());
        self
    }

    /// Also returns the timestamp and TTL of each value; see [`Row::metadata`].
    pub fn with_metadata(mut self) -> Select {
        self.metadata = true;
        self
    }

    /// Also returns the path, timestamp and TTL of each element of non-frozen columns, and each row's marker; see
    /// [`Row::elements`] and [`Row::marker`].
    pub fn with_elements(mut self) -> Select {
        self.elements = true;
        self
    }

    /// Restricts the read to rows with `column = value`. Set every column of the partition key, and optionally a prefix
    /// of the clustering columns.
    pub fn key(mut self, column: impl Into<String>, value: impl IntoValue) -> Select {
        self.equal.push((column.into(), value.into_value()));
        self
    }

    /// Restricts the read to rows with `column >= value`. A bound applies to the first clustering column that
    /// [`Select::key`] has not set.
    pub fn at_least(self, column: impl Into<String>, value: impl IntoValue) -> Select {
        self.limited(column.into(), Comparison::AtLeast, value)
    }

    /// Restricts the read to rows with `column > value`. See [`Select::at_least`].
    pub fn more_than(self, column: impl Into<String>, value: impl IntoValue) -> Select {
        self.limited(column.into(), Comparison::MoreThan, value)
    }

    /// Restricts the read to rows with `column <= value`. See [`Select::at_least`].
    pub fn at_most(self, column: impl Into<String>, value: impl IntoValue) -> Select {
        self.limited(column.into(), Comparison::AtMost, value)
    }

    /// Restricts the read to rows with `column < value`. See [`Select::at_least`].
    pub fn less_than(self, column: impl Into<String>, value: impl IntoValue) -> Select {
        self.limited(column.into(), Comparison::LessThan, value)
    }

    fn limited(mut self, column: String, comparison: Comparison, value: impl IntoValue) -> Select {
        self.limits.push((column, comparison, value.into_value()));
        self
    }

    /// Restricts a scan to the partitions in a token range. Disjoint ranges can be scanned in parallel.
    pub fn tokens(mut self, tokens: TokenRange) -> Select {
        self.tokens = tokens;
        self
    }

    /// Returns the rows of each partition in reverse clustering order.
    pub fn reversed(mut self) -> Select {
        self.reversed = true;
        self
    }

    /// Returns at most this many rows; 0 means no limit.
    pub fn limit(mut self, rows: u64) -> Select {
        self.limit = rows;
        self
    }

    /// Returns at most this many rows per partition; 0 means no limit.
    pub fn per_partition_limit(mut self, rows: u32) -> Select {
        self.per_partition_limit = rows;
        self
    }

    /// Sets the page size in rows; 0 uses the node's default.
    pub fn page_rows(mut self, rows: u32) -> Select {
        self.page_rows = rows;
        self
    }

    /// Sets the approximate page size in bytes; 0 uses the node's default.
    pub fn page_bytes(mut self, bytes: u32) -> Select {
        self.page_bytes = bytes;
        self
    }

    /// Reports the cost of each page in [`Page::cost`], and has the cluster record a trace; see [`Client::traces`].
    pub fn trace(mut self) -> Select {
        self.options.is_traced = true;
        self
    }

    /// Overrides the client's consistency level.
    pub fn consistency(mut self, consistency: Consistency) -> Select {
        self.options.consistency = Some(consistency);
        self
    }

    /// Makes this a serial read of one partition: it sees every conditional write that was applied before it began, and
    /// settles any whose outcome is unknown. Use the level of those writes. Each page is a separate serial read.
    pub fn serial(mut self, level: SerialConsistency) -> Select {
        self.options.serial = Some(level);
        self
    }

    /// Overrides the client's timeout. It applies to each page, and covers all attempts for that page.
    pub fn timeout(mut self, timeout: Duration) -> Select {
        self.options.timeout = Some(timeout);
        self
    }

    /// Returns the first row, if there is one.
    pub async fn one(self) -> Result<Option<Row>> {
        let select = self.limit(1);
        let mut found = select.first_page().await?;
        loop {
            if let Some(row) = found.page.rows.pop() {
                return Ok(Some(Row::new(&found.heading, row)?.with_marker(found.page.row_markers.pop())));
            }
            if found.page.paging_state.is_empty() {
                return Ok(None);
            }
            found = Box::pin(select.next_page(&found.view, found.page.paging_state)).await?;
        }
    }

    /// Collects all rows in memory. Use [`Select::stream`] for large results.
    pub async fn all(self) -> Result<Vec<Row>> {
        self.stream().try_collect().await
    }

    /// Like [`Select::one`], but converts the row with [`FromRow`].
    pub async fn one_as<T: FromRow>(self) -> Result<Option<T>> {
        self.one().await?.map(Row::into_typed).transpose()
    }

    /// Like [`Select::all`], but converts each row with [`FromRow`].
    pub async fn all_as<T: FromRow + Send + 'static>(self) -> Result<Vec<T>> {
        self.stream_as::<T>().try_collect().await
    }

    /// Streams the rows. Each page is a separate request with its own choice of node and its own retries, so a long
    /// scan survives node restarts.
    pub fn stream(self) -> Rows {
        Box::pin(self.pages().map_ok(|page| stream::iter(page.rows.into_iter().map(Ok))).try_flatten())
    }

    /// Like [`Select::stream`], but yields whole pages with their warnings and cost.
    pub fn pages(self) -> Pages {
        Box::pin(stream::try_unfold(Paging::Begin(Box::new(self)), Paging::next))
    }

    /// Like [`Select::stream`], but converts each row with [`FromRow`].
    pub fn stream_as<T: FromRow + Send + 'static>(self) -> Rows<T> {
        Box::pin(self.stream().map(|row| row.and_then(Row::into_typed)))
    }

    async fn first_page(&self) -> Result<Found> {
        let measurement =
            self.client.shared.measure(Access::Read, &self.options, || Summary::new("SELECT", &self.table));
        let result = measurement.cover(self.fetch_first()).await;
        measurement.end(result)
    }

    async fn fetch_first(&self) -> Result<Found> {
        let deadline = self.client.shared.deadline(&self.options);
        let mut schema = RequestSchema::new(self.client.table_until(&self.table, Some(deadline)).await?);
        loop {
            match self.page(&schema.view, Bytes::new(), deadline).await {
                Err(error) => schema.renew(&self.client, error, deadline).await?,
                found => return found,
            }
        }
    }

    /// Fetches the page after `paging_state`. The read continues if the table was altered, but fails if it was
    /// truncated or recreated, which gives it a new ID.
    async fn next_page(&self, view: &Arc<TableView>, paging_state: Bytes) -> Result<Found> {
        let measurement =
            self.client.shared.measure(Access::Read, &self.options, || Summary::new("SELECT", &self.table));
        let result = measurement.cover(self.fetch_next(view, paging_state)).await;
        measurement.end(result)
    }

    async fn fetch_next(&self, view: &Arc<TableView>, paging_state: Bytes) -> Result<Found> {
        let deadline = self.client.shared.deadline(&self.options);
        let mut last = match self.page(view, paging_state.clone(), deadline).await {
            Err(error) if error.is_schema_out_of_date() => error,
            found => return found,
        };

        let mut schema = RequestSchema::new(self.client.table_until(&self.table, Some(deadline)).await?);
        loop {
            schema.renew(&self.client, last.clone(), deadline).await?;
            if view.reference.id != schema.view.reference.id {
                return Err(last);
            }
            match self.page(&schema.view, paging_state.clone(), deadline).await {
                Err(error) => last = error,
                found => return found,
            }
        }
    }

    async fn page(&self, view: &Arc<TableView>, paging_state: Bytes, deadline: Instant) -> Result<Found> {
        let heading = match &self.columns {
            None => view.heading.clone(),
            Some(names) => Arc::new(Heading::new(&view.table, Some(names)).map_err(|invalid| view.place(invalid))?),
        };

        let shared = &self.client.shared;
        let id = shared.next_request_id();
        let operation = || {
            let (token, request) = self.request(view)?;
            let options = Some(shared.options(id, &self.options, None));
            let request = ReadRequest { options, paging_state: paging_state.clone(), ..request };
            let op = match self.options.serial {
                None => Op::Read(Box::new(request)),
                Some(level) => Op::SerialRead(Box::new(SerialReadRequest {
                    read: Some(request),
                    serial_consistency: level.into(),
                })),
            };
            Ok((token, op))
        };

        let (token, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        let target = token.map(|token| (view.keyspace.as_str(), token));
        match shared.execute_until(op, again, target, &self.options, deadline).await? {
            Answer::Page(page) => Ok(Found { view: view.clone(), heading, page: *page }),
            other => Err(Error::unexpected(&other)),
        }
    }

    /// The request without options and paging state, and the partition's token unless it is a scan.
    fn request(&self, view: &TableView) -> Result<(Option<Token>, ReadRequest)> {
        let equal: OfKey<Equal<'_>> = self.equal.iter().map(|(name, value)| (name.as_str(), value)).collect();
        let Located { partition, range, .. } = locate(view, &equal, &self.limits)?;
        let (token, target) = match partition {
            Some((key, partition)) => {
                if self.tokens != TokenRange::ALL {
                    return Err(
                        view.place(InvalidDetail::new("a read cannot have both a partition key and a token range"))
                    );
                }
                let ranges = range.into_iter().collect();
                (Some(key.token()), Target::Slice(v1::Slice { partition, ranges }))
            }
            None => {
                let token = |token: Option<Token>| token.map(|token| token.0);
                let after_token = token(self.tokens.after);
                let up_to_token = token(self.tokens.up_to);
                (None, Target::Scan(TokenScan { after_token, up_to_token, ranges: Vec::new() }))
            }
        };

        let request = ReadRequest {
            table: Some(view.reference.clone()),
            projection: Some(Projection {
                columns: self.projected(view),
                with_metadata: self.metadata,
                with_elements: self.elements,
                value_form: ValueForm::Raw.into(),
                omit_columns: true,
            }),
            target: Some(target),
            reversed: self.reversed,
            limit: self.limit,
            per_partition_limit: self.per_partition_limit,
            page_rows: self.page_rows,
            page_bytes: self.page_bytes,
            ..ReadRequest::default()
        };
        Ok((token, request))
    }

    /// On the wire an empty list means all columns, so a read of only the key names one key column.
    fn projected(&self, view: &TableView) -> Vec<String> {
        match &self.columns {
            None => Vec::new(),
            Some(names) if names.is_empty() => view.table.partition_key().take(1).map(|key| key.name.clone()).collect(),
            Some(names) => names.clone(),
        }
    }
}

/// A page in wire form, and the schema with which it was requested.
struct Found {
    view: Arc<TableView>,
    heading: Arc<Heading>,
    page: ReadPage,
}

/// The position of a read. The paging state always comes from the previous page (B065).
enum Paging {
    Begin(Box<Select>),
    Next(Box<(Select, Arc<TableView>, Bytes)>),
    End,
}

impl Paging {
    async fn next(self) -> Result<Option<(Page, Paging)>> {
        let (select, found) = match self {
            Paging::End => return Ok(None),
            Paging::Begin(select) => {
                let found = select.first_page().await?;
                (*select, found)
            }
            Paging::Next(state) => {
                let (select, view, paging_state) = *state;
                let found = select.next_page(&view, paging_state).await?;
                (select, found)
            }
        };

        let Found { view, heading, page } = found;
        let mut markers = page.row_markers.into_iter();
        let row = |row| Ok(Row::new(&heading, row)?.with_marker(markers.next()));
        let rows = page.rows.into_iter().map(row).collect::<Result<Vec<_>>>()?;
        let warnings = page.warnings;
        let cost = page.cost;

        let next = match page.paging_state {
            state if state.is_empty() => Paging::End,
            state => Paging::Next(Box::new((select, view, state))),
        };
        Ok(Some((Page { rows, warnings, cost }, next)))
    }
}
