//! What a plan does about damaged objects: it avoids damaged log chunks and refuses damaged SSTables, or skips both on
//! request and lists the loss. The plan names the skipped objects, so all nodes skip the same ones and no others.
//! The log chunks of origins are refused like SSTables. A corrupted value that an audit has found counts as damage too.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Code;
use trefoil::backup::layout;
use trefoil::metadata::{ClusterState, Level};
use trefoil::model::{TableId, Vnode};
use trefoil::unstable::archive::EMPTY_BACKUP;
use trefoil::unstable::cold::CollectMap;
use trefoil::unstable::extras::ChunkRun;
use trefoil::unstable::restore::{Selection, TableCopies};
use trefoil_proto::v1;
use trefoil_s3::Class;
use trefoil_s3::repository::{BackupFile, Moment, Repository};
use uuid::Uuid;

use super::plan::{failed, invalid};
use crate::archive::errors::{blaming, damaged_object};

/// A larger backup is searched for damage only if none of its objects has a record, in bytes.
const SEARCH_BYTES_MAX: u64 = 64 << 30;

/// The most objects that one restore skips.
const SKIPPED_MAX: usize = 1_000;

/// The most ranges that are listed for one SSTable. The last one covers all further ones.
const RANGES_PER_FILE_MAX: usize = 8;

/// The most backups that a refusal names.
const BACKUPS_NAMED_MAX: usize = 10;

/// Refuses a request to skip damage that no plan could allow.
pub(super) fn check_skipping(is_instant: bool, state: &ClusterState) -> Result<(), v1::Error> {
    if is_instant {
        return Err(invalid("an instant restore cannot skip damage; omit --instant or --skip-damaged"));
    }
    let allowed = state.require_level(Level::FOUR, "skipping damaged objects");
    allowed.map_err(|refusal| v1::Error::new(Code::FailedPrecondition, refusal.to_string(), v1::Outcome::NotApplied))
}

/// The repository, skipping the damage in the point in time and the tables that `resolve` finds in it.
pub(super) async fn skip_damage(
    mut repository: Repository,
    resolve: impl AsyncFn(&Repository) -> Result<(Moment, BTreeSet<TableId>), v1::Error>,
) -> Result<Repository, v1::Error> {
    // Resolving reads all headers and a few whole chunks, and stops at the first damaged one.
    let mut met: BTreeSet<String> = BTreeSet::new();
    let (moment, tables) = loop {
        let resolved = resolve(&repository).await;
        let error = match resolved {
            Ok((moment, tables)) => {
                let blocking = repository.blocking_origin_chunk(&moment, &tables).await;
                let Some(key) = blocking.filter(|key| met.len() < SKIPPED_MAX && met.insert(key.clone())) else {
                    break (moment, tables);
                };
                repository = repository.skipping([key]);
                continue;
            }
            Err(error) => error,
        };
        let key = damaged_object(&error).unwrap_or_default().to_owned();
        let Some((node, number)) = layout::parse_piece(&key) else { return Err(error) };
        let is_new = met.len() < SKIPPED_MAX && met.insert(key.clone());
        if !is_new || repository.damage().check(&key).await.map_err(failed)?.is_none() {
            return Err(error);
        }
        repository = match repository.head(node, number).await {
            Ok(_) => repository.skipping([key]),
            Err(error) if error.class == Class::Damaged => repository.avoiding([(node, number)]),
            Err(error) => return Err(failed(error)),
        };
    };

    let damaged = search(&repository, &moment, &tables).await.map_err(failed)?;
    if damaged.len() > SKIPPED_MAX {
        let (count, backup) = (damaged.len(), moment.manifest.backup);
        return Err(data_loss(format!(
            "{count} objects of backup {backup} are damaged, and a restore skips at most {SKIPPED_MAX}; restore fewer \
             tables at a time, or use another backup"
        )));
    }
    Ok(repository.skipping(damaged))
}

/// The damaged SSTables and log chunks of a point in time and of its origins.
async fn search(
    repository: &Repository,
    moment: &Moment,
    tables: &BTreeSet<TableId>,
) -> trefoil_s3::Result<Vec<String>> {
    let salvaged = moment.salvage().map(|salvage| salvage.runs.as_slice()).unwrap_or_default();
    let mut damaged = search_backup(repository, moment, salvaged, tables).await?;
    for origin in repository.origins(moment.point().findings, tables).await? {
        let sources: BTreeSet<TableId> = origin.tables.iter().map(|table| table.source).collect();
        let cluster = origin.repository.cluster();
        for key in search_backup(&origin.repository, &origin.moment, origin.salvaged_runs(), &sources).await? {
            damaged.push(if key.starts_with(layout::LOGS) { format!("{cluster}/{key}") } else { key });
        }
    }
    Ok(damaged)
}

