//! Plans a rewind of live tables, or its undo. From its first metadata entry on it runs as a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_backup::restore::{Reached, RemovalTimes, Selection, Wanted};
use trefoil_meta::metadata::{ClusterState, Refusal, RestoredTable, Rewind, RewindPhase, RewoundTable};
use trefoil_model::{Stamp, Table, TableId};
use trefoil_proto::v1;
use trefoil_s3::Class;
use trefoil_s3::repository::{Moment, Repository};
use uuid::Uuid;

use super::damage_plan::{backup_before_damage, check_skipping, skip_damage};
use super::instant::record_in;
use super::plan::{Load, failed, id, invalid, plan_load};
use super::precheck::RewindObjects;
use super::target::RewindTarget;
use crate::archive::Archive;
use crate::archive::errors::{hazardous, refuse_unless_transient};
use crate::clock;

/// How long after a rewind the objects that its undo needs are protected from pruning.
pub(crate) const UNDO_WINDOW: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Added to each hold, so that the window counts from the swap although the hold is renewed only every few hours.
const HOLD_MARGIN: Duration = Duration::from_secs(24 * 3_600);

/// The maximum number of chunks of each log to check beforehand. The load reads all chunks before the switch.
const PRECHECKED_CHUNKS_MAX: u64 = 256;

/// A well-formed rewind request.
pub(crate) struct RewindGoal {
    /// The tables, by keyspace and name.
    pub(crate) names: Vec<(String, String)>,
    contents: Contents,
    no_undo: bool,
    is_instant: bool,
    skips_damage: bool,
    bytes_per_s: u64,
    from_regions: Vec<String>,
}

/// The contents that the tables will have after the rewind.
enum Contents {
    /// Their data as of the planner's target, starting from this backup or else the newest suitable one.
    AsOf(Option<Uuid>),
    /// The data that this earlier rewind replaced, starting from this backup.
    ReplacedBy(Rewind, Uuid),
}

/// A rewind that can begin.
pub(crate) struct PlannedRewind {
    pub(crate) rewind: Rewind,
    /// The plan of its restore, for the metadata log.
    pub(crate) record: Bytes,
    /// The description of the restore for the operator.
    pub(crate) load: v1::RestorePlan,
    /// Where the logs record the removal of the loaded tables, if their final contents are loaded.
    pub(crate) removal: Option<RemovalTimes>,
    undo_base: Option<UndoBase>,
    /// The objects that the rewind and its undo read.
    pub(crate) objects: RewindObjects,
}

/// The backup from which a rewind would be undone, and the logs after it.
struct UndoBase {
    reached: Reached,
    /// When the read of the logs began. The archive's lag is measured then, because planning can take minutes.
    read_at: Stamp,
}

impl PlannedRewind {
    /// Fails if the rewind must be undoable, but could not be undone if it began in the state `begun`.
    pub(crate) fn check_undoable(&self, begun: &ClusterState, archive: &Archive) -> Result<(), v1::Error> {
        let Some(UndoBase { reached: base, read_at }) = &self.undo_base else { return Ok(()) };
        self.check_undo_quorums(begun)?;

        let latest = base.latest();
        if read_at.0.saturating_sub(latest.0) > archive.rpo_max().as_micros() as i64 {
            let advice = "see `trefoil status`, and if a region is down, name the others with --from-regions";
            return Err(no_undo(format!("the archive reaches only {latest}; {advice}")));
        }

        let unprotected = archive.unprotected().tables(Stamp(clock::wall_us()));
        base.check_undo_tables(&self.rewind, begun, &unprotected).map_err(no_undo)
    }

    /// The part of `check_undoable` that a vnode move can change. `begun` includes the rewind's entry.
    pub(crate) fn check_undo_quorums(&self, begun: &ClusterState) -> Result<(), v1::Error> {
        let Some(base) = &self.undo_base else { return Ok(()) };
        base.reached.check_undo_quorums(&self.rewind, begun).map_err(no_undo)
    }
}

