//! Keeps a table's purging suspended while a revert writes backdated cells.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tonic::Code;
use trefoil_proto::v1::{self, RevertStep};

use super::{Order, Session, step};
use crate::clock;

/// How often the suspension is checked. It lasts at least six seconds, and is extended after half of that.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// How long the nodes may take to learn of the suspension.
const PATIENCE: Duration = Duration::from_secs(30);

/// A suspension of purging, which is extended until this value is dropped.
pub(super) struct Suspension {
    /// The table's suspension count. It rises if the suspension lapses and begins again.
    pub(super) count: u32,
    renewal: JoinHandle<()>,
}

impl Suspension {
    /// Returns once no quorum can acknowledge a deletion and purge it.
    pub(super) fn begin(order: &Order, session: &Session, runtime: &Handle) -> Result<Suspension, v1::Error> {
        let lane = session.lane.clone();
        let table = order.table.table.id;
        let renewal = runtime.spawn(async move {
            loop {
                lane.shared().replication.on_backdated(&lane.shared().cluster.load(), table, lane.now());
                tokio::time::sleep(RENEW_INTERVAL).await;
            }
        });
        let mut suspension = Suspension { count: 0, renewal };
        session.send(step(RevertStep::Waiting, 0, 0))?;

        let give_up = clock::after(PATIENCE);
        let mut begun_in = None;
        while clock::now() < give_up {
            session.check_undisturbed(&order.table)?;
            let state = session.lane.shared().cluster.load_full();
            if begun_in.is_none() && state.allows_backdated(table, session.lane.now()) {
                (suspension.count, begun_in) = (state.suspensions().suspension_count(table), Some(state.epoch()));
            }
            if begun_in.is_some_and(|epoch| (order.is_known)(epoch)) {
                return Ok(suspension);
            }
            session.pause(RENEW_INTERVAL)?;
        }

        let text = format!(
            "the purging of {} could not be suspended on a quorum of each region; check `trefoil status`, and if a \
             region stays down, name the others with --from-regions",
            order.table.name()
        );
        Err(v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied))
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}
