//! Checks a request to revert a window of writes, and starts its job.

use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use trefoil_backup::restore::partitions::check_rewindable;
use trefoil_cluster::ddl::RemovalFence;
use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::{Epoch, Object, Right};
use trefoil_model::codec::{Reversal, RevertedColumns};
use trefoil_model::{ColumnKind, Stamp};
use trefoil_proto::convert::schema::fits;
use trefoil_proto::{REWIND_KEYS_MAX, v1};

use super::partition_rewind::{RowRewindAdmin, refused};
use crate::admin::names::{table_missing, table_named};
use crate::auth::Call;
use crate::coordinate::BlockingLane;
use crate::features::restore::job::invalid;
use crate::features::restore::job::outage::required_regions;
use crate::features::restore::revert::{Order, start};
use crate::features::schema::admin::removals::gap_at;

/// The window may end this far in the future, because the caller's clock may be ahead. In microseconds.
const AHEAD_US_MAX: i64 = 60_000_000;

impl RowRewindAdmin {
    /// Plans or runs a revert. The work ends when the stream is dropped.
    pub(crate) async fn revert(
        &self,
        caller: &Call,
        request: v1::RevertRequest,
        lane: BlockingLane,
        confirmations: Option<mpsc::Receiver<()>>,
    ) -> Result<BoxStream<'static, Result<v1::RevertProgress, Status>>, Status> {
        let named = match (&request.table, &request.only_columns) {
            (Some(_), Some(_)) => return Err(invalid("with only_columns, name the table there alone").into_status()),
            (_, Some(columns)) => columns.table.clone(),
            (table, None) => table.clone(),
        };
        let named = named.ok_or_else(table_missing)?;
        let object = Object::Table(&named.keyspace, &named.name);
        caller.require(Right::Read, object)?;
        caller.require(Right::Write, object)?;

        let only = if request.only_deletions { " --only deletions" } else { "" };
        let undo = if request.undo { " --undo" } else { "" };
        let keys = if request.keys.is_empty() { String::new() } else { format!(" (keys: {})", request.keys.len()) };
        let columns =
            request.only_columns.as_ref().map(|it| format!(" (column IDs: {:?})", it.ids)).unwrap_or_default();
        caller.about(format_args!(
            "{object} --since {} --until {}{only}{undo}{keys}{columns}",
            request.since_us, request.until_us
        ));

        let order = self.revert_order(caller, request, &named, lane.now(), confirmations.is_none())?;
        let report = self.planner.damage_reporter();
        let updates = ReceiverStream::new(start(order, lane, confirmations).await.map_err(v1::Error::into_status)?);
        Ok(updates.map(move |update| update.inspect_err(&report).map_err(v1::Error::into_status)).boxed())
    }

    fn revert_order(
        &self,
        caller: &Call,
        request: v1::RevertRequest,
        named: &v1::TableRef,
        now: Stamp,
        is_plan: bool,
    ) -> Result<Order, Status> {
        let state = self.cluster.state();
        let reversal = reversal_of(&request, now).map_err(|error| invalid(&error.to_string()).into_status())?;

        let table = TableView::of(&state, table_named(&state, named)?).ok_or_else(table_missing)?;
        let cannot = |reason: &str| refused(format!("cannot revert writes to {}: {reason}", table.name()));
        if !fits(named, &table.table) {
            return Err(cannot("the table was replaced or altered meanwhile; repeat the command"));
        }
        let has_cells = |id| {
            table.table.column_by_id(id).is_some_and(|it| matches!(it.kind, ColumnKind::Regular | ColumnKind::Static))
        };
        if let Some(id) = reversal.columns.named().find(|id| !has_cells(*id)) {
            return Err(cannot(&format!("it has no column with the ID {} outside its primary key", id.0)));
        }

        state.not_loading(table.table.id).map_err(|refusal| cannot(&refusal.explanation))?;
        check_rewindable(&table.table).map_err(|reason| cannot(&format!("{reason}; use `trefoil rewind table`")))?;
        self.backups.check_own_history().map_err(v1::Error::into_status)?;
        let location = self.backups.location().cloned();

        Ok(Order {
            reversal,
            location: location.ok_or_else(|| cannot("this node has no [backup] settings"))?,
            connect: self.planner.connect_for(caller),
            required: required_regions(&self.cluster.shared, &request.from_regions),
            record: self.recorder(table.table.id),
            is_known: self.quorums_know(&table, &request.from_regions),
            request,
            table,
            is_plan,
        })
    }

    /// Returns a function that checks whether each quorum of the table, in the chosen regions, has a node that has
    /// applied a given epoch.
    fn quorums_know(&self, table: &TableView, regions: &[String]) -> Box<dyn Fn(Epoch) -> bool + Send + Sync> {
        let mut fence = RemovalFence::default();
        fence.cover(&table.state, table.keyspace.id);

        let cluster = self.cluster.clone();
        let required = required_regions(&self.cluster.shared, regions);
        Box::new(move |epoch| {
            let state = cluster.state();
            let mut lacking = gap_at(&cluster, &fence, epoch).into_iter().filter_map(|node| state.ring().node(node));
            !lacking.any(|node| required.includes(&node.zone.region))
        })
    }
}