impl RewindGoal {
    /// Checks the form of a request, and finds the rewind that it undoes.
    pub(crate) fn of(request: &v1::RewindRequest, state: &ClusterState) -> Result<RewindGoal, v1::Error> {
        let has_time = request.at_us.is_some() || !request.before_event.is_empty() || !request.backup.is_empty();
        let mut names: Vec<_> = request.tables.iter().map(|it| (it.keyspace.clone(), it.name.clone())).collect();
        let contents = if request.undo.is_empty() {
            names.sort();
            names.dedup();
            if !has_time || !(1..=Rewind::TABLES_MAX).contains(&names.len()) {
                let max = Rewind::TABLES_MAX;
                return Err(invalid(&format!("a rewind needs 1 to {max} tables, and a time, an event or a backup")));
            }
            let backup = if request.backup.is_empty() { None } else { Some(id("backup", &request.backup)?) };
            Contents::AsOf(backup)
        } else if has_time || !names.is_empty() {
            return Err(invalid("an undo takes no tables, time, event or backup"));
        } else {
            let (rewind, backup) = undoable(id("rewind", &request.undo)?, state)?;
            names = rewind.tables.iter().map(|it| (it.keyspace_name.clone(), it.name.clone())).collect();
            Contents::ReplacedBy(rewind, backup)
        };

        if request.skip_damaged {
            check_skipping(request.instant)?;
        }

        Ok(RewindGoal {
            names,
            contents,
            no_undo: request.no_undo,
            is_instant: request.instant,
            skips_damage: request.skip_damaged,
            bytes_per_s: request.bytes_per_s,
            from_regions: request.from_regions.clone(),
        })
    }

    /// The table ID that is known to have continued the columns of `source`. An undo may load only replaced tables.
    fn successor(&self, source: TableId) -> Result<TableId, v1::Error> {
        let Contents::ReplacedBy(rewind, _) = &self.contents else { return Ok(source) };
        let replaced = rewind.tables.iter().find(|table| table.old == source);
        let missing = || precondition(format!("the archived logs lack the start of rewind {}", rewind.id));
        replaced.map(|table| table.new).ok_or_else(missing)
    }

    /// The IDs that the tables have in `state`.
    fn tables_in(&self, state: &ClusterState) -> BTreeSet<TableId> {
        self.names.iter().filter_map(|(keyspace, name)| Some(state.schema().table_named(keyspace, name)?.id)).collect()
    }

    /// The smallest part of a backup that holds all tables.
    fn wanted(&self) -> Wanted {
        match self.names.as_slice() {
            [(keyspace, name)] => Wanted::Table(keyspace.clone(), name.clone()),
            [(keyspace, _), others @ ..] if others.iter().all(|(other, _)| other == keyspace) => {
                Wanted::Keyspace(keyspace.clone())
            }
            _ => Wanted::All,
        }
    }
}

/// Returns the complete rewind `id` and the backup from which it is undone. Fails if it cannot be undone.
fn undoable(id: Uuid, state: &ClusterState) -> Result<(Rewind, Uuid), v1::Error> {
    let Some((rewind, phase)) = state.rewinds().get(id) else {
        return Err(v1::Error::not_found(v1::InvalidDetail::new("there is no such rewind; see `trefoil rewind list`")));
    };
    let reason = match (phase, rewind.undo_backup) {
        (RewindPhase::Complete, Some(backup)) => return Ok((rewind.clone(), backup)),
        (RewindPhase::Complete, None) => "it ran with --no-undo".to_owned(),
        (RewindPhase::Loading, _) => format!("it is still loading; stop it with `trefoil restore cancel {id}`"),
        (RewindPhase::Cancelled, _) => "it was cancelled, and has changed nothing".to_owned(),
    };
    Err(precondition(format!("cannot undo rewind {id}: {reason}")))
}

