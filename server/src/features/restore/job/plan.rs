//! Plans a restore before anything is created: picks the point in time, assigns new table IDs, checks the logs and a
//! sample of the SSTables, and predicts the duration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::restore::differences::replication_differences;
use trefoil_backup::restore::hazards::{Consent, Hazard, HazardKind, Recovery, first_refused};
use trefoil_backup::restore::{Forecast, Refusal, RegionMapping, Selection, Source, Wanted};
use trefoil_convert::removal::{removed_from_proto, removed_to_proto};
use trefoil_meta::metadata::{ClusterState, Entry, RestoreBegun};
use trefoil_model::cold::CollectMap;
use trefoil_model::{InertOptions, Keyspace, KeyspaceId, NodeId, Stamp, TableId, Vnode};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_s3::ObjectStore;
use trefoil_s3::repository::{BadFile, Cleared, Connect, FileCounts, Moment, Past, Reading, Repository, When as AsOf};
use uuid::Uuid;

use super::{damage_plan, extras, lost_keyspace, origins};
pub(crate) use crate::archive::errors::failed;
use crate::archive::errors::{damaged, hazardous, with_hazard};
pub(crate) use crate::archive::{location, place};
use crate::clock;

/// The approximate number of bytes that one range request fetches.
const BYTES_PER_REQUEST: u64 = 2 << 20;

/// A planned restore that is ready to begin.
pub struct Plan {
    /// The contents of the metadata entry that begins the restore.
    pub begun: RestoreBegun,
    /// The description of the restore for the operator.
    pub reported: v1::RestorePlan,
    /// The inert options of the keyspaces that the restore creates, by keyspace name.
    pub keyspace_options: BTreeMap<String, InertOptions>,
    /// The metadata of the backed-up cluster at the point in time.
    pub source: ClusterState,
    /// In a restore of final contents: the nodes whose archived logs have yet to pass the removal.
    pub lagging: Vec<NodeId>,
    /// Whether tables are restored to the latest time that the archive reaches, because nothing has fixed another.
    pub is_latest: bool,
    /// The kind of the first omission in `told.incomplete` to which the request does not consent. The plan can still be
    /// shown.
    unaccepted: Option<HazardKind>,
}

impl Plan {
    /// False if only roles or settings are restored. The plan's entry must then not be proposed.
    pub fn has_data(&self) -> bool {
        !self.begun.restore.is_nil()
    }

    /// Fails if tables would be missing or incomplete without the operator's consent. `advice` says how to give it.
    pub(crate) fn check_complete(&self, advice: &str) -> Result<(), v1::Error> {
        let Some(((first, others), kind)) = self.reported.incomplete.split_first().zip(self.unaccepted) else {
            return Ok(());
        };
        let more = if others.is_empty() { String::new() } else { format!("; the plan lists {} more", others.len()) };
        let text = format!("the result would be incomplete: {first}{more}; {advice}");
        Err(with_hazard(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied), kind))
    }

    /// The metadata entry to propose.
    pub fn entry(&self) -> Entry {
        Entry::RestoreBegun { begun: self.begun.clone(), keyspace_options: self.keyspace_options.clone() }
    }
}

/// Why there is no plan.
#[derive(Debug)]
pub enum PlanError {
    /// The cluster's backups hold nothing to restore, for this reason. Another cluster was probably meant.
    Nothing(String),
    /// Any other reason.
    Failed(v1::Error),
}

impl From<v1::Error> for PlanError {
    fn from(error: v1::Error) -> PlanError {
        PlanError::Failed(error)
    }
}

