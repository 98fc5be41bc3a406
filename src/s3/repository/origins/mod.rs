//! Resolves the origins of tables: the data that restores, rewinds and undos loaded into them, and that their backup
//! lacks. The core decides for which tokens an origin is read.
//!
//! ```text
//!   a moment ─► the plans of its loads ─► their moments ─► the plans of the loads before those ─► ...
//! ```
//!
//! The result is a flat list, because merging does not depend on the order.

pub(super) mod damage;
pub(super) mod markers;
pub(super) mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::runtime::Handle;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::origins::overlap;
use trefoil_backup::restore::{Findings, holds_token};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Fragment, KeyspaceId, Merge, Stamp, Stream, TableId, Token, TokenRange};
use trefoil_proto::v1;
use trefoil_storage::sstable::FragmentStream;

use self::damage::OriginError;
use self::plan::OriginPlan;
use super::point_in_time::refused;
use super::{Moment, Repository, TableAt, damaged};
use crate::{Class, Error, Location, Result};

/// The maximum number of origins that the tables of one restore may have.
pub const ORIGINS_MAX: usize = 256;

/// The data that one load has put into some tables.
pub struct Origin {
    /// The repository that holds the origin's objects.
    pub repository: Repository,
    /// The location of those objects, unless it is that of the repository in which the search began.
    pub location: Option<Location>,
    /// The point in time that the load read.
    pub moment: Arc<Moment>,
    /// The tables that are read from it.
    pub tables: Vec<OriginTable>,
    pub(super) plan: OriginPlan,
}

/// One table of an [`Origin`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginTable {
    /// The table that was asked for.
    pub table: TableId,
    /// The table that is read.
    pub source: TableId,
    /// The tokens that are read, ascending.
    pub tokens: Vec<TokenRange>,
    /// The changes that the loads between the two tables have made.
    pub adapter: Adapter,
}

impl Repository {
    /// The origins of `tables` at a point in time of this repository, which was resolved from all logs.
    pub async fn origins(&self, findings: &Findings, tables: &BTreeSet<TableId>) -> Result<Vec<Origin>> {
        self.try_origins(findings, tables).await.map_err(|failure| failure.error)
    }

    /// As `origins`, but a failure says whether skipping a log chunk would help.
    pub(super) async fn try_origins(
        &self,
        findings: &Findings,
        tables: &BTreeSet<TableId>,
    ) -> Result<Vec<Origin>, OriginError> {
        let all = |table: &TableId| OriginTable {
            table: *table,
            source: *table,
            tokens: vec![TokenRange::ALL],
            adapter: Adapter::default(),
        };
        let wanted: Vec<OriginTable> = tables.iter().map(all).collect();

        let mut origins = self.direct_origins(findings, &wanted, None, ORIGINS_MAX).await?;
        let mut next = 0;
        while let Some(Origin { repository, location, moment, tables, .. }) = origins.get(next) {
            let room = ORIGINS_MAX - origins.len();
            let older = repository.direct_origins(&moment.findings, tables, location.as_ref(), room).await?;
            origins.extend(older);
            next += 1;
        }
        Ok(origins)
    }

    /// At most `room` origins of the sources of `wanted`. This repository is at `location`.
    async fn direct_origins(
        &self,
        findings: &Findings,
        wanted: &[OriginTable],
        location: Option<&Location>,
        room: usize,
    ) -> Result<Vec<Origin>, OriginError> {
        let unreadable =
            |reason: String| Error::new(Class::Invalid, "read", format!("cluster {}", self.cluster), reason).into();
        for OriginTable { source, .. } in wanted {
            if findings.loading.contains(source) && !findings.loads.recoverable.contains(source) {
                return Err(unreadable(format!("the backup lacks the data that was loaded into table {source}")));
            }
        }

        let mut origins = Vec::new();
        for needed in &findings.loads.origins {
            let mut tables = clip(wanted, &needed.tables);
            if tables.is_empty() {
                continue;
            }
            if origins.len() == room {
                let advice = "restore fewer tables at a time, or use a later backup";
                return Err(unreadable(format!("the tables have more than {ORIGINS_MAX} origins; {advice}")));
            }

            let plan = OriginPlan::decode(needed.restore, &needed.plan)?;
            for table in &mut tables {
                let Some(source) = plan.sources.get(&table.source) else {
                    let reason = format!("its plan lacks table {}", table.source);
                    return Err(damaged(&format!("restore {}", needed.restore), reason).into());
                };
                table.source = *source;
                table.adapter = plan.adapters.get(source).cloned().unwrap_or_default().then(&table.adapter);
            }

            let explain = |failure: OriginError| OriginError { error: plan.explain(failure.error), ..failure };
            let (repository, elsewhere, moment) = self.read_plan(&plan).await.map_err(explain)?;
            let location = elsewhere.or_else(|| location.cloned());
            origins.push(Origin { repository, location, moment: Arc::new(moment), tables, plan });
        }
        Ok(origins)
    }

