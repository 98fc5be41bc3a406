//! Removes the files of change logs once their changes have expired.

use std::sync::Arc;

use trefoil_model::Result;

use super::Compactor;
use super::compacting::{Busy, Job};
use crate::compaction::Action;
use crate::store::change_logs::newest;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

impl Compactor<'_> {
    /// Removes the expired files of one change log, and returns whether it did anything. Change logs have no
    /// tombstones, so this needs no watermark and goes on while replicas are down.
    pub(super) fn expire_change_log(&self, now_s: i64) -> Result<bool> {
        let tables = self.memory.tables.load_full();
        for (_, log) in tables.iter().filter(|(id, _)| id.is_change_log()) {
            let kept_from_s = now_s.saturating_sub(i64::from(log.spec().lateness_s));
            let is_expired = |file: &LiveFile| newest(file).seconds() < kept_from_s;
            let choose = |busy: &Busy| expired_files(log, busy, &is_expired);

            if log.view().files.last().is_some_and(|oldest| is_expired(oldest))
                && let Some(claim) = self.compacting.claim(now_s, choose)
            {
                let removed =
                    self.merger.replace_files(log, &claim.running.inputs, self.files.begin(), Vec::new(), None);
                return removed.inspect_err(|error| self.merger.set_aside(&claim.running, error, now_s));
            }

            // Otherwise the changes of a quiet table would stay in memory.
            if log.oldest_active().is_some_and(|oldest| oldest.seconds() < kept_from_s) && log.view().frozen.is_empty()
            {
                self.flusher.flush_table(log)?;
                return self.log_releaser.release_log().map(|()| true);
            }
        }
        Ok(false)
    }
}

fn expired_files(log: &Arc<Table>, busy: &Busy, is_expired: &dyn Fn(&LiveFile) -> bool) -> Option<Job> {
    let mut files = log.view().files.to_vec();
    files.retain(|file| is_expired(file) && !busy.files.contains(&file.meta.id));
    (!files.is_empty()).then(|| (Action::Drop, log.clone(), files))
}
