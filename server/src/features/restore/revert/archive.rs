//! Reads what a revert needs from the bucket: the log chunks, and the partitions of the base backup. All methods block.

mod start;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::runtime::Handle;
use tonic::Code;
use trefoil_backup::objects::LogChunk;
use trefoil_backup::restore::hazards::{Hazard, Recovery};
use trefoil_backup::restore::revert::{Collector, Survey};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::{NodeId, PartitionKey, Stamp};
use trefoil_proto::v1::{self, RevertStep};
use trefoil_s3::repository::{Cleared, LogChunks, Moment, PartitionReader, Past, Reading, Repository, Wanted, When};
use uuid::Uuid;

use super::{Order, Session, step};
use crate::archive::errors::hazardous;
use crate::clock;
use crate::disk_space::DiskSpace;
use crate::features::restore::job::failed;
use crate::features::restore::session::keys::replicas;
use crate::features::restore::session::{Progress, RETRY_MAX, core_error, no_thread};
use crate::priority::Behind;
use crate::runtime::ThreadRuntime;
use start::{Start, is_unreachable};

/// How often to check whether the archive has reached a time.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A longer wait for the archive is reported with its cause.
const USUAL_WAIT: Duration = Duration::from_secs(30);

/// The number of log chunks that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 4;

pub(super) struct Archive<'a> {
    bucket: Bucket<'a>,
    repository: Repository,
    /// The summarized point in time at the start of the window, or of an earlier revert's window.
    base: Cleared,
    /// The start of the window. If that is later than requested, `late_start` has the warning that says why.
    since: Stamp,
    late_start: Option<String>,
    /// The chunks that have been passed to the collector.
    collected: BTreeSet<(NodeId, u64)>,
    /// For each of these times, the reason why no base backup before it can be used.
    unreachable: BTreeMap<Stamp, String>,
    log_bytes: u64,
}

/// Runs requests to the bucket for a call.
struct Bucket<'a> {
    order: &'a Order,
    session: &'a Session,
    /// A runtime for the bucket's connections, which would otherwise run on the lane.
    runtime: ThreadRuntime,
}

impl Bucket<'_> {
    fn run<T>(&self, work: impl Future<Output = trefoil_s3::Result<T>>) -> Result<T, v1::Error> {
        self.runtime.handle().block_on(self.session.unless_abandoned(async { work.await.map_err(failed) }))
    }

    /// Repeats a request while the archive has not reached its time.
    fn once_archived<T>(&self, work: impl AsyncFn() -> trefoil_s3::Result<T>) -> Result<T, v1::Error> {
        let lag_max = self.session.lane.shared().archive.as_ref().map_or(Duration::ZERO, |archive| archive.rpo_max());
        let mut report_at = Some(clock::after(USUAL_WAIT));
        let give_up = clock::after(RETRY_MAX.max(lag_max));
        loop {
            let error = match self.run(work()) {
                Err(error) if error.detail.as_ref().is_some_and(|detail| detail.archive_lags) => error,
                result => return result,
            };
            self.session.check_undisturbed(&self.order.table)?;
            if clock::now() >= give_up {
                return Err(self.refusal(&error.message));
            }

            self.session.send(step(RevertStep::Waiting, 0, 0))?;
            if report_at.take_if(|at| clock::now() >= *at).is_some() {
                self.session.send(Progress::retrying(error.message))?;
            }
            self.session.pause(POLL_INTERVAL)?;
        }
    }

    /// Resolves the point in time `since`. Fails if the table then did not exist, or was not the present one.
    fn base_at(&self, repository: &Repository, since: Stamp) -> Result<Cleared, v1::Error> {
        let summarizing = repository.summarizing();
        let view = &self.order.table;
        let wanted = Wanted::Table(view.keyspace.name.clone(), view.table.name.clone());
        let base = self.once_archived(async || summarizing.moment_of(&wanted, When::At(since), None).await)?;

        match base.state.schema().table_named(&view.keyspace.name, &view.table.name) {
            None => Err(self.refusal(&format!("the table did not exist at {since}; choose a later window"))),
            Some(old) if old.id != view.table.id => Err(self.refusal(&format!(
                "the table was truncated, dropped or rewound after {since}; choose a later --since, or use `trefoil undo` or \
                 `trefoil rewind table`"
            ))),
            Some(old) => {
                let tables = BTreeMap::from([(old.id, view.name())]);
                let reading = Reading { command: Recovery::Revert, wanted: &wanted, tables, present: Some(&view.state) };
                self.run(Past::open(repository, Arc::new(base), reading))?.clear(&[]).map_err(hazardous)
            }
        }
    }

    fn refusal(&self, reason: &str) -> v1::Error {
        let text = format!("cannot revert writes to {}: {reason}", self.order.table.name());
        v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::Unknown)
    }
}

impl<'a> Archive<'a> {
    /// Chooses the base backup.
    pub(super) fn open(order: &'a Order, session: &'a Session) -> Result<Archive<'a>, v1::Error> {
        let runtime = ThreadRuntime::start_behind("revert-bucket", Behind::Short).map_err(no_thread)?;
        let bucket = Bucket { order, session, runtime };
        let view = &order.table;
        let since = order.reversal.since;
        let repository = bucket
            .run(order.connect.repository(order.location.clone(), view.state.cluster()))?
            .with_required_regions(order.required.clone())
            .with_connect(Some(order.connect.clone()));
        let repository = bucket.run(repository.avoiding_known_damage())?;

        let Start { base, since, warning: late_start } = bucket.start(&repository, since)?;
        if order.request.first_horizon_us.is_some() && since != order.reversal.since {
            let reason = format!("the backups now reach back only to {since}, so this revert cannot be continued");
            return Err(bucket.refusal(&reason));
        }

