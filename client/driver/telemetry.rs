//! The span and the metrics of one request.
//!
//! The fields follow OpenTelemetry's conventions for database clients. They never hold values, so they include neither
//! the text of a statement nor the message of an error.

use std::cell::LazyCell;
use std::fmt;
use std::sync::Arc;

use tokio::time::Instant;
use tracing::field::{Empty, debug};
use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};
use trefoil_proto::v1::{Consistency, Outcome};

use crate::error::{Error, Result};
use crate::metrics::Recorder;

/// The target of the spans, for filters.
const TARGET: &str = "trefoil_client::request";

/// See [`ClientBuilder::traceparent`](crate::ClientBuilder::traceparent).
#[derive(Clone)]
pub(crate) struct TraceparentHook(pub(crate) Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl fmt::Debug for TraceparentHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TraceparentHook")
    }
}

/// The operation and the object of a request, as far as they are known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Summary<'a> {
    pub(crate) operation: &'static str,
    pub(crate) keyspace: Option<&'a str>,
    pub(crate) table: Option<&'a str>,
    pub(crate) batch_size: Option<usize>,
}

impl<'a> Summary<'a> {
    /// `name` is `keyspace.table`, `table` or empty.
    pub(crate) fn new(operation: &'static str, name: &'a str) -> Summary<'a> {
        let (keyspace, table) = name.split_once('.').unwrap_or(("", name));
        let known = |name: &'a str| (!name.is_empty()).then_some(name);
        Summary { operation, keyspace: known(keyspace), table: known(table), batch_size: None }
    }

    pub(crate) fn batch(size: usize) -> Summary<'a> {
        Summary { batch_size: Some(size), ..Summary::new("BATCH", "") }
    }

    /// The name of the span, such as `SELECT app.users`.
    pub(crate) fn name(&self) -> String {
        match (self.keyspace, self.table) {
            (Some(keyspace), Some(table)) => format!("{} {keyspace}.{table}", self.operation),
            (None, Some(table)) => format!("{} {table}", self.operation),
            (_, None) => self.operation.to_owned(),
        }
    }
}

/// Whether a request can change anything. Only then does its outcome matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The span and the start time of a running request.
pub(crate) struct Measurement<'a> {
    recorder: &'a Recorder,
    span: Span,
    started: Instant,
    access: Access,
}

impl<'a> Measurement<'a> {
    /// `summary` is called only if the span is enabled.
    pub(crate) fn begin<'s>(
        recorder: &'a Recorder,
        access: Access,
        consistency: Consistency,
        summary: impl FnOnce() -> Summary<'s>,
    ) -> Measurement<'a> {
        let summary: LazyCell<Summary<'s>, _> = LazyCell::new(summary);
        let span = tracing::info_span!(
            target: TARGET,
            "trefoil.request",
            "otel.name" = summary.name(),
            "otel.kind" = "client",
            "otel.status_code" = Empty,
            "db.system.name" = "trefoil",
            "db.operation.name" = summary.operation,
            "db.operation.batch.size" = summary.batch_size.map(|size| size as i64),
            "db.namespace" = summary.keyspace,
            "db.collection.name" = summary.table,
            "error.type" = Empty,
            "trefoil.consistency" = consistency.as_str_name().trim_start_matches("CONSISTENCY_"),
            "trefoil.outcome" = Empty,
            "server.address" = Empty,
            "server.port" = Empty
        );
        Measurement { recorder, span, started: Instant::now(), access }
    }

    /// Runs the request's attempts within its span.
    pub(crate) fn cover<F: Future>(&self, attempts: F) -> Instrumented<F> {
        attempts.instrument(self.span.clone())
    }

    /// Records the result, and returns it.
    pub(crate) fn end<T>(self, result: Result<T>) -> Result<T> {
        self.end_with(result.as_ref().err());
        result
    }

    /// Records success or an error.
    pub(crate) fn end_with(self, error: Option<&Error>) {
        self.recorder.count_request(self.started.elapsed());
        let Some(error) = error else { return };

        let may_be_applied = self.access == Access::Write && error.outcome() != Outcome::NotApplied;
        self.recorder.count_error(may_be_applied);
        self.span.record("otel.status_code", "ERROR");
        self.span.record("error.type", debug(error.code()));
        if self.access == Access::Write {
            self.span.record("trefoil.outcome", if may_be_applied { "UNKNOWN" } else { "NOT_APPLIED" });
        }
    }
}

/// Records the node of the last attempt in the request's span. While that is disabled, the current span is the
/// application's own, and is left alone.
pub(crate) fn record_server(address: &str) {
    let span = Span::current();
    if span.metadata().is_some_and(|metadata| metadata.target() == TARGET)
        && let Some((host, port)) = address.rsplit_once(':')
    {
        span.record("server.address", host.trim_matches(['[', ']']));
        span.record("server.port", port.parse::<i64>().ok());
    }
}
