//! Plans a restore before anything is created: picks the point in time, assigns new table IDs, and checks that every
//! object exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tonic::Code;
use trefoil::backup::{RequiredRegions, StoredFile};
use trefoil::metadata::{ClusterState, Entry, Level, RestoreBegun, RestoredTable};
use trefoil::model::{InertOptions, Keyspace, KeyspaceId, Stamp, Table, TableId, Type, UserType, Vnode};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_s3::repository::{Moment, Repository, Wanted as Asked, When as AsOf};
use trefoil_s3::{Class, Location, ObjectStore};
use uuid::Uuid;

use crate::clock;

/// Requests for objects' lengths that are under way at once.
const AT_ONCE: usize = 32;

/// What a node is taken to fetch in a second unless it is told to fetch less.
const BYTES_PER_S: u64 = 50_000_000;

/// About how many bytes one request for a part of a file gets.
const BYTES_PER_REQUEST: u64 = 2 << 20;

/// A restore that can be begun.
pub struct Plan {
    /// The entry that begins it.
    pub begun: RestoreBegun,
    /// What it does, for people.
    pub told: v1::RestorePlan,
    /// The inert options of the keyspaces that it creates, by name.
    keyspace_options: BTreeMap<String, InertOptions>,
}

impl Plan {
    /// The metadata entry to propose.
    pub fn entry(&self) -> Entry {
        let (begun, keyspace_options) = (self.begun.clone(), self.keyspace_options.clone());
        match keyspace_options.is_empty() {
            true => Entry::RestoreBegun(begun),
            false => Entry::RestoreBegunWith { begun, keyspace_options },
        }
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

/// Plans a restore from `place` into the cluster of `state`.
pub async fn plan(
    bucket: Arc<dyn ObjectStore>,
    place: v1::BackupPlace,
    request: v1::RestoreRequest,
    state: Arc<ClusterState>,
) -> Result<Plan, PlanError> {
    let what = request
        .what
        .clone()
        .ok_or_else(|| invalid("the request does not say what to restore: everything, a keyspace or a table"))?;
    if matches!(what, What::All(_)) && state.keyspaces().next().is_some() {
        let text = "a full restore needs a cluster without keyspaces; restore one keyspace or table, or use a new \
             cluster";
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into());
    }
    let cluster = if request.cluster.is_empty() { state.cluster() } else { id("cluster", &request.cluster)? };
    let required = RequiredRegions::only(request.from_regions.iter().cloned());
    let repository = Repository::new(bucket, cluster).with_required_regions(required);
    let source = format!("cluster {cluster}{}", if cluster == state.cluster() { " (this one)" } else { "" });
    if request.backup.is_empty() && repository.index().await.map_err(failed)?.entries.is_empty() {
        return Err(PlanError::Nothing(format!("{source} has no complete backup in its index")));
    }
    let (moment, left_out) = moment(&repository, &request, &what, state.level()).await?;
    if moment.state.keyspaces().next().is_none() {
        return Err(PlanError::Nothing(format!("{source} had no keyspaces at {}", moment.at)));
    }
    check_level(&state, &moment)?;
    let wanted = Wanted::of(&moment, &what, &request)?;
    let types = wanted.types(&moment.state, &state);
    if wanted.tables.is_empty() && !wanted.left_out.is_empty() {
        let text = format!("nothing to restore: {}; use a later backup", wanted.left_out.join("; "));
        return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into());
    }
    let exists = |keyspace: &Arc<Keyspace>| state.keyspace_named(&keyspace.name).is_some();
    if wanted.tables.is_empty() && types.is_empty() && wanted.keyspaces.iter().all(exists) {
        return Err(PlanError::Nothing(format!("the keyspace had no tables in {source} at {}", moment.at)));
    }
    check_objects(&repository, &moment, &wanted).await?;
    let restore = Uuid::new_v4();
    let order = order(place, cluster, &moment, &wanted, request.bytes_per_s);
    let logs = moment.logs().into_iter().map(|(node, last_piece)| v1::RestoreLog { node: node.0, last_piece });
    let record = v1::RestoreRecord { order: Some(order), began_us: clock::wall_us(), logs: logs.collect() };
    let keyspaces = wanted.keyspaces(&request.regions);
    let mut told = told(&moment, &wanted, &state, &request, &keyspaces);
    told.warnings = moment.missing().into_iter().chain(left_out).collect();
    let created = wanted.keyspaces.iter().filter(|keyspace| !exists(keyspace));
    let options = created.filter_map(|it| Some((it.name.clone(), moment.state.keyspace_options(it.id)?.clone())));
    let keyspace_options = options.collect();
    let begun = RestoreBegun { restore, plan: record.encode_to_vec().into(), keyspaces, types, tables: wanted.tables };
    Ok(Plan { begun, told, keyspace_options })
}

