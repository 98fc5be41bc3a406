//! The connection to the source. Every statement that it sends begins with SELECT or LIST, so nothing can write
//! through it.

pub(super) mod catalog;
pub(super) mod pins;
pub(super) mod reader;
pub(super) mod tls;
pub(super) mod type_text;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::deserialize::row::ColumnIterator;
use scylla::errors::{DbError, ExecutionError, PrepareError, RequestAttemptError};
use scylla::frame::response::result::ColumnType;
use scylla::policies::host_filter::DcHostFilter;
use scylla::response::query_result::QueryResult;
use scylla::response::{PagingState, PagingStateResponse};
use scylla::serialize::SerializationError;
use scylla::serialize::value::SerializeValue;
use scylla::serialize::writers::{CellWriter, WrittenCellProof};
use scylla::statement::prepared::PreparedStatement;
use scylla::statement::{Consistency, Statement};
use serde::de::DeserializeOwned;
use trefoil_driver::Consistency as Level;
use trefoil_meta::cql::spelling::{name, quoted};

use self::tls as source_tls;
use super::decode::RawRow;
use super::options::SourceOptions;
use super::pace::{Backoff, Pace, now_s};
use crate::terminal::error::{Error, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum number of consecutive failures of a read before its rows are considered unreadable.
const FAILURES_MIN: u32 = 3;
/// A retry divides the page size by this number.
const RETRY_PAGE_DIVISOR: u32 = 8;

/// The source cluster.
pub struct Source {
    session: Session,
    consistency: Consistency,
    /// The role that the session has logged in as.
    role: Option<String>,
}

/// A page as the source has sent it.
pub struct RawPage {
    /// The rows.
    pub rows: Vec<RawRow>,
    /// Where the next page begins.
    pub next: Option<PagingState>,
    /// When it was requested, in seconds since 1970.
    pub read_s: i64,
}

/// A bound value of any type.
struct Raw<'a>(&'a Bytes);

impl SerializeValue for Raw<'_> {
    fn serialize<'b>(
        &self,
        _: &ColumnType<'_>,
        writer: CellWriter<'b>,
    ) -> Result<WrittenCellProof<'b>, SerializationError> {
        writer.set_value(self.0).map_err(SerializationError::new)
    }
}

impl Source {
    /// Connects to the nodes of one datacenter.
    pub async fn connect(options: &SourceOptions) -> Result<Source> {
        let profile = ExecutionProfile::builder().request_timeout(Some(REQUEST_TIMEOUT)).build();
        // The driver's own reading of the schema could fail on a type in a table that is not even migrated.
        let mut builder = SessionBuilder::new()
            .known_nodes(options.source.iter().map(|address| address.trim()))
            .fetch_schema_metadata(false)
            .connection_timeout(CONNECT_TIMEOUT)
            .default_execution_profile_handle(profile.into_handle());
        if let Some(datacenter) = &options.source_datacenter {
            let filter = Arc::new(DcHostFilter::new(datacenter.clone()));
            builder = builder.prefer_datacenter(datacenter.clone()).host_filter(filter);
        }

        let directory = options.source_tls_dir.as_deref();
        let tls = source_tls::config(directory, options.source_tls_pin.as_deref(), options.source_tls_any_name);
        builder = builder.tls_context(tls.map_err(Error::Arguments)?);

        let login = options.login()?;
        let role = login.as_ref().map(|(user, _)| user.clone());
        if let Some((user, password)) = login {
            builder = builder.user(user, password);
        }

        let session = Box::pin(builder.build()).await.map_err(|error| {
            let advice = match error.to_string().contains("UnsupportedCertVersion") {
                true => "its certificate has X.509 version 1; pass the certificates of its nodes as --source-tls-pin",
                false => "check --source, --source-user, and --source-tls-dir or --source-tls-pin",
            };
            Error::Migration(format!(
                "cannot connect to the source at {}: {error}; {advice}",
                options.source.join(", ")
            ))
        })?;

        let source = Source { session, consistency: consistency(options.source_consistency), role };
        source.check_datacenter(options.source_datacenter.as_deref())?;
        Ok(source)
    }

    fn check_datacenter(&self, chosen: Option<&str>) -> Result<()> {
        let state = self.session.get_cluster_state();
        let all: BTreeSet<&str> = state.get_nodes_info().iter().filter_map(|node| node.datacenter.as_deref()).collect();
        if chosen.map_or(all.len() <= 1, |chosen| all.contains(chosen)) {
            return Ok(());
        }
        let all = Vec::from_iter(all).join(", ");
        Err(Error::Arguments(format!("pass one of the source's datacenters as --source-datacenter: {all}")))
    }