/// Plans a restore from `place` into the cluster of `state`, whose nodes `down` are not waited for. `connect` opens the
/// places of origins. `suspects` are the keys of log chunks that may be damaged without a record.
pub async fn plan(
    (bucket, connect): (Arc<dyn ObjectStore>, Option<Connect>),
    place: v1::BackupPlace,
    mut request: v1::RestoreRequest,
    state: Arc<ClusterState>,
    (down, suspects): (BTreeSet<NodeId>, BTreeSet<String>),
    command: Recovery,
) -> Result<Plan, PlanError> {
    if request.what.is_none() && (request.with_roles || request.with_settings) {
        return Ok(plan_without_data(bucket, connect, &request, &state).await?);
    }

    let what = request
        .what
        .clone()
        .ok_or_else(|| invalid("the request does not say what to restore: everything, a keyspace or a table"))?;
    if matches!(what, What::All(_)) && state.schema().keyspaces().next().is_some() {
        let text = "a full restore needs a cluster without keyspaces; restore one keyspace or table, use a new \
             cluster, or first drop the keyspaces of an earlier attempt; to restore only roles or settings, omit --all";
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into());
    }

    let cluster = if request.cluster.is_empty() { state.cluster() } else { id("cluster", &request.cluster)? };
    let required = RequiredRegions::only(request.from_regions.iter().cloned());
    let required = if cluster == state.cluster() { required.despite(down) } else { required };
    let repository = open(bucket, connect, cluster).await?.with_required_regions(required);
    extras::check_request(&request)?;
    let lost = lost_keyspace::resolve(&repository, &mut request, &asked(&what), &state).await?;

    let source = format!("cluster {cluster}{}", if cluster == state.cluster() { " (this one)" } else { "" });
    check_base(&repository, &request, &source).await?;

    let repository = around_damage(repository, suspects, &request, &what).await?;
    let (moment, after_latest) = moment(&repository, &request, &what).await?;
    let moment = Arc::new(moment);
    if moment.state.schema().keyspaces().next().is_none() {
        return Err(no_keyspaces(&moment, &source));
    }
    check_level(&state, &moment)?;

    let wanted = select(&moment, &what, &request.table_as)?;
    let types = wanted.types(&moment.state, &state);
    if let Some(first) = wanted.left_out.first().filter(|_| wanted.tables.is_empty()) {
        let text = format!("nothing to restore: {}; use a later backup", texts(&wanted.left_out).join("; "));
        let refusal = v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied);
        return Err(with_hazard(refusal, first.kind).into());
    }
    let exists = |keyspace: &Arc<Keyspace>| state.schema().keyspace_named(&keyspace.name).is_some();
    if wanted.tables.is_empty() && types.is_empty() && wanted.keyspaces.iter().all(exists) {
        return Err(PlanError::Nothing(format!("the keyspace had no tables in {source} at {}", moment.at)));
    }

    let mut files = check_objects(&repository, &moment, &wanted).await?;
    let origins = origins::plan(&repository, &place, &moment, &wanted, &mut files).await?;
    let consents = consents(&request);
    let past = clear_hazards(&repository, &moment, command, &consents, &asked(&what), &wanted).await?;

    let restore = Uuid::new_v4();
    let order = order(place, cluster, &moment, &wanted, request.bytes_per_s);
    let regions = Vec::from_iter(request.regions.iter().map(region_mapping));
    let mut keyspaces = wanted.keyspaces(&regions);
    let keyspace_options = wanted.meet_asked_factors(&mut keyspaces, &regions, &moment.state, &state);

    let mut reported = describe_plan(&moment, &wanted, &files, &state, &request, &keyspaces);
    reported.warnings = warnings(&past, &[HazardKind::AbsentLog]);
    reported.warnings.extend(after_latest.iter().map(Hazard::to_string).chain(lost).chain(origins.warnings));
    reported.warnings.extend(warnings(&past, &[HazardKind::EarlierLoss]));
    reported.warnings.extend(replication_differences(&wanted.keyspaces, &keyspaces, &moment.state, &state));
    reported.warnings.extend(warnings(&past, &[HazardKind::OpenBatch]));

    let mut omissions = wanted.left_out.clone();
    omissions.extend(extras::describe_salvage(&moment, &asked(&what), &wanted, &mut reported));
    if request.instant {
        reported.warnings.extend(repository.index_warnings(&moment.manifest, &wanted).await.map_err(failed)?);
    }
    reported.warnings.extend(warnings(&past, &[HazardKind::SkippedDamage, HazardKind::Conflict]));
    damage_plan::add_lost_ranges(&past, &mut reported);
    reported.incomplete = texts(&omissions);

    let later = if is_cut(&request) { repository.writes_after_cut(&asked(&what), &moment).await } else { after_latest };
    reported.later_writes = later.as_ref().map(extras::later_writes);

    let record = record(order, &repository, &moment, &reported, origins.records);
    let begun = RestoreBegun { restore, plan: record.encode_to_vec().into(), keyspaces, types, tables: wanted.tables };
    let unaccepted = first_refused(command, &consents, &omissions).map(|hazard| hazard.kind);
    let has_time = matches!(request.when, Some(When::AtUs(_))) || request.before_removal.is_some() || is_cut(&request);
    let is_latest = !has_time && !request.salvage;
    let source = moment.state.clone();
    Ok(Plan { begun, reported, keyspace_options, unaccepted, is_latest, lagging: moment.lagging(), source })
}