/// Every node reads the backup, so none may be too old for it.
fn check_level(state: &ClusterState, moment: &Moment) -> Result<(), v1::Error> {
    let mut allowed = state.require_level(moment.state.level(), "restoring this backup");
    if moment.common_time() != Some(moment.at) {
        let limit = moment.common_time().map(|common| format!(" (later than --at {})", common.0)).unwrap_or_default();
        let feature = format!("restoring to a time that some keyspace or region has not archived{limit}");
        allowed = allowed.and_then(|()| state.require_level(Level::TWO, &feature));
    }
    allowed.map_err(|refusal| v1::Error::new(Code::FailedPrecondition, refusal.to_string(), v1::Outcome::NotApplied))
}

/// The requested point in time, and a warning if it leaves archived writes out.
async fn moment(
    repository: &Repository,
    request: &v1::RestoreRequest,
    what: &What,
    level: Level,
) -> Result<(Moment, Option<String>), v1::Error> {
    let backup = if request.backup.is_empty() { None } else { Some(id("backup", &request.backup)?) };
    let asked = match what {
        What::All(_) => Asked::All,
        What::Keyspace(name) => Asked::Keyspace(name.clone()),
        What::Table(table) => Asked::Table(table.keyspace.clone(), table.name.clone()),
    };
    let when = match request.when {
        Some(When::AtUs(at)) => AsOf::At(Stamp(at)),
        Some(When::Latest(_)) => AsOf::Latest,
        Some(When::Cut(_)) | None => AsOf::Cut,
    };
    let moment = repository.moment_of(&asked, when, backup).await.map_err(failed)?;
    // At level 1 the latest time is the one that all keyspaces reach, unless that strands writes.
    if level < Level::TWO
        && when == AsOf::Latest
        && request.from_regions.is_empty()
        && let Some(common) = moment.common_time().filter(|common| *common < moment.at)
        && let Ok(left_out) = moment.left_out(common)
    {
        return Ok((repository.moment_of(&asked, AsOf::At(common), backup).await.map_err(failed)?, left_out));
    }
    let left_out = moment.left_out(moment.at).map_err(failed)?;
    Ok((moment, left_out))
}

/// What comes back.
struct Wanted {
    /// The keyspaces, as they were; there may be tables in none of them.
    keyspaces: Vec<Arc<Keyspace>>,
    /// Whether they come back whole, and not for a table alone.
    are_whole: bool,
    /// Tables, as they will be here.
    tables: Vec<RestoredTable>,
    /// Their ids in the backup, and their keyspaces there; in the same order.
    sources: Vec<(TableId, Arc<Keyspace>, String)>,
    /// Those that do not come back though they were there, and why.
    left_out: Vec<String>,
}

