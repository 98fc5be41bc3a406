//! CQL statements: their values and options, and the pages of their results.

mod batch;
mod binding;
mod execution;
mod page;
mod prepared;
mod text;
mod values;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use trefoil_model::Token;
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1::{Consistency, SerialConsistency};

use crate::client::{Client, RequestOptions};
use crate::error::Result;
use crate::request::select::Rows;
use crate::request::write::{ToRow, wire};
use crate::retry::Repetition;
use crate::row::{FromRow, Row};
use crate::value::IntoValue;

pub use batch::BatchKind;
pub use page::{QueryPage, ResultKind};
pub use prepared::Prepared;
pub use values::IntoValues;

use batch::Batched;
use prepared::{Description, Descriptions};
use text::only_reads;
use values::Values;

/// The pages of a statement's result; see [`Query::pages`].
pub type QueryPages = Pin<Box<dyn Stream<Item = Result<QueryPage>> + Send>>;

/// One execution of a CQL statement. Made by [`Client::query`], [`Prepared::query`] or [`Client::query_batch`].
#[derive(Debug, Clone)]
#[must_use = "a statement does nothing until it is sent"]
pub struct Query {
    client: Client,
    text: Arc<str>,
    prepared: Option<Arc<Description>>,
    /// Set if the query was created by a [`Prepared`].
    descriptions: Option<Arc<Descriptions>>,
    keyspace: String,
    values: Values,
    /// Set for a batch, whose own text is empty.
    batch: Option<Batched>,
    /// The caller's choice of whether a retry is safe, which overrides the description.
    repetition: Option<Repetition>,
    timestamp_us: Option<i64>,
    page_rows: u32,
    is_unpaged: bool,
    paging_state: Bytes,
    serial_consistency: SerialConsistency,
    serial_read: SerialConsistency,
    options: RequestOptions,
}

impl Client {
    /// Starts one CQL statement of any kind. Any node parses and runs it.
    ///
    /// After an unknown outcome it is retried only if it begins with SELECT, DESCRIBE, LIST or USE. Use
    /// [`Client::prepare`] for a statement that runs often: it is then parsed once, sent directly to a replica, and
    /// also retried if it is an idempotent write.
    pub fn query(&self, text: impl AsRef<str>) -> Query {
        Query::new(self, text.as_ref().into())
    }
}

impl Query {
    fn new(client: &Client, text: Arc<str>) -> Query {
        Query {
            client: client.clone(),
            text,
            prepared: None,
            descriptions: None,
            keyspace: String::new(),
            values: Values::default(),
            batch: None,
            repetition: None,
            timestamp_us: None,
            page_rows: 0,
            is_unpaged: false,
            paging_state: Bytes::new(),
            serial_consistency: SerialConsistency::Unspecified,
            serial_read: SerialConsistency::Unspecified,
            options: RequestOptions::default(),
        }
    }

    /// Gives the next bind marker its value. Text also fits other types, written as in `INSERT JSON`.
    ///
    /// Times, dates and derived structs need the marker's type. A statement that is not prepared is then prepared
    /// first, which takes another round trip, and is routed and retried like any prepared statement.
    pub fn bind(mut self, value: impl IntoValue) -> Query {
        self.values.positional.push(Some(wire(value)));
        self
    }

    /// Gives the next bind markers the values of a tuple.
    pub fn bind_all(self, values: impl IntoValues) -> Query {
        values.into_values().into_iter().fold(self, Query::bind)
    }

    /// Leaves the next bind marker unset, so that a write leaves its column unchanged. Null would delete it.
    pub fn bind_unset(mut self) -> Query {
        self.values.positional.push(None);
        self
    }

    /// Gives the next bind marker a value of zero bytes, which CQL allows for types such as `int` and distinguishes
    /// from null; see [`Row::bytes`].
    pub fn bind_empty(mut self) -> Query {
        self.values.positional.push(Some(raw(Bytes::new())));
        self
    }

    /// Gives a value to the markers `:name`, and to each `?` for the column `name`. Markers that get no value are
    /// unset, so a write leaves their columns unchanged. It cannot be combined with [`Query::bind`].
    pub fn bind_named(mut self, name: impl Into<String>, value: impl IntoValue) -> Query {
        self.values.named.insert(name.into(), wire(value));
        self
    }

    /// Calls [`Query::bind_named`] for each column of `row`. A column without a marker is an error.
    pub fn bind_row(self, row: &impl ToRow) -> Query {
        row.to_row().into_iter().fold(self, |query, (name, value)| query.bind_named(name, value))
    }

    /// Sets the keyspace of the names that have none. A statement that was prepared for another keyspace runs like one
    /// that was not prepared.
    pub fn keyspace(mut self, keyspace: impl Into<String>) -> Query {
        let keyspace = keyspace.into();
        if keyspace != self.keyspace && self.prepared.take().is_some() {
            self.descriptions = None;
            if !only_reads(&self.text) {
                self.repetition = Some(Repetition::Unsafe);
            }
        }
        Query { keyspace, ..self }
    }