/// The backups of `cluster` in all its buckets, for a plan.
async fn open(bucket: Arc<dyn ObjectStore>, connect: Option<Connect>, cluster: Uuid) -> Result<Repository, v1::Error> {
    let repository = Repository::new(bucket, cluster).summarizing().with_connect(connect.clone());
    match connect {
        Some(connect) => repository.spanning(&connect).await.map_err(failed),
        None => Ok(repository),
    }
}

/// The buckets that a repository reads besides the one that it was given.
pub(super) fn other_places(repository: &Repository) -> Vec<v1::BackupPlace> {
    repository.buckets().iter().flat_map(|buckets| buckets.other_locations()).map(|it| place(&it)).collect()
}

fn consents(request: &v1::RestoreRequest) -> Vec<Consent> {
    let incomplete = request.accept_incomplete.then_some(Consent::AcceptIncomplete);
    incomplete.into_iter().chain(request.skip_damaged.then_some(Consent::SkipDamaged)).collect()
}

/// Checks the hazards of the tables that a load reads, and fails on any that `command` refuses despite `consents`.
async fn clear_hazards(
    repository: &Repository,
    moment: &Arc<Moment>,
    command: Recovery,
    consents: &[Consent],
    wanted: &Wanted,
    selection: &Selection,
) -> Result<Cleared, v1::Error> {
    let tables = selection.sources.iter().map(|(id, keyspace, name)| (*id, format!("{}.{name}", keyspace.name)));
    let reading = Reading { command, wanted, tables: tables.collect_map(), present: None };
    let past = Past::open(repository, moment.clone(), reading).await.map_err(failed)?;
    past.clear(consents).map_err(hazardous)
}

fn warnings(past: &Cleared, kinds: &[HazardKind]) -> Vec<String> {
    past.warnings().filter(|hazard| kinds.contains(&hazard.kind)).map(Hazard::to_string).collect()
}

fn texts(hazards: &[Hazard]) -> Vec<String> {
    hazards.iter().map(Hazard::to_string).collect()
}

/// Whether the request means the cut of a backup: it says so, or names a backup and no time.
fn is_cut(request: &v1::RestoreRequest) -> bool {
    let is_named = request.when.as_ref().map_or(!request.backup.is_empty(), |when| matches!(when, When::Cut(_)));
    is_named && !request.salvage && request.before_removal.is_none()
}

/// Fails unless a restore has something to start from. `source` names the repository's cluster.
async fn check_base(repository: &Repository, request: &v1::RestoreRequest, source: &str) -> Result<(), PlanError> {
    if !request.backup.is_empty() || !repository.index().await.map_err(failed)?.entries.is_empty() {
        return Ok(());
    }
    let advice = match repository.empty_backup().await.map_err(failed)? {
        Some(_) if is_cut(request) => " (--latest or --salvage restores it from its archived commit logs)",
        Some(_) => return Ok(()),
        None => "",
    };
    let unknown: String = repository.bucket_warnings().iter().map(|warning| format!("; {warning}")).collect();
    Err(PlanError::Nothing(format!("{source} has no complete backup in its index{advice}{unknown}")))
}

