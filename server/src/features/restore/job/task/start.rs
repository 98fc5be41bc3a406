//! Starts or resumes this node's task of a restore:
//!
//! ```text
//!   check the order ─► look for a task that has it already ─► read the checkpoint ─► spawn the job
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use trefoil_backup::restore::{CheckpointFile, Owned, attach_local, resume};
use trefoil_meta::metadata::ClusterState;
use trefoil_proto::v1;
use uuid::Uuid;

use super::job::Job;
use super::order::{Order, PlannedLogs, planned_logs};
use super::{Progress, RestoreTasks, Standing, Task, TaskError};

impl RestoreTasks {
    /// Starts a task, or resumes it from its checkpoint. Does nothing if it is running or done. Fails if it cannot
    /// start at present, for example because the tables do not exist or are not being loaded. Blocks while it reads the
    /// checkpoint.
    pub(crate) fn start(
        &self,
        restore: Uuid,
        mut order: Order,
        state: &ClusterState,
    ) -> Result<v1::RestoreShare, TaskError> {
        // Check the order against the metadata and the store. Open tables can be dropped before a node has caught up.
        order.tables.retain(|(_, table)| !state.is_dropped(*table));
        let owned = Owned::of(&order.tables, state, self.context.node)?;
        for (_, table) in &order.tables {
            self.context.store.loader(*table)?;
        }
        let logs = planned_logs(restore, state)?;
        let digest = digest_of(restore, &order, &owned, logs.as_ref());

        // Look for a task that is running or done. The lock is held until the new task is listed.
        let mut all = self.all.lock();
        if let Some(task) = all.get(&restore)
            && task.is_running_or_done()
        {
            return if task.order == digest { Ok(task.report()) } else { Err(TaskError::OtherOrder { restore }) };
        }

        // Read the checkpoint.
        let file = CheckpointFile::new(self.context.vfs.clone(), self.context.directory.clone(), restore);
        let notes = resume(file.read()?, digest, logs.is_some());
        if logs.as_ref().is_some_and(|logs| logs.is_instant) {
            attach_local(&self.context.store, &order.tables, &owned, &notes)?;
        }

        // Spawn the job, unless the checkpoint shows that it is done.
        let standing = if notes.is_done { Standing::Done } else { Standing::Running };
        let task = Arc::new(Task::new(restore, digest, standing));
        if !notes.is_done {
            let job = Job {
                context: self.context.clone(),
                task: task.clone(),
                order,
                logs,
                owned,
                notes: Mutex::new(notes),
                file: Some(file),
                has_failed: AtomicBool::new(false),
                is_undo: state.loads().is_undo(restore),
            };
            let started = std::thread::Builder::new().name("restore".to_owned()).spawn(move || job.run());
            *task.thread.lock() = Some(started.map_err(TaskError::Thread)?);
        }

        let report = task.report();
        all.insert(restore, task);
        Ok(report)
    }
}

/// Identifies the data that a task loads. A checkpoint with another digest is not resumed.
fn digest_of(restore: Uuid, order: &Order, owned: &Owned, logs: Option<&PlannedLogs>) -> [u8; 32] {
    let ends = logs.map(|logs| &logs.ends);
    if logs.is_some_and(|logs| logs.is_instant) {
        // The digest omits the bucket and the tables, so that loaded data stays valid when a mirror takes over or a
        // table is dropped.
        return Owned { bits: owned.bits, vnodes: Vec::new() }.digest(restore.as_bytes(), ends);
    }
    order.digest(owned, ends)
}

impl Task {
    fn is_running_or_done(&self) -> bool {
        matches!(*self.standing.lock(), Standing::Running | Standing::Done)
    }

    fn new(restore: Uuid, digest: [u8; 32], standing: Standing) -> Task {
        Task {
            restore,
            order: digest,
            stop: AtomicBool::new(false),
            standing: Mutex::new(standing),
            progress: Progress::default(),
            thread: Mutex::default(),
        }
    }
}