/// The handles with which one rewind is planned.
pub(crate) struct RewindPlanner {
    /// This cluster's backup repository, in summarizing mode.
    pub(crate) repository: Repository,
    /// The location of the repository.
    pub(crate) place: v1::BackupPlace,
    pub(crate) state: Arc<ClusterState>,
    /// The point in time to rewind to. An undo does not use it.
    pub(crate) target: RewindTarget,
}

impl RewindPlanner {
    /// Checks the archive and the columns, and changes nothing. See also [`PlannedRewind::check_undoable`].
    pub(crate) async fn plan(mut self, goal: RewindGoal) -> Result<PlannedRewind, v1::Error> {
        let state = &*self.state;
        let live = goal
            .names
            .iter()
            .map(|name| find(state, name, "there is no such table; for a dropped one, use `trefoil undo`"));
        let live: Vec<Arc<Table>> = live.collect::<Result<_, _>>()?;
        live.iter().try_for_each(|table| state.not_loading(table.id)).map_err(refused)?;

        self.repository = self.around_damage(&goal).await?;
        let moment = Arc::new(self.moment(&self.repository, &goal).await?);
        let mut warnings = self.target.warnings(&goal.names, Some(&moment.state));

        let mut rewound = Vec::new();
        let mut loads = Vec::new();
        let mut adaptations = BTreeMap::new();
        for (named, live) in goal.names.iter().zip(&live) {
            let (keyspace, name) = named;
            let table = find(&moment.state, named, "there was no such table at that time").map_err(|mut error| {
                error.message.extend(warnings.iter().map(|warning| format!("; {warning}")));
                error
            })?;
            let next_column = moment.state.schema().next_column(table.id).map_or(0, |column| column.0);
            moment.check_table(table.id).map_err(hazardous)?;
            let Some(of) = moment.state.schema().keyspace(table.keyspace) else {
                return Err(precondition(format!("there was no keyspace {keyspace} at that time")));
            };

            let fit = state.check_rewound_columns((&table, &moment.state), live, goal.successor(table.id)? == live.id);
            let (notes, renumbered) = fit.map_err(refused)?;
            warnings.extend(notes);
            adaptations.extend(renumbered.map(|matched| (table.id, Adaptation::renumbering(&matched))));

            let new = TableId(Uuid::new_v4());
            rewound.push(RewoundTable {
                keyspace: live.keyspace,
                keyspace_name: keyspace.clone(),
                name: name.clone(),
                old: live.id,
                version: live.version,
                new,
                next_column,
            });
            let staged = Table { id: new, ..Table::clone(live) };
            loads.push((
                table.id,
                of.clone(),
                RestoredTable { keyspace: keyspace.clone(), table: staged, next_column },
            ));
        }

        // A table whose columns are renumbered is loaded before it opens.
        let remote = loads.iter().filter(|(source, ..)| goal.is_instant && !adaptations.contains_key(source));
        let remote = Selection::of_sources(remote.cloned().collect());
        warnings.extend(self.repository.index_warnings(&moment.manifest, &remote).await.map_err(failed)?);

        let selection = Selection::of_sources(loads);
        let (record, mut load) = plan_load(Load {
            repository: &self.repository,
            place: self.place.clone(),
            moment: &moment,
            asked: &goal.wanted(),
            wanted: &selection,
            state,
            skip_damaged: goal.skips_damage,
            bytes_per_s: goal.bytes_per_s,
            from_regions: goal.from_regions.clone(),
        })
        .await?;
        let record = with_adaptations(&record, adaptations);
        load.warnings.extend(warnings);

        // The undo base is read last, so that it includes the backups that have completed while this plan was running.
        let mut objects = RewindObjects::default();
        let undo_base = if goal.no_undo { None } else { Some(self.undo_base(&goal, &mut objects).await?) };
        self.add_loaded(&goal, &moment, &mut objects).await?;

        let undo_backup = undo_base.as_ref().map(|base| base.reached.manifest.backup);
        let undoes = if let Contents::ReplacedBy(undone, _) = &goal.contents { Some(undone.id) } else { None };
        let id = Uuid::new_v4();
        let began_at = Stamp(clock::wall_us());
        let rewind = Rewind { id, began_at, at: moment.at, undoes, undo_backup, tables: rewound };
        Ok(PlannedRewind { rewind, record, load, removal: moment.removal_times().cloned(), undo_base, objects })
    }