/// The error for a point in time at which the cluster had no keyspaces.
fn no_keyspaces(moment: &Moment, source: &str) -> PlanError {
    let base = if moment.manifest.backup == EMPTY_BACKUP { "no complete backup and " } else { "" };
    let advice = if moment.salvage().is_none() { " (--salvage restores any that it created later)" } else { "" };
    PlanError::Nothing(format!("{source} had {base}no keyspaces at {}{advice}", moment.at))
}

/// Configures the repository to avoid damaged objects, or to skip them if the request allows that.
async fn around_damage(
    repository: Repository,
    suspects: BTreeSet<String>,
    request: &v1::RestoreRequest,
    what: &What,
) -> Result<Repository, v1::Error> {
    if !request.skip_damaged {
        return damage_plan::avoid_damage(repository, suspects).await;
    }

    damage_plan::check_skipping(request.instant)?;
    let resolve = async |repository: &Repository| {
        let (moment, _) = moment(repository, request, what).await?;
        let tables = select(&moment, what, &request.table_as)?.sources.iter().map(|(table, ..)| *table).collect();
        Ok((moment, tables))
    };
    damage_plan::skip_damage(repository, resolve).await
}

/// Finds only the metadata of the point in time, for a restore of roles or settings alone.
async fn plan_without_data(
    bucket: Arc<dyn ObjectStore>,
    connect: Option<Connect>,
    request: &v1::RestoreRequest,
    state: &ClusterState,
) -> Result<Plan, v1::Error> {
    let cluster = if request.cluster.is_empty() { state.cluster() } else { id("cluster", &request.cluster)? };
    let required = RequiredRegions::only(request.from_regions.iter().cloned());
    let repository = open(bucket, connect, cluster).await?.with_required_regions(required);
    let (moment, _) = moment(&repository, request, &What::All(true)).await?;

    let reported = v1::RestorePlan {
        backup: Bytes::copy_from_slice(moment.manifest.backup.as_bytes()),
        cut_us: moment.manifest.cut.0,
        at_us: moment.at.0,
        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
        from_regions: request.from_regions.clone(),
        ..v1::RestorePlan::default()
    };

    let keyspaces = Vec::new();
    let types = Vec::new();
    let tables = Vec::new();
    let begun = RestoreBegun { restore: Uuid::nil(), plan: Bytes::new(), keyspaces, types, tables };
    Ok(Plan {
        begun,
        reported,
        keyspace_options: BTreeMap::new(),
        lagging: Vec::new(),
        unaccepted: None,
        is_latest: false,
        source: moment.state,
    })
}

/// A load of tables from this cluster's own backup.
pub(super) struct Load<'a> {
    pub(super) repository: &'a Repository,
    pub(super) place: v1::BackupPlace,
    pub(super) moment: &'a Arc<Moment>,
    pub(super) asked: &'a Wanted,
    pub(super) wanted: &'a Selection,
    pub(super) state: &'a ClusterState,
    pub(super) skip_damaged: bool,
    pub(super) bytes_per_s: u64,
    pub(super) from_regions: Vec<String>,
}

