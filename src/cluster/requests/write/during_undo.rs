//! Refuses the writes that a running undo could override. Its comparison may have passed their keys already.
//!
//! **Invariant:** a quorum acknowledges such a write only if each of its replicas had it before learning of the undo. A
//! coordinator that knows of the undo checks the write again before it answers. The replicas refuse the writes of any
//! other coordinator.

use std::sync::Arc;

use trefoil_meta::metadata::{ClusterState, UndoNotice};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::list::is_removal_mark;
use trefoil_model::{TableId, Timestamp, Token};

use crate::requests::changes::{CellOp, Change, ChangeOp};
use crate::requests::failure::{Cause, Effect, Failure};
use crate::requests::operation::TableView;

/// Stands for the timestamp of a removal of list elements by value. Such a removal misses the elements that the undo
/// brings back, whatever its real timestamp is.
const BY_VALUE: Timestamp = Timestamp(i64::MIN);

/// Fails, without effect, if the partition's old data may reach one of the `timestamps` of a write.
pub(in crate::requests) fn check_timestamps(
    state: &ClusterState,
    table: &TableView,
    token: Token,
    mut timestamps: impl Iterator<Item = Timestamp>,
) -> Result<(), Failure> {
    let Some((Timestamp(old), notice)) = bound(state, table, token) else { return Ok(()) };
    let Some(Timestamp(own)) = timestamps.find(|own| own.0 <= old) else { return Ok(()) };

    let reason = if Timestamp(own) == BY_VALUE {
        "whose list elements cannot be removed by value yet; retry after the undo".to_owned()
    } else {
        format!(
            "with timestamps up to {old}, which could override this write at {own}; retry after the undo or with a \
             higher timestamp"
        )
    };
    let text = format!("an undo is bringing back rows of {} {reason}, or {}", table.name(), way_out(notice));
    Err(Failure::not_applied(Cause::Unavailable(text)))
}

/// Fails, with an unknown outcome, if an undo that was announced since a write was admitted could override it.
pub(super) fn check_written(state: &Arc<ClusterState>, record: &CheckedRecord) -> Result<(), Failure> {
    let table = UndoNotice::in_force(state, record.table()).and_then(|_| TableView::of(state, record.table()));
    let Some(table) = table else { return Ok(()) };

    // The earlier timestamps of a conditional write only delete old rows.
    let own = record.mutation().and_then(|mutation| match record.paxos_tag() {
        _ if mutation.has_removal_mark()? => Ok(Some(BY_VALUE)),
        Some(_) => mutation.newest(),
        None => mutation.oldest(),
    });
    let checked = check_timestamps(state, &table, record.token(), own.ok().flatten().into_iter());
    checked.map_err(|failure| Failure { effect: Effect::Unknown, ..failure })
}

/// Whether an undo was announced while a replica logged a write with this request version.
pub(in crate::requests) fn is_fenced(state: &ClusterState, table: TableId, version: u64) -> bool {
    UndoNotice::in_force(state, table).is_some()
        && version != state.suspensions().request_version(table, ClusterState::placement_of_version(version))
}

/// Advice for an error message on how to end the undo in its present phase.
fn way_out(notice: &UndoNotice) -> String {
    if notice.until != UndoNotice::ENDED {
        return "interrupt `trefoil undo`, which is still comparing rows; if it has ended, this refusal ends in about \
                two minutes, provided that this node reaches the metadata leader"
            .to_owned();
    }
    format!("run `trefoil restore cancel {} --accept-lost-writes`, which accepts that loss", notice.undo)
}

/// The timestamp of each change.
pub(in crate::requests) fn timestamps_of(changes: &[Change], default: Timestamp) -> impl Iterator<Item = Timestamp> {
    changes
        .iter()
        .map(move |change| if removes_by_value(change) { BY_VALUE } else { change.timestamp.unwrap_or(default) })
}

fn removes_by_value(change: &Change) -> bool {
    let ChangeOp::Update(row) = &change.op else { return false };
    row.cells.iter().any(|(_, op)| matches!(op, CellOp::SetElement(path, None) if is_removal_mark(path)))
}

/// The highest timestamp that an undo may bring into a partition. This includes an undo that has ended since the
/// request read its rows.
pub(in crate::requests) fn newest_old(state: &ClusterState, table: &TableView, token: Token) -> Option<Timestamp> {
    bound(state, table, token).map(|(old, _)| old)
}

/// Like `newest_old`, but also returns the notice that sets the bound.
fn bound<'a>(state: &'a ClusterState, table: &'a TableView, token: Token) -> Option<(Timestamp, &'a UndoNotice)> {
    let notices = [UndoNotice::in_force(&table.state, table.table.id), UndoNotice::in_force(state, table.table.id)];
    notices.into_iter().flatten().filter_map(|notice| Some((notice.old.of(token)?, notice))).max_by_key(|(old, _)| *old)
}

#[cfg(test)]
mod tests {
    use trefoil_meta::metadata::OldTimestamps;
    use trefoil_model::Stamp;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn cancelling_is_advised_only_once_the_undo_has_begun() {
        let undo = Uuid::nil();
        let advice = |until| way_out(&UndoNotice { undo, old_through: None, old: OldTimestamps::default(), until });
        assert!(advice(Stamp(1)).starts_with("interrupt `trefoil undo`"));
        assert!(
            advice(UndoNotice::ENDED)
                .contains(&format!("`trefoil restore cancel {undo} --accept-lost-writes`, which accepts"))
        );
    }
}
