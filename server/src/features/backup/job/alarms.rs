//! The alarms for data that the bucket does not protect. None of them makes a request.

use std::sync::atomic::Ordering;

use trefoil_backup::objects::{Phase, Scope};
use trefoil_model::Stamp;

use crate::archive::writer::Access;
use crate::clock;
use crate::coordinate::Shared;

/// The most tables that a message names.
const TABLES_NAMED_MAX: usize = 3;

/// Lists the first few of these names in order, and the number of the others.
pub(super) fn some_of(mut names: Vec<String>) -> String {
    names.sort();
    let (named, others) = names.split_at(names.len().min(TABLES_NAMED_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    format!("{}{more}", named.join(", "))
}

/// The alarm for an archived log that lags or has a gap.
pub(crate) fn archive_behind(shared: &Shared) -> Option<String> {
    let archive = shared.archive.as_ref()?;
    let standing = archive.standing();
    // A node that has just started has not had the time to catch up.
    if standing.is_behind() && standing.up > standing.rpo_max {
        let advice = "check the bucket and backup.mib_per_s; `trefoil status` shows the errors";
        return Some(format!("the commit log archive misses the recovery point objective; {advice}"));
    }
    let gap = "the commit log archive has a gap after the newest backup; another follows, see `trefoil backup status`";
    archive.has_open_gap().then(|| gap.to_owned())
}

/// Another copy of this cluster owns the archive.
pub(crate) fn archive_refused(shared: &Shared) -> Option<String> {
    let Access::Refused { reason, .. } = shared.archive.as_ref()?.writer.access() else { return None };
    Some(reason)
}

/// The alarm for a bucket that has lost everything, while no new backup is complete or no operator has acknowledged the
/// loss.
pub(crate) fn backups_lost(shared: &Shared) -> Option<String> {
    let archive = shared.archive.as_ref()?;
    if let Some(found_at) = archive.backup_loss().found_at() {
        return Some(format!(
            "the bucket has lost its backups and archived logs from before {found_at}; find out what deleted them, \
             protect the mirror, and run `trefoil backup acknowledge-loss`"
        ));
    }

    let text = "the bucket has lost its backups and archived logs, and no new backup is complete yet; see `trefoil \
                backup status`";
    archive.is_emptied.load(Ordering::Relaxed).then(|| text.to_owned())
}

/// The alarm for a last full backup that has failed or is paused.
pub(crate) fn backup_stalled(shared: &Shared) -> Option<String> {
    let mut newest_first = shared.archive.as_ref()?.known_intents().into_iter().rev().filter(|it| !it.is_checkpoint());
    let last =
        newest_first.find(|it| it.scope == Scope::All && !matches!(it.phase, Phase::Running | Phase::Cancelled))?;
    let id = last.backup;
    let reason = last.reason;
    match last.phase {
        Phase::Failed => Some(format!("backup {id} failed: {reason}; fix that, and run `trefoil backup create`")),
        Phase::Paused => Some(format!("a paused backup holds up the schedule; run `trefoil backup resume {id}`")),
        _ => None,
    }
}

/// The alarm for a restored table that has had neither a backup nor a usable origin for longer than the recovery point
/// objective.
pub(crate) fn restore_unprotected(shared: &Shared) -> Option<String> {
    let archive = shared.archive.as_ref()?;
    let state = shared.cluster.load();
    let now_us = clock::wall_us();
    let due = Stamp(now_us - archive.rpo_max().as_micros() as i64);
    let late = archive.unprotected().at_risk(Stamp(now_us)).into_iter().filter(|(_, ended)| *ended < due);
    let tables = late.filter_map(|(id, _)| state.schema().table(id));
    let names: Vec<String> = tables
        .filter_map(|table| Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name)))
        .collect();
    (!names.is_empty())
        .then(|| format!("no backup holds restored table {} yet; see `trefoil backup status`", some_of(names)))
}
