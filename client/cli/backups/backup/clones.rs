//! Refuses a prune whose `--bucket` and `--cluster` may be meant for a clone, which has the same ID.

use std::sync::Arc;
use std::time::Duration;

use trefoil_model::Stamp;
use trefoil_model::shell::shell_word;
use trefoil_s3::repository::{Repository, Writers, discover};
use trefoil_s3::{Class, Location, ObjectStore};

use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// How long the search for other archives of the cluster may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// What a job does if a second cluster with this ID has used the bucket.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OnClone {
    Refuse,
    Ignore,
}

impl OnClone {
    /// Refuses if the bucket shows that two clusters have the ID of `repository`. `root` is the whole bucket.
    pub(super) async fn check(
        self,
        repository: &Repository,
        location: &Location,
        root: &Arc<dyn ObjectStore>,
        now: Stamp,
    ) -> Result<()> {
        if self == OnClone::Ignore {
            return Ok(());
        }

        let writers = repository.writers().await?;
        let other = match writers.refused_copy(now).await? {
            Some(copy) => format!("The other, with {copy}, was refused there and has no backups"),
            None if writers.is_unclaimed() => return Ok(()),
            None => match search(root, repository, location, &writers, now).await {
                Some(archive) => archive,
                None => return Ok(()),
            },
        };

        Err(Error::Arguments(format!(
            "two clusters have the ID {}, so one is a clone of the other. The backups in {location} belong to the \
             cluster with {}. {other}. Check --prefix, and then pass --ignore-clones",
            repository.cluster(),
            writers.describe().await?
        )))
    }
}

/// Like `find_archive`, but a failure only causes a warning: the rest of the bucket must not stop the job.
async fn search(
    root: &Arc<dyn ObjectStore>,
    repository: &Repository,
    location: &Location,
    writers: &Writers<'_>,
    now: Stamp,
) -> Option<String> {
    let reason =
        match tokio::time::timeout(SEARCH_TIMEOUT, find_archive(root, repository, location, writers, now)).await {
            Ok(Ok(found)) => return found,
            // The credentials may be limited to the prefix.
            Ok(Err(error)) if error.class == Class::Denied => return None,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the search timed out".to_owned(),
        };
    output::note(&format!("warning: cannot search the bucket for clones of the cluster: {reason}"));
    None
}

/// Describes the archive of a clone under another prefix of the bucket.
async fn find_archive(
    root: &Arc<dyn ObjectStore>,
    repository: &Repository,
    location: &Location,
    writers: &Writers<'_>,
    now: Stamp,
) -> trefoil_s3::Result<Option<String>> {
    for found in discover(root, "").await?.clusters {
        if found.cluster != repository.cluster() || found.prefix == location.prefix.trim_matches('/') {
            continue;
        }

        let archive = found.repository(root);
        let others = archive.writers().await?;
        if writers.overlap(&others, now).await? {
            return Ok(Some(format!(
                "The other, with {}, uses --prefix {}",
                others.describe().await?,
                shell_word(&found.prefix)
            )));
        }
    }
    Ok(None)
}