    /// Returns the repository, configured to avoid damaged objects, or to skip them if the goal allows that.
    async fn around_damage(&self, goal: &RewindGoal) -> Result<Repository, v1::Error> {
        if !goal.skips_damage {
            return self.repository.clone().avoiding_known_damage().await.map_err(failed);
        }
        let resolve = async |repository: &Repository| {
            let moment = self.moment(repository, goal).await?;
            let tables = goal.tables_in(&moment.state);
            Ok((moment, tables))
        };
        skip_damage(self.repository.clone(), resolve).await
    }

    /// Finds the backup from which the rewind would be undone, and adds the objects that the undo needs to the empty
    /// `objects`. Fails if one of them is known to be damaged.
    async fn undo_base(&self, goal: &RewindGoal, objects: &mut RewindObjects) -> Result<UndoBase, v1::Error> {
        let repository = &self.repository;
        let read_at = Stamp(clock::wall_us());
        let base = repository.newest_base(&goal.wanted()).await.map_err(undo_failed)?;
        objects.add_files(repository, &base.manifest, &goal.tables_in(&self.state), true).await?;
        for log in &base.logs {
            objects.add_chunks(repository, log.part.node, log.part.first_chunk..=log.next(), true).await?;
        }

        refuse_known_damage(repository, base.manifest.backup, objects).await?;

        let mut loaded = goal.tables_in(&self.state);
        loaded.retain(|table| base.follows_origins(*table));
        if !loaded.is_empty() {
            self.add_undo_origins(goal, &loaded, objects).await?;
        }
        Ok(UndoBase { reached: base, read_at })
    }

    /// Like `undo_base`, for the origins of `tables`. Nodes check only this cluster's objects, so others are not added.
    async fn add_undo_origins(
        &self,
        goal: &RewindGoal,
        tables: &BTreeSet<TableId>,
        objects: &mut RewindObjects,
    ) -> Result<(), v1::Error> {
        let findings = self.repository.newest_base(&goal.wanted()).await.map_err(failed)?.resolve().findings;
        let origins = self.repository.origins(&findings, tables).await.map_err(undo_failed)?;
        for origin in origins {
            let repository = &origin.repository;
            let moment = &origin.moment;
            let sources: BTreeSet<TableId> = origin.tables.iter().map(|table| table.source).collect();
            let mut needed = RewindObjects::default();
            needed.add_files(repository, &moment.manifest, &sources, true).await?;
            for (node, last) in moment.logs() {
                needed.add_chunks(repository, node, moment.sources[&node].part.first_chunk..=last, true).await?;
            }
            needed.remove(&origin.record().skipped_objects);

            refuse_known_damage(repository, moment.manifest.backup, &needed).await?;
            if origin.location.is_none() && repository.cluster() == self.repository.cluster() {
                objects.merge(needed);
            }
        }
        Ok(())
    }

    /// Adds the objects that the rewind loads. Only an instant rewind reads any of them after its switch.
    async fn add_loaded(
        &self,
        goal: &RewindGoal,
        moment: &Moment,
        objects: &mut RewindObjects,
    ) -> Result<(), v1::Error> {
        let tables = goal.tables_in(&moment.state);
        objects.add_files(&self.repository, &moment.manifest, &tables, goal.is_instant).await?;
        for (node, last) in moment.logs() {
            let first = moment.sources[&node].part.first_chunk;
            let numbers = first..=last.min(first.saturating_add(PRECHECKED_CHUNKS_MAX));
            objects.add_chunks(&self.repository, node, numbers, false).await?;
        }
        Ok(())
    }

