//! The CQL front end of a lane: admits statements, runs their plans on the core's reads and writes, and answers them.
//!
//! ```text
//!   Incoming ─► admission ─► plan ─► Action::Read  ─► core ─► Reader ─► plan ─► next Action
//!                                    Action::Write ─► core ─► Writer ─► Reply ─► Outbox, or gRPC
//! ```
//!
//! A statement that needs one read, or only writes, has no task, timer or channel.

mod demand;
mod errors;
mod expansion;
mod grpc_reply;
mod outbox;
mod read;
mod reply;
mod request;
mod serial;
mod write;

use std::sync::Arc;

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::overload::Caller;
use trefoil_cluster::requests::trace::Trace;
use trefoil_cluster::requests::{Filter, ReadRequest, SerialLevel, SerialRequest, TableView, ViewSource, WriteRequest};
use trefoil_cql::execution::{BoundValue, Options, Rows};
use trefoil_cql::native::{Parameters, consistency};
use trefoil_cql::statement::Plan;
use trefoil_cql::syntax::BatchKind;
use trefoil_cql::{Error, modify, select};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;
use trefoil_proto::v1;

use super::admission::Permit;
use super::entrance::{Entrance, Job, group_capacity, slow_down};
use super::lane::Lane;
use super::shared::Shared;
use super::workload::{Shaped, Subject};
use super::{client_timestamps, host};
use crate::clock;
use crate::memory::Account;
use crate::metrics::labels::Kind;

pub(crate) use errors::out_of_memory;
pub(crate) use grpc_reply::{GrpcReply, encode_columns, encode_error};
pub(crate) use outbox::Outbox;
pub(super) use read::Reader;
pub(crate) use reply::{Reply, StatementResult};
pub(super) use write::Writer;

use errors::Fault;
use request::Request;

/// A statement that reads or writes stored tables, as it arrived. The caller has checked the client's rights.
pub(crate) struct Incoming {
    pub(crate) work: Work,
    pub(crate) options: Options,
    /// The consistency level as the client numbered it, which errors repeat.
    pub(crate) consistency: u16,
    /// The size of its message.
    pub(crate) bytes: usize,
    pub(crate) reply: Reply,
}

/// A statement that has passed admission and has not started.
pub(super) struct Admitted {
    work: Work,
    options: Options,
    request: Request,
    pub(super) permit: Permit,
}

/// The statement or batch that a client has sent.
pub(crate) enum Work {
    /// A SELECT, a modification, or `BEGIN BATCH`.
    Statement(Arc<Shaped>),
    /// A BATCH message: modifications, each with its values.
    Batch(BatchKind, Vec<(Arc<Shaped>, Vec<BoundValue>)>),
}

/// The next step of any plan.
#[allow(clippy::large_enum_variant, reason = "it is matched at once, and a box would cost every statement")]
enum Action {
    Read(ReadRequest, read::Waiting),
    /// Reads that run side by side.
    Scan(Vec<ReadRequest>, Box<select::Execution>),
    Write(modify::Writes),
    Conditional(SerialRequest, Box<modify::AppliedResult>),
    Answer(Rows),
}

/// Reads and writes that enter the core together.
#[derive(Default)]
struct Group {
    writes: Vec<(WriteRequest, Writer)>,
    reads: Vec<(ReadRequest, host::Reader)>,
    searches: Vec<(ReadRequest, Arc<Filter>, host::Reader)>,
    views: Vec<(ReadRequest, Arc<ViewSource>, host::Reader)>,
    serial: Vec<serial::Operation>,
    /// The writes of expanded statements, which enter the core gradually.
    expanded: Vec<(modify::Writes, Request)>,
    /// A traced statement has a group of its own.
    trace: Option<Trace>,
}

impl Shared {
    /// The options of an execution that starts now.
    pub(crate) fn cql_options(&self, parameters: Parameters<'_>, level: Consistency) -> Options {
        let now_us = clock::wall_us();
        let stamp_us = clock::catch_up().stamp_us(now_us);
        Options {
            values: parameters.values,
            level,
            serial_read: consistency::serial(parameters.consistency),
            serial_write: parameters.serial_consistency.map_or(Some(SerialLevel::Serial), consistency::serial),
            page_size: parameters.page_size,
            paging_state: parameters.paging_state,
            default_timestamp: parameters.timestamp.map(client_timestamps::adapt),
            now_us,
            deadline: clock::after(self.limits.timeout_default),
            // Plans check timestamps against this value while the cluster's timestamps run ahead of the clock.
            observed: if stamp_us > now_us { Stamp(stamp_us) } else { Stamp::default() },
            guards: self.guardrails().of_reads(),
            page_bytes: self.limits.page_bytes_default,
            full_page_bytes: select::PAGE_BYTES_MAX,
            cpu_clock: Some(clock::thread_cpu),
        }
    }

