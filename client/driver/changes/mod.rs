//! Follows the changes of a table that has the option `changes_kept_s`; `docs/changes.md` is the guide.
//!
//! ```no_run
//! use futures_util::TryStreamExt;
//! use trefoil_client::changes::Change;
//!
//! # async fn example(client: trefoil_client::Client, mut saved: Vec<u8>) -> trefoil_client::Result<()> {
//! let mut batches = client.changes("app.delays").cursor(saved.clone()).batches();
//! while let Some(batch) = batches.try_next().await? {
//!     for event in &batch.events {
//!         match &event.change {
//!             Change::Row { row, .. } => println!("{}", row.get::<String>("origin")?),
//!             other => println!("vnode {}: {other:?}", event.vnode),
//!         }
//!     }
//!     if let Some(cursor) = batch.cursor {
//!         saved = cursor.to_vec();
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod batch;
mod columns;
mod decode;
pub(crate) mod follower;
mod stopwatch;

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use trefoil_proto::v1::{ChangesRequest, InvalidDetail, ValueForm};

use self::follower::Follower;
use crate::client::Client;
use crate::error::{Error, Result};

pub use batch::{Change, ChangeBatch, ChangeEvent, ChangeGap, ChangedCell, ElementExpiries, RangeBound};
pub use columns::ChangeSchema;
pub use trefoil_proto::v1::{ChangeView, ResetReason};

/// The batches of a change stream. It ends only after an error. Waiting for the next batch is cancel-safe.
pub type ChangeBatches = Pin<Box<dyn Stream<Item = Result<ChangeBatch>> + Send>>;

/// A request for the changes of a table. Created by [`Client::changes`].
#[derive(Debug, Clone)]
#[must_use = "a change stream does nothing until its batches are fetched"]
pub struct Changes {
    client: Client,
    table: String,
    request: ChangesRequest,
    retry_for: Option<Duration>,
}

impl Client {
    /// Builds a stream of the changes of `keyspace.table`: by default a snapshot, and then each row that changes.
    pub fn changes(&self, table: impl Into<String>) -> Changes {
        let request = ChangesRequest { parts: 1, value_form: ValueForm::Raw.into(), ..ChangesRequest::default() };
        Changes { client: self.clone(), table: table.into(), request, retry_for: None }
    }
}

impl Changes {
    /// Chooses between current rows, the default, and mutations.
    pub fn view(mut self, view: ChangeView) -> Changes {
        self.request.view = view.into();
        self
    }

    /// Continues after a saved [`ChangeBatch::cursor`]; an empty one is ignored. To change the number of parts, call it
    /// with the cursor of each earlier part.
    pub fn cursor(mut self, cursor: impl Into<Bytes>) -> Changes {
        let cursor: Bytes = cursor.into();
        if !cursor.is_empty() {
            self.request.cursors.push(cursor);
        }
        self
    }

    /// Without a cursor, omits the first snapshot. Delivers the writes that begin after the first cursor has arrived.
    pub fn skip_snapshot(mut self) -> Changes {
        self.request.skip_snapshot = true;
        self
    }

    /// Makes [`ChangeBatch::gaps`] replace all resets and snapshots. Implies [`Changes::skip_snapshot`].
    ///
    /// The node refuses it without [`ChangeView::Mutations`], because the default view skips values that were
    /// overwritten or deleted before it read them.
    pub fn history_only(mut self) -> Changes {
        self.request.history_only = true;
        self.skip_snapshot()
    }

    /// Follows only one of `parts` shares of the table, counted from 0. Parts are spread over the nodes of the local
    /// region, whereas an undivided stream prefers the client's zone.
    pub fn part(mut self, part: u32, parts: u32) -> Changes {
        self.request.part = part;
        self.request.parts = parts;
        self
    }

    /// Names the consumer in the status and the metrics, with at most 64 bytes. The default is the role.
    pub fn consumer(mut self, name: impl Into<String>) -> Changes {
        self.request.consumer = name.into();
        self
    }

    /// How long to keep trying while no node serves the stream. The default is 30 seconds until the first batch, and 5
    /// minutes after it. [`Duration::MAX`] waits out any outage.
    pub fn retry_for(mut self, limit: Duration) -> Changes {
        self.retry_for = Some(limit);
        self
    }

    /// Streams the batches over a connection of their own, so that a slow consumer delays no other request.
    ///
    /// If the node fails or is silent for ten seconds, another node of the local region continues from the last cursor,
    /// and repeats the events after it. An empty batch reports each failure in [`ChangeBatch::waiting_for`].
    ///
    /// The stream fails at once if the table, its stream or the right to read it is missing, or the cursor is invalid.
    /// An expired cursor has the code `OutOfRange`. An internal error of the nodes ends it after eight attempts.
    pub fn batches(self) -> ChangeBatches {
        let Some((keyspace, table)) = self.table.split_once('.') else {
            let invalid = InvalidDetail::new(format!("`{}` is not of the form keyspace.table", self.table));
            return Box::pin(stream::iter([Err::<ChangeBatch, Error>(Error::Invalid(invalid))]));
        };

        let request = ChangesRequest { keyspace: keyspace.to_owned(), table: table.to_owned(), ..self.request };
        Box::pin(stream::try_unfold(Follower::new(self.client, request, self.retry_for), Follower::next))
    }
}
