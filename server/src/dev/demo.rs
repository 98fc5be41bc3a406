//! The demo: a sample of real flights, written with CQL and read back.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{
    ApplySchemaRequest, BatchedStatement, Consistency, ExecuteRequest, ExecuteResponse, PrepareRequest, StatementBatch,
    Value, statement_batch,
};

use super::connection::request;
use super::{DevError, RETRY_PAUSE};

/// The sample; its first line names the columns. See tests/data/README.md.
const SAMPLE: &str = include_str!("../../../tests/data/flights-sample.csv");

/// The keyspace and table for the sample.
const SCHEMA: &str = include_str!("../../../tests/data/flights.cql");

const TABLE: &str = "demo.flights";

/// The sample's marker for a missing value.
const MISSING: &str = "NA";

/// The rows of one unlogged batch.
const BATCH_ROWS: usize = 32;

/// Batches in flight. More would only queue on a busy machine, until they time out.
const IN_FLIGHT: usize = 2;

/// How long one step is retried. A new cluster may still be electing a leader, and a busy machine can stall any node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The columns that are sent as text. All others are whole numbers.
const TEXTS: [&str; 5] = ["carrier", "tailnum", "origin", "dest", "time_hour"];

/// Writes the sample at QUORUM, reads it back at QUORUM, and returns a summary line.
pub(super) async fn run(channel: &Channel) -> Result<String, DevError> {
    retried(|| create_table(channel)).await?;

    let started = Instant::now();
    let written = write(channel).await?;
    let write_ms = started.elapsed().as_millis();

    let started = Instant::now();
    let read = count_rows(channel).await?;
    let read_ms = started.elapsed().as_millis();

    // The user may have added rows since an earlier start.
    if read < written {
        return Err(DevError::Lost { written, read });
    }
    Ok(format!(
        "demo: {written} flights written to {TABLE} at QUORUM in {write_ms} ms, {read} read back at QUORUM in {read_ms} ms"
    ))
}

async fn create_table(channel: &Channel) -> Result<(), Status> {
    let script = ApplySchemaRequest { text: SCHEMA.to_owned(), ..ApplySchemaRequest::default() };
    let response = CqlClient::new(channel.clone()).apply_schema(request(script)).await?.into_inner();

    if let Some(problem) = response.problems.first() {
        return Err(Status::invalid_argument(problem.message.clone()));
    }
    response.failure.map_or(Ok(()), |error| Err(error.into_status()))
}

/// Writes all flights, and returns their number.
async fn write(channel: &Channel) -> Result<u64, Status> {
    let mut lines = SAMPLE.lines();
    let header = lines.next().unwrap_or_default();
    let columns: Vec<&str> = header.split(',').collect();
    let lines: Vec<&str> = lines.collect();

    let text = format!("INSERT INTO {TABLE} ({header}) VALUES ({})", vec!["?"; columns.len()].join(","));
    let prepared_id = retried(|| prepare(channel, &text)).await?;
    let insert = BatchedStatement { text, prepared_id, ..BatchedStatement::default() };

    let mut writes = Vec::new();
    for lines in lines.chunks(BATCH_ROWS) {
        let statements = lines.iter().map(|line| flight(insert.clone(), &columns, line)).collect();
        let batch = StatementBatch { kind: statement_batch::Kind::Unlogged.into(), statements };
        writes.push(execute(channel, ExecuteRequest { batch: Some(batch), ..ExecuteRequest::default() }));
    }
    stream::iter(writes).buffer_unordered(IN_FLIGHT).try_collect::<Vec<_>>().await?;
    Ok(lines.len() as u64)
}

async fn count_rows(channel: &Channel) -> Result<u64, Status> {
    let mut select = ExecuteRequest { text: format!("SELECT origin FROM {TABLE}"), ..ExecuteRequest::default() };
    let mut rows = 0;
    loop {
        let page = execute(channel, select.clone()).await?;
        rows += page.rows.len() as u64;
        if page.paging_state.is_empty() {
            return Ok(rows);
        }
        select.paging_state = page.paging_state;
    }
}

