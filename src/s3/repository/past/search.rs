//! Searches a point in time and its origins for each kind of hazard.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_backup::objects::KeyspaceReach;
use trefoil_backup::restore::TableCopies;
use trefoil_backup::restore::batches::BatchParts;
use trefoil_backup::restore::hazards::{Hazard, HazardKind, Recovery};
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Stamp, TableId};

use super::Reading;
use crate::Result;
use crate::repository::{Moment, Origin, Repository};

/// The maximum number of keyspaces that one warning names.
const NAMED_MAX: usize = 5;

/// Tables by their IDs in one backup, each as `keyspace.name`.
pub(super) type Names = BTreeMap<TableId, String>;

pub(super) struct Search<'a> {
    repository: &'a Repository,
    moment: &'a Moment,
    reading: &'a Reading<'a>,
    origins: Vec<(Origin, Names)>,
    batches: BatchParts,
}

impl<'a> Search<'a> {
    pub(super) async fn new(
        repository: &'a Repository,
        moment: &'a Moment,
        reading: &'a Reading<'a>,
    ) -> Result<Search<'a>> {
        let names = &reading.tables;
        let readable: BTreeSet<TableId> =
            names.keys().copied().filter(|table| moment.table_hazard(*table).is_none()).collect();

        let mut origins = Vec::new();
        for origin in repository.summarizing().origins(&moment.findings, &readable).await? {
            let sources = origin.tables.iter().filter_map(|it| Some((it.source, names.get(&it.table)?.clone())));
            let sources: Names = sources.collect_map();
            origins.push((origin, sources));
        }
        Ok(Search { repository, moment, reading, origins, batches: BatchParts::default() })
    }

    /// The parts of open batches, if they were searched for.
    pub(super) fn into_batches(self) -> BatchParts {
        self.batches
    }

    pub(super) async fn find(&mut self, kind: HazardKind) -> Result<Vec<Hazard>> {
        let moment = self.moment;
        let tables: Vec<TableId> = self.reading.tables.keys().copied().collect();
        let hazards = |texts: Vec<String>| Vec::from_iter(texts.into_iter().map(|text| Hazard::new(kind, text)));

        Ok(match kind {
            HazardKind::UnreachedTable | HazardKind::IncompleteTable => {
                tables.iter().filter_map(|table| moment.table_hazard(*table)).filter(|it| it.kind == kind).collect()
            }
            HazardKind::AbsentLog => hazards(moment.missing()),
            HazardKind::EarlierLoss => hazards(moment.losses(self.repository, self.reading.wanted, &tables).await),
            HazardKind::OpenBatch => hazards(self.open_batches().await?),
            HazardKind::DamagedObject => Vec::from_iter(self.damaged_object().await?),
            HazardKind::SkippedDamage => self.skipped_damage().await?,
            HazardKind::Conflict => self.conflicts(),
            // The choice of the time reports these, and refuses stranded writes: see `Moment::later_writes`.
            HazardKind::LaterWrites | HazardKind::StrandedWrites => Vec::new(),
        })
    }

    async fn open_batches(&mut self) -> Result<Vec<String>> {
        let before_removal = self.moment.removal_times().map(|times| times.before);
        self.batches = self.repository.batch_parts(self.moment, &self.moment.logs(), before_removal).await?;

        let mut tables = Vec::from_iter(&self.reading.tables);
        tables.sort_unstable_by_key(|(_, name)| *name);
        let incomplete = tables.into_iter().filter_map(|(table, name)| self.batches.warning(*table, name));
        Ok(incomplete.chain(unsearched_batches(self.moment)).collect())
    }

    async fn damaged_object(&self) -> Result<Option<Hazard>> {
        if let Some(hazard) = self.repository.damaged_file(self.moment, &self.reading.tables).await? {
            return Ok(Some(hazard));
        }
        for (origin, names) in &self.origins {
            origin.check_logs().await?;
            if let Some(hazard) = origin.repository.damaged_file(&origin.moment, names).await? {
                return Ok(Some(hazard));
            }
        }
        Ok(None)
    }

    async fn skipped_damage(&self) -> Result<Vec<Hazard>> {
        let mut hazards = self.repository.skipped_damage(self.moment, &self.reading.tables).await?;
        for (origin, names) in &self.origins {
            hazards.extend(origin.repository.skipped_damage(&origin.moment, names).await?);
        }
        Ok(hazards)
    }

    fn conflicts(&self) -> Vec<Hazard> {
        let Reading { command, tables, present, .. } = self.reading;
        // A revert takes each record from whichever replica's log has it.
        let reads_all = *command == Recovery::Revert;

        let mut hazards = Vec::new();
        for state in [Some(&self.moment.state), *present].into_iter().flatten() {
            hazards.extend(conflicts(self.moment, state, tables, reads_all));
        }
        for (origin, names) in &self.origins {
            hazards.extend(conflicts(&origin.moment, &origin.moment.state, names, false));
        }
        hazards
    }
}

/// The conflicts that `state` lists for these tables, and whose odd value is in a copy of `moment` that is read.
fn conflicts(moment: &Moment, state: &ClusterState, names: &Names, reads_all: bool) -> Vec<Hazard> {
    let known = state.repairs().conflicts().all();
    let in_conflict: BTreeSet<TableId> = known.iter().map(|conflict| conflict.table).collect();

    let mut hazards = Vec::new();
    for table in in_conflict.iter().filter_map(|id| moment.state.schema().table(*id)) {
        let Some(name) = names.get(&table.id) else { continue };
        let copies = TableCopies::new(moment.point(), (table.keyspace, table.id));
        let read = known.iter().filter(|it| it.table == table.id && (reads_all || copies.has_odd_value(it)));
        hazards.extend(read.map(|conflict| Hazard::conflict(conflict, name, moment.vnode_bits())));
    }
    hazards
}

/// A warning if the entries of some open batches cannot be found.
fn unsearched_batches(moment: &Moment) -> Option<String> {
    let state = moment.consistent_state();
    if state.level() < Level::THREE {
        let text = "the cluster was at level 2, so a logged batch that was in flight at that time may be incomplete";
        return (state.level() == Level::TWO).then(|| text.to_owned());
    }

    let closed: BTreeMap<NodeId, Stamp> =
        moment.sources.iter().filter_map(|(node, source)| Some((*node, source.chunks.last()?.reported))).collect_map();
    let coverage = &moment.point().findings.coverage;
    let is_behind = |keyspace: &Keyspace| {
        !moment.is_about(keyspace.id)
            && KeyspaceReach::covered(state, keyspace, &closed, coverage).through() < Some(moment.at)
    };
    let behind = state.schema().keyspaces().filter(|keyspace| is_behind(keyspace));
    let names: Vec<&str> = behind.map(|keyspace| keyspace.name.as_str()).collect();

    let more = if names.len() > NAMED_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "the archive of keyspace {}{more} does not reach that time, so a logged batch whose first write is to it \
             may be incomplete",
            names[..names.len().min(NAMED_MAX)].join(", ")
        )
    })
}
