//! Locates a cluster's backups in a bucket.

use std::sync::Arc;

use clap::Args;
use trefoil_backup::objects::formats::maintenance::JobSettings;
use trefoil_model::Stamp;
use trefoil_model::shell::shell_word;
use trefoil_proto::v1::BackupLocation;
use trefoil_s3::repository::{Connect, Discovery, REQUESTS_AT_ONCE, Repository, describe_clusters, discover};
use trefoil_s3::{Class, Encryption, Limits, Location, ObjectStore, S3};
use uuid::Uuid;

use super::clones::OnClone;
use super::each_bucket::EachBucket;
use crate::args::point_in_time;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The options that locate backups. Without `--bucket`, the location comes from the running cluster.
#[derive(Debug, Clone, Args)]
pub struct Bucket {
    /// The backup bucket [default: ask the running cluster]
    #[arg(long, env = "TREFOIL_BACKUP_BUCKET", value_name = "NAME")]
    bucket: Option<String>,
    /// Key prefix in the bucket
    #[arg(long, env = "TREFOIL_BACKUP_PREFIX", default_value = "", hide_default_value = true, value_name = "PREFIX")]
    prefix: String,
    /// Endpoint of an S3-compatible store [default: AWS]
    #[arg(long, env = "TREFOIL_BACKUP_ENDPOINT", value_name = "URL")]
    s3_endpoint: Option<String>,
    /// AWS region of the bucket
    #[arg(long, env = "TREFOIL_BACKUP_REGION", default_value = "us-east-1", value_name = "NAME")]
    s3_region: String,
    /// Use path-style S3 URLs instead of virtual-hosted ones
    #[arg(long, env = "TREFOIL_BACKUP_PATH_STYLE")]
    path_style: bool,
    /// ID of the cluster that was backed up; `trefoil backup list --bucket NAME` shows the IDs
    #[arg(long, env = "TREFOIL_BACKUP_CLUSTER", value_name = "ID")]
    cluster: Option<Uuid>,
    /// Read a versioned bucket as it was at this time; `trefoil backup deletions` shows when it was damaged
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    as_of: Option<Stamp>,
}

/// The bucket that the options or the cluster name.
struct Opened {
    repository: Repository,
    /// The backup settings of the repository's cluster, if it was asked.
    settings: Option<JobSettings>,
    location: Location,
}

impl Bucket {
    /// Opens the cluster's backups, in all of its buckets that answer. Fails if the named bucket does not exist or has
    /// no backups of the cluster.
    pub async fn open(&self, global: &Global) -> Result<Repository> {
        self.open_all(global, S3::patient).await
    }

    /// Like `open`, but for a command that should answer quickly, and so does not retry for minutes.
    pub async fn open_briefly(&self, global: &Global) -> Result<Repository> {
        self.open_all(global, S3::briefly_patient).await
    }

    /// Opens the buckets of a job that works on each by itself: the named one, or else all of the cluster. Writes to
    /// the first request `encryption`, or else the cluster's. A named one is checked for clones.
    pub async fn open_each(
        &self,
        global: &Global,
        encryption: Option<Encryption>,
        on_clone: OnClone,
    ) -> Result<EachBucket> {
        let has_encryption = encryption.is_some();
        let Opened { mut repository, mut settings, location } = self.open_one(global, encryption, S3::patient).await?;
        if settings.is_none() {
            settings = repository.maintenance().job_settings().await?;
            let recorded = settings.as_ref().map(encryption_of).transpose()?;
            if !has_encryption && recorded.as_ref().is_some_and(|it| *it != Encryption::BucketDefault) {
                repository = self.open_one(global, recorded, S3::patient).await?.repository;
            }
        }

        if !self.is_named() {
            let repository = repository.spanning(&self.connect(S3::patient)).await?;
            return Ok(EachBucket::all(repository, location, settings));
        }

        on_clone.check(&repository, &location, &connect_to_root(&location, self.as_of).await?, now()).await?;

        let list = repository.stored_list().read().await.or_else(|error| match error.class {
            // S3 denies a missing key to credentials that may not list.
            Class::Denied => Ok(None),
            _ => Err(error),
        })?;
        Ok(EachBucket::named(repository, location, settings, list))
    }