/// Returns the encoded plan of a load for the metadata log, and its description for the operator.
pub(super) async fn plan_load(load: Load<'_>) -> Result<(Bytes, v1::RestorePlan), v1::Error> {
    let Load { repository, place, moment, asked, wanted, state, skip_damaged, bytes_per_s, from_regions } = load;
    let mut files = check_objects(repository, moment, wanted).await?;
    let origins = origins::plan(repository, &place, moment, wanted, &mut files).await?;
    let request = v1::RestoreRequest { bytes_per_s, from_regions, skip_damaged, ..v1::RestoreRequest::default() };
    let past = clear_hazards(repository, moment, Recovery::TableRewind, &consents(&request), asked, wanted).await?;

    let mut reported = describe_plan(moment, wanted, &files, state, &request, &[]);
    reported.warnings = past.warnings().map(Hazard::to_string).chain(origins.warnings).collect();
    damage_plan::add_lost_ranges(&past, &mut reported);
    let order = order(place, state.cluster(), moment, wanted, bytes_per_s);
    let record = record(order, repository, moment, &reported, origins.records);
    Ok((record.encode_to_vec().into(), reported))
}

/// Fails if the backup is of a higher level than the cluster. Every node reads it, so none may be too old for it.
fn check_level(state: &ClusterState, moment: &Moment) -> Result<(), v1::Error> {
    let allowed = state.require_level(moment.state.level(), "restoring this backup");
    allowed.map_err(|refusal| v1::Error::new(Code::FailedPrecondition, refusal.to_string(), v1::Outcome::NotApplied))
}

/// The requested point in time, and the archived writes after it if it is the latest one.
async fn moment(
    repository: &Repository,
    request: &v1::RestoreRequest,
    what: &What,
) -> Result<(Moment, Option<Hazard>), v1::Error> {
    let backup = if request.backup.is_empty() { None } else { Some(id("backup", &request.backup)?) };
    let asked = asked(what);
    if let Some(removed) = &request.before_removal {
        let removed = removed_from_proto(removed).map_err(|reason| invalid(&reason))?;
        return Ok((repository.moment_before(&asked, removed, backup).await.map_err(failed)?, None));
    }

    if request.salvage {
        // Only `lost_keyspace` gives a salvage with data a time.
        let salvaged = match request.when {
            Some(When::AtUs(at)) if request.what.is_some() => repository.salvage_lost(&asked, Stamp(at)).await,
            _ => repository.salvage(&asked, backup).await,
        };
        return Ok((salvaged.map_err(failed)?, None));
    }

    let named = match request.when {
        Some(When::AtUs(at)) => Some(AsOf::At(Stamp(at))),
        _ => is_cut(request).then_some(AsOf::Cut),
    };
    if let Some(when) = named {
        return Ok((repository.moment_of(&asked, when, backup).await.map_err(failed)?, None));
    }

    let moment = repository.latest_moment(&asked, backup).await.map_err(failed)?;
    let later =
        moment.later_writes(moment.at).map_err(|error| with_hazard(failed(error), HazardKind::StrandedWrites))?;
    Ok((moment, later))
}

fn asked(what: &What) -> Wanted {
    match what {
        What::All(_) => Wanted::All,
        What::Keyspace(name) => Wanted::Keyspace(name.clone()),
        What::Table(table) => Wanted::Table(table.keyspace.clone(), table.name.clone()),
    }
}

/// The tables to restore. A single table that the backup lacks is an error; among others it is left out.
fn select(moment: &Moment, what: &What, table_as: &str) -> Result<Selection, v1::Error> {
    if let What::Table(named) = what
        && let Some(table) = moment.state.schema().table_named(&named.keyspace, &named.name)
    {
        moment.check_table(table.id).map_err(hazardous)?;
    }
    Selection::of(moment.point(), &asked(what), table_as, || TableId(Uuid::new_v4())).map_err(|refusal| match refusal {
        Refusal::NotFound { keyspace, table, text } => {
            v1::Error::not_found(v1::InvalidDetail::new(text).table(&keyspace, &table))
        }
        Refusal::RenamesSeveral => invalid("a new name can be given only when a single table is restored"),
    })
}

fn region_mapping(region: &v1::RestoreRegion) -> RegionMapping {
    RegionMapping { old: region.old.clone(), new: region.new.clone(), copies: region.copies }
}

