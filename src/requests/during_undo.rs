//! Refuses the writes that a running undo could override. Its comparison may have passed their keys already.

use super::changes::Change;
use super::failure::{Cause, Failure};
use super::operation::TableView;
use crate::metadata::{ClusterState, UndoNotice};
use crate::model::{Timestamp, Token};

/// Fails, without effect, if the partition's old data may reach one of the `timestamps` of a write.
pub(super) fn check_timestamps(
    state: &ClusterState,
    table: &TableView,
    token: Token,
    mut timestamps: impl Iterator<Item = Timestamp>,
) -> Result<(), Failure> {
    let Some(Timestamp(old)) = newest_old(state, table, token) else { return Ok(()) };
    let Some(Timestamp(own)) = timestamps.find(|own| own.0 <= old) else { return Ok(()) };
    Err(Failure::not_applied(Cause::Unavailable(format!(
        "an undo is bringing back rows of {} with timestamps up to {old}, which could override this write at {own}; \
         retry after the undo or with a higher timestamp, or end the undo with `trefoil restore cancel`, which \
         accepts that the rows loaded until all nodes stop override such writes",
        table.name()
    ))))
}

/// The timestamp of each change.
pub(super) fn timestamps_of(changes: &[Change], default: Timestamp) -> impl Iterator<Item = Timestamp> {
    changes.iter().map(move |change| change.timestamp.unwrap_or(default))
}

/// The highest timestamp that an undo may bring into a partition. It may have ended since the request read its rows.
pub(super) fn newest_old(state: &ClusterState, table: &TableView, token: Token) -> Option<Timestamp> {
    let newest = |state: &ClusterState| UndoNotice::in_force(state, table.table.id)?.old.of(token);
    newest(state).max(newest(&table.state))
}
