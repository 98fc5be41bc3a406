//! The buckets that a prune or a mirror visits one after the other, in a cluster that may have one per region.

use trefoil_backup::objects::formats::maintenance::JobSettings;
use trefoil_s3::Location;
use trefoil_s3::repository::{BucketId, BucketList, Repository};

use crate::terminal::error::Result;
use crate::terminal::output;

/// One bucket to visit.
pub struct Visit {
    /// The cluster's objects in it.
    pub repository: Repository,
    /// Its location.
    pub location: Location,
    /// Its ID, if the cluster has several.
    pub id: Option<BucketId>,
}

/// The buckets of one run.
pub struct EachBucket {
    /// Those that are available.
    pub visits: Vec<Visit>,
    /// The cluster's backup settings, from a node or from the bucket.
    pub settings: Option<JobSettings>,
    /// All buckets of the cluster, if it has several.
    pub list: Option<BucketList>,
    /// The error of the first bucket that should be visited, but is unavailable.
    unavailable: Option<trefoil_s3::Error>,
}

impl EachBucket {
    /// Only the bucket that the options name. The others in its `list` may be those of a mirror's source.
    pub(super) fn named(
        repository: Repository,
        location: Location,
        settings: Option<JobSettings>,
        list: Option<BucketList>,
    ) -> EachBucket {
        let id = list.as_ref().map(BucketList::own);
        if let Some(list) = &list {
            for (other, _) in list.buckets().filter(|(other, _)| *other != list.own()) {
                output::note(&format!("this run leaves out {}, which needs one of its own", list.describe(other)));
            }
        }

        let repository = if id.is_some() { repository.as_share() } else { repository };
        EachBucket { visits: vec![Visit { repository, location, id }], settings, list, unavailable: None }
    }

    /// All buckets that `repository` spans.
    pub(super) fn all(repository: Repository, location: Location, settings: Option<JobSettings>) -> EachBucket {
        let Some(buckets) = repository.buckets() else {
            let visits = vec![Visit { repository, location, id: None }];
            return EachBucket { visits, settings, list: None, unavailable: None };
        };

        for warning in buckets.warnings() {
            output::note(&format!("warning: {warning}"));
        }
        let visit = |(id, repository): (&BucketId, &Repository)| {
            let location = buckets.list().bucket(*id)?.location.clone();
            Some(Visit { repository: repository.clone(), location, id: Some(*id) })
        };

        let unavailable = buckets.unavailable().iter().next().map(|(id, error)| trefoil_s3::Error {
            reason: format!("{}; if it is lost for good, run `trefoil backup buckets --forget {id}`", error.reason),
            ..error.clone()
        });
        let visits = buckets.available().iter().filter_map(visit).collect();
        EachBucket { visits, settings, list: Some(buckets.list().clone()), unavailable }
    }

    /// Runs `job` on every available bucket, whatever becomes of the others. Fails if any job does, or if a bucket was
    /// left out.
    pub async fn run(&self, is_json: bool, job: impl AsyncFn(&Visit) -> Result<()>) -> Result<()> {
        let mut outcome = Ok(());
        for visit in &self.visits {
            if let Some((list, id)) = self.list.as_ref().zip(visit.id).filter(|_| !is_json) {
                output::line(&format!("{}:", list.describe(id)))?;
            }

            match (job(visit).await, &outcome) {
                (Err(error), Ok(())) => outcome = Err(error),
                (Err(error), Err(_)) => output::note(&format!("warning: {error}")),
                (Ok(()), _) => {}
            }
        }
        outcome.and(self.check_all_available())
    }

    /// Fails if a bucket is left out.
    pub fn check_all_available(&self) -> Result<()> {
        self.unavailable.clone().map_or(Ok(()), |error| Err(error.into()))
    }
}