/// What is wrong with the arguments of a request to revert writes.
#[derive(Debug, thiserror::Error)]
enum InvalidRevert {
    #[error("the request has {keys} keys; give at most {REWIND_KEYS_MAX}")]
    TooManyKeys { keys: usize },
    #[error("after_token needs first_horizon_us; pass the horizon_us that the first call has reported")]
    NoFirstHorizon,
    #[error("the window from {since} to {until} is invalid; --since must be after 1970, and before --until")]
    Window { since: Stamp, until: Stamp },
    #[error("{until} is in the future (it is {now} now); check its date and time zone")]
    Future { until: Stamp, now: Stamp },
    #[error("only_columns needs 1 to {} ascending column IDs", RevertedColumns::MAX)]
    Columns,
}

fn reversal_of(request: &v1::RevertRequest, now: Stamp) -> Result<Reversal, InvalidRevert> {
    let since = Stamp(request.since_us);
    let until = Stamp(request.until_us);
    if request.keys.len() > REWIND_KEYS_MAX {
        Err(InvalidRevert::TooManyKeys { keys: request.keys.len() })
    } else if request.after_token.is_some() && request.first_horizon_us.is_none() {
        Err(InvalidRevert::NoFirstHorizon)
    } else if since.0 <= 0 || until <= since {
        Err(InvalidRevert::Window { since, until })
    } else if until.0 > now.0.saturating_add(AHEAD_US_MAX) {
        Err(InvalidRevert::Future { until, now })
    } else {
        let columns = columns_of(request)?;
        Ok(Reversal { since, until, only_deletions: request.only_deletions, is_undo: request.undo, columns })
    }
}

fn columns_of(request: &v1::RevertRequest) -> Result<RevertedColumns, InvalidRevert> {
    let Some(named) = &request.only_columns else { return Ok(RevertedColumns::ALL) };
    let columns = RevertedColumns::of(&named.ids).filter(|_| !named.ids.is_empty());
    columns.ok_or(InvalidRevert::Columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_continues_only_with_the_horizon_of_the_first() {
        let rest = v1::RevertRequest { since_us: 1, until_us: 2, after_token: Some(7), ..Default::default() };
        assert!(reversal_of(&rest, Stamp(9)).is_err_and(|error| error.to_string().contains("first_horizon_us")));
        assert!(reversal_of(&v1::RevertRequest { first_horizon_us: Some(5), ..rest }, Stamp(9)).is_ok());
    }

    #[test]
    fn a_window_without_a_start_does_not_mean_all_writes() {
        let request = v1::RevertRequest { until_us: 2, ..Default::default() };
        assert!(matches!(reversal_of(&request, Stamp(9)), Err(InvalidRevert::Window { .. })));
    }

    #[test]
    fn an_empty_list_of_columns_does_not_mean_all() {
        let request = v1::RevertRequest { only_columns: Some(v1::TableColumns::default()), ..Default::default() };
        assert!(columns_of(&request).is_err());
    }
}