    /// Whether the source is the Trefoil cluster with this ID, whose first twelve bytes begin each of its host IDs.
    pub fn is_cluster(&self, cluster_id: &[u8]) -> bool {
        let state = self.session.get_cluster_state();
        state.get_nodes_info().iter().any(|node| cluster_id.starts_with(&node.host_id.as_bytes()[..12]))
    }

    /// All rows of `SELECT JSON selection`, read at consistency level ONE; `None` if the source lacks the table or a
    /// column.
    pub async fn json<T: DeserializeOwned>(&self, selection: &str) -> Result<Option<Vec<T>>> {
        self.json_at(selection, Consistency::One).await
    }

    /// Like [`Source::json`], at `--source-consistency`.
    pub async fn consistent_json<T: DeserializeOwned>(&self, selection: &str) -> Result<Option<Vec<T>>> {
        self.json_at(selection, self.consistency).await
    }

    async fn json_at<T: DeserializeOwned>(&self, selection: &str, level: Consistency) -> Result<Option<Vec<T>>> {
        let mut statement = Statement::new(format!("SELECT JSON {selection}"));
        statement.set_consistency(level);
        statement.set_is_idempotent(true);
        let failed = |reason: String| Error::Migration(format!("the source: SELECT {selection}: {reason}"));

        let mut all = Vec::new();
        let mut next = Some(PagingState::start());
        while let Some(state) = next {
            let (result, paging) = match Box::pin(self.session.query_single_page(statement.clone(), (), state)).await {
                Ok(page) => page,
                Err(ExecutionError::LastAttemptError(RequestAttemptError::DbError(DbError::Invalid, _))) => {
                    return Ok(None);
                }
                Err(error) => return Err(failed(error.to_string())),
            };

            for text in raw_rows(result).map_err(failed)?.iter().flatten().flatten() {
                all.push(serde_json::from_slice(text).map_err(|error| failed(error.to_string()))?);
            }
            next = next_paging_state(paging);
        }
        Ok(Some(all))
    }

    /// The role that the session has logged in as.
    pub fn role(&self) -> Option<&str> {
        self.role.as_deref()
    }

    /// Whether the source is known to allow everything to every role that has logged in.
    pub async fn ignores_permissions(&self) -> bool {
        let Some(role) = &self.role else { return false };
        matches!(self.list(&format!("ALL PERMISSIONS OF {}", quoted(role))).await, Ok(None))
    }

    /// Whether the session's role reads the true values of a table's masked columns.
    pub async fn can_unmask(&self, table: &str) -> Result<bool> {
        // A source that asks for no login checks no permissions.
        let Some(role) = &self.role else { return Ok(true) };
        let role = quoted(role);
        if self.list(&format!("UNMASK ON TABLE {table} OF {role}")).await?.is_none_or(|grants| !grants.is_empty()) {
            return Ok(true);
        }

        // The permissions of a superuser are not listed. The second column says whether a role is one.
        let roles = self.list(&format!("ROLES OF {role}")).await?.unwrap_or_default();
        Ok(roles.iter().filter_map(|row| row.get(1)?.as_ref()).any(|is_super| is_super.first() == Some(&1)))
    }

