//! The demo: a sample of real flights, written through the client and read back.

use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use tonic::Code;
use trefoil_client::{Client, Consistency, Error, Tls, Write};

use super::{DevError, RETRY_PAUSE};

/// The sample; its first line names the columns. See tests/data/README.md.
const SAMPLE: &str = include_str!("../../../tests/data/flights-sample.csv");

/// The keyspace and table for the sample.
const SCHEMA: &str = include_str!("../../../tests/data/flights.cql");

const TABLE: &str = "demo.flights";

/// The sample's marker for a missing value.
const MISSING: &str = "NA";

/// Writes in flight. More would only queue on a busy machine, until they time out.
const IN_FLIGHT: usize = 64;

/// The time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one step is retried. A new cluster may still be electing a leader, and a busy machine can stall any node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// Columns that hold text; `time_hour` is an instant, all others are whole numbers.
const TEXTS: [&str; 4] = ["carrier", "tailnum", "origin", "dest"];

/// Writes the sample at QUORUM, reads it back at QUORUM, and returns a summary line.
pub(super) async fn run(endpoints: &[String], tls_dir: Option<&Path>) -> Result<String, DevError> {
    let builder = Client::builder(endpoints.to_vec()).consistency(Consistency::Quorum);
    let mut builder = builder.attempt_timeout(ATTEMPT_TIMEOUT).timeout(3 * ATTEMPT_TIMEOUT);
    if let Some(directory) = tls_dir {
        builder = builder.tls(Tls::from_directory(directory)?);
    }
    let client = retried(|| builder.clone().connect()).await?;
    for statement in trefoil_meta::cql::parse(SCHEMA)? {
        retried(|| client.apply(&statement)).await?;
    }

    let started = Instant::now();
    let mut lines = SAMPLE.lines();
    let columns: Vec<&str> = lines.next().unwrap_or_default().split(',').collect();
    let writes = lines.map(|line| flight(client.insert(TABLE), &columns, line));
    let writes = writes.map(|write| retried(move || write.clone().send()));
    let written = stream::iter(writes).buffer_unordered(IN_FLIGHT).try_fold(0_u64, async |sum, _| Ok(sum + 1)).await?;
    let write_ms = started.elapsed().as_millis();

    let started = Instant::now();
    let read = retried(|| client.select(TABLE).columns(["origin"]).all()).await?.len() as u64;
    let read_ms = started.elapsed().as_millis();

    // The user may have added rows since an earlier start.
    if read < written {
        return Err(DevError::Lost { written, read });
    }
    Ok(format!(
        "demo: {written} flights written to {TABLE} at QUORUM in {write_ms} ms, {read} read back at QUORUM in {read_ms} ms"
    ))
}

/// Repeats an idempotent step after transient failures, for [`RETRY_TIMEOUT`].
async fn retried<T, F: Future<Output = Result<T, Error>>>(step: impl Fn() -> F) -> Result<T, Error> {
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

/// One line of the sample, which has no quotes, as a row.
fn flight(write: Write, columns: &[&str], line: &str) -> Write {
    columns.iter().zip(line.split(',')).filter(|(_, text)| *text != MISSING).fold(write, |write, (column, text)| {
        match *column {
            column if TEXTS.contains(&column) => write.value(column, text),
            "time_hour" => write.value("time_hour", instant_ms(text)),
            column => write.value(column, text.parse::<i64>().ok()),
        }
    })
}

/// Milliseconds since 1970 of an instant such as `2013-01-01T10:00:00Z`, whose fields have fixed places.
fn instant_ms(text: &str) -> Option<i64> {
    let field = |at: std::ops::Range<usize>| text.get(at)?.parse::<i64>().ok();
    let year = field(0..4)?;
    let month = field(5..7)?;
    let day = field(8..10)?;
    let hour = field(11..13)?;
    let minute = field(14..16)?;
    let second = field(17..19)?;
    // Years begin in March, so that the leap day comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469;
    Some((((days * 24 + hour) * 60 + minute) * 60 + second) * 1_000)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::future::ready;

    use trefoil_model::ddl::DdlStatement;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_transient_failures_are_retried_and_not_for_ever() {
        let attempts = async |error: Error, failures: u32| {
            let count = Cell::new(0);
            let step = || ready(if count.replace(count.get() + 1) < failures { Err(error.clone()) } else { Ok(()) });
            (retried(step).await.is_ok(), count.get())
        };
        let overloaded = || Error::Overloaded { requests_max: 1 };
        assert_eq!(attempts(overloaded(), 100).await, (true, 101));
        assert!(!attempts(overloaded(), u32::MAX).await.0);
        assert_eq!(attempts(Error::Tls { reason: String::new() }, 1).await, (false, 1));
    }

    #[test]
    fn instants_are_counted_from_1970() {
        for (text, seconds) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-03-01T00:00:01Z", 5_097_601),
            ("2000-02-29T12:00:00Z", 951_825_600),
            ("2013-12-31T23:59:59Z", 1_388_534_399),
        ] {
            assert_eq!(instant_ms(text), Some(seconds * 1_000), "{text}");
        }
        assert_eq!(instant_ms("NA"), None);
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
                let fits = TEXTS.contains(column) || instant_ms(text).is_some() || text.parse::<i32>().is_ok();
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
