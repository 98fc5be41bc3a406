//! Reports which node coordinated a request, for tools that break their measurements down by node or zone.

use std::cell::Cell;

tokio::task_local! {
    static LAST_TRIED: Cell<Option<u32>>;
}

/// Awaits `request`, and also returns the ID of the node that was tried last: the one that answered, if a read or write
/// succeeded. `None` if no node was tried. [`Client::ring`](crate::Client::ring) has the zone of each node.
pub async fn with_coordinator<F: Future>(request: F) -> (F::Output, Option<u32>) {
    LAST_TRIED.scope(Cell::new(None), async { (request.await, LAST_TRIED.with(Cell::get)) }).await
}

/// Records an attempt, if the request runs within [`with_coordinator`].
pub(crate) fn note_attempt(node: u32) {
    let _ = LAST_TRIED.try_with(|last| last.set(Some(node)));
}