    /// Checks a batch against the guardrails, and returns its warnings.
    pub(crate) fn check_cql_batch(&self, statements: usize, bytes: usize) -> Result<Vec<String>, Error> {
        let checked = self.guardrails().check_batch(statements, bytes);
        checked.map_err(|invalid| Error::invalid(format!("Batch too large: {}", invalid.reason)))
    }
}

impl Admitted {
    pub(super) fn kind(&self) -> Kind {
        self.work.kind()
    }

    pub(super) fn fail(mut self, shared: &Shared, error: v1::Error) {
        (self.request.permit, self.request.subject) = (Some(self.permit), self.work.subject());
        self.request.refuse(shared, error);
    }
}

impl Lane {
    /// Starts, queues or refuses each of the statements that arrived together from `caller`. Never blocks.
    pub(crate) fn begin_statements(
        &self,
        caller: &Caller,
        account: &Arc<Account>,
        statements: impl Iterator<Item = Incoming>,
    ) {
        let state = self.shared.cluster.load();
        let entrance = Entrance::new(self, &state, caller, account, clock::lately());
        let admit = |incoming: Incoming| {
            let admitted = entrance.admit(&incoming, incoming.bytes);
            let Incoming { work, options, consistency, reply, .. } = incoming;
            let request = Request::new(work.kind(), consistency, reply);
            let deadline = options.deadline;
            match admitted {
                Ok((permit, flow)) => {
                    let admitted = Admitted { work, options, request, permit };
                    let Some(flow) = flow else { return Some(admitted) };
                    entrance.enqueue(flow, Job::Cql(admitted), deadline);
                }
                Err(error) => request.refuse(&self.shared, error),
            }
            None
        };
        self.start_statements(&state, statements.filter_map(admit));
    }

    /// Starts statements in phases, as [`Lane::start_operations`] does.
    pub(super) fn start_statements(&self, state: &Arc<ClusterState>, statements: impl Iterator<Item = Admitted>) {
        let mut group = Group::default();
        let capacity = group_capacity(&statements);
        for Admitted { work, options, mut request, permit } in statements {
            slow_down();
            if let Some(recording) = request.reply.recording() {
                std::mem::take(&mut group).start(self);
                recording.add(|| "Admitted the statement".to_owned());
            }

            request.permit = Some(permit);
            request.subject = work.subject();
            let mut action = work.start(state, options, request.reply.identity().request_id);
            if let Ok(Action::Read(_, read::Waiting::Select(execution)) | Action::Scan(_, execution)) = &mut action
                && request.reply.is_json()
            {
                execution.measure_as_json();
            }

            match &action {
                Ok(Action::Read(..)) if group.reads.is_empty() => group.reads.reserve(capacity),
                Ok(Action::Write(_)) if group.writes.is_empty() => group.writes.reserve(capacity),
                _ => {}
            }
            group.add(&self.shared, action.map_err(Fault::from), request);
            if group.trace.is_some() {
                std::mem::take(&mut group).start(self);
            }
        }
        group.start(self);
    }
}

impl Work {
    fn kind(&self) -> Kind {
        match self {
            Work::Statement(statement) => match &statement.plan {
                Plan::Select(_) => Kind::Read,
                Plan::Batch(_) => Kind::Batch,
                Plan::Modify(_) | Plan::Use(_) | Plan::Admin(_) => Kind::Mutate,
            },
            Work::Batch(..) => Kind::Batch,
        }
    }

    fn subject(&self) -> Subject {
        match self {
            Work::Statement(statement) => Subject::Statement(statement.shape.clone()),
            Work::Batch(kind, statements) => {
                statements.first().map_or(Subject::Unknown, |(first, _)| Subject::Batch(*kind, first.shape.clone()))
            }
        }
    }

    fn start(self, state: &Arc<ClusterState>, options: Options, request_id: &[u8]) -> Result<Action, Error> {
        match self {
            Work::Statement(statement) => match &statement.plan {
                Plan::Select(plan) => {
                    select::Execution::start_searching(plan.clone(), state, options).map(Action::from)
                }
                Plan::Modify(modification) => modification.start(state, &options, request_id).map(Action::from),
                Plan::Batch(batch) => batch.start(state, &options, request_id).map(Action::from),
                Plan::Use(_) | Plan::Admin(_) => Err(Error::server("the statement neither reads nor writes data")),
            },
            Work::Batch(kind, statements) => {
                let parts = statements.iter().map(|(statement, values)| match &statement.plan {
                    Plan::Modify(modification) => Ok((&**modification, &values[..])),
                    _ => Err(Error::invalid("a batch can hold only INSERT, UPDATE and DELETE statements")),
                });
                let parts = parts.collect::<Result<Vec<_>, Error>>()?;
                modify::start_batch(kind, &parts, state, &options, request_id).map(Action::from)
            }
        }
    }
}

impl From<select::Step> for Action {
    fn from(step: select::Step) -> Action {
        match step {
            select::Step::Read(read, execution) => Action::Read(read, read::Waiting::Select(execution)),
            select::Step::Scan(reads, execution) => Action::Scan(reads, execution),
            select::Step::Done(rows) => Action::Answer(rows),
        }
    }
}

