//! Gathers batches into groups, delivers one group at a time, and saves its cursor afterwards.
//!
//! Delivery is at least once: a cursor is saved only after all events before it have been delivered, so a failure
//! repeats events but skips none. The keys of the first snapshot are saved before their rows are delivered, so that a
//! repeated reset can remove every row that may have been delivered.

use std::io::{self, Write};
use std::mem;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use trefoil_driver::changes::{ChangeBatch, ChangeBatches};

use super::cursor_file::{CursorFile, Position};
use super::exec::Exec;
use super::lines::Lines;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The stream is not read while this many bytes wait for delivery.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// If a delivery takes longer than this, the call is closed. Otherwise the node would report a consumer without lag.
pub(super) const HUNG_DELIVERY_AFTER: Duration = Duration::from_secs(10);

/// Opens a new call that continues from a cursor.
pub type Resume = Box<dyn Fn(Bytes) -> ChangeBatches + Send + Sync>;

/// When a run ends.
#[derive(Clone, Copy)]
pub enum Until {
    /// Only with an error.
    Failure,
    /// At the first cursor whose watermark has reached the start of its call.
    CaughtUp,
}

/// Delivers the events of a stream, and saves its cursors.
pub struct Relay {
    /// Formats the events.
    pub lines: Lines,
    /// The command that receives the lines. Without one, they are printed.
    pub exec: Option<Exec>,
    /// The file in which the position is saved.
    pub file: Option<CursorFile>,
    /// The position up to which all events have been delivered.
    pub position: Position,
    /// Whether warnings are JSON.
    pub json: bool,
}

impl Relay {
    /// Delivers a stream. If that fails, the batches before the failure are still delivered.
    pub async fn run(&mut self, batches: ChangeBatches, resume: Resume, until: Until) -> Result<()> {
        self.lines.first_snapshot.keys.clone_from(&self.position.keys);

        let mut inbox = Inbox::new(batches, until, self.json);
        loop {
            while inbox.text.is_empty() && inbox.cursor.is_none() {
                if let Some(end) = inbox.end.take() {
                    return end;
                }
                inbox.receive(&mut self.lines).await;
            }

            if !self.lines.first_snapshot.unsaved.is_empty() {
                self.position.keys.append(&mut self.lines.first_snapshot.unsaved);
                self.save()?;
            }

            let keys = &self.lines.first_snapshot.keys;
            let next = inbox.cursor.take().map(|cursor| Position { cursors: vec![cursor], keys: keys.clone() });
            let mut delivery = pin!(deliver(self.exec.as_ref(), mem::take(&mut inbox.text)));
            tokio::select! {
                biased;
                delivered = &mut delivery => delivered?,
                () = inbox.read_ahead(&mut self.lines, &resume) => delivery.await?,
            }

            if let Some(next) = next {
                self.position = next;
                self.save()?;
            }
        }
    }

    fn save(&self) -> Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.save(&self.position))
    }
}

async fn deliver(exec: Option<&Exec>, text: String) -> Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    if let Some(exec) = exec {
        return exec.deliver(&text).await;
    }

    // A slow reader must not block the connection's thread.
    let printing = tokio::task::spawn_blocking(move || {
        let mut stdout = output::stdout();
        stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
    });
    printing.await.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(Error::stdout)
}

/// A stream, and the group that has arrived since the last delivery began.
struct Inbox {
    batches: ChangeBatches,
    until: Until,
    json: bool,
    text: String,
    /// The group's last cursor. Some of its lines may lie after it.
    cursor: Option<Bytes>,
    /// The last cursor, unless an event has followed it.
    boundary: Option<Bytes>,
    end: Option<Result<()>>,
    waiting_for: Option<String>,
}

impl Inbox {
    fn new(batches: ChangeBatches, until: Until, json: bool) -> Inbox {
        Inbox { batches, until, json, text: String::new(), cursor: None, boundary: None, end: None, waiting_for: None }
    }

    /// Gathers the next group during a delivery. If that hangs, closes the call after a cursor, so that no event is
    /// repeated. Cancel-safe.
    async fn read_ahead(&mut self, lines: &mut Lines, resume: &Resume) {
        let gather = async {
            while self.end.is_none() && self.text.len() < GROUP_BYTES_MAX {
                self.receive(lines).await;
            }
            std::future::pending::<()>().await;
        };
        let _ = tokio::time::timeout(HUNG_DELIVERY_AFTER, gather).await;

        while self.end.is_none() {
            if let Some(cursor) = self.boundary.clone() {
                // The new call begins when it is first read.
                self.batches = resume(cursor);
                return;
            }
            self.receive(lines).await;
        }
    }

    /// Adds the next batch. Cancel-safe.
    async fn receive(&mut self, lines: &mut Lines) {
        let added = match self.batches.try_next().await {
            Ok(Some(batch)) => self.add(batch, lines),
            Ok(None) => Err(Error::Changes("the change stream has ended; run the command again".to_owned())),
            Err(error) => Err(Error::Client(error)),
        };
        if added.is_err() {
            self.end = Some(added);
        }
    }

    fn add(&mut self, batch: ChangeBatch, lines: &mut Lines) -> Result<()> {
        self.text += &lines.of(&batch, jiff::Timestamp::now().as_millisecond())?;

        if batch.cursor.is_some() || !batch.events.is_empty() || !batch.gaps.is_empty() {
            self.boundary.clone_from(&batch.cursor);
        }
        if batch.cursor.is_some() {
            self.cursor = batch.cursor;
            let is_caught_up = batch.complete_through_us.is_some() && batch.complete_through_us >= batch.started_at_us;
            if is_caught_up && matches!(self.until, Until::CaughtUp) {
                self.end = Some(Ok(()));
            }
        }

        if let Some(reason) = &batch.waiting_for
            && batch.waiting_for != self.waiting_for
        {
            let text = format!("the stream is waiting: {reason}");
            let text = if self.json { serde_json::json!({ "warning": text }).to_string() } else { text };
            output::note(&text);
        }
        self.waiting_for = batch.waiting_for;
        Ok(())
    }
}
