//! `trefoil backup list --bucket B` without `--cluster`: the clusters that have backups in a bucket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::{Value as Json, json};
use trefoil::model::Stamp;
use trefoil_s3::repository::{FoundCluster, Overview};
use trefoil_s3::{Location, ObjectStore};

use super::super::error::{Error, Result};
use super::super::output::Align;
use super::super::{Global, output};
use super::bucket::find_clusters;
use super::list::entry_json;

/// Clusters that are read concurrently.
const CLUSTERS_AT_ONCE: usize = 4;

/// How long the archived logs of one cluster are followed to find its latest restorable time.
const LATEST_TIMEOUT: Duration = Duration::from_secs(60);

/// One cluster, as far as it could be read.
struct Summary {
    found: FoundCluster,
    overview: Option<Overview>,
    latest: Option<Stamp>,
    /// Why the overview or the latest time is missing.
    error: Option<String>,
}

/// Prints the clusters at or below the prefix of `location`.
pub async fn list(location: &Location, global: &Global) -> Result<()> {
    let (bucket, discovery) = find_clusters(location).await?;
    let reads = discovery.clusters.into_iter().map(|found| Summary::read(&bucket, found));
    let summaries: Vec<Summary> = stream::iter(reads).buffered(CLUSTERS_AT_ONCE).collect().await;
    if global.json {
        summaries.iter().try_for_each(|summary| output::line(&summary.json(discovery.is_complete).to_string()))?;
    } else {
        let names = ["cluster", "id", "prefix", "backups", "newest backup", "latest restorable time"];
        let columns = names.map(|name| (name, if name == "backups" { Align::Right } else { Align::Left }));
        output::line(&output::table(&columns, summaries.iter().map(Summary::cells).collect()))?;
        for Summary { found, error, .. } in &summaries {
            error.iter().for_each(|error| output::note(&format!("cluster {}: {error}", found.cluster)));
        }
        if !discovery.is_complete {
            output::note("warning: the bucket is too large to search in full; use --prefix to find other clusters");
        }
        output::note("add --cluster ID, and the cluster's --prefix, to list its backups");
    }
    match summaries.iter().filter(|summary| summary.error.is_some()).count() {
        0 => Ok(()),
        faults => Err(Error::Faults(faults)),
    }
}

/// The latest time in a form that `--at` accepts. A whole millisecond would mean its end, which the logs do not reach.
fn as_option(latest: Stamp) -> String {
    let us = latest.0.saturating_sub(i64::from(latest.0 % 1_000 == 0));
    jiff::Timestamp::from_microsecond(us).map_or_else(|_| latest.0.to_string(), |time| format!("{time:.6}"))
}

impl Summary {
    async fn read(bucket: &Arc<dyn ObjectStore>, found: FoundCluster) -> Summary {
        let repository = found.repository(bucket);
        let overview = match repository.overview().await {
            Ok(overview) => overview,
            Err(error) => return Summary { found, overview: None, latest: None, error: Some(error.to_string()) },
        };
        let (latest, error) = match tokio::time::timeout(LATEST_TIMEOUT, repository.latest_restorable(&overview)).await
        {
            Ok(Ok(latest)) => (latest, None),
            Ok(Err(error)) => (None, Some(error.to_string())),
            Err(_) => {
                let seconds = LATEST_TIMEOUT.as_secs();
                (
                    None,
                    Some(format!("reading its logs timed out after {seconds} s; use `trefoil restore plan --latest`")),
                )
            }
        };
        Summary { found, overview: Some(overview), latest, error }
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
            cell(self.latest.map(as_option)),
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
            "latest_restorable": self.latest.map(as_option),
            "latest_restorable_us": self.latest.map(|latest| latest.0),
            "error": self.error,
            "search_complete": is_search_complete,
        })
    }
}