impl From<modify::Step> for Action {
    fn from(step: modify::Step) -> Action {
        match step {
            modify::Step::Read(read, execution) => Action::Read(read, read::Waiting::Modify(execution)),
            modify::Step::Write(writes) => Action::Write(writes),
            modify::Step::Conditional(write, result) => Action::Conditional(write, result),
        }
    }
}

impl Action {
    /// Applies the checks that do not depend on the plan.
    fn check(&self, shared: &Shared) -> Result<(), Error> {
        match self {
            Action::Read(read, _) => check_read(shared, read),
            Action::Scan(reads, _) => reads.iter().try_for_each(|read| check_read(shared, read)),
            Action::Write(writes) => writes.requests.iter().try_for_each(|write| check_open(&write.table)),
            Action::Conditional(write, _) => check_open(&write.read.table),
            Action::Answer(_) => Ok(()),
        }
    }
}

fn check_read(shared: &Shared, read: &ReadRequest) -> Result<(), Error> {
    let ranges = read.targets.iter().map(|target| target.slices.len()).max().unwrap_or(0);
    shared.guardrails().check_ranges(ranges).map_err(|invalid| Error::invalid(invalid.reason))?;
    check_open(&read.table)
}

/// Fails while the table is being restored.
fn check_open(table: &TableView) -> Result<(), Error> {
    let Some(restore) = table.state.loads().restore_of(table.table.id) else { return Ok(()) };
    Err(Error::invalid(format!("table {} is being restored; see `trefoil restore status {restore}`", table.name())))
}

impl Group {
    /// Queues the reads or writes of an action, or answers the request.
    fn add(&mut self, shared: &Shared, action: Result<Action, Fault>, mut request: Request) {
        self.trace = request.reply.trace();
        match action.and_then(|action| action.check(shared).map(|()| action).map_err(Fault::from)) {
            Ok(action) if !request.expand_to(action.bytes()) => request.fail(Fault::out_of_memory()),
            Ok(Action::Write(writes)) if request.is_expanded() => self.expanded.push((writes, request)),
            Ok(Action::Read(read, waiting)) => match (waiting.serial_level(), waiting.source(), waiting.filter()) {
                (Some(level), ..) => self.serial.push(serial::Operation::read(read, level, waiting, request)),
                (None, Some(source), _) => {
                    self.views.push((read, source, host::Reader::Cql(Reader::single(request, waiting))));
                }
                (None, None, Some(filter)) => {
                    self.searches.push((read, filter, host::Reader::Cql(Reader::single(request, waiting))));
                }
                (None, None, None) => self.reads.push((read, host::Reader::Cql(Reader::single(request, waiting)))),
            },
            Ok(Action::Scan(reads, execution)) => {
                let readers = Reader::side_by_side(request, execution, reads.len());
                self.reads.extend(reads.into_iter().zip(readers.into_iter().map(host::Reader::Cql)));
            }
            Ok(Action::Conditional(write, result)) => {
                self.serial.push(serial::Operation::conditional(write, result, request));
            }
            Ok(Action::Write(writes)) if writes.needs_log() => {
                self.serial.push(serial::Operation::logged_batch(writes.requests.into_vec(), request));
            }
            Ok(Action::Write(writes)) => {
                write::add(writes, request, |write, writer| self.writes.push((write, writer)));
            }
            Ok(Action::Answer(rows)) => request.finish_rows(rows),
            Err(fault) => request.fail(fault),
        }
    }

    fn is_empty(&self) -> bool {
        self.writes.is_empty()
            && self.reads.is_empty()
            && self.searches.is_empty()
            && self.views.is_empty()
            && self.serial.is_empty()
            && self.expanded.is_empty()
    }

    fn start(self, lane: &Lane) {
        if self.is_empty() {
            return;
        }

        for (writes, request) in self.expanded {
            if let Some(lane) = lane.this.upgrade() {
                tokio::spawn(expansion::pace(lane, writes, request));
            }
        }

        let sampler = lane.shared.admission.sampler();
        if sampler.is_active() {
            for (write, _) in &self.writes {
                sampler.count_write(write);
            }
            for operation in &self.serial {
                operation.count(sampler);
            }
            for (read, _) in &self.reads {
                sampler.count_read(read);
            }
            for (read, ..) in &self.searches {
                sampler.count_read(read);
            }
            for (read, ..) in &self.views {
                sampler.count_view_read(read);
            }
        }

        lane.coordinate_traced(self.trace, |coordinator| {
            for (mut write, writer) in self.writes {
                writer.share_timestamp(coordinator, &mut write);
                coordinator.writes().write(write, host::Writer::Cql(writer));
            }
            for operation in self.serial {
                operation.start(coordinator);
            }
            coordinator.reads().read(self.reads);
            for (read, filter, reader) in self.searches {
                coordinator.searches().search(read, filter, reader);
            }
            for (read, source, reader) in self.views {
                coordinator.searches().read_view(read, source, reader);
            }
        });
    }
}
