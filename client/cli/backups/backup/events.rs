//! Reads the running cluster's event log for `backup get` and `export`.

use trefoil_convert::removal::listed_event;
use trefoil_meta::events::removal::{Before, ListedEvent, WARNED_US};
use trefoil_model::Stamp;
use trefoil_proto::v1::ListEventsRequest;

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};

/// Resolves `--before-event` to the point at which the read ends.
pub async fn before(global: &Global, event: &str) -> Result<Before> {
    Before::event(&list(global, 0).await?, event).map_err(Error::Arguments)
}

/// The events shortly before `at`. They only cause warnings, so the list is empty if the event log cannot be read.
pub async fn shortly_before(global: &Global, at: Stamp) -> Vec<ListedEvent> {
    list(global, at.0.saturating_sub(WARNED_US)).await.unwrap_or_default()
}

async fn list(global: &Global, since_us: i64) -> Result<Vec<ListedEvent>> {
    let list = global.connect().await?.events(ListEventsRequest { since_us, ..ListEventsRequest::default() }).await?;
    Ok(list.events.into_iter().map(listed_event).collect())
}