    async fn open_all(&self, global: &Global, with_retries: fn(S3) -> S3) -> Result<Repository> {
        let opened = self.open_one(global, None, with_retries).await?;
        let repository = opened.repository.spanning(&self.connect(with_retries)).await?;
        for warning in repository.bucket_warnings() {
            output::note(&format!("warning: {warning}"));
        }
        Ok(repository)
    }

    fn connect(&self, with_retries: fn(S3) -> S3) -> Connect {
        let as_of = self.as_of;
        Connect::s3_as(limits(), None, move |client| view(with_retries(client), as_of))
    }

    async fn open_one(
        &self,
        global: &Global,
        encryption: Option<Encryption>,
        with_retries: fn(S3) -> S3,
    ) -> Result<Opened> {
        let (location, cluster, answer) = self.resolve_location(global).await?;
        let is_running = answer.as_ref().is_some_and(|answer| answer.cluster_id[..] == cluster.as_bytes()[..]);
        let settings = answer
            .map(|it| JobSettings::new(it.keep_days, it.keep_count, it.keep_log_days, &it.encryption, &it.kms_key_id));
        let encryption = match (encryption, &settings) {
            (None, Some(settings)) => encryption_of(settings)?,
            (encryption, _) => encryption.unwrap_or_default(),
        };

        let connect = Connect::s3(limits(), Some((location.clone(), encryption.clone())));
        let store = self.connect(with_retries).open_with(location.clone(), encryption).await?;
        let repository = Repository::new(store, cluster).with_clock_check().with_connect(Some(connect));

        // A running cluster may not have uploaded anything yet.
        if exists(&repository).await.map_err(|error| explain(error, &location))? || is_running {
            return Ok(Opened { repository, settings: settings.filter(|_| is_running), location });
        }

        let clusters = describe_clusters(&connect_to_root(&location, self.as_of).await?, &location.prefix).await;
        Err(not_found(&location, format!("cluster {cluster} has no backups {}; {clusters}", under(&location))))
    }

    /// Whether the options name a bucket.
    pub fn is_named(&self) -> bool {
        self.bucket.is_some()
    }

    /// Whether these are the backups of the running cluster, which is asked for their location.
    pub fn is_of_running_cluster(&self) -> bool {
        self.bucket.is_none() && self.cluster.is_none() && self.as_of.is_none()
    }

    /// The time as of which the bucket is read, unless that is the present.
    pub fn as_of(&self) -> Option<Stamp> {
        self.as_of
    }

    /// The location, and the cluster unless the options name a bucket without one.
    pub async fn locate(&self, global: &Global) -> Result<(Location, Option<Uuid>)> {
        match self.without_cluster() {
            Some(location) => Ok((location, None)),
            None => self.resolve_location(global).await.map(|(location, cluster, _)| (location, Some(cluster))),
        }
    }

    /// The location, if the options name a bucket but no cluster.
    pub fn without_cluster(&self) -> Option<Location> {
        self.location().filter(|_| self.cluster.is_none())
    }

    fn location(&self) -> Option<Location> {
        Some(Location {
            endpoint: self.s3_endpoint.clone(),
            region: self.s3_region.clone(),
            bucket: self.bucket.clone()?,
            prefix: self.prefix.clone(),
            path_style: self.path_style,
        })
    }

    async fn resolve_location(&self, global: &Global) -> Result<(Location, Uuid, Option<BackupLocation>)> {
        if let Some(location) = self.location() {
            let Some(cluster) = self.cluster else {
                let (bucket, _) = find_clusters(&location, self.as_of).await?;
                let clusters = describe_clusters(&bucket, &location.prefix).await;
                return Err(Error::Arguments(format!("--bucket needs --cluster; {clusters}")));
            };
            return Ok((location, cluster, None));
        }

        let settings = global.connect().await?.backup_location().await?;
        let cluster = self.cluster.or_else(|| Uuid::from_slice(&settings.cluster_id).ok());
        let cluster = cluster.ok_or(Error::Usage("the cluster ID is unknown; pass --cluster"))?;

        let place = settings.place.clone().unwrap_or_default();
        let location = Location {
            endpoint: Some(place.endpoint).filter(|endpoint| !endpoint.is_empty()),
            region: place.region,
            bucket: place.bucket,
            prefix: place.prefix,
            path_style: place.path_style,
        };
        Ok((location, cluster, Some(settings)))
    }
}