    async fn read_plan(&self, plan: &OriginPlan) -> Result<(Repository, Option<Location>, Moment), OriginError> {
        let (repository, location) = self.locate(plan).await?;
        let repository = repository.before(plan.removed).skipping(plan.record.skipped_objects.clone());
        let read = match plan.logs.is_empty() {
            true => repository.moment(plan.at, plan.backup).await,
            false => repository.moment_again(plan.at, plan.backup, &plan.logs).await,
        };
        let mut moment = match read {
            Ok(moment) => moment,
            Err(error) => return Err(repository.advise_on_origin_chunk(error).await),
        };
        if let Some(salvage) = &plan.record.salvage {
            moment.add_salvaged_loads(&salvage.loads)?;
        }
        Ok((repository, location, moment))
    }

    /// Readers of the origins of one table, for [`TableAt::with_origins`].
    pub async fn origins_at(&self, moment: &Moment, table: TableId, runtime: Handle) -> Result<Vec<TableAt>> {
        let mut readers = Vec::new();
        for origin in self.origins(&moment.findings, &BTreeSet::from([table])).await? {
            readers.extend(origin.readers(runtime.clone()).await?);
        }
        Ok(readers)
    }
}

/// The tokens of `wanted` that are `needed`.
fn clip(wanted: &[OriginTable], needed: &BTreeMap<TableId, Vec<TokenRange>>) -> Vec<OriginTable> {
    let clip =
        |it: &OriginTable| Some(OriginTable { tokens: overlap(&it.tokens, needed.get(&it.source)?), ..it.clone() });
    wanted.iter().filter_map(clip).filter(|it| !it.tokens.is_empty()).collect()
}

impl Origin {
    /// The plan of the load.
    pub fn record(&self) -> &v1::RestoreRecord {
        &self.plan.record
    }

    /// Adds to an error that it concerns this origin.
    pub fn explain(&self, error: Error) -> Error {
        self.plan.explain(error)
    }

    /// A reader for each of its tables, with open batches and salvaged writes.
    pub async fn readers(&self, runtime: Handle) -> Result<Vec<TableAt>> {
        let before_removal = self.record().before_removal_us.map(Stamp);
        let batches = self.repository.batch_parts(&self.moment, &self.moment.logs(), before_removal).await?;

        let mut readers = Vec::new();
        for OriginTable { source, tokens, adapter, .. } in &self.tables {
            // A salvage can restore a table that did not exist at its point in time.
            let keyspace = self.moment.state.schema().table(*source).map_or(KeyspaceId(0), |table| table.keyspace);
            #[allow(clippy::disallowed_methods, reason = "an origin is checked with the table that it was loaded into")]
            let reader = TableAt::new(&self.repository, &self.moment, (keyspace, *source), runtime.clone());
            let mut reader = reader.completing(&batches).adapted(adapter.clone());
            reader.salvage.clone_from(&self.plan.salvage);
            reader.copies = reader.copies.within(tokens);
            reader.only = Some(tokens.clone());
            readers.push(reader);
        }
        Ok(readers)
    }
}

impl Moment {
    /// As [`Moment::check_whole`], for a caller that also reads the table's [origins](Repository::origins).
    pub fn check_restorable(&self, table: TableId) -> Result<()> {
        self.point().check_restorable(table).map_err(|reason| refused(self.manifest.backup, reason))
    }
}

impl TableAt {
    /// Makes [`TableAt::rows`] and a reader of partitions merge the table with its origins.
    #[must_use]
    pub fn with_origins(mut self, origins: Vec<TableAt>) -> TableAt {
        let readers = 1 + origins.len();
        self.origins = origins.into_iter().map(|origin| Arc::new(origin.sharing_memory(readers))).collect();
        self.sharing_memory(readers)
    }

    /// Makes [`TableAt::rows`] and a reader of partitions adapt the table and its origins.
    #[must_use]
    pub fn adapted(mut self, adapter: Adapter) -> TableAt {
        self.adapter = adapter;
        self
    }

    /// Whether a token is read.
    pub(super) fn reads(&self, token: Token) -> bool {
        self.only.as_ref().is_none_or(|only| holds_token(only, token))
    }

    /// Merges the table's `own` rows in `range` with those of its origins. If the table is itself an origin, clips them
    /// to the tokens that are read.
    pub(super) fn finish_rows(self: &Arc<Self>, range: TokenRange, own: FragmentStream) -> FragmentStream {
        if self.only.is_some() {
            return Box::new(Clipped { table: self.clone(), rows: own, is_inside: false });
        }
        if self.origins.is_empty() {
            return own;
        }
        let mut sources = vec![own];
        sources.extend(self.origins.iter().map(|origin| origin.rows(range)));
        Box::new(Merge::new(sources, Direction::Forward))
    }
}

/// Passes on only the partitions whose tokens are read. An origin's vnodes may be larger than those that need it.
struct Clipped {
    table: Arc<TableAt>,
    rows: FragmentStream,
    is_inside: bool,
}

impl Stream<EncodedRow> for Clipped {
    fn next(&mut self) -> trefoil_model::Result<Option<Fragment<EncodedRow>>> {
        while let Some(fragment) = self.rows.next()? {
            if let Fragment::Partition(header) = &fragment {
                self.is_inside = self.table.reads(header.key.token());
            }
            if self.is_inside {
                return Ok(Some(fragment));
            }
        }
        Ok(None)
    }
}
