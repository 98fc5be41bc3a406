//! The thread that builds missing index files and removes outdated ones. It shares the rate of the compactions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_model::{Error, TableId};
use trefoil_storage::store::IndexJob;

use super::background::{WakeOn, Work};
use super::compaction::Pool;

/// An SSTable that fails is read again from its start, so retries are rare. A change of the schema ends the wait.
const RETRY: Duration = Duration::from_secs(60);

/// Why the job keeps failing, and on which table. The job itself is locked for as long as a step takes.
pub(super) type Failure = Mutex<Option<(Option<TableId>, Error)>>;

/// The work of the thread. It ends when `pool` is closed.
pub(super) fn work(pool: Arc<Pool>, failure: Arc<Failure>) -> Work {
    let job = Mutex::new(IndexJob::default());
    Box::new(move |thread, store, _| {
        while !thread.is_closed() {
            let outcome = job.lock().step(store, &*pool);
            *failure.lock() = job.lock().persistent_failure();
            match outcome {
                Ok(true) => {}
                Ok(false) | Err(Error::Stopped) => break,
                Err(error) => {
                    tracing::error!(%error, "cannot build an index; will retry, and its queries scan meanwhile");
                    thread.wait(RETRY, WakeOn::Calls);
                }
            }
        }
        Ok(())
    })
}