/// Counts the files, and checks that a sample of them exists, is not archived and has the right length.
async fn check_objects(repository: &Repository, moment: &Moment, wanted: &Selection) -> Result<FileCounts, v1::Error> {
    let tables: BTreeSet<TableId> = wanted.sources.iter().map(|(table, ..)| *table).collect();
    let checked = repository.sample_files(&moment.manifest, &tables).await.map_err(failed)?;
    let BadFile { key, expected, found } = match checked {
        Ok(counts) => return Ok(counts),
        Err(bad) => bad,
    };

    let text = match found {
        Some(bytes) => format!("object {key} is damaged: it has {bytes} bytes; expected {expected}"),
        None => format!("object {key} is missing, though the backup lists it"),
    };
    Err(damaged(&repository.damage_hazard(&key, &text).await))
}

/// Builds the record of the plan that the metadata log stores.
fn record(
    order: v1::RestoreOrder,
    repository: &Repository,
    moment: &Moment,
    plan: &v1::RestorePlan,
    origins: Vec<v1::RestoreRecord>,
) -> v1::RestoreRecord {
    let chunk = |(node, last_chunk): (NodeId, u64)| v1::RestoreLog { node: node.0, last_piece: last_chunk };
    let metadata_chunk = moment.point().findings.state_chunk.map(chunk).unwrap_or_default();
    v1::RestoreRecord {
        order: Some(v1::RestoreOrder { other_places: other_places(repository), ..order }),
        began_us: clock::wall_us(),
        logs: moment.logs().into_iter().map(chunk).collect(),
        metadata_chunk: Some(metadata_chunk),
        estimated_open_s: plan.estimated_open_s,
        estimated_s: plan.estimated_s,
        before_removal_us: moment.removal_times().map(|times| times.before.0),
        removed: moment.removed().map(removed_to_proto),
        salvage: moment.salvage().map(extras::salvaged_logs),
        skipped_objects: repository.skipped().iter().cloned().collect(),
        instant: false,
        no_hold: false,
        adaptations: Bytes::new(),
        from_regions: plan.from_regions.clone(),
        origins,
    }
}

fn order(
    place: v1::BackupPlace,
    cluster: Uuid,
    moment: &Moment,
    wanted: &Selection,
    bytes_per_s: u64,
) -> v1::RestoreOrder {
    let tables = wanted.sources.iter().zip(&wanted.tables).map(|((source, ..), restored)| v1::RestoreTable {
        source: convert::table_id(*source),
        table: convert::table_id(restored.table.id),
    });
    v1::RestoreOrder {
        place: Some(place),
        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
        backup: Bytes::copy_from_slice(moment.manifest.backup.as_bytes()),
        through_us: moment.at.0,
        tables: tables.collect(),
        bytes_per_s,
        other_places: Vec::new(),
    }
}

fn describe_plan(
    moment: &Moment,
    wanted: &Selection,
    files: &FileCounts,
    state: &ClusterState,
    request: &v1::RestoreRequest,
    keyspaces: &[(String, BTreeMap<String, u32>)],
) -> v1::RestorePlan {
    let mut plan = v1::RestorePlan {
        backup: Bytes::copy_from_slice(moment.manifest.backup.as_bytes()),
        cut_us: moment.manifest.cut.0,
        at_us: moment.at.0,
        cluster: Bytes::copy_from_slice(moment.manifest.cluster.as_bytes()),
        nodes: state.ring().data_nodes().count() as u32,
        from_regions: request.from_regions.clone(),
        ..v1::RestorePlan::default()
    };

    let is_new = |name: &&String| state.schema().keyspace_named(name).is_none();
    plan.keyspaces = keyspaces.iter().map(|(name, _)| name).filter(is_new).cloned().collect();
    plan.absent = moment.manifest.absent.iter().map(|absent| format!("{}: {}", absent.node, absent.reason)).collect();
    plan.absent.extend(texts(&wanted.left_out));

    for ((source, keyspace, name), restored) in wanted.sources.iter().zip(&wanted.tables) {
        let (count, bytes) = files.get(source).copied().unwrap_or_default();
        plan.tables.push(v1::PlannedTable {
            keyspace: keyspace.name.clone(),
            name: name.clone(),
            name_here: restored.table.name.clone(),
            files: count,
            bytes,
        });
    }

    let chunks = |source: &Source| source.chunks.last().map_or(0, |last| last.number - source.part.first_chunk + 1);
    let logs = moment.sources.values().map(chunks).sum::<u64>();
    plan.objects = plan.tables.iter().map(|table| table.files).sum::<u64>() + logs + moment.sources.len() as u64 + 2;
    estimate(&mut plan, moment, wanted, state, request.bytes_per_s);
    plan
}