impl Wanted {
    fn of(moment: &Moment, what: &What, request: &v1::RestoreRequest) -> Result<Wanted, v1::Error> {
        let state = &moment.state;
        let not_found = |keyspace: &str, table: &str, text: &str| {
            v1::Error::not_found(v1::InvalidDetail::new(text).table(keyspace, table))
        };
        let of_keyspace = |keyspace: &Arc<Keyspace>| -> Vec<(Arc<Keyspace>, Arc<Table>)> {
            state.tables_in(keyspace).map(|table| (keyspace.clone(), table.clone())).collect()
        };
        let mut found: Vec<(Arc<Keyspace>, Arc<Table>)> = match what {
            What::All(_) => state.keyspaces().flat_map(of_keyspace).collect(),
            What::Keyspace(name) => {
                let keyspace = state.keyspace_named(name);
                let text = "there was no such keyspace at that time";
                keyspace.map(of_keyspace).ok_or_else(|| not_found(name, "", text))?
            }
            What::Table(v1::TableRef { keyspace, name, .. }) => {
                let text = "there was no such table at that time";
                let table = state.table_named(keyspace, name).ok_or_else(|| not_found(keyspace, name, text))?;
                let keyspace = state.keyspace(table.keyspace).ok_or_else(|| not_found(keyspace, name, text))?;
                vec![(keyspace.clone(), table.clone())]
            }
        };
        if let (What::Table(_), Some((_, table))) = (what, found.first()) {
            moment.check_whole(table.id).map_err(failed)?;
        }
        let keyspaces = match what {
            What::All(_) => state.keyspaces().cloned().collect(),
            What::Keyspace(name) => state.keyspace_named(name).cloned().into_iter().collect(),
            What::Table(_) => found.iter().map(|(keyspace, _)| keyspace.clone()).collect(),
        };
        // What stands beside it is wanted all the same.
        let is_part = |(_, table): &mut (Arc<Keyspace>, Arc<Table>)| moment.check_whole(table.id).is_err();
        let left_out = found.extract_if(.., is_part);
        let left_out = left_out.map(|(keyspace, table)| {
            let reason = match moment.reaches(keyspace.id) {
                true => "a restore loaded it after the backup was made",
                false => "the backup has no copy of it",
            };
            format!("table {}.{} is left out: {reason}", keyspace.name, table.name)
        });
        let left_out: Vec<String> = left_out.collect();
        if !request.table_as.is_empty() && !matches!(what, What::Table(_)) {
            return Err(invalid("a new name can be given only when a single table is restored"));
        }
        let name = |table: &Table| {
            if request.table_as.is_empty() { table.name.clone() } else { request.table_as.clone() }
        };
        let tables = found.iter().map(|(keyspace, table)| RestoredTable {
            keyspace: keyspace.name.clone(),
            table: Table { id: TableId(Uuid::new_v4()), name: name(table), ..Table::clone(table) },
            next_column: state.next_column(table.id).map_or(0, |column| column.0),
        });
        let sources = found.iter().map(|(keyspace, table)| (table.id, keyspace.clone(), table.name.clone()));
        let are_whole = !matches!(what, What::Table(_));
        Ok(Wanted { keyspaces, are_whole, tables: tables.collect(), sources: sources.collect(), left_out })
    }

    /// The keyspaces, with copies in the regions as they are called here.
    fn keyspaces(&self, regions: &[v1::RestoreRegion]) -> Vec<(String, BTreeMap<String, u32>)> {
        let mut all: BTreeMap<String, BTreeMap<String, u32>> = BTreeMap::new();
        for keyspace in &self.keyspaces {
            let here = keyspace.replication.iter().map(|(region, copies)| {
                let known = regions.iter().find(|known| known.old == *region);
                let copies = known.map(|known| known.copies).filter(|copies| *copies > 0).unwrap_or(*copies);
                (known.map_or_else(|| region.clone(), |known| known.new.clone()), copies)
            });
            all.insert(keyspace.name.clone(), here.collect());
        }
        all.into_iter().collect()
    }