async fn search_backup(
    repository: &Repository,
    moment: &Moment,
    salvaged: &[ChunkRun],
    tables: &BTreeSet<TableId>,
) -> trefoil_s3::Result<Vec<String>> {
    let sized = |file: BackupFile| (file.key, file.bytes);
    let mut objects: Vec<(String, u64)> =
        Vec::from_iter(repository.files_of_tables(&moment.manifest, tables).await?.into_iter().map(sized));
    let mut runs: Vec<_> =
        moment.logs().into_iter().map(|(node, last)| (node, moment.sources[&node].part.first_piece..=last)).collect();
    runs.extend(salvaged.iter().map(|run| (run.node, run.first..=run.last)));
    for (node, numbers) in runs {
        objects.extend(repository.chunks_in(node, numbers).await?.into_iter().map(|chunk| (chunk.key, chunk.bytes)));
    }

    let known = repository.damage().known().await?;
    let bytes: u64 = objects.iter().map(|(_, bytes)| bytes).sum();
    if bytes > SEARCH_BYTES_MAX && objects.iter().any(|(key, _)| known.contains(key)) {
        objects.retain(|(key, _)| known.contains(key));
    }
    let damaged = repository.damage().confirm(objects.into_iter().map(|(key, _)| key).collect()).await?;
    Ok(damaged.into_keys().collect())
}

/// Adds the skipped data to a plan. Fails if the nodes would read any other object that is known to be damaged, or a
/// corrupted value without `skips_damage`.
pub(super) async fn review(
    (repository, skips_damage): (&Repository, bool),
    moment: &Moment,
    wanted: &Selection,
    plan: &mut v1::RestorePlan,
) -> Result<(), v1::Error> {
    let names: BTreeMap<TableId, String> = wanted
        .sources
        .iter()
        .map(|(table, keyspace, name)| (*table, format!("{}.{name}", keyspace.name)))
        .collect_map();
    review_backup(repository, moment, &names, plan).await?;
    let mut doubtful = doubtful_cells(moment, &names);

    let tables = names.keys().copied().collect();
    for origin in repository.origins(moment.point().findings, &tables).await.map_err(failed)? {
        let names =
            origin.tables.iter().filter_map(|it| Some((it.source, names.get(&it.table)?.clone()))).collect_map();
        origin.check_logs().await.map_err(failed)?;
        review_backup(&origin.repository, &origin.moment, &names, plan).await?;
        doubtful.extend(doubtful_cells(&origin.moment, &names));
    }

    if let Some(first) = doubtful.first().filter(|_| !skips_damage) {
        return Err(data_loss(format!(
            "{first} (cells like this: {}); pass --skip-damaged to list them and go on, and write them again afterwards",
            doubtful.len()
        )));
    }
    plan.warnings.extend(doubtful);
    Ok(())
}

/// Describes the cells that may get the odd value of a conflict. A token stands for the key, which is private.
fn doubtful_cells(moment: &Moment, names: &BTreeMap<TableId, String>) -> Vec<String> {
    let point = moment.point();
    let in_conflict: BTreeSet<TableId> = point.state.conflicts().all().iter().map(|conflict| conflict.table).collect();

    let mut cells = Vec::new();
    for table in in_conflict.iter().filter_map(|id| point.state.table(*id)) {
        let Some(name) = names.get(&table.id) else { continue };
        for conflict in TableCopies::new(point, (table.keyspace, table.id)).conflicts(point) {
            let place = match &conflict.key {
                Some((partition, _)) => format!("the partition with token {}", partition.token().0),
                None => format!("vnode {}", conflict.vnode.0),
            };
            cells.push(format!(
                "column {} of {name} may get a corrupted value in {place}, where the replicas were in conflict",
                conflict.column
            ));
        }
    }
    cells
}

