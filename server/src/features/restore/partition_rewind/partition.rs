//! Rewinds one partition: compares its old rows with the live ones, and writes them back if they differ.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::Code;
use trefoil_backup::restore::partitions::{
    Backdating, Rewrite, RewriteClock, RewriteSize, RowChange, VisibleRows, WriteTimes, compare,
};
use trefoil_cluster::coordinator::Consistency;
use trefoil_model::{Deletion, LiveColumns, PartitionKey, Stamp, Timestamps};
use trefoil_proto::v1;
use trefoil_s3::repository::PartitionAt;

use super::live::LiveRows;
use super::{Order, Session};
use crate::features::restore::job::outage::quorum_level;
use crate::features::restore::session::{RETRY_MAX, core_error, shown_change, wall_s};

/// The most changed rows that one plan shows.
const ROWS_SHOWN_MAX: usize = 100;

/// Partitions of more bytes than this are written one at a time.
const CONCURRENT_BYTES_MAX: usize = 1 << 20;

/// The most keys without rows that one call lists.
const EMPTY_LISTED_MAX: usize = 100;

/// The state that all partitions of a call share.
pub(super) struct Rewinder<'a> {
    order: &'a Order,
    session: &'a Session,
    /// The columns of the old rows.
    columns: LiveColumns,
    /// The point in time.
    at: Stamp,
    record_bytes_max: usize,
    /// The changed rows that were found so far.
    changes_found: AtomicUsize,
    empty_found: AtomicUsize,
    large_write: Mutex<()>,
}

/// The result of comparing a partition.
struct Comparison {
    progress: v1::PartitionRewindProgress,
    size: RewriteSize,
    clock: RewriteClock,
    /// Why later writes may lose against the rewrite.
    doubt: Option<String>,
}