    /// The types that the tables are made of, and those that these are made of. Where keyspaces come back whole their
    /// other types do too, unless there is one of the name here: no table needs it to be as it was.
    fn types(&self, state: &ClusterState, here: &ClusterState) -> Vec<UserType> {
        let mut named = BTreeSet::new();
        for column in self.tables.iter().flat_map(|table| &table.table.columns) {
            name_types(&column.ty, &mut named);
        }
        if self.are_whole {
            let of_keyspaces =
                state.types().filter(|known| self.keyspaces.iter().any(|keyspace| keyspace.name == known.keyspace));
            let names = |known: &Arc<UserType>| (known.keyspace.clone(), known.name.clone());
            let taken: BTreeSet<_> = here.types().map(names).collect();
            named.extend(of_keyspaces.map(names).filter(|name| !taken.contains(name)));
        }
        let types = state.types().filter(|known| named.contains(&(known.keyspace.clone(), known.name.clone())));
        types.map(|known| UserType::clone(known)).collect()
    }

    /// The files of the tables, with the node whose copy each is.
    fn files<'a>(&'a self, moment: &'a Moment) -> impl Iterator<Item = (trefoil::model::NodeId, &'a StoredFile)> {
        let files = moment.sources.iter().flat_map(|(node, source)| source.part.files.iter().map(|file| (*node, file)));
        files.filter(|(_, file)| self.sources.iter().any(|(id, ..)| *id == file.meta.table))
    }
}

fn name_types(ty: &Type, named: &mut BTreeSet<(String, String)>) {
    if let Type::User { definition, .. } = ty {
        named.insert((definition.keyspace.clone(), definition.name.clone()));
    }
    ty.parts().into_iter().for_each(|part| name_types(part, named));
}

/// Every file is there, not archived, as long as it should be: nothing is begun that cannot be finished.
async fn check_objects(repository: &Repository, moment: &Moment, wanted: &Wanted) -> Result<(), v1::Error> {
    let files: BTreeMap<String, u64> = wanted.files(moment).map(|(_, file)| (file.key(), file.meta.bytes)).collect();
    let checks = files.into_iter().map(|(key, bytes)| check_object(repository.store().clone(), key, bytes));
    stream::iter(checks).buffer_unordered(AT_ONCE).try_collect::<()>().await
}

async fn check_object(store: Arc<dyn ObjectStore>, key: String, bytes: u64) -> Result<(), v1::Error> {
    let text = match store.head_readable(&key).await.map_err(failed)? {
        Some(meta) if meta.bytes == bytes => return Ok(()),
        Some(meta) => format!("object {key} is damaged: it has {} bytes; expected {bytes}", meta.bytes),
        None => format!("object {key} is missing, though the backup lists it"),
    };
    Err(v1::Error::new(Code::DataLoss, text, v1::Outcome::NotApplied))
}

fn order(
    place: v1::BackupPlace,
    cluster: Uuid,
    moment: &Moment,
    wanted: &Wanted,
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
    }
}

fn told(
    moment: &Moment,
    wanted: &Wanted,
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
    let is_new = |name: &&String| state.keyspace_named(name).is_none();
    plan.keyspaces = keyspaces.iter().map(|(name, _)| name).filter(is_new).cloned().collect();
    plan.absent = moment.manifest.absent.iter().map(|absent| format!("{}: {}", absent.node, absent.reason)).collect();
    plan.absent.extend(wanted.left_out.iter().cloned());
    for ((source, keyspace, name), restored) in wanted.sources.iter().zip(&wanted.tables) {
        let files = wanted.files(moment).filter(|(_, file)| file.meta.table == *source);
        let (mut count, mut bytes) = (0, 0);
        files.for_each(|(_, file)| (count, bytes) = (count + 1, bytes + file.meta.bytes));
        plan.tables.push(v1::PlannedTable {
            keyspace: keyspace.name.clone(),
            name: name.clone(),
            name_here: restored.table.name.clone(),
            files: count,
            bytes,
        });
    }
    let logs = moment.sources.values().map(|source| source.pieces.len() as u64).sum::<u64>();
    plan.objects = wanted.files(moment).count() as u64 + logs + moment.sources.len() as u64 + 2;
    estimate(&mut plan, moment, wanted, state, request.bytes_per_s);
    plan
}

