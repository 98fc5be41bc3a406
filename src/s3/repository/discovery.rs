//! Finding the clusters that back up to a bucket, for an operator who knows only the bucket.
//!
//! A cluster's objects are below `<prefix>/<cluster id>/`, and one key is enough to recognize it. The search therefore
//! lists one page of each directory and skips to the next, breadth first, so that neither a cluster's own objects nor a
//! large directory of unrelated ones use up its requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use trefoil_backup::objects::{IndexEntry, KeyspaceReach, Scope};
use trefoil_backup::restore::Reached;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{KeyspaceId, Stamp};
use uuid::Uuid;

use super::layout::{self, Key};
use super::{Repository, decoded};
use crate::{Below, ObjectStore, Result};

/// The maximum number of LIST requests in one search.
pub(super) const LISTINGS_MAX: usize = 200;

/// A search ends early once it has found this many clusters.
const CLUSTERS_MAX: usize = 1_000;

/// The maximum number of clusters that one message names.
const CLUSTERS_NAMED_MAX: usize = 20;

/// A cluster that has objects in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FoundCluster {
    /// The prefix of its `[backup]` settings, without slashes at its ends; may be empty.
    pub prefix: String,
    /// The cluster's ID.
    pub cluster: Uuid,
}

/// The result of [`discover`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discovery {
    /// The clusters, ordered by prefix and id.
    pub clusters: Vec<FoundCluster>,
    /// False if the search reached its limit: there may be more clusters.
    pub is_complete: bool,
}

/// A summary of one cluster's backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overview {
    /// The cluster's name in its newest backup, or else at the start of its logs; `None` without either.
    pub name: Option<String>,
    /// Complete backups, the oldest cut first.
    pub backups: Vec<IndexEntry>,
}

/// The latest points in time to which a cluster can be restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restorable {
    /// For the whole cluster or, without a full backup, for the scope of the newest backup.
    pub latest: Option<Stamp>,
    /// For each keyspace by itself.
    pub keyspaces: Vec<KeyspaceReach>,
}

/// Finds the clusters at or below `prefix` (empty: the whole bucket) with a bounded number of LIST requests. `bucket`
/// must be opened without a prefix. A bucket that does not exist is [`crate::Class::NotFound`].
pub async fn discover(bucket: &Arc<dyn ObjectStore>, prefix: &str) -> Result<Discovery> {
    let prefix = prefix.trim_matches('/');
    let start = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
    // Directories to list, each with the key to continue after.
    let mut queue: VecDeque<(String, Option<String>)> = VecDeque::from([(start, None)]);
    let mut clusters = BTreeSet::new();
    let mut is_complete = true;

    for _ in 0..LISTINGS_MAX {
        if clusters.len() >= CLUSTERS_MAX {
            break;
        }
        let Some((directory, after)) = queue.pop_front() else { break };

        let page = bucket.list(&directory, after.as_deref()).await?;
        clusters.extend(page.objects.iter().filter_map(|object| FoundCluster::owning(&object.key)));
        let Some(last) = page.objects.last().map(|object| &object.key).filter(|_| page.more) else {
            is_complete &= !page.more;
            continue;
        };
        let Some((child, _)) = last.strip_prefix(&directory).and_then(|rest| rest.split_once('/')) else {
            queue.push_back((directory, Some(last.clone())));
            continue;
        };

        let child = format!("{directory}{child}");
        match FoundCluster::owning(last).map(|found| found.directory()) {
            Some(cluster) if cluster.len() <= child.len() => {}
            Some(cluster) => queue.push_back((format!("{child}/"), Some(end_of(&cluster)))),
            None => queue.push_back((format!("{child}/"), Some(last.clone()))),
        }
        queue.push_front((directory, Some(end_of(&child))));
    }

    Ok(Discovery { clusters: clusters.into_iter().collect(), is_complete: is_complete && queue.is_empty() })
}

/// A clause for error messages that names the clusters in `bucket`, which must be opened without a prefix. Clusters below
/// `prefix` are named if there are any, otherwise those of the whole bucket. A failed search is described, not returned.
pub async fn describe_clusters(bucket: &Arc<dyn ObjectStore>, prefix: &str) -> String {
    let mut searched = discover(bucket, prefix).await;
    if !prefix.is_empty() && searched.as_ref().is_ok_and(|found| found.clusters.is_empty()) {
        searched = discover(bucket, "").await;
    }

    let Discovery { clusters, is_complete } = match searched {
        Ok(discovery) => discovery,
        Err(error) => return format!("the bucket could not be searched for clusters: {error}"),
    };

    let described = clusters.iter().take(CLUSTERS_NAMED_MAX).map(|found| async move {
        match found.repository(bucket).overview().await {
            Ok(Overview { name: Some(name), backups }) => format!("{name} ({found}; backups: {})", backups.len()),
            Ok(Overview { name: None, .. }) => format!("a cluster without a complete backup ({found})"),
            Err(_) => format!("a cluster whose backups cannot be read ({found})"),
        }
    });
    let mut names = join_all(described).await;
    if clusters.len() > CLUSTERS_NAMED_MAX {
        names.push(format!("and {} more", clusters.len() - CLUSTERS_NAMED_MAX));
    }

    match (names.is_empty(), is_complete) {
        (true, true) => "the bucket holds no backups of any cluster".to_owned(),
        (true, false) => "no cluster was found, but the bucket is too large to search in full".to_owned(),
        (false, true) => format!("clusters found: {}", names.join(", ")),
        (false, false) => format!("clusters found in a partial search: {}", names.join(", ")),
    }
}

