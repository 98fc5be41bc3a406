//! Closing the cut of a backup on demand, instead of `replication.closed_behind_s` later.
//!
//! ```text
//!   every node: clock past the cut, its writes up to the cut finished ─► driver ─► every node: persist the cut, close it
//!
//! closed    the format of the file `clock` (timekeeping/bound.rs), around the highest cut that was closed early
//! ```
//!
//! The usual lag exists so that no write in flight is refused. Here every coordinator first confirms that it has none,
//! so each acknowledged write up to the cut is in its replicas' logs before any of them closes. Hints and missing
//! mutations pass a closed timestamp as always: another replica has reported them, or they get a new mutation ID.
//!
//! **Invariant:** a cut is on disk before it is closed. Otherwise a restarted node would keep closed only the
//! timestamps that lie the usual lag below the persisted clock bound.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil_model::Stamp;
use trefoil_storage::vfs::Vfs;

use crate::archive::{StepError, off_runtime};
use crate::coordinate::{Lane, Shared};
use crate::features::clock::timekeeping::ClockBoundFile;

/// The file, in the data directory.
const NAME: &str = "closed";

/// One node's side of closing a cut early.
pub(crate) struct EarlyClose {
    shared: Arc<Shared>,
    /// Each lane with the runtime that it runs on.
    lanes: Vec<(Arc<Lane>, Handle)>,
    file: Arc<Mutex<ClockBoundFile>>,
}

impl EarlyClose {
    /// Closes again the cut that an earlier run closed. Blocks.
    pub(crate) fn open(
        vfs: Arc<dyn Vfs>,
        data_directory: &Path,
        shared: Arc<Shared>,
        lanes: Vec<(Arc<Lane>, Handle)>,
    ) -> trefoil_model::Result<EarlyClose> {
        let file = ClockBoundFile::named(vfs, data_directory, NAME);
        shared.replication.close_early(file.read()?);
        Ok(EarlyClose { shared, lanes, file: Arc::new(Mutex::new(file)) })
    }

    /// Whether this node has finished every write to which it gave an HLC timestamp at or before `cut`, and will assign
    /// no other such timestamp, even after a restart.
    pub(crate) async fn is_drained(&self, cut: Stamp) -> bool {
        let is_past = || self.shared.naming.turn(cut).is_ok_and(|turn| turn.stamp > cut);
        if self.shared.peers.own_clock_off().is_some() || !is_past() {
            return false;
        }

        for (lane, runtime) in &self.lanes {
            let lane = lane.clone();
            if runtime.spawn(async move { lane.has_write_through(cut) }).await.unwrap_or(true) {
                return false;
            }
        }
        true
    }

    /// Closes a cut through which all nodes are drained.
    pub(crate) async fn close(&self, cut: Stamp) -> Result<(), StepError> {
        let shared = self.shared.clone();
        let file = self.file.clone();
        off_runtime(move || {
            // Held throughout, so that the cut of an older backup does not replace a newer one.
            let file = file.lock();
            if shared.replica.store().closed_through() < cut {
                file.write(cut)?;
                shared.replication.close_early(cut);
            }
            Ok(())
        })
        .await
    }
}