/// Estimates the bytes fetched, the number of requests and the duration. Each zone of this cluster fetches one of the
/// backup's copies of a vnode where one suffices, and otherwise all of them.
fn estimate(plan: &mut v1::RestorePlan, moment: &Moment, wanted: &Selection, state: &ClusterState, bytes_per_s: u64) {
    let mut copies_read = 0_u64;
    let mut copies = 0_u64;
    let keyspaces: BTreeMap<KeyspaceId, &Arc<Keyspace>> =
        wanted.sources.iter().map(|(_, keyspace, _)| (keyspace.id, keyspace)).collect_map();
    let mut sources: Vec<BTreeSet<NodeId>> = vec![BTreeSet::new(); moment.vnode_bits().count() as usize];

    for (id, keyspace) in &keyspaces {
        for vnode in (0..moment.vnode_bits().count()).map(Vnode) {
            let nodes = moment.copies((*id, vnode));
            let stored = |copies: &[_]| moment.point().file_sources(copies, (*id, vnode), None).len() as u64;
            let all: Vec<_> = moment.state.ring().replicas_of(keyspace, vnode).nodes.iter().map(|it| it.node).collect();
            let read = stored(&nodes);
            let replicas = stored(&all);
            sources[vnode.0 as usize].extend(nodes);
            plan.vnodes += 1;
            plan.vnodes_by_one_copy += u64::from(read == 1);
            copies_read += read.min(replicas);
            copies += replicas;
        }
    }

    let stored = plan.tables.iter().map(|table| table.bytes).sum::<u64>();
    let zones: BTreeSet<_> = state.ring().data_nodes().map(|node| node.zone.clone()).collect();
    let once = (stored as f64 * copies_read as f64 / copies.max(1) as f64) as u64;
    plan.fetched_bytes = once * zones.len() as u64;
    plan.requests = plan.fetched_bytes / BYTES_PER_REQUEST + plan.objects * u64::from(plan.nodes.max(1));

    let logs = &moment.point().findings.log_sizes;
    let Forecast { log, open_s, finish_s } =
        Forecast::of(state.ring(), moment.vnode_bits(), &sources, logs, plan.fetched_bytes, bytes_per_s);
    (plan.log_tail_bytes, plan.estimated_open_s, plan.estimated_s) = (log.bytes, open_s, finish_s);
}

/// The order in a plan of the metadata log; `None` if it cannot be decoded.
pub(super) fn order_in(plan: &Bytes) -> Option<v1::RestoreOrder> {
    v1::RestoreRecord::decode(plan.clone()).ok()?.order
}

/// The orders of the origins in a plan of the metadata log.
pub(super) fn origins_in(plan: &Bytes) -> Vec<v1::RestoreOrder> {
    let record = v1::RestoreRecord::decode(plan.clone()).unwrap_or_default();
    record.origins.into_iter().filter_map(|origin| origin.order).collect()
}

pub fn invalid(text: &str) -> v1::Error {
    v1::Error::invalid(v1::InvalidDetail::new(text))
}

/// Parses a UUID of 16 bytes. `what` names the ID in the error message.
pub fn id(what: &str, bytes: &Bytes) -> Result<Uuid, v1::Error> {
    Uuid::from_slice(bytes).map_err(|_| invalid(&format!("the {what} ID has {} bytes; expected 16", bytes.len())))
}
