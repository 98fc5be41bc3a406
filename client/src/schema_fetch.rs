//! Schema fetches on behalf of requests: bounded in number and time, and shared.
//!
//! Every request misses the cache when a client starts or a table changes. A request joins only a fetch that has not
//! started yet, so it never gets a schema older than itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};
use trefoil_proto::v1::Outcome;

use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::schema::TableView;

/// Fetches that run at once, at most.
pub(crate) const FETCHES_MAX: usize = 8;

type Fetch = OnceCell<Result<Arc<TableView>>>;

/// The fetches of one client.
#[derive(Debug)]
pub(crate) struct Fetches {
    /// By table name, the fetch that waits for a permit.
    next: Mutex<BTreeMap<String, Arc<Fetch>>>,
    permits: Semaphore,
}

impl Default for Fetches {
    fn default() -> Fetches {
        Fetches { next: Mutex::default(), permits: Semaphore::new(FETCHES_MAX) }
    }
}

impl Client {
    /// [`Client::refresh_table`], shared with concurrent callers. Without a deadline the client's timeout applies.
    pub(crate) async fn fetch_table(&self, name: &str, deadline: Option<Instant>) -> Result<Arc<TableView>> {
        let (started, fetches) = (Instant::now(), &self.shared.schema.fetches);
        let deadline = deadline.unwrap_or_else(|| self.shared.deadline(&RequestOptions::default()));
        let fetch = fetches.next.lock().entry(name.to_owned()).or_default().clone();
        let run = || async {
            let _permit = fetches.permits.acquire().await;
            fetches.next.lock().remove(name);
            // Boxed, so that callers that only wait stay small.
            Box::pin(self.refresh_table(name)).await
        };
        // Exempt from the cooperative budget for the reason given at `Shared::execute_until`.
        unconstrained(timeout_at(deadline, fetch.get_or_init(run))).await.cloned().unwrap_or_else(|_| {
            let reason = format!("no node returned the schema of {name} in time");
            Err(Error::NoAnswer { outcome: Outcome::NotApplied, waited: started.elapsed(), attempts: 0, reason })
        })
    }
}
