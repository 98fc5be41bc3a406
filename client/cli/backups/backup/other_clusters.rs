//! The other clusters that have objects in a bucket. A prune names them, and never touches their objects.
//!
//! The search takes a bounded number of listings, however large the bucket is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_s3::repository::{FoundCluster, Overview, discover};
use trefoil_s3::{Location, ObjectStore};
use uuid::Uuid;

use super::bucket::{connect_to_root, options_of};
use crate::terminal::error::Result;
use crate::terminal::output::count;

/// The maximum number of clusters that are named. Each takes two requests.
const NAMED_MAX: usize = 20;

/// How long the search may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of a search.
#[derive(Default)]
pub struct OtherClusters {
    /// The clusters that were found, each with its backups if the credentials may read them.
    named: Vec<(FoundCluster, Option<Overview>)>,
    /// False if there may be more.
    is_complete: bool,
    /// The options that name the whole bucket.
    root: String,
}

impl OtherClusters {
    /// Finds the clusters other than `own`. A failure only makes the result incomplete: it must not fail the prune.
    pub async fn find(location: &Location, own: Uuid) -> OtherClusters {
        let found = tokio::time::timeout(SEARCH_TIMEOUT, OtherClusters::search(location, own)).await;
        let root = options_of(&Location { prefix: String::new(), ..location.clone() });
        OtherClusters { root, ..found.ok().and_then(Result::ok).unwrap_or_default() }
    }

    async fn search(location: &Location, own: Uuid) -> Result<OtherClusters> {
        let bucket = connect_to_root(location, None).await?;
        let near = discover(&bucket, &location.prefix).await?;
        // The credentials may be limited to the prefix.
        let whole = if location.prefix.is_empty() { Some(near.clone()) } else { discover(&bucket, "").await.ok() };
        let is_searched = whole.as_ref().is_some_and(|whole| whole.is_complete);

        // A mirror has the cluster's own ID.
        let all = near.clusters.into_iter().chain(whole.into_iter().flat_map(|whole| whole.clusters));
        let mut seen = BTreeSet::new();
        let others: Vec<FoundCluster> =
            all.filter(|found| found.cluster != own && seen.insert(found.clone())).collect();

        let is_complete = is_searched && others.len() <= NAMED_MAX;
        let named = join_all(others.into_iter().take(NAMED_MAX).map(|found| describe(&bucket, found))).await;
        Ok(OtherClusters { named, is_complete, root: String::new() })
    }

    /// One line for each cluster, and advice.
    pub fn lines(&self) -> Vec<String> {
        let line = |(found, overview): &(FoundCluster, Option<Overview>)| {
            let backups = match overview.as_ref().map(|overview| (overview, newest_cut(overview))) {
                Some((Overview { name, backups, .. }, Some(cut))) => {
                    let name = name.as_deref().unwrap_or_default();
                    format!("{name}, {}, the newest from {cut}", count(backups.len(), "backup"))
                }
                Some((_, None)) => "no complete backup".to_owned(),
                None => "its backups cannot be read".to_owned(),
            };
            format!("another cluster, not pruned: {found} ({backups})")
        };

        let mut lines: Vec<String> = self.named.iter().map(line).collect();
        if !lines.is_empty() {
            let advice = "delete PREFIX/ID/ only once such a cluster is gone, and neither you nor the backups of a \
                          cluster that was restored from it need it";
            lines.push(advice.to_owned());
        }
        if !self.is_complete {
            lines.push(format!("the bucket may have other clusters; see `trefoil backup list {}`", self.root));
        }
        lines
    }

    /// The clusters, and whether these are all.
    pub fn json(&self) -> Json {
        let cluster = |(found, overview): &(FoundCluster, Option<Overview>)| {
            let name = overview.as_ref().and_then(|overview| overview.name.as_deref());
            let backups = overview.as_ref().map(|overview| overview.backups.len());
            let newest_cut_us = overview.as_ref().and_then(newest_cut).map(|cut| cut.0);
            json!({
                "cluster_id": found.cluster.to_string(), "prefix": found.prefix, "cluster": name, "backups": backups,
                "newest_cut_us": newest_cut_us,
            })
        };
        json!({ "clusters": self.named.iter().map(cluster).collect::<Vec<_>>(), "search_complete": self.is_complete })
    }
}

async fn describe(bucket: &Arc<dyn ObjectStore>, found: FoundCluster) -> (FoundCluster, Option<Overview>) {
    let overview = found.repository(bucket).overview().await.ok();
    (found, overview)
}

fn newest_cut(overview: &Overview) -> Option<Stamp> {
    overview.backups.last().map(|newest| newest.cut)
}