impl<'a> Rewinder<'a> {
    pub(super) fn new(order: &'a Order, session: &'a Session, columns: LiveColumns, at: Stamp) -> Rewinder<'a> {
        Rewinder {
            order,
            session,
            columns,
            at,
            record_bytes_max: session.lane.shared().limits.mutation_bytes_max,
            changes_found: AtomicUsize::new(0),
            empty_found: AtomicUsize::new(0),
            large_write: Mutex::new(()),
        }
    }

    /// Rewinds one partition, and returns its share of the progress. A plan writes nothing.
    pub(super) fn rewind(&self, old: &PartitionAt) -> Result<v1::PartitionRewindProgress, v1::Error> {
        let now_s = wall_s(self.session.lane.now());
        let Comparison { progress, size, clock, doubt } = match self.compare(old, now_s) {
            Err(error) if error.status_code() == Code::OutOfRange => return self.refuse(old.key(), error.message),
            compared => compared?,
        };

        if progress.partitions_changed == 0 {
            return Ok(progress);
        }

        // The partition is replaced as a whole, so the cell's row cannot be left as it is.
        if let Some(cell) = old.doubtful_cells().first() {
            let reason = format!(
                "the replicas were in conflict over a value of column {}, so the backup may have a corrupted one; check \
                 the old rows with `trefoil backup get`, and write them yourself",
                cell.column
            );
            return self.refuse(old.key(), reason);
        }
        if let Some(reason) = self.obstacle(size, clock, doubt) {
            return self.refuse(old.key(), reason);
        }

        if !self.order.is_plan {
            let _one_at_a_time = (size.bytes() > CONCURRENT_BYTES_MAX).then(|| self.large_write.lock());
            self.write(old, now_s, clock)?;
        }
        Ok(progress)
    }

    /// The level for a partition's next request.
    fn level(&self, key: &PartitionKey) -> Consistency {
        if !self.order.request.quorum {
            return Consistency::All;
        }

        quorum_level(self.session.lane.shared(), &self.order.table, key, &self.order.required)
    }

    fn compare(&self, old: &PartitionAt, now_s: i64) -> Result<Comparison, v1::Error> {
        let level = || self.level(old.key());
        let mut live = LiveRows::new(self.session, &self.order.table, old.key(), &level);
        let mut size = RewriteSize::new(old.key(), self.record_bytes_max);
        let mut old_times = WriteTimes::default();
        let old_rows = VisibleRows::new(old_times.watch(old.read().map_err(core_error)?), &self.columns, now_s);
        let old_rows = old_rows.map(|row| row.inspect(|row| size.add(row)).map_err(core_error));
        let mut progress = v1::PartitionRewindProgress::default();
        compare(&mut live, old_rows, |change| self.count(old.key(), &change, &mut progress))?;

        let table = &self.order.table.table;
        if !live.has_rows && progress.partitions_changed == 0 {
            progress.partitions_empty = 1;
            if self.empty_found.fetch_add(1, Ordering::Relaxed) < EMPTY_LISTED_MAX {
                let partition = old.key().decode(table.partition_types()).map_err(core_error)?;
                progress.empty.push(v1::EmptyPartition { partition });
            }
        }

        let (clock, doubt) = RewriteClock::infer(table.options.timestamps, old_times, live.times, self.at);
        let is_suspended = table.options.timestamps != Timestamps::Bounded
            && self.order.table.state.allows_backdated(table.id, self.session.lane.now());
        let backdating = Backdating { is_suspended, has_lagging_writes: old.has_lagging_writes() };

        // An undo suspends purging too, and backdated writes then leave no trace in the metadata.
        let caveat = if backdating.has_lagging_writes {
            ""
        } else {
            " (or may get them unnoticed after a recent undo or revert)"
        };
        let doubt = doubt.or_else(|| Some(clock.doubt_if_backdated(backdating, old_times, self.at)? + caveat));
        Ok(Comparison { progress, size, clock, doubt })
    }

    fn count(
        &self,
        key: &PartitionKey,
        change: &RowChange,
        progress: &mut v1::PartitionRewindProgress,
    ) -> Result<(), v1::Error> {
        progress.partitions_changed = 1;
        match (&change.before, &change.after) {
            (None, _) => progress.rows_added += 1,
            (_, None) => progress.rows_removed += 1,
            _ => progress.rows_changed += 1,
        }

        if self.order.is_plan && self.changes_found.fetch_add(1, Ordering::Relaxed) < ROWS_SHOWN_MAX {
            progress.changes.push(shown_change(&self.order.table, key, change)?);
        }
        Ok(())
    }

    /// Why the old rows cannot replace the partition.
    fn obstacle(&self, size: RewriteSize, clock: RewriteClock, doubt: Option<String>) -> Option<String> {
        let limit = format!("one mutation of {} bytes (limits.mutation_mib_max)", self.record_bytes_max);
        if let Some(time) = clock.future_write(self.session.lane.now()) {
            Some(format!(
                "it has a write or deletion dated {time}, which a rewind before that time cannot override; wait until \
                 then, or use `trefoil rewind table`"
            ))
        } else if let Some(doubt) = doubt.filter(|_| !self.order.request.accept_lost_writes) {
            Some(format!(
                "{doubt}, so later writes could lose against the rewound rows; use `trefoil rewind table`, or pass \
                 --accept-lost-writes"
            ))
        } else if !size.is_writable() {
            Some(format!("one of its old rows exceeds {limit}; use `trefoil rewind table`"))
        } else if !size.is_atomic() && !self.order.request.non_atomic {
            Some(format!("its old rows take {} bytes, more than {limit}; pass --non-atomic", size.bytes()))
        } else {
            None
        }
    }

    fn refuse(&self, key: &PartitionKey, reason: String) -> Result<v1::PartitionRewindProgress, v1::Error> {
        let partition = key.decode(self.order.table.table.partition_types()).map_err(core_error)?;
        let refused = vec![v1::RefusedPartition { partition, reason }];
        Ok(v1::PartitionRewindProgress { refused, ..Default::default() })
    }

    /// Replaces the partition, at a timestamp after all its data.
    fn write(&self, old: &PartitionAt, now_s: i64, clock: RewriteClock) -> Result<(), v1::Error> {
        let (now, timestamp) = loop {
            let now = self.session.lane.now();
            match clock.deletion_at(now) {
                Some(timestamp) => break (now, timestamp),
                None => self.session.pause(Duration::from_millis(1))?,
            }
        };

        self.session.confirm(now)?;
        let deletion = Deletion { timestamp, ldt_s: wall_s(now) };
        let mut rewrite = Rewrite::new(self.order.table.table.id, old.key().clone(), deletion, self.record_bytes_max);
        for row in VisibleRows::new(old.read().map_err(core_error)?, &self.columns, now_s) {
            if let Some(full) = rewrite.push(row.map_err(core_error)?) {
                self.write_mutation(old.key(), &full, now)?;
            }
        }
        self.write_mutation(old.key(), &rewrite.finish(), now)
    }

    /// Retries under the same timestamp, but only well within the table's lateness. After that the caller starts the
    /// partition again with a new one.
    fn write_mutation(&self, key: &PartitionKey, mutation: &Bytes, deleted_at: Stamp) -> Result<(), v1::Error> {
        let view = &self.order.table;
        let lane = &self.session.lane;
        let lateness_s = view.table.options.lateness_s;
        let valid_until = Stamp(deleted_at.0 + i64::from(lateness_s) * 1_000_000 / 2);
        let write = || {
            // The rows are one microsecond later than the deletion, and so must later writes be.
            (lane.now() <= valid_until).then(|| lane.write(mutation.clone(), Stamp(deleted_at.0 + 1), self.level(key)))
        };
        self.session.retrying(RETRY_MAX, || write().transpose())?.ok_or_else(|| {
            let text = format!(
                "a partition of {} was not written within half of the table's lateness of {lateness_s} s; if this \
                 recurs, raise the lateness",
                view.name()
            );
            v1::Error::new(Code::Aborted, text, v1::Outcome::Unknown)
        })
    }
}
