//! Reverts one partition: compares it with and without the selection, and writes the difference.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use tonic::Code;
use trefoil_backup::restore::partitions::RowChange;
use trefoil_backup::restore::revert::{
    Collector, Comparison, Mutations, Obstacle, PartitionHistory, PartitionLog, Place, RowFix,
};
use trefoil_cluster::requests::{Compensation, TableView};
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{CellKind, PartitionKey};
use trefoil_proto::v1;
use trefoil_s3::repository::PartitionAt;

use super::{Order, Session};
use crate::coordinate::Awaited;
use crate::features::restore::job::outage::quorum_level;
use crate::features::restore::session::{RETRY_MAX, core_error, shown_change, wall_s};

/// The maximum number of changed rows that a plan shows, in total and for one partition.
const ROWS_SHOWN_MAX: usize = 20;
const PARTITION_ROWS_SHOWN_MAX: usize = 5;

/// The highest value of the setting `tombstones_max`.
const TOMBSTONES_MAX_MAX: u64 = 1_000_000_000;

/// The state that all partitions of one call share.
pub(super) struct Reverter<'a> {
    pub(super) order: &'a Order,
    pub(super) session: &'a Session,
    collector: &'a Collector,
    compensation: Compensation,
    comparison: &'a Comparison,
    rows_shown: AtomicUsize,
    has_written: AtomicBool,
}

/// The result of comparing a partition. All of its writes are done except the last.
pub(super) struct Compared {
    pub(super) progress: v1::RevertProgress,
    pub(super) last_write: Option<(PartitionKey, Bytes)>,
}

/// The reason why the comparison of a partition ended early.
enum Stop {
    Failed(v1::Error),
    Refused(Obstacle),
}

impl From<trefoil_model::Error> for Stop {
    fn from(error: trefoil_model::Error) -> Stop {
        Stop::Failed(core_error(error))
    }
}

impl From<v1::Error> for Stop {
    fn from(error: v1::Error) -> Stop {
        Stop::Failed(error)
    }
}

