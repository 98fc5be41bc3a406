//! The one checked way to read a point in time.
//!
//! ```text
//!   Past::open    searches for every hazard that matters to the command
//!   Past::clear   applies the core's rulings and the operator's consents ─► Cleared, or Refused
//!   Cleared       has the warnings, and makes the readers
//! ```
//!
//! Clippy's settings forbid [`TableAt::new`] elsewhere, except in tasks that follow a plan that was cleared before.

mod damage;
mod later_writes;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use tokio::runtime::Handle;
use trefoil_backup::restore::IncompleteTable;
use trefoil_backup::restore::batches::BatchParts;
use trefoil_backup::restore::hazards::{Consent, Hazard, HazardKind, Recovery, Ruling, Subject, first_refused, ruling};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, TableId};
use uuid::Uuid;

use self::search::Search;
use super::point_in_time::refused;
use super::{Moment, Repository, TableAt, Wanted};
use crate::{Error, Result};

/// The data that a command is about to read.
pub struct Reading<'a> {
    /// The command.
    pub command: Recovery,
    /// The keyspaces or tables for which the point in time was resolved.
    pub wanted: &'a Wanted,
    /// The tables by their IDs at that time, each as `keyspace.name`.
    pub tables: BTreeMap<TableId, String>,
    /// The present metadata of the same cluster. It may list conflicts that were found after that time.
    pub present: Option<&'a ClusterState>,
}

/// A point in time and its hazards, from which nothing can be read yet.
pub struct Past {
    repository: Repository,
    moment: Arc<Moment>,
    command: Recovery,
    tables: BTreeSet<TableId>,
    batches: BatchParts,
    hazards: Vec<Hazard>,
}

/// A point in time that a command may read.
pub struct Cleared(Past);

/// The reason why a command may not read a point in time.
#[derive(Debug)]
pub struct Refused {
    /// The first hazard that forbids it.
    pub hazard: Box<Hazard>,
    /// How many hazards of that kind there are.
    count: usize,
    backup: Uuid,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Refused { hazard, count, .. } = self;
        if hazard.kind != HazardKind::Conflict {
            return write!(f, "{hazard}");
        }

        let advice = "pass --skip-damaged to list them and go on, and write them again afterwards";
        write!(f, "{hazard} (cells like this: {count}); {advice}")
    }
}

impl From<Refused> for Error {
    fn from(refusal: Refused) -> Error {
        refused(refusal.backup, refusal)
    }
}

impl Past {
    /// Finds the hazards of `moment`, which may be a summary. The search ends at the first hazard that no consent can
    /// accept.
    pub async fn open(repository: &Repository, moment: Arc<Moment>, reading: Reading<'_>) -> Result<Past> {
        let command = reading.command;
        let mut search = Search::new(repository, &moment, &reading).await?;

        let mut hazards = Vec::new();
        for kind in HazardKind::ALL.into_iter().filter(|kind| ruling(command, *kind).needs_search()) {
            let found = search.find(kind).await?;
            let is_final = !found.is_empty() && ruling(command, kind) == Ruling::Refuse;
            hazards.extend(found);
            if is_final {
                break;
            }
        }

        let batches = search.into_batches();
        let tables = reading.tables.into_keys().collect();
        Ok(Past { repository: repository.clone(), moment, command, tables, batches, hazards })
    }

    /// Fails unless the command may go ahead with these consents.
    pub fn clear(self, consents: &[Consent]) -> Result<Cleared, Refused> {
        let Some(hazard) = first_refused(self.command, consents, &self.hazards) else { return Ok(Cleared(self)) };
        let count = self.hazards.iter().filter(|other| other.kind == hazard.kind).count();
        Err(Refused { hazard: Box::new(hazard.clone()), count, backup: self.moment.manifest.backup })
    }
}

impl Deref for Cleared {
    type Target = Moment;

    fn deref(&self) -> &Moment {
        &self.0.moment
    }
}

impl Cleared {
    /// The hazards that the operator must be warned of, in the order of [`HazardKind::ALL`].
    pub fn warnings(&self) -> impl Iterator<Item = &Hazard> {
        self.0.hazards.iter().filter(|hazard| !self.skips(hazard))
    }

    fn skips(&self, hazard: &Hazard) -> bool {
        ruling(self.0.command, hazard.kind) == Ruling::Skip
    }

    /// Also skips the rows that `later` skips, because its metadata may record more.
    pub fn inherit_skips(&mut self, later: &Cleared) {
        self.0.hazards.extend(later.0.hazards.iter().filter(|hazard| later.skips(hazard)).cloned());
    }

    /// A reader of one of the tables, with its origins and open batches. The point in time must not be a summary.
    pub async fn table(&self, table: TableId, runtime: Handle) -> Result<TableAt> {
        self.reader(&self.0.moment, table, runtime).await
    }

    /// As `table`, for a summary. Only the vnodes whose replicas are all among the `sources` can be read.
    pub async fn table_on(
        &self,
        table: TableId,
        sources: impl FnOnce(&ClusterState) -> BTreeSet<NodeId>,
        runtime: Handle,
    ) -> Result<TableAt> {
        let point = (self.at, self.manifest.backup);
        let moment = self.0.repository.moment_again_of(point, &self.logs(), self.findings.state_chunk, sources).await?;
        self.reader(&Arc::new(moment), table, runtime).await
    }

    async fn reader(&self, moment: &Arc<Moment>, id: TableId, runtime: Handle) -> Result<TableAt> {
        let Past { repository, tables, batches, hazards, .. } = &self.0;
        let table = self.state.schema().table(id).filter(|_| tables.contains(&id));
        let table = table.ok_or_else(|| refused(self.manifest.backup, format!("table {id} was not checked")))?;
        let origins = repository.origins_at(self, id, runtime.clone()).await?;

        #[allow(clippy::disallowed_methods, reason = "this is the checked way")]
        let mut reader = TableAt::new(repository, moment, (table.keyspace, id), runtime);
        for hazard in hazards.iter().filter(|hazard| self.skips(hazard)) {
            if let Some(Subject::Cell(cell)) = &hazard.subject {
                reader.doubtful.push(cell.clone());
            }
        }
        Ok(reader.completing(batches).with_origins(origins))
    }
}

impl Moment {
    /// Refuses a table that was asked for by name, and cannot be read.
    pub fn check_table(&self, table: TableId) -> Result<(), Refused> {
        let Some(hazard) = self.table_hazard(table) else { return Ok(()) };
        Err(Refused { hazard: Box::new(hazard), count: 1, backup: self.manifest.backup })
    }

    fn table_hazard(&self, table: TableId) -> Option<Hazard> {
        let error = self.point().check_restorable(table).err()?;
        let kind = match error {
            IncompleteTable::Unreached { .. } => HazardKind::UnreachedTable,
            _ => HazardKind::IncompleteTable,
        };
        Some(Hazard::new(kind, error.to_string()))
    }
}
