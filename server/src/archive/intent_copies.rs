//! The copies of an intent in the buckets of other regions.
//!
//! The *original* is in the bucket of the backup's driver, which keeps the copies current. They tell the other nodes,
//! and the prunes of their buckets, that a backup is running.
//!
//! **Invariant:** only a node of the original's bucket takes a backup over. Any other node can only end its copy, and
//! the driver then ends the backup. So a backup has one cut, even while the regions are cut off from each other.

use trefoil_backup::objects::{Intent, layout};
use trefoil_s3::repository::Repository;
use uuid::Uuid;

use super::{Archive, StepError};

impl Archive {
    /// The repository with the original of an intent; `None` if that is this node's own.
    pub(crate) fn other_original(&self, intent: &Intent) -> Result<Option<Repository>, StepError> {
        let Some((id, buckets)) = self.buckets.other_bucket_of(intent.driver).zip(self.buckets.get()) else {
            return Ok(None);
        };
        match buckets.available().get(&id) {
            Some(repository) => Ok(Some(repository.clone())),
            None => Err(StepError::Unavailable(buckets.list().describe(id))),
        }
    }

    /// Updates this bucket's copy from the original, and returns it.
    pub(crate) async fn refresh_copy(&self, copy: &Intent) -> Result<Intent, StepError> {
        let Some(repository) = self.other_original(copy)? else { return Ok(copy.clone()) };
        match read_intent(&repository, copy.backup).await? {
            Some(original) => write_copy(&self.repository, &original).await,
            None => Ok(copy.clone()),
        }
    }
}

async fn read_intent(repository: &Repository, backup: Uuid) -> Result<Option<Intent>, StepError> {
    let key = layout::intent(backup);
    let found = repository.store().find(&key).await?;
    Ok(found.map(|object| Intent::decode(&key, &object.bytes)).transpose()?)
}

/// Makes a bucket's copy equal to `original`, unless the copy has ended. Returns the copy.
pub(crate) async fn write_copy(repository: &Repository, original: &Intent) -> Result<Intent, StepError> {
    let key = original.key();
    let found = repository.store().find(&key).await?;
    let copy = found.as_ref().map(|object| Intent::decode(&key, &object.bytes)).transpose()?;
    if let Some(copy) = copy.filter(|copy| copy == original || copy.phase.is_over()) {
        return Ok(copy);
    }

    repository.store().replace(&key, original.encode(), found.map(|object| object.tag).as_ref()).await?;
    Ok(original.clone())
}
