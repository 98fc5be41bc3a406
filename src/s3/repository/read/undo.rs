//! Reads the inputs of the comparison before an undo: the old tables of its plan, and the conditional writes since.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Handle;
use trefoil_backup::restore::batches::BatchParts;
use trefoil_backup::restore::overlap::{Claims, TimestampSurvey};
use trefoil_backup::restore::vnodes_in;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Keyspace, Stamp, Table, TableId, TokenRange};
use uuid::Uuid;

use crate::Result;
use crate::repository::origins::plan::OriginPlan;
use crate::repository::point_in_time::refused;
use crate::repository::{AT_ONCE, Moment, Repository, TableAt, decoded};

/// Log chunks that are fetched concurrently.
const CHUNKS_AT_ONCE: usize = 8;

/// No write to a new table is dated this much before the first log that records the removal, in microseconds.
const CLOCK_SLACK_US: i64 = 60_000_000;

/// The objects that a planned undo would load.
pub struct UndoSource {
    repository: Repository,
    plan: OriginPlan,
    moment: Arc<Moment>,
    batches: BatchParts,
}

impl UndoSource {
    /// Resolves the plan of the undo `id` as its tasks will.
    pub async fn open(repository: Repository, id: Uuid, plan: &Bytes) -> Result<UndoSource> {
        let plan = OriginPlan::decode(id, plan)?;
        let before = repository.before(plan.removed).skipping(plan.record.skipped_objects.clone());
        let moment = before.moment_again(plan.at, plan.backup, &plan.logs).await?;
        let batches = before.batch_parts(&moment, &plan.logs, plan.record.before_removal_us.map(Stamp)).await?;
        Ok(UndoSource { repository, plan, moment: Arc::new(moment), batches })
    }

    /// The old data of the table `live`, not adapted. Its requests run on the current runtime.
    pub async fn table(&self, live: TableId) -> Result<TableAt> {
        let old = self.plan.sources.get(&live).and_then(|source| self.moment.state.schema().table(*source));
        let old = old.ok_or_else(|| refused(self.plan.backup, format!("it has no old data of table {live}")))?;

        let before = self.repository.before(self.plan.removed).skipping(self.plan.record.skipped_objects.clone());
        let origins = before.origins_at(&self.moment, old.id, Handle::current()).await?;
        #[allow(clippy::disallowed_methods, reason = "it follows a stored plan")]
        let table = TableAt::new(&before, &self.moment, (old.keyspace, old.id), Handle::current());
        Ok(table.completing(&self.batches).with_origins(origins))
    }

    /// The rows that conditional writes have changed in the `live` tables of `keyspace`, from the removal up to
    /// `through`. Fails with [`crate::Class::Retry`] until the archive reaches that time.
    pub async fn claims(&self, keyspace: &Keyspace, live: &[&Table], through: Stamp) -> Result<Claims> {
        let since = Stamp(self.plan.record.before_removal_us.unwrap_or(0).saturating_sub(CLOCK_SLACK_US));
        let chunks = self.repository.log_chunks(&self.moment.manifest, keyspace.id, since, through).await?;
        let fetches = chunks.into_keys().map(|(node, number)| self.repository.chunk(node, number));
        let mut log_chunks = stream::iter(fetches).buffered(CHUNKS_AT_ONCE);

        let mut claims = Claims::default();
        let mut successors: BTreeMap<TableId, TableId> = BTreeMap::new();
        successors.extend(live.iter().map(|table| (table.id, table.id)));
        while let Some(chunk) = log_chunks.try_next().await? {
            // Another undo or rewind may have carried over the rows of an ID that a table has had since the removal.
            for recorded in &chunk.head.states {
                let state = decoded(&chunk.head.key(), ClusterState::decode(recorded.state.clone()))?;
                for table in live.iter().filter(|_| state.epoch() > self.moment.state.epoch()) {
                    let version = state.schema().table_named(&keyspace.name, &table.name);
                    if let Some(version) = version.filter(|it| self.moment.state.schema().table(it.id).is_none()) {
                        successors.insert(version.id, table.id);
                        claims.add_version(table.id, version);
                    }
                }
            }

            let read = chunk.for_each(|logged| match successors.get(&logged.record.table()) {
                Some(table) => claims.add(*table, &logged.record),
                None => Ok(()),
            });
            decoded(&chunk.head.key(), read)?;
        }
        Ok(claims)
    }
}

impl TableAt {
    /// Adds all data of the table to `survey`. It blocks. `check` is called between requests, and its error ends the
    /// call.
    pub fn survey(
        &self,
        survey: &mut TimestampSurvey,
        check: &dyn Fn() -> trefoil_model::Result<()>,
    ) -> trefoil_model::Result<()> {
        let point = self.moment.point();
        let mut files = BTreeMap::new();
        for vnode in vnodes_in(self.bits(), TokenRange::ALL) {
            for file in self.copies.files(point, vnode, TokenRange::ALL) {
                files.insert(file.meta.id, file);
            }
        }

        let files: Vec<_> = files.into_values().collect();
        for group in files.chunks(AT_ONCE) {
            check()?;
            let _open = self.open_all(group.to_vec())?;
            for file in group {
                let Some(sstable) = self.unless_lost(file)? else { continue };
                // A file with skipped damage cannot be scanned in full.
                let bytes = if self.skips_damage_in(file) { u64::MAX } else { file.meta.bytes };
                survey.add_file(&sstable, bytes, check)?;
            }
        }

        self.records_of(&self.nodes(&[TokenRange::ALL]), check, |record| survey.add_mutation(&record.mutation()?))?;
        self.batch_parts.iter().try_for_each(|part| survey.add_mutation(&MutationView::new(part)?))?;
        self.origins.iter().try_for_each(|origin| origin.survey(survey, check))
    }
}