async fn prepare(channel: &Channel, text: &str) -> Result<Bytes, Status> {
    let statement = PrepareRequest { text: text.to_owned(), ..PrepareRequest::default() };
    Ok(CqlClient::new(channel.clone()).prepare(request(statement)).await?.into_inner().id)
}

/// Runs an idempotent statement at QUORUM, with retries.
async fn execute(channel: &Channel, statement: ExecuteRequest) -> Result<ExecuteResponse, Status> {
    let statement = ExecuteRequest { consistency: Consistency::Quorum.into(), ..statement };
    let attempt = || {
        let mut cql = CqlClient::new(channel.clone());
        let request = request(statement.clone());
        async move { cql.execute(request).await }
    };
    retried(attempt).await.map(Response::into_inner)
}

/// Repeats an idempotent step after transient failures, for [`RETRY_TIMEOUT`].
async fn retried<T, F: Future<Output = Result<T, Status>>>(step: impl Fn() -> F) -> Result<T, Status> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match step().await {
            Err(error) if is_transient(error.code()) && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// A slow node may not know the new table yet (`NotFound`), and a lost connection shows as any of the last three.
fn is_transient(code: Code) -> bool {
    matches!(
        code,
        Code::NotFound | Code::Aborted | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Unavailable
    ) || matches!(code, Code::Cancelled | Code::Unknown | Code::Internal)
}

/// Binds one line of the sample, which has no quotes. A missing value leaves its marker unset.
fn flight(mut insert: BatchedStatement, columns: &[&str], line: &str) -> BatchedStatement {
    for (marker, (column, text)) in (0..).zip(columns.iter().zip(line.split(','))) {
        if text == MISSING {
            insert.unset.push(marker);
            continue;
        }
        let kind = match text.parse() {
            Ok(number) if !TEXTS.contains(column) => Kind::Integer(number),
            _ => Kind::Text(text.to_owned()),
        };
        insert.values.push(Value { kind: Some(kind) });
    }
    insert
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::future::ready;

    use trefoil_model::DdlStatement;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_transient_failures_are_retried_and_not_for_ever() {
        let attempts = async |error: Status, failures: u32| {
            let count = Cell::new(0);
            let step = || ready(if count.replace(count.get() + 1) < failures { Err(error.clone()) } else { Ok(()) });
            (retried(step).await.is_ok(), count.get())
        };
        let overloaded = || Status::resource_exhausted("");
        assert_eq!(attempts(overloaded(), 100).await, (true, 101));
        assert!(!attempts(overloaded(), u32::MAX).await.0);
        assert_eq!(attempts(Status::permission_denied(""), 1).await, (false, 1));
    }

    /// The count that is read back is that of the lines only if no two lines are one flight, and if every field fits.
    #[test]
    fn the_sample_has_one_line_for_each_flight_and_no_field_is_lost() {
        let mut lines = SAMPLE.lines();
        let columns: Vec<&str> = lines.next().unwrap().split(',').collect();
        let mut flights = BTreeSet::new();
        for line in lines {
            let fields: Vec<&str> = line.split(',').collect();
            assert_eq!(fields.len(), columns.len(), "{line}");
            for (column, text) in columns.iter().zip(&fields).filter(|(_, text)| **text != MISSING) {
                let fits = TEXTS.contains(column) || text.parse::<i32>().is_ok();
                assert!(fits, "{column}: {line}");
            }
            let key = ["origin", "year", "month", "day", "sched_dep_time", "carrier", "flight"];
            let key = key.map(|name| fields[columns.iter().position(|column| *column == name).unwrap()]);
            assert!(flights.insert(key), "{line}");
        }
        assert_eq!(flights.len(), 3_007);
    }

    #[test]
    fn the_schema_has_the_columns_of_the_sample() {
        let statements = trefoil_meta::cql::parse(SCHEMA).unwrap();
        let DdlStatement::CreateTable(create) = &statements[1] else { panic!("a table is made second") };
        let mut made: Vec<&str> = create.columns.iter().map(|column| column.name.as_str()).collect();
        let mut given: Vec<&str> = SAMPLE.lines().next().unwrap().split(',').collect();
        made.sort_unstable();
        given.sort_unstable();
        assert_eq!(made, given);
    }
}