impl<'a> Reverter<'a> {
    pub(super) fn new(
        order: &'a Order,
        session: &'a Session,
        collector: &'a Collector,
        comparison: &'a Comparison,
        compensation: Compensation,
    ) -> Reverter<'a> {
        Reverter {
            order,
            session,
            collector,
            compensation,
            comparison,
            rows_shown: AtomicUsize::new(0),
            has_written: AtomicBool::new(false),
        }
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    /// Writes all but the partition's last mutation. A plan writes nothing.
    pub(super) fn revert(&self, log: &PartitionLog, base: &PartitionAt) -> Result<Compared, v1::Error> {
        match self.compare(log, base) {
            Ok(compared) => Ok(compared),
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::Refused(obstacle)) => {
                let skipped = vec![skipped_rows(&self.order.table, log.key(), Place::Partition, obstacle)?];
                Ok(Compared { progress: v1::RevertProgress { skipped, ..Default::default() }, last_write: None })
            }
        }
    }

    fn compare(&self, log: &PartitionLog, base: &PartitionAt) -> Result<Compared, Stop> {
        let view = &self.order.table;
        let key = log.key();
        let lane = &self.session.lane;
        let is_certain = |record: &_| self.collector.is_certain(record);
        let history = PartitionHistory::new(self.comparison, log, &is_certain)?;
        if let Some(obstacle) = history.refusal() {
            return Err(Stop::Refused(obstacle));
        }

        let obstacle = history.obstacle(lane.now());
        let mut progress = v1::RevertProgress::default();
        let mut tombstones = 0;
        let mut mutations = Mutations::new(view.table.id, key.clone(), lane.shared().limits.mutation_bytes_max);
        history.compare(base.read_slices(&history.slices())?, wall_s(lane.now()), |fix: RowFix| {
            // The obstacle matters only if there is something to write.
            if let Some(obstacle) = obstacle {
                return Err(Stop::Refused(obstacle));
            }

            let row = fix.change.clustering.as_ref();
            let is_doubtful = !fix.write.is_empty() && base.doubtful_cells().iter().any(|cell| cell.is_in_row(row));
            let obstacle = is_doubtful.then_some(Obstacle::Conflict).or(fix.obstacle);
            if let Some(obstacle) = obstacle.or(fix.is_unfinished.then_some(Obstacle::Unfinished)) {
                let skipped = vec![skipped_rows(view, key, Place::Row(row), obstacle)?];
                self.session.send(v1::RevertProgress { skipped, ..Default::default() })?;
            }
            if obstacle.is_some() || fix.write.is_empty() {
                return Ok(());
            }

            self.count(key, &fix.change, &mut progress)?;
            tombstones += tombstones_of(&fix);
            let full = mutations.push(row, fix.write);
            progress.write_rounds += full.len() as u64;
            Ok(full.iter().try_for_each(|full| self.write(key, full))?)
        })?;

        progress.warnings.extend(self.tombstone_warning(key, tombstones)?);
        Ok(Compared { progress, last_write: mutations.finish(history.is_marked()).map(|last| (key.clone(), last)) })
    }

    /// Warns if the added tombstones exceed half of the limit, because the partition may have tombstones already.
    fn tombstone_warning(&self, key: &PartitionKey, added: u64) -> Result<Option<v1::PartitionWarning>, v1::Error> {
        let limit = self.session.lane.shared().guardrails().tombstones_max;
        if added <= limit / 2 {
            return Ok(None);
        }

        let text = format!(
            "the revert leaves {added} tombstones, and a read that skips more than {limit} fails until compaction has \
             purged them; raise the limit with `trefoil settings set guardrails.tombstones_max={}`, or use `trefoil \
             rewind partitions`, which leaves one tombstone but discards later writes",
            (limit + added).min(TOMBSTONES_MAX_MAX)
        );
        let partition = key.decode(self.order.table.table.partition_types()).map_err(core_error)?;
        Ok(Some(v1::PartitionWarning { partition, text }))
    }

    fn count(
        &self,
        key: &PartitionKey,
        change: &RowChange,
        progress: &mut v1::RevertProgress,
    ) -> Result<(), v1::Error> {
        match (&change.before, &change.after) {
            (before, after) if before == after => return Ok(()),
            (None, _) => progress.rows_added += 1,
            (_, None) => progress.rows_removed += 1,
            _ => progress.rows_changed += 1,
        }
        progress.partitions_changed = 1;

        let has_room = self.order.is_plan && progress.changes.len() < PARTITION_ROWS_SHOWN_MAX;
        if has_room && self.rows_shown.fetch_add(1, Ordering::Relaxed) < ROWS_SHOWN_MAX {
            progress.changes.push(shown_change(&self.order.table, key, change)?);
        }
        Ok(())
    }

    /// Starts a write, unless it is no longer safe.
    pub(super) fn begin(&self, key: &PartitionKey, mutation: &Bytes) -> Result<Option<Awaited<()>>, v1::Error> {
        let view = &self.order.table;
        let lane = &self.session.lane;
        let oldest = MutationView::new(mutation).and_then(|it| it.oldest()).map_err(core_error)?;
        self.has_written.store(true, Ordering::Relaxed);
        self.session.confirm(lane.now())?;

        let oldest = oldest.unwrap_or(lane.now().timestamp());
        let is_safe = self.compensation.is_safe(&lane.shared().cluster.load(), view.table.id, oldest, lane.now());
        let level = quorum_level(lane.shared(), view, key, &self.order.required);
        Ok(is_safe.then(|| lane.compensate(mutation.clone(), self.compensation, level)))
    }

    /// Retries while the write is safe. After that the caller continues with a new call, which suspends purging.
    pub(super) fn write(&self, key: &PartitionKey, mutation: &Bytes) -> Result<(), v1::Error> {
        if self.order.is_plan {
            return Ok(());
        }

        let view = &self.order.table;
        let write = || self.begin(key, mutation)?.map(Awaited::wait).transpose();
        self.session.retrying(RETRY_MAX, write)?.ok_or_else(|| {
            let text =
                format!("the revert must read the logs again, because {} may have purged tombstones", view.name());
            v1::Error::new(Code::Aborted, text, v1::Outcome::Unknown)
        })
    }
}

/// Counts the tombstones that a read must skip after the fix: one if the row vanishes, and one for each removed
/// element.
fn tombstones_of(fix: &RowFix) -> u64 {
    let elements = fix.write.complex.iter().flat_map(|(_, column)| &column.cells);
    let removed = elements.filter(|(_, cell)| matches!(cell.kind, CellKind::Tombstone { .. })).count();
    u64::from(fix.change.after.is_none()) + removed as u64
}

pub(super) fn skipped_rows(
    view: &TableView,
    key: &PartitionKey,
    place: Place<'_>,
    obstacle: Obstacle,
) -> Result<v1::SkippedRows, v1::Error> {
    let clustering = match place {
        Place::Row(Some(row)) => row.decode(&view.table.clustering_types()).map_err(core_error)?,
        _ => Vec::new(),
    };
    Ok(v1::SkippedRows {
        partition: key.decode(view.table.partition_types()).map_err(core_error)?,
        clustering,
        is_partition: place == Place::Partition,
        reason: obstacle.to_string(),
    })
}

pub(super) fn add(mut sum: v1::RevertProgress, one: v1::RevertProgress) -> v1::RevertProgress {
    sum.partitions_changed += one.partitions_changed;
    sum.rows_added += one.rows_added;
    sum.rows_changed += one.rows_changed;
    sum.rows_removed += one.rows_removed;
    sum.write_rounds += one.write_rounds;
    sum.changes.extend(one.changes);
    sum.skipped.extend(one.skipped);
    sum.warnings.extend(one.warnings);
    sum
}
