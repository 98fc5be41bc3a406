//! The audit log: one JSON object per line, written by a thread of its own.
//!
//! Administrative calls, queries and denials go to separate files, so that a caller without rights cannot rotate the
//! administrative records away. Records that exceed their rate or the queue, or that cannot be written, are counted,
//! and the count is recorded.

mod file;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use trefoil_model::Stamp;
use trefoil_model::pacing::{Rate, RateLimiter};

use crate::{clock, metrics};
use file::RotatingFile;

/// Most records that wait for the thread.
const QUEUED_MAX: usize = 8_192;

/// Denials, and separately queries, that are recorded one by one: 1,000 at once, then 100 per second.
const UNPRIVILEGED: Rate = Rate { burst: 1_000, interval_us: 10_000 };

/// How often the files are synced and omitted records are reported.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// How long a stopping node waits for the thread.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Most characters of the object and of the reason in a record.
const TEXT_CHARS_MAX: usize = 1_024;

/// The names of the files, in the order of [`Log`].
const NAMES: [&str; 3] = ["admin", "denied", "queries"];

/// One of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Log {
    Admin,
    Denied,
    /// Calls that used no right beyond `monitor`.
    Queries,
}

/// The caller and the operation of an audit record.
pub(super) struct Event {
    pub(super) role: Option<Arc<str>>,
    /// `certificate`, `password`, `token` or `none`.
    pub(super) method: &'static str,
    pub(super) source: Option<SocketAddr>,
    pub(super) operation: &'static str,
    pub(super) object: Option<String>,
}

enum Message {
    Record { log: Log, time: Stamp, event: Event, result: &'static str, reason: Option<String> },
    Flush(SyncSender<()>),
}

/// The number of records of each log that were omitted and not yet reported.
#[derive(Default)]
struct Omitted([AtomicU64; 3]);

/// The queue of a node's audit log.
pub(super) struct Audit {
    queue: SyncSender<Message>,
    /// The use of the rate limit, for each log.
    usage: Mutex<[RateLimiter; 3]>,
    omitted: Arc<Omitted>,
    /// Present until the thread starts.
    writer: Mutex<Option<Writer>>,
}

struct Writer {
    queue: Receiver<Message>,
    files: [RotatingFile; 3],
    omitted: Arc<Omitted>,
}

impl Audit {
    /// A log in `directory` whose files take at most `bytes_max` together. Records are queued until it starts.
    pub(super) fn new(directory: PathBuf, bytes_max: u64) -> Audit {
        let (sender, queue) = mpsc::sync_channel(QUEUED_MAX);
        let files = NAMES.map(|name| RotatingFile::new(directory.clone(), name, bytes_max / 3));
        let omitted = Arc::<Omitted>::default();
        let writer = Mutex::new(Some(Writer { queue, files, omitted: omitted.clone() }));
        Audit { queue: sender, usage: Mutex::default(), omitted, writer }
    }

    /// Opens the files and starts the thread.
    pub(super) fn start(&self) -> io::Result<()> {
        let Some(mut writer) = self.writer.lock().take() else { return Ok(()) };
        writer.files.iter_mut().try_for_each(RotatingFile::open)?;
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run()).map(drop)
    }

    /// Queues a record. Never blocks.
    pub(super) fn record(&self, log: Log, mut event: Event, result: &'static str, reason: Option<String>) {
        if log != Log::Admin {
            let mut usage = self.usage.lock();
            let now = clock::now();
            if !usage[log as usize].has_room(UNPRIVILEGED, now) {
                return self.omitted.add(log);
            }
            usage[log as usize].add(UNPRIVILEGED, now);
        }

        event.object = event.object.map(shortened);
        let time = Stamp(clock::wall_us());
        let reason = reason.map(shortened);
        if self.queue.try_send(Message::Record { log, time, event, result, reason }).is_err() {
            self.omitted.add(log);
        }
    }

    /// Waits until the queued records are on disk.
    pub(super) fn flush(&self) {
        let (done, flushed) = mpsc::sync_channel(1);
        if self.queue.try_send(Message::Flush(done)).is_err() || flushed.recv_timeout(FLUSH_TIMEOUT).is_err() {
            tracing::warn!("the last audit records may not have been written");
        }
    }
}

impl Omitted {
    fn add(&self, log: Log) {
        self.0[log as usize].fetch_add(1, Ordering::Relaxed);
        metrics::auth::audit_record_omitted(NAMES[log as usize]);
    }
}

impl Writer {
    fn run(mut self) {
        let mut next_sync = clock::after(SYNC_INTERVAL);
        loop {
            match self.queue.recv_timeout(Duration::from_micros(next_sync.since_us(clock::now()))) {
                Ok(Message::Record { log, time, event, result, reason }) => {
                    let record = json!({
                        "time": time.to_string(),
                        "role": event.role.as_deref(),
                        "source": event.source.map(|source| source.to_string()),
                        "method": event.method,
                        "operation": event.operation,
                        "object": event.object,
                        "result": result,
                        "reason": reason,
                    });
                    if !self.files[log as usize].append(&record.to_string()) {
                        self.omitted.add(log);
                    }
                }
                Ok(Message::Flush(done)) => {
                    self.sync();
                    // The node may have stopped waiting.
                    let _ = done.send(());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.sync(),
            }

            if clock::now() >= next_sync {
                self.sync();
                next_sync = clock::after(SYNC_INTERVAL);
            }
        }
    }

    fn sync(&mut self) {
        for (file, omitted) in self.files.iter_mut().zip(&self.omitted.0) {
            let count = omitted.load(Ordering::Relaxed);
            let summary = || json!({ "time": Stamp(clock::wall_us()).to_string(), "omitted": count }).to_string();
            if count > 0 && file.append(&summary()) {
                omitted.fetch_sub(count, Ordering::Relaxed);
            }
            file.sync();
        }
    }
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::Value;

    use super::*;

    #[test]
    fn a_flood_of_denials_or_queries_is_counted_and_displaces_no_call() {
        let directory = tempfile::tempdir().unwrap();
        let audit = Audit::new(directory.path().to_owned(), 64 << 20);
        let event =
            |object: String| Event { role: None, method: "none", source: None, operation: "op", object: Some(object) };
        (0..20_000).for_each(|_| audit.record(Log::Denied, event(String::new()), "UNAUTHENTICATED", None));
        (0..20_000).for_each(|_| audit.record(Log::Queries, event(String::new()), "OK", None));
        audit.record(Log::Admin, event("\n\u{1b}é".repeat(1_000)), "OK", None);
        let writer = audit.writer.lock().take().unwrap();
        drop(audit);
        writer.run();

        let records = |name: &str| -> Vec<Value> {
            let text = std::fs::read_to_string(directory.path().join(name)).unwrap();
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
        };
        let counts: Vec<u64> =
            records("denied.jsonl").iter().map(|record| record["omitted"].as_u64().unwrap_or(1)).collect();
        assert!((1_000..QUEUED_MAX).contains(&counts.len()), "{}", counts.len());
        assert_eq!(counts.iter().sum::<u64>(), 20_000);
        let calls = records("admin.jsonl");
        assert_eq!(calls.len(), 1);
        assert_eq!(calls[0]["object"].as_str().unwrap().chars().count(), TEXT_CHARS_MAX + 3);
    }
}
