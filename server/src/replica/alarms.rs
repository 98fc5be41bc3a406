//! The messages of the alarms for storage work that is behind, failing or stalled.

use std::thread::JoinHandle;
use std::time::Duration;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::TableId;

use super::Replica;

/// Writes that wait this long for one flush raise an alarm.
const FLUSH_PATIENCE: Duration = Duration::from_secs(10);

/// A sync of the commit log that takes this long raises an alarm. A sync also waits for any write to the log that
/// hangs.
const SYNC_PATIENCE: Duration = Duration::from_secs(10);

impl Replica {
    pub(crate) fn compaction_behind_alarm(&self, state: &ClusterState) -> Option<String> {
        let backpressure = self.backpressure();
        let behind = self.backpressure().behind();
        let (is_held, depth, id) = behind.iter().map(|(id, depth)| (backpressure.holds(*id), depth, *id)).max()?;
        let effect = if is_held { "this node refuses writes to the table" } else { "reads of the table are slow" };
        Some(format!(
            "compaction of {} is behind: {depth} overlapping SSTables wait, so {effect}; write less, or raise \
             `compaction.mib_per_s` or `compaction.threads`",
            name(state, id, behind.len())?
        ))
    }

    pub(crate) fn compaction_failing_alarm(&self, state: &ClusterState) -> Option<String> {
        let failures = self.store.compaction_monitor().compaction_failures(self.clock.now_s());
        let (id, error) = failures.first_key_value()?;
        let next = match error {
            _ if error.is_disk_full() => {
                "free space (see `trefoil snapshot list`), and repeat an unfinished `trefoil compaction run`"
            }
            trefoil_model::Error::Invalid { .. } => {
                "delete that data, restart the node, and use `trefoil compaction run`"
            }
            _ => "check the disk, and repeat an unfinished `trefoil compaction run`",
        };
        Some(format!("compaction of {} failed: {error}; {next}", name(state, *id, failures.len())?))
    }

    pub(crate) fn index_failing_alarm(&self, state: &ClusterState) -> Option<String> {
        let (table, error) = self.index_failure.lock().clone()?;
        let table = table.and_then(|id| name(state, id, 1)).unwrap_or_else(|| "a table".to_owned());
        let next = if error.is_disk_full() { "free space (see `trefoil snapshot list`)" } else { "check the disk" };
        Some(format!("an index of {table} cannot be built, so its queries scan: {error}; {next}"))
    }

    /// How long the periodic sync of the commit log has been running, or zero between two syncs.
    pub(crate) fn sync_waited(&self) -> Duration {
        self.syncing.busy_for().unwrap_or_default()
    }

    pub(crate) fn stalled_alarm(&self) -> Option<String> {
        if self.readers.has_crashed() || self.bucket_readers.has_crashed() {
            return Some(crashed("reader"));
        }
        let threads = self.threads.lock();
        stalled(threads.working.iter().chain(&threads.background), self.flushing.awaited_for()).or_else(|| {
            let waited_s = self.syncing.busy_for().filter(|waited| *waited >= SYNC_PATIENCE)?.as_secs();
            Some(format!("the commit log has waited {waited_s} s for the disk; check the disk, or replace the node"))
        })
    }
}

fn stalled<'a>(mut threads: impl Iterator<Item = &'a JoinHandle<()>>, flush_wait: Option<Duration>) -> Option<String> {
    if let Some(ended) = threads.find(|thread| thread.is_finished()) {
        return Some(crashed(ended.thread().name().unwrap_or("storage")));
    }
    let waited_s = flush_wait.filter(|waited| *waited >= FLUSH_PATIENCE)?.as_secs();
    Some(format!("the memtables are full, and writes have waited {waited_s} s for a flush; check the disk"))
}

fn crashed(name: &str) -> String {
    format!("the {name} thread has crashed; keep the node's log, and restart the node")
}

/// Names one of `count` affected tables.
fn name(state: &ClusterState, id: TableId, count: usize) -> Option<String> {
    let table = state.schema().table(id)?;
    let others = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
    Some(format!("table {}.{}{others}", state.schema().keyspace(table.keyspace)?.name, table.name))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;
    use crate::clock::TrustedClock;
    use crate::replica::background::{self, Background};
    use crate::replica::empty_store::store;

    #[test]
    fn a_hung_or_ended_flush_thread_raises_the_alarm() {
        let (flushing, (disk, hung)) = (Arc::new(Background::default()), mpsc::sync_channel::<()>(0));
        let work: background::Work = Box::new(move |_, _, _| {
            hung.iter().for_each(drop);
            Ok(())
        });
        let threads =
            [background::start("flush", flushing.clone(), store(), TrustedClock::default(), None, work).unwrap()];
        let later = || stalled(threads.iter(), flushing.awaited_for().map(|waited| waited + FLUSH_PATIENCE));
        assert_eq!(later(), None);
        flushing.wake_and_wait(Duration::ZERO);
        disk.send(()).unwrap();
        assert!(later().unwrap().contains("for a flush"));
        drop(disk);
        flushing.close();
        while !threads[0].is_finished() {
            std::thread::yield_now();
        }
        assert_eq!(flushing.awaited_for(), None);
        assert!(later().unwrap().contains("the flush thread has crashed"));
    }
}
