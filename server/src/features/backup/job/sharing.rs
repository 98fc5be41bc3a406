//! A node's side of a backup from one zone: it marks its log, and waits until a snapshot can supply and borrow as much
//! as possible. The core's [`Mark`] decides what is shared.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::archive::Mark;
use trefoil_backup::objects::{Part, Scope, layout};
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::part::WHAT;
use crate::archive::{Archive, Peers, StepError, off_runtime};
use crate::clock;
use crate::coordinate::Shared;

/// The interval between two checks of a node that waits. They make no request.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Converts the driver's message about the other nodes.
pub(super) fn peers_of(sharing: &v1::ShareFiles) -> Arc<Peers> {
    Arc::new(Peers {
        through: (sharing.through_us != 0).then_some(Stamp(sharing.through_us)),
        pending: sharing.pending.iter().copied().map(NodeId).collect(),
        absent: sharing.absent.iter().copied().map(NodeId).collect(),
    })
}

/// Marks this node's log, if the driver has asked for that.
pub(super) async fn mark(archive: &Archive, shared: &Arc<Shared>, backup: Uuid, scope: Scope) -> Option<Arc<Mark>> {
    archive.part_progress(backup)?.peers.as_ref()?;

    let shared = shared.clone();
    let state = shared.cluster.load_full();
    let take = move || {
        let now = || match shared.naming.turn(Stamp::default()) {
            Ok(turn) => turn.stamp,
            Err(_) => shared.naming.seen().max(Stamp(clock::stamp_us())),
        };
        Ok(Mark::take(shared.identity.node, shared.replica.store(), state, scope, clock::wall_us(), now))
    };

    let mark = off_runtime(take).await.ok()?;
    archive.note(backup, |progress| progress.marked = mark.stamp);
    Some(Arc::new(mark))
}

/// Waits until the snapshot is due, and returns the parts of the suppliers. `None` if the backup is over.
pub(super) async fn await_turn(
    archive: &Archive,
    shared: &Shared,
    backup: Uuid,
    mark: &Mark,
) -> Result<Option<Vec<Part>>, StepError> {
    let suppliers = mark.suppliers();
    let began = Instant::now();
    let settings = &archive.settings;
    let mut all_marked_at: Option<Instant> = None;
    loop {
        let Some(progress) = archive.part_progress(backup) else { return Ok(None) };
        // A driver that has taken over may have other settings.
        let Some(peers) = progress.peers else { break };
        all_marked_at = all_marked_at.or(peers.through.map(|_| Instant::now()));
        let is_overdue = all_marked_at.is_some_and(|at| at.elapsed() > settings.closed_behind + settings.absent_after);

        let state = shared.cluster.load_full();
        // The watermark of a vnode stops when its keyspace is dropped or the node gives it up. It is then not supplied.
        let is_held = |(keyspace, vnode): Slice| {
            let ring = state.ring();
            let node = shared.identity.node;
            state
                .schema()
                .keyspace(keyspace)
                .is_some_and(|it| ring.owns(node, vnode) && ring.is_holder(it, vnode, node))
        };
        let reconciled = |slice| match is_held(slice) {
            true => shared.replication.exchange.lock().reconciled(slice),
            false => Stamp(i64::MAX),
        };

        if suppliers.is_disjoint(&peers.pending)
            && (is_overdue || mark.can_supply(peers.through, &peers.absent, reconciled))
        {
            break;
        }

        if began.elapsed() > settings.give_up {
            // This node has missed the end of the backup, and has no snapshot by which the scheduler would find out.
            archive.parts.lock().remove(&backup);
            return Ok(None);
        }

        // The bucket has just answered, and waiting is no failure.
        archive.succeeded(WHAT);
        archive.note(backup, |progress| (progress.trouble, progress.failing_since) = (String::new(), None));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let mut parts = Vec::new();
    for supplier in suppliers {
        let key = layout::part(backup, supplier);
        if let Some(found) = archive.bucket.find(&key).await? {
            parts.push(Part::decode(&key, &found.bytes)?);
        }
    }
    Ok(Some(parts))
}
