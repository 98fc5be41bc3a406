//! Before a node serves: its links, and the metadata that it missed while it was down.

use std::time::Duration;

use super::{Node, until};
use crate::clock;

/// How long a member may take, at the start, to say how far the metadata have come.
const ASK_PATIENCE: Duration = Duration::from_secs(2);

/// How long the start waits for metadata that others have.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(15);

/// How long the start waits for a peer that neither accepts nor refuses a link.
const DIAL_PATIENCE: Duration = Duration::from_secs(3);

impl Node {
    /// Accepts the peers' links once this node has dialled its own. Until then it could coordinate no request. A
    /// refusal counts as dialled, so nodes that start together do not wait for each other.
    pub(super) async fn link_up(&self) {
        let has_dialled = || self.lanes.iter().flat_map(|lane| lane.standing_links()).all(|link| link.was_dialled());
        until(clock::after(DIAL_PATIENCE), has_dialled).await;
        let _ = self.port.lanes.set(self.lanes.clone()); // Set once, here.
    }

    /// Waits until the node serves by the latest metadata that any member had which answered: while it was down a table
    /// may have been emptied or dropped, whose rows it still has and must show to nobody.
    ///
    /// A start needs nobody: members that are silent are not waited for, and what does not come in time comes later.
    pub(super) async fn catch_up(&self) {
        let (goal, ()) = tokio::join!(self.log.furthest(ASK_PATIENCE), self.log.learn_retired_types(ASK_PATIENCE));
        let patience = clock::after(CATCH_UP_PATIENCE);
        until(patience, || self.shared.cluster.load().epoch() >= goal).await;
        let own = self.shared.cluster.load().epoch();
        if own < goal {
            tracing::warn!(%own, %goal, "starting to serve with outdated metadata");
        }
    }
}
