//! Finds the clusters that have replaced a lost one, so that jobs which still name the lost one notice.

use trefoil_model::Stamp;
use uuid::Uuid;

use super::origins::markers::Markers;
use super::origins::plan::OriginPlan;
use super::{Repository, discover};
use crate::{Class, Result};

impl Repository {
    /// The clusters under the same prefix that were restored from this one after it had stopped archiving, and those
    /// that have replaced them in turn. A copy of a running cluster, as for staging, is none.
    pub async fn successors(&self) -> Result<Vec<Repository>> {
        let mut others = discover(&self.bucket, "").await?.clusters;
        others.retain(|found| found.prefix.is_empty() && found.cluster != self.cluster);

        let mut restored = Vec::new();
        for found in others {
            let repository = self.beside(found.cluster);
            match repository.restored_from().await {
                Ok(sources) => restored.push((repository, sources)),
                Err(error) if error.class == Class::Retry => return Err(error),
                // It may belong to someone else, or be damaged.
                Err(_) => {}
            }
        }

        let mut line = vec![self.clone()];
        let mut next = 0;
        while let Some(old) = line.get(next).cloned() {
            next += 1;
            if !restored.iter().flat_map(|(_, sources)| sources).any(|(cluster, _)| *cluster == old.cluster) {
                continue;
            }

            let stopped = old.maintenance().last_archived().await?;
            let follows = |(cluster, began): &(Uuid, Stamp)| *cluster == old.cluster && Some(*began) > stopped;
            let heirs = restored.extract_if(.., |(_, sources)| sources.iter().any(follows));
            line.extend(heirs.map(|(repository, _)| repository));
        }
        Ok(line.split_off(1))
    }

    /// The cluster that each load has read, and when the load began.
    async fn restored_from(&self) -> Result<Vec<(Uuid, Stamp)>> {
        let mut sources = Vec::new();
        for marker in Markers::of(self).all().await? {
            let plan = OriginPlan::decode(marker.restore, &marker.plan)?;
            sources.push((plan.cluster, Stamp(plan.record.began_us)));
        }
        Ok(sources)
    }
}