/// How much each copy here fetches: of every vnode one copy of the backup, where one suffices, else all.
fn estimate(plan: &mut v1::RestorePlan, moment: &Moment, wanted: &Wanted, state: &ClusterState, bytes_per_s: u64) {
    let (mut copies_read, mut copies) = (0_u64, 0_u64);
    let keyspaces: BTreeMap<KeyspaceId, &Arc<Keyspace>> =
        wanted.sources.iter().map(|(_, keyspace, _)| (keyspace.id, keyspace)).collect();
    for (id, keyspace) in &keyspaces {
        for vnode in (0..moment.vnode_bits().count()).map(Vnode) {
            let read = moment.copies((*id, vnode)).len() as u64;
            let replicas = moment.state.ring().replicas_of(keyspace, vnode).len() as u64;
            plan.vnodes += 1;
            plan.vnodes_by_one_copy += u64::from(read == 1);
            copies_read += read.min(replicas);
            copies += replicas;
        }
    }
    let stored = wanted.files(moment).map(|(_, file)| file.meta.bytes).sum::<u64>();
    let zones: BTreeSet<_> = state.ring().data_nodes().map(|node| node.zone.clone()).collect();
    let once = (stored as f64 * copies_read as f64 / copies.max(1) as f64) as u64;
    plan.fetched_bytes = once * zones.len() as u64;
    plan.requests = plan.fetched_bytes / BYTES_PER_REQUEST + plan.objects * u64::from(plan.nodes.max(1));
    let rate = if bytes_per_s == 0 { BYTES_PER_S } else { bytes_per_s.min(BYTES_PER_S) };
    plan.estimated_s = plan.fetched_bytes / u64::from(plan.nodes.max(1)) / rate + 1;
}

/// The order in a plan of the metadata log; `None` if it cannot be decoded.
pub(super) fn order_in(plan: &Bytes) -> Option<v1::RestoreOrder> {
    v1::RestoreRecord::decode(plan.clone()).ok()?.order
}

/// Converts a bucket address from its protobuf form.
pub fn location(place: &v1::BackupPlace) -> Location {
    Location {
        endpoint: Some(place.endpoint.clone()).filter(|endpoint| !endpoint.is_empty()),
        region: place.region.clone(),
        bucket: place.bucket.clone(),
        prefix: place.prefix.clone(),
        path_style: place.path_style,
    }
}

/// Converts a bucket address to its protobuf form.
pub fn place(location: &Location) -> v1::BackupPlace {
    let Location { endpoint, region, bucket, prefix, path_style } = location.clone();
    v1::BackupPlace { endpoint: endpoint.unwrap_or_default(), region, bucket, prefix, path_style }
}

/// What went wrong with the bucket, as an answer.
pub fn failed(error: trefoil_s3::Error) -> v1::Error {
    let code = match error.class {
        Class::Retry => Code::Unavailable,
        Class::NotFound => Code::NotFound,
        Class::Conflict | Class::Invalid => Code::FailedPrecondition,
        Class::Denied => Code::PermissionDenied,
        Class::Damaged => Code::DataLoss,
    };
    v1::Error::new(code, error.to_string(), v1::Outcome::NotApplied)
}

pub fn invalid(text: &str) -> v1::Error {
    v1::Error::invalid(v1::InvalidDetail::new(text))
}

/// A uuid of 16 bytes.
pub fn id(what: &str, bytes: &Bytes) -> Result<Uuid, v1::Error> {
    Uuid::from_slice(bytes).map_err(|_| invalid(&format!("the {what} ID has {} bytes; expected 16", bytes.len())))
}
