//! Writes the rows of an import with many concurrent requests. Nearby rows of one partition share a request.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tonic::Code;
use trefoil_driver::{Batch, Client, Error as ClientError, TableView};
use trefoil_model::{Token, TokenRange, Value};

use super::source::{BadInput, Chunk, NumberedRow, Position};
use crate::data::put::insert;
use crate::terminal::error::Result;
use crate::terminal::fault::Stopped;
use crate::terminal::output;
use crate::terminal::progress::Progress;

/// How long one request may take, including the client's retries.
pub const TIMEOUT: Duration = Duration::from_secs(15);
/// How long a row is retried before the import stops; long enough for a node to restart.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause before the import retries a request that the client has given up on.
pub const PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of rows in one request.
const GROUP_ROWS_MAX: usize = 64;
/// The maximum number of rows in flight per allowed concurrent request. A small row takes 2 kB of memory until it is
/// acknowledged.
const ROWS_PER_REQUEST: usize = 32;
/// The maximum number of rows in flight, unless more concurrent requests than this are allowed.
const IN_FLIGHT_ROWS_MAX: usize = 32_768;
/// The maximum number of writes in one request, for rows with write times.
const BATCH_WRITES_MAX: usize = 512;
/// The maximum bytes of input lines in flight. One request is always allowed, whatever its size.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// How long the read may take by which an import learns the cluster's time.
const TIME_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How far the first timestamps may lag behind the cluster's time, in microseconds.
const LAG_US_MAX: i64 = 1_000_000;

/// The counts of an import.
#[derive(Debug, Clone, Copy, Default)]
pub struct Loaded {
    /// The number of rows written.
    pub rows: u64,
    /// Rows that were left out because all of their data has expired.
    pub expired: u64,
    /// The number of requests, not counting retries.
    pub requests: u64,
    /// The number of retries, by the client or by the import.
    pub retries: u64,
}

/// Rows of one partition.
type Group = Vec<NumberedRow>;

/// The client and the table that an import writes to.
#[derive(Debug, Clone)]
pub struct Target<'a> {
    /// The connection to the cluster.
    pub client: &'a Client,
    /// The table's name with its keyspace.
    pub name: String,
    /// The table.
    pub view: Arc<TableView>,
    /// How far the cluster's clock is ahead of this machine's, in seconds.
    pub clock_offset_s: i64,
    /// Whether a warning about a row has been printed. Only the first warning is printed.
    pub has_warned: Cell<bool>,
}

impl Target<'_> {
    /// The time from which the nodes count a TTL, in seconds since 1970.
    fn now_s(&self) -> i64 {
        jiff::Timestamp::now().as_second() + self.clock_offset_s
    }
}

/// The outcome of writing a group.
struct Written {
    rows: usize,
    /// The group's rows and their bytes, written or not.
    size: (usize, usize),
    /// The number of retries.
    again: u64,
    refusal: Option<Refusal>,
}

/// A failure that stops the import.
struct Refusal {
    /// The first line that was not written, of one group or of all failed groups.
    undone: u64,
    /// The line that is at fault.
    line: u64,
    error: ClientError,
}

/// A running import into a table without counters.
pub struct Load<'a> {
    target: Target<'a>,
    in_flight: usize,
    progress: Progress,
    position: Position,
    /// Groups that wait for the limits on requests in flight.
    ready: VecDeque<Group>,
    pending: FuturesUnordered<Pin<Box<dyn Future<Output = Written> + 'a>>>,
    pending_rows: usize,
    pending_bytes: usize,
    /// A random ID that distinguishes this import's request IDs from those of other imports.
    id: u64,
    /// The last line received from the reader.
    last_line: u64,
    loaded: Loaded,
    refusal: Option<Refusal>,
    /// A timestamp from before the first write, and when it was taken.
    started: (i64, Instant),
    /// The lines that were skipped at the start.
    skip_lines: u64,
    /// How far the first timestamps lagged behind the cluster's time, in microseconds; known after the first write.
    lag_us: Option<i64>,
}

/// Lets the client follow the cluster's time from its first row on, and returns how far that is ahead of this machine's
/// clock, in seconds. After a failure that is 0, and [`Load`] still detects a lag.
pub async fn learn_cluster_time(client: &Client, table: &str) -> i64 {
    let sent_us = client.next_timestamp_us();
    let sent = Instant::now();
    let one_token = TokenRange { after: Some(Token(0)), up_to: Some(Token(1)) };
    let _ = client.select(table).tokens(one_token).timeout(TIME_READ_TIMEOUT).one().await;
    let answered_us = sent_us + sent.elapsed().as_micros() as i64;

    // The node has read its clock at some time in between.
    match client.observed_stamp() {
        0 => 0,
        stamp => (stamp - stamp.clamp(sent_us, answered_us) + 500_000).div_euclid(1_000_000),
    }
}