        Ok(Archive {
            bucket,
            repository,
            base,
            since,
            late_start,
            collected: BTreeSet::new(),
            unreachable: BTreeMap::new(),
            log_bytes: 0,
        })
    }

    /// Chooses a base backup before the first of `starts` from which the bucket has the logs up to `through`. Returns
    /// whether there is one.
    pub(super) fn step_back(&mut self, starts: &[Stamp], through: Stamp) -> Result<bool, v1::Error> {
        for start in starts {
            let base = self.bucket.base_before(&self.repository, *start);
            match base.and_then(|base| self.chunks(&base, base.manifest.cut, through).map(|_| base)) {
                Ok(mut base) => {
                    base.inherit_skips(&self.base);
                    (self.base, self.collected) = (base, BTreeSet::new());
                    return Ok(true);
                }
                Err(error) if is_unreachable(&error) => {
                    let warning =
                        format!("partitions that were reverted from {start} on are skipped: {}", error.message);
                    self.unreachable.insert(*start, warning);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    pub(super) fn runtime(&self) -> &Handle {
        self.bucket.runtime.handle()
    }

    pub(super) fn backup(&self) -> Uuid {
        self.base.manifest.backup
    }

    pub(super) fn since(&self) -> Stamp {
        self.since
    }

    pub(super) fn cut(&self) -> Stamp {
        self.base.manifest.cut
    }

    /// The epoch of the metadata at the base's point in time.
    pub(super) fn epoch(&self) -> Epoch {
        self.base.state.epoch()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.base
            .warnings()
            .map(Hazard::to_string)
            .chain(self.late_start.iter().chain(self.unreachable.values()).cloned())
            .collect()
    }

    /// The size of the records that were read so far.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Passes the window's records to `survey`.
    pub(super) fn survey(&mut self, survey: &mut Survey) -> Result<(), v1::Error> {
        let since = self.since;
        let until = self.bucket.order.reversal.until;
        let mut chunks = self.chunks(&self.base, since, until)?;
        chunks.retain(|_, stamps| stamps.is_some_and(|(lowest, highest)| highest > since && lowest <= until));

        self.read(chunks, RevertStep::Surveying, |chunk| {
            let mut bytes = 0;
            let added = chunk.for_each(|logged| {
                bytes += logged.record.bytes().len();
                survey.add(&logged.record)
            });
            added.map(|()| bytes).map_err(core_error)
        })
    }

    /// Passes the records up to `through` to `collector`, except those of chunks that it has already received.
    pub(super) fn collect(
        &mut self,
        collector: &mut Collector,
        through: Stamp,
        step: RevertStep,
    ) -> Result<(), v1::Error> {
        let mut chunks = self.chunks(&self.base, self.cut(), through)?;
        chunks.retain(|chunk, _| self.collected.insert(*chunk));

        let state = self.base.state.clone();
        let shared = self.bucket.session.lane.shared();
        let no_room = self.bucket.refusal(
            "the records of the touched partitions would fill more than half of this node's free disk space; name fewer \
             partitions with --keys, or use a node with more space",
        );
        self.read(chunks, step, |log_chunk| {
            collector.check_states(&log_chunk.head, &state).map_err(core_error)?;
            let mut bytes = 0;
            let added = log_chunk.for_each(|logged| {
                bytes += logged.record.bytes().len();
                collector.add(log_chunk.head.node, &logged.record)
            });
            added.map_err(core_error)?;

            let space = DiskSpace::of(shared.replica.store().directory());
            if space.is_some_and(|space| space.free_bytes < collector.bytes()) {
                Err(no_room.clone())
            } else {
                Ok(bytes)
            }
        })
    }

    /// Lists the log chunks from `since` to `through`. It first waits for the archive to reach `through`, for which the
    /// summaries of the logs are enough.
    fn chunks(&self, base: &Moment, since: Stamp, through: Stamp) -> Result<LogChunks, v1::Error> {
        let base = &base.manifest;
        let keyspace = self.bucket.order.table.keyspace.id;
        let summarizing = self.repository.summarizing();
        self.bucket.once_archived(async || {
            summarizing.log_chunks(base, keyspace, since, through).await?;
            self.repository.log_chunks(base, keyspace, since, through).await
        })
    }

    /// Fetches `chunks`, passes each to `take`, and reports the progress. `take` returns the size of the chunk's
    /// records.
    fn read(
        &mut self,
        chunks: LogChunks,
        current: RevertStep,
        mut take: impl FnMut(&LogChunk) -> Result<usize, v1::Error>,
    ) -> Result<(), v1::Error> {
        let fetches = chunks.keys().map(|(node, number)| self.repository.chunk(*node, *number));
        let mut log_chunks = stream::iter(fetches).buffered(CHUNKS_AT_ONCE);

        let mut done = 0;
        while let Some(chunk) = self.bucket.run(async { log_chunks.next().await.transpose() })? {
            self.log_bytes += take(&chunk)? as u64;
            done += 1;
            self.bucket.session.send(step(current, done, chunks.len() as u64))?;
        }
        Ok(())
    }

    /// Returns a reader of these ascending keys as of the cut. It includes the data that restores have loaded into the
    /// table up to the window.
    pub(super) fn reader(&self, keys: Vec<PartitionKey>) -> Result<PartitionReader, v1::Error> {
        let table = &self.bucket.order.table.table;

        // Files and log chunks are listed only for the replicas of the keys.
        let sources = |state: &ClusterState| replicas(state, table.keyspace, &keys);
        let old = self.bucket.run(self.base.table_on(table.id, sources, self.runtime().clone()))?;
        Ok(PartitionReader::new(Arc::new(old.without_later_records()), keys))
    }
}
