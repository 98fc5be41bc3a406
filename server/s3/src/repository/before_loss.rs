//! Finds the last time that the archive has completely, before replicas were lost.

use trefoil::backup::RequiredRegions;
use trefoil::metadata::ClusterState;
use trefoil::model::Stamp;
use trefoil::unstable::restore::Wanted;

use super::{Repository, When};
use crate::Result;

/// How many times are tried. Each reads the headers of the logs after one backup.
const TIMES_MAX: usize = 6;

impl Repository {
    /// The latest time up to `at` to which `wanted` can be restored from all its regions, and the metadata at `at`.
    #[doc(hidden)]
    pub async fn before_loss(&self, wanted: &Wanted, at: Stamp) -> Result<(Option<Stamp>, ClusterState)> {
        let repository = self.summarizing().with_required_regions(RequiredRegions::default());
        let mut reached = repository.base(wanted, When::At(at), None).await?;
        let state = reached.state.clone();

        for _ in 0..TIMES_MAX {
            if reached.check_complete().is_ok() {
                return Ok((Some(reached.at()), state));
            }
            let Some(earlier) = reached.before_loss() else { break };
            reached = repository.base(wanted, When::At(earlier), None).await?;
        }
        Ok((None, state))
    }
}