/// Whether the cluster has written anything to the bucket. Warns if its index has a fault.
async fn exists(repository: &Repository) -> trefoil_s3::Result<bool> {
    match repository.find_checked_index().await {
        Ok(found) => {
            if let Some(warning) = found.warning() {
                output::note(&format!("warning: {warning}"));
            }
            Ok(found.tag.is_some() || repository.exists().await?)
        }
        Err(error) if error.class == Class::Retry => Err(error),
        // A command that names its backup does not need the list.
        Err(_) => repository.exists().await,
    }
}

/// The encryption that the nodes request.
pub fn encryption_of(settings: &JobSettings) -> Result<Encryption> {
    Ok(Encryption::parse(&settings.encryption, settings.kms_key_id.as_deref())?)
}

fn limits() -> Limits {
    Limits { requests_at_once: REQUESTS_AT_ONCE, ..Limits::default() }
}

fn view(store: S3, as_of: Option<Stamp>) -> Arc<dyn ObjectStore> {
    match as_of {
        Some(at) => store.as_of(at),
        None => Arc::new(store),
    }
}

/// The options that name a location, for a command to be pasted.
pub fn options_of(location: &Location) -> String {
    let Location { endpoint, region, bucket, prefix, path_style } = location;
    let named = [("bucket", bucket), ("prefix", prefix), ("s3-region", region)];
    let named = named.into_iter().chain(endpoint.iter().map(|endpoint| ("s3-endpoint", endpoint)));
    let named =
        named.filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("--{name} {}", shell_word(value)));
    named.chain(path_style.then(|| "--path-style".to_owned())).collect::<Vec<_>>().join(" ")
}

/// The whole bucket of `location`, without its prefix.
pub async fn connect_to_root(location: &Location, as_of: Option<Stamp>) -> Result<Arc<dyn ObjectStore>> {
    location.check()?;
    let root = Location { prefix: String::new(), ..location.clone() };
    Ok(Connect::s3_as(limits(), None, move |client| view(client.briefly_patient(), as_of)).open(root).await?)
}

/// The whole bucket, and the clusters at or below the prefix. Fails if there are none.
pub async fn find_clusters(location: &Location, as_of: Option<Stamp>) -> Result<(Arc<dyn ObjectStore>, Discovery)> {
    let bucket = connect_to_root(location, as_of).await?;
    let discovery = discover(&bucket, &location.prefix).await.map_err(|error| explain(error, location))?;
    if !discovery.clusters.is_empty() {
        return Ok((bucket, discovery));
    }

    let reason = match (location.prefix.is_empty(), discovery.is_complete) {
        (_, false) => "no cluster found before the search limit was reached; pass the cluster's --prefix".to_owned(),
        (true, true) => "the bucket contains no backups; check its name and the endpoint".to_owned(),
        (false, true) => format!("there are no backups {}; {}", under(location), describe_clusters(&bucket, "").await),
    };
    Err(not_found(location, reason))
}

/// Explains the failure of a listing, where "not found" means the bucket itself.
pub fn explain(error: trefoil_s3::Error, location: &Location) -> Error {
    if !error.is_not_found() {
        return error.into();
    }
    let bucket = &location.bucket;
    let store = location.endpoint.as_deref().unwrap_or("the default endpoint");
    not_found(
        location,
        format!("there is no bucket {bucket} at {store} ({}); check its name and the endpoint", error.reason),
    )
}

fn not_found(location: &Location, reason: String) -> Error {
    trefoil_s3::Error::new(Class::NotFound, "open", location.to_string(), reason).into()
}

fn under(location: &Location) -> String {
    match location.prefix.as_str() {
        "" => "at the top of the bucket".to_owned(),
        prefix => format!("under prefix {prefix}"),
    }
}

/// The current wall clock time.
pub fn now() -> Stamp {
    Stamp(jiff::Timestamp::now().as_microsecond())
}
