//! Records the damaged objects that stop plans and restore tasks, so that nodes repair them and later plans know them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;
use trefoil::unstable::damage::object_named_in;
use trefoil_proto::v1;

use super::hold::open_for_writing;
use super::plan::{failed, order_in, origins_in};
use super::{RestoreContext, call};

/// How often the errors of this node's tasks are checked. That makes no request.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause before the same object is read again.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// Watches this node's tasks until it stops.
pub(super) async fn run(context: Arc<RestoreContext>) {
    let mut reported = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        reported.retain(|_, at: &mut Instant| at.elapsed() < REPORT_INTERVAL);

        let state = context.cluster.state();
        let plans: Vec<_> = state.loads().iter().map(|(id, load)| (id, load.plan())).collect();
        for (restore, plan) in plans {
            let Ok(share) =
                context.call_task(context.cluster.node(), call(restore, v1::RestoreAction::Look, None)).await
            else {
                continue;
            };
            let Some(key) = object_named_in(&share.error).filter(|_| !share.retry) else { continue };
            let Entry::Vacant(entry) = reported.entry((restore, key.to_owned())) else { continue };
            entry.insert(Instant::now());
            for order in order_in(plan).into_iter().chain(origins_in(plan)) {
                report(&context, &order, key).await;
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
    let is_damage = matches!(error.status_code(), Code::DataLoss | Code::NotFound);
    let Some(key) = object_named_in(&error.message).filter(|_| is_damage) else { return };
    let own = context.cluster.state().cluster();
    let cluster = if cluster.is_empty() { own.as_bytes().to_vec() } else { cluster.to_vec() };
    let order = v1::RestoreOrder { place: Some(place), cluster: cluster.into(), ..v1::RestoreOrder::default() };
    report(context, &order, key).await;
}

async fn report(context: &RestoreContext, order: &v1::RestoreOrder, key: &str) {
    let recorded = async { open_for_writing(context, order).await?.damage().update(key).await.map_err(failed) };
    match recorded.await {
        Ok(_) => context.backups.iter().for_each(|backups| backups.archive().damage.recorded.notify_one()),
        Err(error) => tracing::warn!(key, reason = error.message, "cannot record a damaged object in its bucket"),
    }
}