    /// The rows of `LIST what`; `None` if the source checks no permissions.
    async fn list(&self, what: &str) -> Result<Option<Vec<RawRow>>> {
        let failed = |reason: String| Error::Migration(format!("the source: LIST {what}: {reason}"));
        match Box::pin(self.session.query_unpaged(format!("LIST {what}"), ())).await {
            Ok(result) if result.is_rows() => raw_rows(result).map(Some).map_err(failed),
            Ok(_) => Ok(Some(Vec::new())),
            Err(ExecutionError::LastAttemptError(RequestAttemptError::DbError(_, text)))
                if text.contains("AllowAllAuthorizer") || text.contains("not anonymous") =>
            {
                Ok(None)
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// Prepares `SELECT selection`.
    pub async fn prepare(&self, selection: &str) -> Result<PreparedStatement> {
        let mut prepared = self.try_prepare(selection).await.map_err(|error| read_failure(&error))?;
        prepared.set_consistency(self.consistency);
        prepared.set_is_idempotent(true);
        Ok(prepared)
    }

    async fn try_prepare(&self, selection: &str) -> Result<PreparedStatement, Box<PrepareError>> {
        Box::pin(self.session.prepare(format!("SELECT {selection}"))).await.map_err(Box::new)
    }

    /// Whether WRITETIME and TTL work on a column, and for each element if it is not frozen.
    pub async fn reveals_times(&self, table: &str, column: &str, has_elements: bool) -> Result<bool> {
        let column = name(column);
        let prepared = match self.try_prepare(&format!("writetime({column}), ttl({column}) FROM {table}")).await {
            Ok(prepared) => prepared,
            Err(error) => {
                return match &*error {
                    PrepareError::AllAttemptsFailed {
                        first_attempt: RequestAttemptError::DbError(DbError::Invalid, _),
                        ..
                    } => Ok(false),
                    other => Err(read_failure(other)),
                };
            }
        };

        let columns = prepared.get_current_result_set_col_specs();
        let is_list = columns.get().iter().all(|column| matches!(column.typ(), ColumnType::Collection { .. }));
        Ok(is_list || !has_elements)
    }

    /// Reads one page. After a failure it retries with fewer rows, which helps against timeouts and tombstones. If even
    /// a page of one row fails, the error is [`Error::Unreadable`].
    pub async fn page(
        &self,
        statement: &PreparedStatement,
        values: &[Bytes],
        state: &PagingState,
        pace: &Pace,
    ) -> Result<RawPage> {
        let values: Vec<Raw<'_>> = values.iter().map(Raw).collect();
        let mut statement = statement.clone();
        pace.wait().await;

        let mut backoff = Backoff::start();
        let mut page_rows = pace.page_rows();
        let mut failures = 0;
        loop {
            statement.set_page_size(page_rows as i32);
            let read_s = now_s();
            let error = match Box::pin(self.session.execute_single_page(&statement, &values, state.clone())).await {
                Ok((result, paging)) => {
                    let rows = raw_rows(result).map_err(|reason| read_failure(&reason))?;
                    pace.charge(rows.len());
                    return Ok(RawPage { rows, next: next_paging_state(paging), read_s });
                }
                Err(error) => error,
            };

            failures = if may_be_caused_by_rows(&error) { failures + 1 } else { 0 };
            let is_unreadable = failures >= FAILURES_MIN;
            if (is_unreadable && page_rows == 1) || !(is_transient(&error) && backoff.pause().await) {
                let failure = read_failure(&error);
                return Err(if is_unreadable { Error::Unreadable(failure.to_string()) } else { failure });
            }

            page_rows = page_rows.div_ceil(RETRY_PAGE_DIVISOR);
            pace.shrink();
        }
    }
}

fn read_failure(reason: &dyn std::fmt::Display) -> Error {
    Error::Migration(format!("cannot read from the source: {reason}"))
}

/// Whether the rows may have caused the error: too many tombstones, a damaged file or a huge row.
fn may_be_caused_by_rows(error: &ExecutionError) -> bool {
    let ExecutionError::LastAttemptError(RequestAttemptError::DbError(error, _)) = error else { return false };
    matches!(error, DbError::ReadFailure { .. } | DbError::ReadTimeout { .. } | DbError::ServerError)
}

fn is_transient(error: &ExecutionError) -> bool {
    match error {
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(error, _)) => !matches!(
            error,
            DbError::SyntaxError
                | DbError::Invalid
                | DbError::Unauthorized
                | DbError::ConfigError
                | DbError::ProtocolError
        ),
        ExecutionError::BadQuery(_) => false,
        _ => true,
    }
}

fn next_paging_state(paging: PagingStateResponse) -> Option<PagingState> {
    match paging {
        PagingStateResponse::HasMorePages { state } => Some(state),
        PagingStateResponse::NoMorePages => None,
    }
}

/// The values of a result, which share the memory of its frame.
fn raw_rows(result: QueryResult) -> Result<Vec<RawRow>, String> {
    let result = result.into_rows_result().map_err(|error| error.to_string())?;
    let mut rows = Vec::new();
    for columns in result.rows::<ColumnIterator<'_, '_>>().map_err(|error| error.to_string())? {
        let columns = columns.map_err(|error| error.to_string())?;
        let mut row = Vec::with_capacity(columns.len());
        for column in columns {
            row.push(column.map_err(|error| error.to_string())?.slice.map(|slice| slice.to_bytes()));
        }
        rows.push(row);
    }
    Ok(rows)
}

fn consistency(level: Level) -> Consistency {
    match level {
        Level::One => Consistency::One,
        Level::Two => Consistency::Two,
        Level::Three => Consistency::Three,
        Level::Quorum => Consistency::Quorum,
        Level::All => Consistency::All,
        Level::LocalOne => Consistency::LocalOne,
        Level::EachQuorum => Consistency::EachQuorum,
        _ => Consistency::LocalQuorum,
    }
}
