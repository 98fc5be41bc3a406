//! Hands the page of a read to the plan that waits for it, and starts the plan's next step.

use trefoil::model::ReadCost;
use trefoil::requests::{Cause, Failure, ReadRequest, ResultPage};
use trefoil_cql::{Error, modify, select};

use super::errors::{self, Access};
use super::request::Request;
use super::{Action, Group};
use crate::clock;
use crate::coordinate::grpc::encode_failure;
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
            Ok(page) => resume(shared, &mut request, waiting, read, page),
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
    let now = clock::lately();
    let action = match waiting {
        Waiting::Select(mut execution) => {
            if now.since_us(request.started) > read.deadline.since_us(now) {
                execution.hurry();
            }
            Action::from(execution.resume(page)?)
        }
        Waiting::Modify(execution) => Action::from(execution.resume(page)?),
    };
    match action {
        Action::Read(..) if now >= read.deadline => Err(errors::too_much_to_read(&read.table, request.consistency)),
        action => Ok(action),
    }
}

#[cold]
fn read_error(shared: &Shared, request: &Request, read: &ReadRequest, failure: Failure) -> Error {
    if let Cause::TooManyTombstones { partition, found } = &*failure.cause {
        let message = shared.guardrails.refuse_tombstones(&read.table, partition, *found);
        return errors::too_many_tombstones(shared, &message, request.consistency);
    }
    errors::convert(shared, &encode_failure(failure), Access::Read, request.consistency)
}