async fn review_backup(
    repository: &Repository,
    moment: &Moment,
    names: &BTreeMap<TableId, String>,
    plan: &mut v1::RestorePlan,
) -> Result<(), v1::Error> {
    let known = repository.damage().known().await.map_err(failed)?;
    if known.is_empty() && repository.skipped().is_empty() {
        return Ok(());
    }

    let tables = names.keys().copied().collect();
    for file in repository.files_of_tables(&moment.manifest, &tables).await.map_err(failed)? {
        if repository.skipped().contains(&file.key) {
            add_lost_ranges(repository, &file, &names[&file.table], plan).await?;
        } else if known.contains(&file.key)
            && is_read(moment, &file)
            && let Some(reason) = repository.damage().check(&file.key).await.map_err(failed)?
        {
            let damage = format!("cannot read object {} of table {}: {reason}", file.key, names[&file.table]);
            return Err(refusal(repository, &file.key, &damage).await);
        }
    }

    for (node, number) in repository.skipped().iter().filter_map(|key| layout::parse_piece(key)) {
        let head = repository.head(node, number).await.map_err(failed)?;
        plan.warnings.extend(head.stamps.map(|(from, to)| {
            format!(
                "the damaged log chunk {} is skipped: {} writes from {from} to {to} are lost, unless another replica \
                 has archived them",
                head.key(),
                head.records
            )
        }));
    }
    Ok(())
}

/// If `moment` reads `tables` from SSTables with damage records: the newest earlier backup without them, or else the
/// empty one. Its logs may be gone.
pub(super) async fn backup_before_damage(
    repository: &Repository,
    moment: &Moment,
    tables: &BTreeSet<TableId>,
) -> trefoil_s3::Result<Option<Uuid>> {
    let known = repository.damage().known().await?;
    if known.is_empty() {
        return Ok(None);
    }
    let mut damaged = BTreeSet::new();
    for file in repository.files_of_tables(&moment.manifest, tables).await? {
        if known.contains(&file.key) && is_read(moment, &file) {
            damaged.insert(file.key);
        }
    }
    if damaged.is_empty() {
        return Ok(None);
    }

    let affected = repository.damage().affected_in_index(&damaged).await?;
    let mut earlier = repository.index().await?.entries;
    earlier.retain(|it| it.is_full() && it.cut < moment.manifest.cut && !affected.contains_key(&it.backup));
    Ok(Some(earlier.last().map_or(EMPTY_BACKUP, |entry| entry.backup)))
}

/// Whether the file is in a copy that the nodes load.
fn is_read(moment: &Moment, file: &BackupFile) -> bool {
    let Some(table) = moment.consistent_state().table(file.table) else { return false };
    let copies = TableCopies::new(moment.point(), (table.keyspace, table.id));
    let bits = moment.vnode_bits();
    (bits.vnode(file.tokens.0).0..=bits.vnode(file.tokens.1).0)
        .any(|vnode| copies.of(Vnode(vnode)).contains(&file.node))
}

async fn add_lost_ranges(
    repository: &Repository,
    file: &BackupFile,
    table: &str,
    plan: &mut v1::RestorePlan,
) -> Result<(), v1::Error> {
    let mut ranges = repository.unreadable_tokens(file).await.map_err(failed)?;
    if ranges.len() > RANGES_PER_FILE_MAX {
        ranges[RANGES_PER_FILE_MAX - 1].1 = ranges[ranges.len() - 1].1;
        ranges.truncate(RANGES_PER_FILE_MAX);
    }
    for (first, last) in ranges {
        plan.warnings.push(format!(
            "table {table} loses the data of the damaged object {} in tokens {} to {}: rows there may be missing or \
             outdated, and deleted ones may reappear",
            file.key, first.0, last.0
        ));
        let (table, object) = (table.to_owned(), file.key.clone());
        plan.lost_ranges.push(v1::LostRange { table, object, first_token: first.0, last_token: last.0 });
    }
    Ok(())
}

/// The refusal of a plan for the `damage` to an SSTable. It names the affected backups and the ways out.
pub(super) async fn refusal(repository: &Repository, key: &str, damage: &str) -> v1::Error {
    let affected = repository.damage().affected_in_index(&BTreeSet::from([key.to_owned()])).await.unwrap_or_default();
    let named: Vec<String> = affected.keys().take(BACKUPS_NAMED_MAX).map(|id| format!("backup {id}")).collect();
    let backups = match affected.len() - named.len() {
        _ if named.is_empty() => "this backup".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} later ones", named.join(", ")),
    };
    let refusal = data_loss(format!(
        "{damage}; this affects {backups}; retry in a minute, in case a node can upload it again, or restore from \
         another backup or a mirror, or let a restore, undo or rewind lose its unreadable blocks with --skip-damaged"
    ));
    blaming(refusal, Some(key.to_owned()))
}

fn data_loss(text: String) -> v1::Error {
    v1::Error::new(Code::DataLoss, text, v1::Outcome::NotApplied)
}
