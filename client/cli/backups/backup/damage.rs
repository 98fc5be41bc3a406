//! Records the damage that `trefoil backup verify` finds, and shows it in `trefoil backup list`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value as Json, json};
use trefoil_backup::objects::IndexEntry;
use trefoil_backup::objects::damage::is_backup_object;
use trefoil_s3::repository::{Repository, Verified};
use uuid::Uuid;

use super::bucket::Bucket;
use super::list::entry_json;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, count};

/// The maximum number of objects that a node accepts in one report.
const OBJECTS_PER_REPORT: usize = 64;

/// How long `backup list` looks for the affected backups.
const SEARCH_MAX: Duration = Duration::from_secs(300);

/// Records the damaged objects among the faults, and closes the records of intact ones. With read-only credentials, it
/// asks the running cluster to record them. Returns the number of damaged objects.
pub(super) async fn record(
    repository: &Repository,
    found: &Verified,
    bucket: &Bucket,
    global: &Global,
) -> Result<usize> {
    let records = repository.damage();
    let own_origin = format!("{}/", repository.cluster());
    let mut damaged = BTreeMap::new();
    for (key, _) in &found.faults {
        let key = key.strip_prefix(&own_origin).unwrap_or(key);
        if is_backup_object(key) {
            match records.check(key).await {
                Err(error) if error.is_archived() => {}
                checked => damaged.extend(checked?.map(|reason| (key.to_owned(), reason))),
            }
        }
    }

    for key in records.known().await?.iter().filter(|key| !damaged.contains_key(*key)) {
        if records.update(key).await.is_err() {
            break; // An outdated record costs only a warning.
        }
    }
    for (key, reason) in &damaged {
        let Err(error) = records.record(key, reason).await else { continue };
        if !bucket.is_of_running_cluster() {
            return Err(error.into());
        }

        let client = global.connect().await?;
        for keys in Vec::from_iter(damaged.keys().cloned()).chunks(OBJECTS_PER_REPORT) {
            client.report_backup_damage(keys.to_vec()).await?;
        }
        break;
    }
    Ok(damaged.len())
}

/// The damaged objects that each of the backups needs.
pub(super) struct Affected(BTreeMap<Uuid, BTreeSet<String>>);

impl Affected {
    /// Finds the affected backups. A failure is only a warning, because the list of backups is useful without them.
    pub(super) async fn find(repository: &Repository, entries: &[IndexEntry]) -> Affected {
        let backups: Vec<Uuid> = entries.iter().map(|entry| entry.backup).collect();
        let search = async { repository.damage().affected(&repository.damage().known().await?, &backups).await };
        let reason = match tokio::time::timeout(SEARCH_MAX, search).await {
            Ok(Ok(affected)) => return Affected(affected),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the search took over {} s", SEARCH_MAX.as_secs()),
        };
        output::note(&format!("warning: cannot tell which backups are damaged: {reason}"));
        Affected(BTreeMap::new())
    }

    /// A backup as `--json` prints it, with its damaged objects if it has any.
    pub(super) fn entry_json(&self, entry: &IndexEntry) -> Json {
        let mut listed = entry_json(entry);
        if let Some(keys) = self.0.get(&entry.backup) {
            listed["damaged_objects"] = json!(keys);
        }
        listed
    }

    /// Prints a line for each affected backup.
    pub(super) fn print(&self) -> Result<()> {
        for (backup, keys) in &self.0 {
            let number = count(keys.len(), "unreadable object");
            let first = keys.first().map_or("", String::as_str);
            let more = if keys.len() > 1 { " and others" } else { "" };
            output::line(&format!("backup {backup} is damaged: it needs {number}, {first}{more}"))?;
        }
        Ok(())
    }
}