/// A key that sorts after everything in `directory` and before the next directory: `0` follows `/`.
fn end_of(directory: &str) -> String {
    format!("{directory}0")
}

/// Whether `key`, relative to a cluster's directory, shows that the cluster has backed up here. A lease does not: tools
/// write it.
fn is_written_by_cluster(key: &str) -> bool {
    Key::parse(key).is_some_and(|key| key != Key::Lease)
}

impl FoundCluster {
    /// The cluster's backups in `bucket`, the store that it was discovered in.
    pub fn repository(&self, bucket: &Arc<dyn ObjectStore>) -> Repository {
        if self.prefix.is_empty() {
            return Repository::new(bucket.clone(), self.cluster);
        }
        Repository::new(Arc::new(Below::new(bucket.clone(), &self.prefix)), self.cluster)
    }

    /// The cluster that wrote the object with this full key.
    fn owning(key: &str) -> Option<FoundCluster> {
        key.match_indices('/').find_map(|(at, _)| {
            let (prefix, id) = key[..at].rsplit_once('/').unwrap_or(("", &key[..at]));
            let cluster = Uuid::try_parse(id).ok().filter(|cluster| layout::cluster_prefix(*cluster) == id)?;
            is_written_by_cluster(&key[at + 1..]).then(|| FoundCluster { prefix: prefix.to_owned(), cluster })
        })
    }

    fn directory(&self) -> String {
        let id = layout::cluster_prefix(self.cluster);
        if self.prefix.is_empty() { id } else { format!("{}/{id}", self.prefix) }
    }
}

/// The options that select the cluster on the command line.
impl fmt::Display for FoundCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix.as_str() {
            "" => write!(f, "--cluster {}, no prefix", self.cluster),
            prefix => write!(f, "--cluster {} --prefix {prefix}", self.cluster),
        }
    }
}

impl Repository {
    /// Whether the cluster has written anything here. A bucket that does not exist is [`crate::Class::NotFound`].
    pub async fn exists(&self) -> Result<bool> {
        if self.store.find(layout::INDEX).await?.is_some() {
            return Ok(true);
        }
        Ok(self.store.list("", None).await?.objects.iter().any(|object| is_written_by_cluster(&object.key)))
    }

    /// The cluster's name and complete backups, in two requests if it has any.
    pub async fn overview(&self) -> Result<Overview> {
        let backups = self.index().await?.entries;
        let manifest = match backups.last() {
            Some(newest) => Some(self.manifest(newest.backup).await?),
            None => self.empty_backup().await?,
        };

        let Some(manifest) = manifest else { return Ok(Overview { name: None, backups }) };
        let state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
        Ok(Overview { name: Some(state.name().to_owned()), backups })
    }

    /// The latest points in time that the archived logs reach. Reads the header of every log chunk since the newest
    /// full backup or checkpoint, and again for the newest later backup of each keyspace or of some regions.
    pub async fn latest_restorable(&self, overview: &Overview) -> Result<Restorable> {
        let backups = &overview.backups;
        if backups.is_empty()
            && let Some(empty) = self.empty_backup().await?
        {
            let reached = self.summarizing().follow_logs(empty, Stamp(i64::MAX), None).await?;
            let keyspaces = reached.keyspaces(Scope::All);
            let latest = match keyspaces.iter().map(KeyspaceReach::through).min().flatten() {
                Some(latest) => Some(self.complete_time(&reached, latest).await?),
                None => None,
            };
            return Ok(Restorable { latest, keyspaces });
        }

        let full = backups.iter().rposition(IndexEntry::is_full_or_checkpoint);
        let later = backups[full.map_or(0, |full| full + 1)..].iter();
        let newest: BTreeMap<Scope, &IndexEntry> = later.map(|entry| (entry.scope, entry)).collect_map();
        let mut latest = None;
        let mut keyspaces = BTreeMap::<KeyspaceId, KeyspaceReach>::new();
        for entry in full.map(|full| &backups[full]).into_iter().chain(newest.into_values()) {
            let is_table = matches!(entry.scope, Scope::Table(_));
            let gives_latest = entry.is_full_or_checkpoint()
                || (full.is_none() && !entry.is_partial() && Some(entry) == backups.last());
            if is_table && !gives_latest {
                continue;
            }

            let reached = self.summarizing().reach(entry.backup, Some(Stamp(i64::MAX))).await?;
            if gives_latest {
                latest = Some(self.complete_time(&reached, reached.latest()).await?);
            }
            for reach in reached.keyspaces(entry.scope).into_iter().filter(|_| !is_table) {
                if keyspaces.get(&reach.id).is_none_or(|known| known.through() < reach.through()) {
                    keyspaces.insert(reach.id, reach);
                }
            }
        }
        Ok(Restorable { latest, keyspaces: keyspaces.into_values().collect() })
    }

    /// `latest`, or an earlier time if the logs do not reach it for a keyspace that was dropped after it.
    async fn complete_time(&self, reached: &Reached, mut latest: Stamp) -> Result<Stamp> {
        if reached.has_dropped_keyspace() {
            while let Some(earlier) = self.summarizing().reach(reached.manifest.backup, Some(latest)).await?.step_back()
            {
                latest = earlier;
            }
        }
        Ok(latest)
    }
}
