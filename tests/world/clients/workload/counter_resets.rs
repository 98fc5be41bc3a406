//! Resets one counter in quick steps, so that a coordinator may not yet have the write that precedes its own.

use std::time::Duration;

use tokio::time::sleep;

use super::{Kind, Request, draw_key};
use crate::ledger::Selection;
use crate::swarm::Switch;

/// Enough that one deletion usually goes through the node that is cut off from the counting one, if there is any.
const RESETS: usize = 4;

/// The simulated clock stands still between an answer and the next request, which the ledger would take as concurrent.
const PAUSE: Duration = Duration::from_millis(1);

impl Request<'_> {
    pub(super) fn may_reset_counters(&self) -> bool {
        self.table.is_counter && self.application.cluster.setup.swarm.is_on(Switch::Deletes)
    }

    /// One node coordinates all increments, because only a shard that it already has can be born too early.
    pub(super) async fn reset_counter(mut self) -> Option<()> {
        let Request { application, table, .. } = self;
        let key = draw_key(&mut self.random);
        let counting = self.route(None)?;
        self.write(Kind::Increment, key, counting.clone()).await?;

        for _ in 0..RESETS {
            let deleting = self.route(None)?;
            for (kind, route) in [(Kind::RowDeletion, &deleting), (Kind::Increment, &counting)] {
                sleep(PAUSE).await;
                Request::new(application, table).write(kind, key, route.clone()).await?;
            }
            sleep(PAUSE).await;
            Request::new(application, table).read(Selection::Row(key), deleting).await?;
        }
        Some(())
    }
}
