//! The settings of restore drills, and the archive's support for them. `jobs::drill` runs them.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use trefoil_model::{KeyspaceId, Stamp};
use trefoil_s3::repository::{Connect, Repository};
use trefoil_s3::{ObjectStore, S3};

use super::{Archive, Bucket};

/// The schedule and the budgets of one node's restore drills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrillSettings {
    /// The interval between scheduled drills; 0 disables them.
    pub every_h: u64,
    /// The scratch space of one drill.
    pub disk_mib: u64,
    /// The limit on its downloads.
    pub mib_per_s: u64,
}

impl DrillSettings {
    pub(crate) const DEFAULT: DrillSettings = DrillSettings { every_h: 24, disk_mib: 4_096, mib_per_s: 64 };

    /// The interval in microseconds, if drills are scheduled.
    pub(crate) fn every_us(&self) -> Option<u64> {
        (self.every_h > 0).then(|| self.every_h * 3_600_000_000)
    }
}

impl Default for DrillSettings {
    fn default() -> DrillSettings {
        DrillSettings::DEFAULT
    }
}

impl Archive {
    /// The cut of the newest full backup, as last read from the bucket.
    pub(crate) fn newest_cut(&self) -> Option<Stamp> {
        *self.newest.lock()
    }

    /// The keyspaces that are known to be restorable to `at` from all their regions.
    pub(crate) fn restorable_to(&self, at: Stamp) -> BTreeSet<KeyspaceId> {
        self.restorable.lock().iter().filter(|reach| reach.through() >= Some(at)).map(|reach| reach.id).collect()
    }

    /// New clients of the buckets, with the drills' rate limit. They delay no upload.
    pub(crate) async fn drill_repository(&self) -> trefoil_s3::Result<Repository> {
        let store: Arc<dyn ObjectStore> = match &self.settings.bucket {
            Bucket::At(location, limits) | Bucket::Encrypted(location, limits, _) => {
                let client = Arc::new(S3::connect(location.clone(), limits.clone(), None).await?.patient());
                self.rates.limit_drill(&client);
                client
            }
            Bucket::Given(store) => store.clone(),
        };

        let own = Repository::new(self.writer.guard(store), self.identity.cluster);
        let limits = self.settings.bucket.limits(NonZeroU64::new(self.rates.drill_bytes_per_s()));
        Ok(self.spanning(own, Connect::s3_as(limits, None, |client| Arc::new(client.briefly_patient()))).await)
    }
}
