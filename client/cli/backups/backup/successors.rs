//! Notices that a prune or mirror job still names a cluster that has been lost and restored.

use trefoil_s3::Class;
use trefoil_s3::repository::Repository;

use crate::terminal::output;

/// Warns of each cluster that has replaced that of `old`, and returns them. `effect` says what the job does about it.
pub async fn announce(old: &Repository, effect: &str) -> Vec<Repository> {
    let successors = match old.successors().await {
        Ok(successors) => successors,
        // The credentials may be limited to one cluster's objects.
        Err(error) if error.class == Class::Denied => Vec::new(),
        Err(error) => {
            output::note(&format!("warning: cannot tell whether this cluster has been replaced: {error}"));
            Vec::new()
        }
    };

    for new in successors.iter().map(Repository::cluster) {
        output::note(&format!(
            "warning: cluster {} has stopped, and was restored as cluster {new}, {effect}; give the mirror and prune \
             jobs --cluster {new}",
            old.cluster()
        ));
    }
    successors
}
