//! `trefoil backup list --bucket B` without `--cluster`: the clusters that have backups in a bucket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::{Value as Json, json};
use trefoil_backup::objects::KeyspaceReach;
use trefoil_model::Stamp;
use trefoil_s3::repository::{FoundCluster, Overview, Repository, Restorable};
use trefoil_s3::{Location, ObjectStore};

use super::bucket::find_clusters;
use super::list::entry_json;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// The number of clusters that are read concurrently.
const CLUSTERS_AT_ONCE: usize = 4;

/// How long the archived logs of one cluster are followed to find its latest restorable time.
const LATEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a cluster's overview or latest restorable time is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unknown {
    #[error("reading its logs timed out after 60 s; the plan of a restore with --latest shows that time")]
    TimedOut,
    #[error(transparent)]
    Bucket(#[from] trefoil_s3::Error),
}

/// One cluster, as far as it could be read.
struct Summary {
    found: FoundCluster,
    overview: Option<Overview>,
    restorable: Restorable,
    /// Why the overview or the latest time is missing.
    error: Option<Unknown>,
}

/// Prints the clusters at or below the prefix of `location`.
pub async fn list(location: &Location, as_of: Option<Stamp>, global: &Global) -> Result<()> {
    let (bucket, discovery) = find_clusters(location, as_of).await?;
    let reads = discovery.clusters.into_iter().map(|found| Summary::read(&bucket, found));
    let summaries: Vec<Summary> = stream::iter(reads).buffered(CLUSTERS_AT_ONCE).collect().await;

    if global.json {
        summaries.iter().try_for_each(|summary| output::line(&summary.json(discovery.is_complete).to_string()))?;
    } else {
        let names = ["cluster", "id", "prefix", "backups", "newest backup", "latest restorable time"];
        let columns = names.map(|name| (name, if name == "backups" { Align::Right } else { Align::Left }));
        output::line(&output::table(&columns, summaries.iter().map(Summary::cells).collect()))?;

        for Summary { found, error, restorable, .. } in &summaries {
            let uneven = restorable.keyspaces.iter().filter(|keyspace| is_uneven(keyspace, restorable.latest));
            for line in error.iter().map(Unknown::to_string).chain(uneven.map(keyspace_line)) {
                output::note(&format!("cluster {}: {line}", found.cluster));
            }
        }

        if !discovery.is_complete {
            output::note("warning: the bucket is too large to search in full; use --prefix to find other clusters");
        }
        output::note("add --cluster ID, and the cluster's --prefix, to list its backups");
    }

    match summaries.iter().filter(|summary| matches!(summary.error, Some(Unknown::Bucket(_)))).count() {
        0 => Ok(()),
        faults => Err(Error::Faults(faults)),
    }
}

/// Formats the latest time for `--at`. A whole millisecond is lowered by a microsecond, because `--at` would take it to
/// mean the end of that millisecond, which the logs do not reach.
fn as_option(latest: Stamp) -> String {
    let us = latest.0.saturating_sub(i64::from(latest.0 % 1_000 == 0));
    jiff::Timestamp::from_microsecond(us).map_or_else(|_| latest.0.to_string(), |time| format!("{time:.6}"))
}

/// The latest restorable times, or why they are unknown.
pub(super) async fn restorable(
    repository: &Repository,
    overview: &Overview,
) -> std::result::Result<Restorable, Unknown> {
    let found = tokio::time::timeout(LATEST_TIMEOUT, repository.latest_restorable(overview)).await;
    found.map_err(|_| Unknown::TimedOut)?.map_err(Unknown::Bucket)
}

/// Whether the keyspace, or one of its regions, reaches another time than the cluster.
fn is_uneven(keyspace: &KeyspaceReach, latest: Option<Stamp>) -> bool {
    keyspace.regions.values().any(|reach| *reach != latest)
}

/// The latest restorable time of a keyspace and, if it has several, of each region.
pub(super) fn keyspace_line(keyspace: &KeyspaceReach) -> String {
    let time = |reach: Option<Stamp>| reach.map_or_else(|| "none".to_owned(), as_option);
    let regions = keyspace.regions.iter().filter(|_| keyspace.regions.len() > 1);
    let regions: String = regions.map(|(region, reach)| format!("; from region {region}: {}", time(*reach))).collect();
    format!("keyspace {}: latest restorable time: {}{regions}", keyspace.name, time(keyspace.through()))
}

fn keyspace_json(keyspace: &KeyspaceReach) -> Json {
    let regions = keyspace.regions.iter().map(|(region, reach)| (region.clone(), json!(reach.map(|reach| reach.0))));
    json!({
        "keyspace": keyspace.name,
        "latest_restorable_us": keyspace.through().map(|latest| latest.0),
        "regions_us": Json::Object(regions.collect()),
    })
}

impl Summary {
    async fn read(bucket: &Arc<dyn ObjectStore>, found: FoundCluster) -> Summary {
        let repository = found.repository(bucket);
        let overview = match repository.overview().await {
            Ok(overview) => overview,
            Err(error) => {
                return Summary { found, overview: None, restorable: Restorable::default(), error: Some(error.into()) };
            }
        };
        if let Some(warning) = repository.find_index().await.ok().and_then(|index| index.warning()) {
            output::note(&format!("warning: cluster {}: {warning}", found.cluster));
        }

        if let Ok(Some(list)) = repository.stored_list().read().await
            && list.buckets().count() > 1
        {
            output::note(&format!(
                "warning: cluster {} has several buckets, and the times under prefix {:?} are those of one alone; with \
                 --cluster, all are read",
                found.cluster, found.prefix
            ));
        }

        let (restorable, error) = match restorable(&repository, &overview).await {
            Ok(restorable) => (restorable, None),
            Err(error) => (Restorable::default(), Some(error)),
        };
        Summary { found, overview: Some(overview), restorable, error }
    }

    fn cells(&self) -> Vec<String> {
        let missing = if self.error.is_some() { "unknown" } else { "-" };
        let cell = |text: Option<String>| text.unwrap_or_else(|| missing.to_owned());
        let overview = self.overview.as_ref();
        vec![
            cell(overview.and_then(|overview| overview.name.clone())),
            self.found.cluster.to_string(),
            self.found.prefix.clone(),
            cell(overview.map(|overview| overview.backups.len().to_string())),
            cell(overview.and_then(|overview| overview.backups.last()).map(|newest| newest.cut.to_string())),
            cell(self.restorable.latest.map(as_option)),
        ]
    }

    fn json(&self, is_search_complete: bool) -> Json {
        let overview = self.overview.as_ref();
        json!({
            "cluster": overview.and_then(|overview| overview.name.as_ref()),
            "cluster_id": self.found.cluster.to_string(),
            "prefix": self.found.prefix,
            "backups": overview.map(|overview| overview.backups.len()),
            "newest_backup": overview.and_then(|overview| overview.backups.last()).map(entry_json),
            "latest_restorable": self.restorable.latest.map(as_option),
            "latest_restorable_us": self.restorable.latest.map(|latest| latest.0),
            "keyspaces": self.restorable.keyspaces.iter().map(keyspace_json).collect::<Json>(),
            "error": self.error.as_ref().map(Unknown::to_string),
            "search_complete": is_search_complete,
        })
    }
}
