//! How a plan handles damaged objects: it avoids damaged log chunks and refuses damaged SSTables, or skips both on
//! request and lists the loss. The plan names the skipped objects, so all nodes skip the same ones and no others. The
//! log chunks of origins are refused like SSTables. [`Past`](trefoil_s3::repository::Past) finds what remains.

use std::collections::BTreeSet;

use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::layout;
use trefoil_backup::restore::hazards::Subject;
use trefoil_backup::restore::salvage::ChunkRun;
use trefoil_model::TableId;
use trefoil_proto::v1;
use trefoil_s3::Class;
use trefoil_s3::repository::{BackupFile, Cleared, Moment, Repository};
use uuid::Uuid;

use super::plan::{failed, invalid};
use crate::archive::errors::{damaged_object, data_loss};

/// A backup of more bytes than this is searched in full only if none of its objects has a damage record.
const SEARCH_BYTES_MAX: u64 = 64 << 30;

/// The most objects that one restore skips.
const SKIPPED_MAX: usize = 1_000;

/// Refuses a request to skip damage that no plan could allow.
pub(super) fn check_skipping(is_instant: bool) -> Result<(), v1::Error> {
    if is_instant {
        return Err(invalid("an instant restore cannot skip damage; omit --instant or --skip-damaged"));
    }
    Ok(())
}

/// The repository, avoiding the log chunks that have damage records, and those of `suspects` that are damaged.
pub(super) async fn avoid_damage(repository: Repository, suspects: BTreeSet<String>) -> Result<Repository, v1::Error> {
    let mut damaged = Vec::new();
    for key in suspects {
        // A suspect may be from another cluster's backups, and must not fail the plan.
        if repository.damage().check(&key).await.is_ok_and(|reason| reason.is_some()) {
            damaged.extend(layout::parse_chunk(&key));
        }
    }
    repository.avoiding(damaged).avoiding_known_damage().await.map_err(failed)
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
        let Some((node, number)) = layout::parse_chunk(&key) else { return Err(error) };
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
        let count = damaged.len();
        let backup = moment.manifest.backup;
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
        moment.logs().into_iter().map(|(node, last)| (node, moment.sources[&node].part.first_chunk..=last)).collect();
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

/// Adds the tokens that lose data with skipped objects to a plan.
pub(super) fn add_lost_ranges(past: &Cleared, plan: &mut v1::RestorePlan) {
    for hazard in past.warnings() {
        let Some(Subject::Tokens { table, object, range: (first, last) }) = hazard.subject.clone() else { continue };
        plan.lost_ranges.push(v1::LostRange { table, object, first_token: first.0, last_token: last.0 });
    }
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
        if known.contains(&file.key) && moment.reads_file(&file) {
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
