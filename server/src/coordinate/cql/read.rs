//! Hands the page of a read to the plan that waits for it, and starts the plan's next step.

use std::time::Duration;

use trefoil::model::ReadCost;
use trefoil::requests::{Cause, Failure, ReadRequest, ResultPage};
use trefoil_cql::{Error, modify, select};

use super::errors::{self, Access, Fault};
use super::request::Request;
use super::{Action, Group};
use crate::clock;
use crate::coordinate::grpc::{encode_failure, too_many_tombstones};
use crate::coordinate::lane::Lane;
use crate::coordinate::shared::Shared;

/// A statement whose read is in flight.
pub(in crate::coordinate) struct Reader {
    pub(super) request: Request,
    pub(super) waiting: Waiting,
}

/// The plan that has asked for the read.
pub(super) enum Waiting {
    Select(Box<select::Execution>),
    Modify(Box<modify::Execution>),
}

impl Reader {
    /// Continues the statement. The core calls this, so further reads and writes start in a task.
    pub(in crate::coordinate) fn finish(
        self,
        lane: &Lane,
        read: &ReadRequest,
        cost: ReadCost,
        result: Result<ResultPage, Failure>,
    ) {
        let (Reader { mut request, waiting }, shared) = (self, &*lane.shared);
        request.add_cost(cost);
        let action = match result {
            Ok(page) => resume(shared, &mut request, waiting, read, page).map_err(Fault::from),
            Err(failure) => Err(read_error(shared, &request, read, failure)),
        };
        let mut group = Group::default();
        group.add(shared, action, request);
        if !group.is_empty()
            && let Some(lane) = lane.this.upgrade()
        {
            tokio::spawn(async move {
                // Lets the runtime poll its sockets: a scan of cached data would otherwise keep it from that.
                tokio::task::yield_now().await;
                clock::tick();
                group.start(&lane);
            });
        }
    }
}

fn resume(
    shared: &Shared,
    request: &mut Request,
    waiting: Waiting,
    read: &ReadRequest,
    page: ResultPage,
) -> Result<Action, Error> {
    let mut warnings = Vec::new();
    shared.guardrails.check_page(read, &page, &mut warnings);
    request.reply.warn(warnings);
    request.reply.observe(page.stamp, None);
    let (now, limits, timeout) = (clock::lately(), &shared.limits, request.reply.timeout());
    let per_step = timeout.unwrap_or(limits.timeout_default);
    let elapsed = Duration::from_micros(now.since_us(request.started));
    let (mut action, allowed) = match waiting {
        Waiting::Select(mut execution) => {
            if elapsed > per_step.min(limits.timeout_default) / 2 {
                execution.hurry();
            }
            // An aggregate or an unpaged result cannot end early. It may go on while each of its reads is in time.
            (Action::from(execution.resume(page)?), timeout.unwrap_or(limits.timeout_max))
        }
        Waiting::Modify(execution) => (Action::from(execution.resume(page)?), per_step),
    };
    if let Action::Read(next, _) = &mut action {
        let left = allowed.checked_sub(elapsed);
        let left = left.ok_or_else(|| errors::too_much_to_read(&next.table, allowed, request.consistency))?;
        next.deadline = clock::after(left.min(per_step));
    }
    Ok(action)
}

#[cold]
fn read_error(shared: &Shared, request: &Request, read: &ReadRequest, failure: Failure) -> Fault {
    if let Cause::TooManyTombstones { partition, found } = &*failure.cause {
        let error = too_many_tombstones(&shared.guardrails, &read.table, partition, *found);
        return errors::too_many_tombstones(shared, error, request.consistency);
    }
    errors::convert(shared, encode_failure(failure), Access::Read, request.consistency)
}
