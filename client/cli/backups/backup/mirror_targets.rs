//! Where `trefoil backup mirror` puts the buckets of a cluster that has one per region.

use trefoil_s3::repository::{BucketId, BucketList, Repository};
use trefoil_s3::{Encryption, Location};

use super::each_bucket::Visit;
use crate::terminal::error::{Error, Result};

/// The target of a mirror run.
pub struct MirrorTargets<'a> {
    /// The location that the options name.
    pub whole: Location,
    /// The encryption of the copies.
    pub encryption: Encryption,
    /// The source's buckets, if the run copies several.
    pub list: Option<&'a BucketList>,
}

impl MirrorTargets<'_> {
    /// The mirror of one bucket. The bucket that was once the only one keeps the mirror that it had then.
    pub fn of(&self, id: Option<BucketId>) -> Location {
        let Some((id, _)) = id.zip(self.list).filter(|(id, list)| list.original() != Some(*id)) else {
            return self.whole.clone();
        };
        let prefix = format!("{}/{id}", self.whole.prefix.trim_end_matches('/'));
        Location { prefix: prefix.trim_start_matches('/').to_owned(), ..self.whole.clone() }
    }

    /// Makes the mirror of one bucket name the mirrors of the others, instead of their originals.
    pub async fn link(&self, visit: &Visit, mirror: &Repository) -> Result<()> {
        let Some((list, own)) = self.list.zip(visit.id) else { return Ok(()) };
        let mut copy = list.copy_for(own);
        for (id, listed) in list.buckets() {
            let location = self.of(Some(id));
            if list.buckets().any(|(_, source)| source.location == location) {
                let reason = format!("the mirror of {} would be one of the cluster's own buckets", listed.location);
                return Err(Error::Arguments(format!("{reason}; choose another bucket or prefix")));
            }
            copy.set_mirror(id, location, self.encryption.clone());
        }

        mirror.stored_list().copy_from(&copy).await?;
        Ok(())
    }
}