impl<'a> Load<'a> {
    /// Creates an import of the lines after `last_line`.
    pub fn new(
        target: Target<'a>,
        in_flight: usize,
        last_line: u64,
        progress: Progress,
        position: Position,
    ) -> Load<'a> {
        Load {
            started: (target.client.next_timestamp_us(), Instant::now()),
            skip_lines: last_line,
            lag_us: None,
            target,
            in_flight,
            progress,
            position,
            ready: VecDeque::new(),
            pending: FuturesUnordered::new(),
            pending_rows: 0,
            pending_bytes: 0,
            id: rand::random(),
            last_line,
            loaded: Loaded::default(),
            refusal: None,
        }
    }

    /// Writes rows until the input ends, a row is refused, or the user interrupts. It always waits for the requests in
    /// flight.
    pub async fn run(mut self, mut chunks: mpsc::Receiver<Chunk>) -> Result<Loaded, Stopped> {
        let mut bad = None;
        let mut ended = false;
        let mut interrupted = false;
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());

        while self.refusal.is_none() && !interrupted && self.excessive_lag_us().is_none() {
            self.start_requests();
            if ended && self.pending.is_empty() {
                break;
            }

            tokio::select! {
                Some(written) = self.pending.next() => self.record(written),
                chunk = chunks.recv(), if self.ready.is_empty() && !ended => match chunk {
                    Some(Chunk::Rows(rows)) => self.queue(rows),
                    Some(Chunk::Bad(input)) => {
                        bad = Some(input);
                        ended = true;
                    }
                    None => ended = true,
                },
                _ = &mut interrupt => interrupted = true,
            }
        }

        drop(chunks);
        while let Some(written) = self.pending.next().await {
            self.record(written);
        }

        self.loaded.retries += self.target.client.retries();
        self.finish(bad, interrupted)
    }

    fn excessive_lag_us(&self) -> Option<i64> {
        self.lag_us.filter(|lag_us| *lag_us > LAG_US_MAX)
    }

    fn finish(self, bad: Option<BadInput>, interrupted: bool) -> Result<Loaded, Stopped> {
        let rows = self.loaded.rows;
        let stopped = |line: Option<u64>, reason: String, done_through: u64| Stopped {
            line,
            reason,
            done_through,
            rows,
            needs_restart: false,
        };
        if let Some(lag_us) = self.excessive_lag_us() {
            let reason = format!(
                "this machine's clock is {} ms behind the cluster's, so earlier writes may hide the imported rows; \
                 correct the clock that is wrong",
                lag_us / 1_000
            );
            return Err(stopped(None, reason, self.skip_lines));
        }

        // Groups that were never started remain only after a refusal or an interrupt.
        let not_begun = self.ready.iter().flatten().map(|row| row.line).min();
        let done = |undone: u64| undone.min(not_begun.unwrap_or(u64::MAX)).saturating_sub(1);
        let all_taken = done(self.last_line + 1);

        if let Some(Refusal { undone, line, error }) = self.refusal {
            let line = blamed(line, &error);
            return Err(stopped(line, error.to_string(), done(undone)));
        }
        if interrupted {
            return Err(stopped(None, "interrupted".to_owned(), all_taken));
        }
        match bad {
            Some(bad) => Err(bad.stopped(all_taken, rows)),
            None => Ok(self.loaded),
        }
    }

    /// Groups rows by partition and queues the groups. The rows of a partition keep their order, which is not required
    /// but makes logs easier to read.
    fn queue(&mut self, rows: Vec<NumberedRow>) {
        self.last_line = rows.last().map_or(self.last_line, |row| row.line);

        let mut groups: Vec<Group> = Vec::new();
        for row in rows {
            if row.plan.as_ref().is_some_and(|plan| plan.has_expired(self.target.now_s())) {
                self.loaded.expired += 1;
                continue;
            }

            let same = |group: &&mut Group| {
                group.len() < GROUP_ROWS_MAX
                    && partition(group) == Some(&row.row.partition)
                    && group[0].plan.is_some() == row.plan.is_some()
            };
            match groups.iter_mut().rev().find(same) {
                Some(group) => group.push(row),
                None => groups.push(vec![row]),
            }
        }

        self.ready.extend(groups);
    }

    /// Starts as many requests as the limits allow.
    fn start_requests(&mut self) {
        while self.pending.len() < self.in_flight {
            let Some(group) = self.ready.front() else { return };
            let bytes: usize = group.iter().map(|row| row.bytes).sum();
            let is_full = self.pending_bytes + bytes > IN_FLIGHT_BYTES_MAX
                || self.pending_rows >= (self.in_flight * ROWS_PER_REQUEST).min(IN_FLIGHT_ROWS_MAX.max(self.in_flight));
            if !self.pending.is_empty() && is_full {
                return;
            }

            let Some(group) = self.ready.pop_front() else { return };
            self.pending_rows += group.len();
            self.pending_bytes += bytes;
            self.loaded.requests += 1;
            self.pending.push(Box::pin(write(self.target.clone(), self.id, group, bytes)));
        }
    }

    fn record(&mut self, written: Written) {
        let (rows, bytes) = written.size;
        self.pending_rows -= rows;
        self.pending_bytes -= bytes;

        if written.rows > 0 && self.lag_us.is_none() {
            let (start_us, start) = self.started;
            self.lag_us = Some(self.target.client.observed_stamp() - start_us - start.elapsed().as_micros() as i64);
        }

        self.loaded.retries += written.again;
        self.loaded.rows += written.rows as u64;
        self.progress.at(self.position.packed(), self.loaded.rows);

        if let Some(refusal) = written.refusal {
            self.refusal = Some(match self.refusal.take() {
                Some(other) => other.with(refusal),
                None => refusal,
            });
        }
    }
}

