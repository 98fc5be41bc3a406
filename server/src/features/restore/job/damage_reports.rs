//! Records the damaged objects that stop plans and restore tasks, so that nodes repair them and later plans know them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_proto::v1;

use super::RestoreContext;
use super::hold::open_for_writing;
use super::plan::{failed, order_in, origins_in};
use crate::archive::errors::damaged_object;
use crate::clock;

/// How often the errors of this node's tasks are checked. That makes no request.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause before the same object is read again.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// Watches this node's tasks until it stops.
pub(super) async fn run(context: Arc<RestoreContext>) {
    let mut reported = BTreeMap::new();
    loop {
        clock::sleep_about(CHECK_INTERVAL).await;
        reported.retain(|_, at: &mut Instant| at.elapsed() < REPORT_INTERVAL);

        let state = context.cluster.state();
        let plans: Vec<_> = state.loads().iter().map(|(id, load)| (id, load.plan())).collect();
        for (restore, plan) in plans {
            let Some(key) = context.tasks.damaged_object(restore) else { continue };
            let Entry::Vacant(entry) = reported.entry((restore, key.clone())) else { continue };
            entry.insert(Instant::now());
            for order in order_in(plan).into_iter().chain(origins_in(plan)) {
                report(&context, &order, &key).await;
            }
        }
    }
}

/// Records the object at which a plan has failed, if any. An empty `cluster` is this one.
pub(crate) async fn report_refusal(
    context: &RestoreContext,
    place: v1::BackupPlace,
    cluster: &[u8],
    error: &v1::Error,
) {
    let Some(key) = damaged_object(error) else { return };
    let own = context.cluster.state().cluster();
    let cluster = if cluster.is_empty() { own.as_bytes().to_vec() } else { cluster.to_vec() };
    let order = v1::RestoreOrder { place: Some(place), cluster: cluster.into(), ..v1::RestoreOrder::default() };
    report(context, &order, key).await;
}

async fn report(context: &RestoreContext, order: &v1::RestoreOrder, key: &str) {
    let recorded = async { open_for_writing(context, order).await?.damage().update(key).await.map_err(failed) };
    match recorded.await {
        Ok(_) => {
            if let Some(backups) = &context.backups {
                backups.archive().damage.recorded.notify_one();
            }
        }
        Err(error) => tracing::warn!(key, reason = error.message, "cannot record a damaged object in its bucket"),
    }
}