    async fn moment(&self, repository: &Repository, goal: &RewindGoal) -> Result<Moment, v1::Error> {
        let wanted = goal.wanted();
        match &goal.contents {
            Contents::AsOf(backup) => self.target.moment(repository, &wanted, *backup).await,
            Contents::ReplacedBy(rewind, backup) => {
                let first = rewind.tables.first().ok_or_else(|| invalid("the rewind has no tables"))?;
                let moment = repository.moment_before_swap(&wanted, first.old, *backup).await.map_err(failed)?;
                if goal.skips_damage {
                    return Ok(moment);
                }
                Ok(self.before_damage(goal, first.old, &moment).await.map_err(failed)?.unwrap_or(moment))
            }
        }
    }

    /// If the undo's own backup has been damaged since the rewind, finds the same contents in an earlier backup and
    /// more logs.
    async fn before_damage(
        &self,
        goal: &RewindGoal,
        replaced: TableId,
        moment: &Moment,
    ) -> trefoil_s3::Result<Option<Moment>> {
        let tables = goal.tables_in(&moment.state);
        let Some(backup) = backup_before_damage(&self.repository, moment, &tables).await? else {
            return Ok(None);
        };

        match self.repository.moment_before_swap(&goal.wanted(), replaced, backup).await {
            Ok(other) => Ok(tables.iter().all(|table| other.check_restorable(*table).is_ok()).then_some(other)),
            Err(error) if error.class == Class::Retry => Err(error),
            // A later step of the plan reports the damage.
            Err(_) => Ok(None),
        }
    }
}

/// Fails if one of the `objects` of `backup`, which an undo would need, is known to be damaged.
async fn refuse_known_damage(repository: &Repository, backup: Uuid, objects: &RewindObjects) -> Result<(), v1::Error> {
    for key in repository.damage().known().await.map_err(failed)? {
        if objects.contains(&key) && repository.damage().check(&key).await.map_err(failed)?.is_some() {
            let advice = "run `trefoil backup create --wait` first";
            return Err(no_undo(format!("object {key} of backup {backup} is damaged; {advice}")));
        }
    }
    Ok(())
}

/// Protects the objects that the undo of a rewind needs from pruning, for the [`UNDO_WINDOW`] from now.
pub(crate) async fn hold_for_undo(archive: &Archive, rewind: &Rewind) -> Result<(), v1::Error> {
    let Some(backup) = rewind.undo_backup else { return Ok(()) };
    let until = Stamp(clock::wall_us() + (UNDO_WINDOW + HOLD_MARGIN).as_micros() as i64);
    // The rewind's own ID already names the hold on the backup that it loads, so this hold uses its complement.
    let hold = Uuid::from_u128(!rewind.id.as_u128());
    let repository = archive.patient_repository(None).await.map_err(failed)?;
    repository.hold(hold, backup, until).await.map_err(undo_failed)
}

fn with_adaptations(plan: &Bytes, adaptations: BTreeMap<TableId, Adaptation>) -> Bytes {
    v1::RestoreRecord { adaptations: Adaptation::encode_all(adaptations), ..record_in(plan) }.encode_to_vec().into()
}

fn find(state: &ClusterState, (keyspace, name): &(String, String), missing: &str) -> Result<Arc<Table>, v1::Error> {
    let table = state.schema().table_named(keyspace, name).cloned();
    table.ok_or_else(|| v1::Error::not_found(v1::InvalidDetail::new(missing).table(keyspace, name)))
}

fn undo_failed(error: trefoil_s3::Error) -> v1::Error {
    refuse_unless_transient(failed(error), no_undo)
}

fn no_undo(cause: impl std::fmt::Display) -> v1::Error {
    precondition(format!("this rewind could not be undone: {cause}; or pass --no-undo to run it anyway"))
}

fn refused(refusal: Refusal) -> v1::Error {
    precondition(refusal.to_string())
}

fn precondition(text: String) -> v1::Error {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}
