//! Starts checkpoints. Each node judges its own log, from the index and intents that the scheduler has read anyway.

use std::sync::Arc;

use trefoil::backup::{Index, Intent};
use trefoil::metadata::Level;
use trefoil::model::Stamp;

use super::BackupContext;
use crate::archive::JobError;
use crate::clock;

impl BackupContext {
    /// Starts a checkpoint if one is due and can have every node's part.
    pub(super) async fn check_checkpoint(self: &Arc<Self>, index: &Index, intents: &[Intent]) -> Result<(), JobError> {
        let Some(schedule) = self.archive.checkpoint_schedule() else { return Ok(()) };
        let growth = *self.archive.log_growth.lock();
        if !self.allows_checkpoint() || !schedule.is_due(&index.entries, intents, &growth, Stamp(clock::wall_us())) {
            return Ok(());
        }
        if let Some(intent) = self.archive.announce_checkpoint().await? {
            tracing::info!(backup = %intent.backup, "starting a checkpoint");
            self.drive(intent.backup);
        }
        Ok(())
    }

    /// Older releases would count a checkpoint as a backup, and during a load every replica would upload its files.
    /// After a restore, the backup that protects its tables comes first.
    fn allows_checkpoint(&self) -> bool {
        let (state, alive) = (self.shared.cluster.load_full(), self.shared.live_data_nodes());
        state.level() >= Level::THREE
            && alive.contains(&self.own())
            && alive.len() == state.ring().data_nodes().count()
            && state.loads().is_empty()
            && self.archive.unprotected().tables(Stamp(clock::wall_us())).is_empty()
    }
}