    /// Overrides the client's consistency level.
    pub fn consistency(mut self, consistency: Consistency) -> Query {
        self.options.consistency = Some(consistency);
        self
    }

    /// Sets the level of a statement with an IF clause. The default is SERIAL.
    pub fn serial_consistency(mut self, level: SerialConsistency) -> Query {
        self.serial_consistency = level;
        self
    }

    /// Reads each partition that a SELECT names serially; see [`Select::serial`](crate::Select::serial). A scan is
    /// refused.
    pub fn serial(mut self, level: SerialConsistency) -> Query {
        self.serial_read = if level == SerialConsistency::Unspecified { SerialConsistency::Serial } else { level };
        self
    }

    /// Overrides the client's timeout. It applies to each page, and covers all attempts for that page. The client's
    /// attempt timeout applies only to an idempotent prepared statement whose partition key is bound; one attempt of
    /// any other statement may take the whole timeout.
    pub fn timeout(mut self, timeout: Duration) -> Query {
        self.options.timeout = Some(timeout);
        self
    }

    /// Overrides whether the statement may be retried after an unknown outcome. All attempts have the same timestamp.
    pub fn repetition(mut self, repetition: Repetition) -> Query {
        self.repetition = Some(repetition);
        self
    }

    /// Sets the timestamp of writes without `USING TIMESTAMP`, in microseconds since 1970. By default the client
    /// assigns one, and only then retries list writes and `INSERT JSON` after an unknown outcome.
    pub fn timestamp_us(mut self, timestamp_us: i64) -> Query {
        self.timestamp_us = Some(timestamp_us);
        self
    }

    /// Sets the page size in rows; 0 uses the node's default.
    pub fn page_rows(mut self, rows: u32) -> Query {
        self.page_rows = rows;
        self
    }

    /// Asks for all rows in one page, as ORDER BY with IN on the partition key requires.
    pub fn unpaged(mut self) -> Query {
        self.is_unpaged = true;
        self
    }

    /// Has the cluster record a trace of each page; see [`QueryPage::trace_id`].
    pub fn traced(mut self) -> Query {
        self.options.is_traced = true;
        self
    }

    /// Continues after the page that had this [`QueryPage::paging_state`].
    pub fn paging_state(mut self, paging_state: impl Into<Bytes>) -> Query {
        self.paging_state = paging_state.into();
        self
    }

    /// The token by which it is routed; for a batch, that of the first statement. `None` unless the statement is
    /// prepared, and each partition key column has a marker with a value of its own type.
    pub fn token(&self) -> Option<Token> {
        let first = self.statements().first()?.resolved().ok()?;
        first.target().map(|(_, token)| token)
    }

    /// Runs the statement and returns its result, with the first page of rows if it has any.
    pub async fn send(mut self) -> Result<QueryPage> {
        self.fetch().await
    }

    /// Returns the first row, if there is one.
    pub async fn one(self) -> Result<Option<Row>> {
        self.stream().try_next().await
    }

    /// Collects all rows in memory. Use [`Query::stream`] for large results.
    pub async fn all(self) -> Result<Vec<Row>> {
        self.collect(Ok).await
    }

    /// Like [`Query::one`], but converts the row with [`FromRow`].
    pub async fn one_as<T: FromRow>(self) -> Result<Option<T>> {
        self.one().await?.map(Row::into_typed).transpose()
    }

    /// Like [`Query::all`], but converts each row with [`FromRow`].
    pub async fn all_as<T: FromRow + Send + 'static>(self) -> Result<Vec<T>> {
        self.collect(Row::into_typed).await
    }

    async fn collect<T>(mut self, convert: impl Fn(Row) -> Result<T>) -> Result<Vec<T>> {
        let mut all = Vec::new();
        loop {
            let QueryPage { rows, paging_state, .. } = Box::pin(self.fetch()).await?;
            all.reserve(rows.len());
            for row in rows {
                all.push(convert(row)?);
            }

            let Some(state) = paging_state else { return Ok(all) };
            self.paging_state = state;
        }
    }

    /// Streams the rows. Each page is a separate request with its own choice of node and its own retries.
    pub fn stream(self) -> Rows {
        Box::pin(self.pages().map_ok(|page| stream::iter(page.rows.into_iter().map(Ok))).try_flatten())
    }

    /// Like [`Query::stream`], but converts each row with [`FromRow`].
    pub fn stream_as<T: FromRow + Send + 'static>(self) -> Rows<T> {
        Box::pin(self.stream().map(|row| row.and_then(Row::into_typed)))
    }

    /// Like [`Query::stream`], but yields whole pages with their warnings. There is at least one, and each is
    /// requested only when the stream is polled for it.
    pub fn pages(self) -> QueryPages {
        Box::pin(stream::try_unfold(Some(self), Query::next_page))
    }

    async fn next_page(query: Option<Query>) -> Result<Option<(QueryPage, Option<Query>)>> {
        let Some(mut query) = query else { return Ok(None) };
        let page = query.fetch().await?;
        let next = page.paging_state.clone().map(|state| query.paging_state(state));
        Ok(Some((page, next)))
    }
}
