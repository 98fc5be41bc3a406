//! `trefoil backup buckets`.

use clap::Args;
use serde_json::json;
use trefoil_backup::objects::Scope;
use trefoil_meta::metadata::ClusterState;
use trefoil_s3::repository::{BucketId, Buckets};

use super::bucket::{Bucket, now};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// A bucket that got a log chunk within this many microseconds is in use.
const IN_USE_US: i64 = 600 * 1_000_000;

/// Arguments of `trefoil backup buckets`.
#[derive(Debug, Args)]
#[command(after_help = "\
Forgetting deletes nothing, but no command reads that bucket again, so the times that need it can
be restored only with --from-regions. It is refused for a bucket that nodes still archive to, and
for an unavailable one until a backup has done without it.")]
pub struct ListBuckets {
    /// Stop reading the bucket with this ID, because it is lost or no longer needed
    #[arg(long, value_name = "ID", conflicts_with = "as_of", value_parser = parse_id)]
    forget: Option<BucketId>,
    /// Forget an unavailable bucket although the newest backup needs it
    #[arg(long, requires = "forget")]
    without_backup: bool,
    #[command(flatten)]
    bucket: Bucket,
}

impl ListBuckets {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let repository = self.bucket.open_briefly(global).await?;
        match (repository.buckets(), self.forget) {
            (Some(buckets), None) => list(buckets, global),
            (Some(buckets), Some(id)) => forget(buckets, id, self.without_backup, global).await,
            (None, None) => {
                output::note("the cluster has only one bucket; `backup.per_region` gives each region its own");
                Ok(())
            }
            (None, Some(_)) => Err(Error::Usage("the cluster has only one bucket, so there is none to forget")),
        }
    }
}

fn parse_id(text: &str) -> std::result::Result<BucketId, &'static str> {
    text.parse().map_err(|_| "expected an ID of eight hex digits, as `trefoil backup buckets` lists them")
}

fn list(buckets: &Buckets, global: &Global) -> Result<()> {
    let mut rows = Vec::new();
    for (id, listed) in buckets.list().buckets() {
        let regions = Vec::from_iter(buckets.list().regions_of(id));
        let is_available = buckets.available().contains_key(&id);
        let location = &listed.location;
        if global.json {
            let line = json!({
                "id": id.to_string(), "regions": regions, "bucket": location.bucket, "prefix": location.prefix,
                "s3_region": location.region, "endpoint": location.endpoint, "available": is_available,
            });
            output::line(&line.to_string())?;
            continue;
        }

        let state = if is_available { "available" } else { "unavailable" };
        let store = location.endpoint.as_ref().unwrap_or(&location.region);
        rows.push(vec![id.to_string(), regions.join(","), location.to_string(), store.clone(), state.to_owned()]);
    }

    let columns = ["id", "regions", "location", "store", "state"].map(|name| (name, Align::Left));
    if global.json { Ok(()) } else { output::line(&output::table(&columns, rows)) }
}

/// Whether the newest backup of all tables has left out every node that archives to a bucket. It first waits
/// `backup.absent_after_s` for them, so a short outage does not look like a loss.
async fn is_backed_up_without(buckets: &Buckets, id: BucketId) -> Result<bool> {
    let list = buckets.list();
    let Some(own) = buckets.available().get(&list.own()) else { return Ok(false) };
    let index = own.index().await?;
    let Some(newest) = index.entries.iter().rfind(|entry| entry.scope == Scope::All) else { return Ok(false) };

    let manifest = own.manifest(newest.backup).await?;
    let state = ClusterState::decode(manifest.state.clone())?;
    let mut nodes = state.ring().data_nodes().filter(|node| list.home_of(node.id).is_some_and(|it| it.bucket == id));
    Ok(nodes.all(|node| manifest.absent.iter().any(|absent| absent.node == node.id)))
}

async fn forget(buckets: &Buckets, id: BucketId, without_backup: bool, global: &Global) -> Result<()> {
    let mut list = buckets.list().clone();
    let name = list.describe(id);
    if list.bucket(id).is_none() {
        return Err(Error::Arguments(format!("the cluster has no bucket {id}; see `trefoil backup buckets`")));
    }
    if id == list.own() {
        return Err(Error::Arguments(format!("this command reads {name}; use a node or the bucket of another region")));
    }
    if let Some(repository) = buckets.available().get(&id)
        && let Some(at) = repository.maintenance().last_archived().await?.filter(|at| now().0 - at.0 < IN_USE_US)
    {
        return Err(Error::Arguments(format!("{name} is in use: a node archived there at {at}")));
    }
    if buckets.unavailable().contains_key(&id) && !without_backup && !is_backed_up_without(buckets, id).await? {
        return Err(Error::Arguments(format!(
            "{name} may be down only briefly, and the newest backup needs it; if it is lost for good, first run \
             `trefoil backup create --tag scheduled --wait`, or pass --without-backup if no backup can complete"
        )));
    }

    list.forget(id);
    if let Some(error) = buckets.publish(&list).await.into_iter().next() {
        return Err(error.into());
    }
    output::line(&match global.json {
        true => json!({ "forgotten": id.to_string() }).to_string(),
        false => format!(
            "{name} is forgotten; nothing in it was deleted, but earlier backups now lack its region, and keyspaces \
             that existed only there can be restored only from a mirror"
        ),
    })
}
