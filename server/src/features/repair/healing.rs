//! Writes the rows that audits heal on this replica, and afterwards resets the change streams of their vnodes.
//!
//! **Invariant:** while such a row is being written, the metadata has this node's mark on its vnode, and no entry that
//! has been proposed can remove that mark. The reset thus follows the row, even if the audit or this node fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinError;
use trefoil_meta::metadata::{ClusterState, Entry, Epoch, RepairChange};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Instant, TableId, Vnode};

use crate::clock;
use crate::cluster::Cluster;
use crate::metadata_log::ProposeError;
use crate::replication::IntakeError;
use crate::runtime::erased::spawn;

/// A vnode is reset after this long without a healed row, so that one snapshot covers many rows.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// The most vnodes that one entry resets.
const RESETS_MAX: usize = 1_024;

/// The interval between two checks for due resets.
const POLL: Duration = Duration::from_secs(1);

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One table in one vnode.
type Unit = (TableId, Vnode);

/// The marks whose removal has not been proposed, and when it is due.
type Marks = BTreeMap<Unit, Instant>;

/// Why healed rows may not have been written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HealError {
    #[error("the vnode's placement changed during the audit")]
    PlacementChanged,
    #[error("healing a table with a change stream needs the metadata log: {0}")]
    Mark(#[from] ProposeError),
    #[error(transparent)]
    Log(#[from] IntakeError),
    #[error(transparent)]
    Aborted(#[from] JoinError),
}

/// This replica's writes for audits.
pub(crate) struct Healer {
    cluster: Arc<Cluster>,
    /// Locked while their rows are being written.
    marks: Arc<Mutex<Marks>>,
}

impl Healer {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Healer {
        Healer { cluster, marks: Arc::default() }
    }

    /// Returns when the records are durable and readable. `pins` is kept while they are being written.
    pub(crate) async fn write(&self, records: Vec<CheckedRecord>, pins: impl Send + 'static) -> Result<(), HealError> {
        let cluster = self.cluster.clone();
        let healing = cluster.intake.healing.clone().read_owned().await;
        let state = cluster.state();
        let mut units = BTreeSet::new();
        for record in records.iter().filter(|record| state.change_streams().get(record.table()).is_some()) {
            units.insert((record.table(), record.slice(state.ring().vnode_bits()).1));
        }
        let marks = if units.is_empty() { None } else { Some(self.mark(&units, &state).await?) };

        // Queued records are written even if this call is dropped, so the locks must outlive the call.
        let writing = spawn(async move {
            let _held = (pins, healing);
            let result = log(&cluster, records).await;
            if let Some(mut marks) = marks {
                marks.extend(units.into_iter().map(|unit| (unit, clock::after(QUIET_PERIOD))));
            }
            result
        });
        Ok(writing.await??)
    }

    /// Marks `units`, which stay marked while the lock is held. Fails if their placement is no longer that of `state`.
    async fn mark(&self, units: &BTreeSet<Unit>, state: &ClusterState) -> Result<OwnedMutexGuard<Marks>, HealError> {
        let marks = self.marks.clone().lock_owned().await;
        if !units.iter().all(|unit| marks.contains_key(unit)) || !units.is_subset(&self.marked(&self.cluster.state())) {
            self.propose(units.clone(), None).await?;
        }

        let latest = self.cluster.state();
        if units.iter().any(|(_, vnode)| latest.ring().placement(*vnode) != state.ring().placement(*vnode)) {
            return Err(HealError::PlacementChanged);
        }
        Ok(marks)
    }

    /// Removes this node's marks when they are due, and those from before a restart at once. Runs until it is dropped.
    pub(crate) async fn reset_streams(self: Arc<Self>) {
        loop {
            clock::sleep_about(POLL).await;

            let (due, epoch) = self.take_due().await;
            if !due.is_empty()
                && let Err(error) = self.propose(due, Some(epoch)).await
            {
                tracing::warn!(%error, "the reset of healed vnodes is delayed; retrying");
                tokio::time::sleep(QUIET_PERIOD).await;
            }
        }
    }

    /// The marks to remove, and an epoch that precedes the mark of any later write to their vnodes.
    async fn take_due(&self) -> (BTreeSet<Unit>, Epoch) {
        let mut marks = self.marks.lock().await;
        marks.retain(|_, due| *due > clock::now());

        let state = self.cluster.state();
        let due = self.marked(&state).into_iter().filter(|unit| !marks.contains_key(unit)).take(RESETS_MAX).collect();
        (due, state.epoch())
    }

    fn marked(&self, state: &ClusterState) -> BTreeSet<Unit> {
        let mut units = BTreeSet::new();
        for (table, stream) in state.change_streams().iter() {
            units.extend(stream.healing_on(self.cluster.node()).map(|vnode| (table, vnode)));
        }
        units
    }

    async fn propose(&self, vnodes: BTreeSet<Unit>, ended: Option<Epoch>) -> Result<(), HealError> {
        let entry = Entry::Repair(RepairChange::Healing { node: self.cluster.node(), vnodes, ended });
        self.cluster.log.propose(entry, PROPOSE_TIMEOUT).await?;
        Ok(())
    }
}

async fn log(cluster: &Cluster, records: Vec<CheckedRecord>) -> Result<(), IntakeError> {
    cluster.intake.log_all(records, |job| cluster.shared.replica.submit(job)).await
}