impl Refusal {
    /// Combines two refusals. The result has the error of the earlier line, and the lower of the first unwritten lines.
    fn with(self, other: Refusal) -> Refusal {
        let undone = self.undone.min(other.undone);
        let first = if other.line < self.line { other } else { self };
        Refusal { undone, ..first }
    }
}

fn partition(group: &Group) -> Option<&Vec<Value>> {
    group.first().map(|row| &row.row.partition)
}

/// Writes a group, and retries its failed rows for up to `RETRY_TIME_MAX` while their errors are retryable.
async fn write(target: Target<'_>, load: u64, group: Group, bytes: usize) -> Written {
    let until = Instant::now() + RETRY_TIME_MAX;
    let rows = group.len();
    let size = (rows, bytes);
    let mut left = group;
    let mut together = rows > 1;
    let mut again = 0;

    loop {
        let failed = send(&target, load, left, &mut together).await;
        let Some((first, _)) = failed.first() else { return Written { rows, size, again, refusal: None } };

        let undone = first.line;
        let has_time = Instant::now() < until;
        if let Some((row, error)) = failed.iter().find(|(_, error)| !has_time || !is_retryable(error)) {
            let refusal = Refusal { undone, line: row.line, error: error.clone() };
            return Written { rows: rows - failed.len(), size, again, refusal: Some(refusal) };
        }

        left = failed.into_iter().map(|(row, _)| row).collect();
        again += 1;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Sends rows once, in one batch if `together` is set and otherwise one by one. Returns the failed rows in the order of
/// their lines.
///
/// A retry repeats the same writes, even for lists, because the same rows are batched under the same request ID.
async fn send(target: &Target<'_>, load: u64, group: Group, together: &mut bool) -> Vec<(NumberedRow, ClientError)> {
    if group[0].plan.is_some() {
        return send_plans(target, group, together).await;
    }

    let id = |row: &NumberedRow| u128::from(load) << 64 | u128::from(row.line);
    let write = |row: &NumberedRow| {
        insert(target.client, &target.name, &target.view.table, &row.row).clock_timestamp_us(row.timestamp_us)
    };

    if *together {
        let batch = group.iter().fold(target.client.batch(), |batch, row| batch.with(write(row)));
        match batch.request_id(id(&group[0])).send().await {
            Ok(results) => {
                let failed = group.into_iter().zip(results);
                return failed.filter_map(|(row, result)| result.err().map(|error| (row, error))).collect();
            }
            Err(error) if is_retryable(&error) => return group.into_iter().map(|row| (row, error.clone())).collect(),
            // One row caused the error. Send the rows one by one to find it.
            Err(_) => *together = false,
        }
    }

    let mut failed = Vec::new();
    for row in group {
        if let Err(error) = write(&row).request_id(id(&row)).send().await {
            failed.push((row, error));
        }
    }
    failed
}

/// Like `send`, for rows with write times. Each row may need several writes, which are idempotent under any request ID.
async fn send_plans(target: &Target<'_>, group: Group, together: &mut bool) -> Vec<(NumberedRow, ClientError)> {
    if *together {
        match send_batches(target, &group).await {
            Ok(()) => return Vec::new(),
            Err(error) if is_retryable(&error) => return group.into_iter().map(|row| (row, error.clone())).collect(),
            Err(_) => *together = false,
        }
    }

    let mut failed = Vec::new();
    for row in group {
        if let Err(error) = send_batches(target, std::slice::from_ref(&row)).await {
            failed.push((row, error));
        }
    }
    failed
}

async fn send_batches(target: &Target<'_>, rows: &[NumberedRow]) -> Result<(), ClientError> {
    let Target { client, name, view, has_warned, .. } = target;
    let now_s = || target.now_s();
    // The last row has the highest timestamp, which the first request must carry for the check of the clock.
    let plans = rows.iter().rev().filter_map(|row| Some((row.plan.as_ref()?, &row.row)));
    let mut writes = plans.flat_map(|(plan, row)| plan.writes(client, name, &view.table, row, now_s)).peekable();

    while writes.peek().is_some() {
        let batch = writes.by_ref().take(BATCH_WRITES_MAX).fold(client.batch(), Batch::with);
        for result in batch.send().await? {
            if let Some(warning) = result?.warnings.first().filter(|_| !has_warned.replace(true)) {
                output::note(&format!("warning: {warning}"));
            }
        }
    }
    Ok(())
}

/// The line that the user should fix or skip, unless the fault lies with the cluster or the login.
pub fn blamed(line: u64, error: &ClientError) -> Option<u64> {
    let is_denied = matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied);
    (!is_retryable(error) && !is_denied).then_some(line)
}

/// Whether the same request may succeed later.
pub fn is_retryable(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted | Code::Cancelled
    )
}
