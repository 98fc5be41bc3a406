//! The traces of the requests that this node has coordinated. They are kept in memory only.
//!
//! The ID of a trace is a time UUID that contains the node's ID, so any node knows which node to ask for it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Code;
use trefoil_cluster::overload::Caller;
use trefoil_cluster::requests::trace::{Trace, TraceSteps, steps};
use trefoil_cql::system::time_uuid;
use trefoil_cql::{Error, ErrorKind};
use trefoil_meta::metadata::{Role, RoleLife};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Instant, NodeId};
use trefoil_proto::v1;
use uuid::Uuid;

use super::traceparent::TraceParent;
use crate::clock;
use crate::peers::trace::step_to_proto;

/// The traces that a node keeps. Beyond that, the role with the most loses its oldest.
const TRACES_MAX: usize = 1_000;

/// How long a trace is kept, in microseconds.
const AGE_US_MAX: u64 = 24 * 3_600 * 1_000_000;

/// The most traces in one answer.
pub(crate) const FOUND_MAX: usize = 100;

/// The longest statement or error message of a trace, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 1_000;

/// The queries for traces that a node works on at a time.
const READS_MAX: usize = 8;

const TOO_MANY_TOMBSTONES: &str = "the read scanned too many tombstones (guardrails.tombstones_max)";

/// The traces of each role, oldest first. No queue is empty.
type ByRole = BTreeMap<Option<Arc<str>>, VecDeque<Arc<Recording>>>;

/// The traces of one node.
pub(crate) struct TraceStore {
    by_role: Mutex<ByRole>,
    /// Held while traces are gathered from the nodes.
    pub(crate) reads: Semaphore,
}

/// The trace of one client request.
pub(crate) struct Recording {
    pub(crate) id: Uuid,
    pub(crate) trace: Trace,
    began: Instant,
    /// Identifies the caller's role among roles of the same name; `None` if the caller had all rights without a role.
    life: Option<RoleLife>,
    /// The trace without its steps.
    summary: Mutex<v1::Trace>,
}

/// The node that keeps the trace with this ID, if there is such a trace.
pub(crate) fn coordinator_of(id: Uuid) -> NodeId {
    NodeId(id.as_u128() as u32)
}

impl Default for TraceStore {
    fn default() -> TraceStore {
        TraceStore { by_role: Mutex::default(), reads: Semaphore::new(READS_MAX) }
    }
}

impl TraceStore {
    /// Starts the trace of a request that has reached `node`.
    pub(crate) fn begin(
        &self,
        node: NodeId,
        caller: Caller,
        life: Option<RoleLife>,
        request: &str,
        now: Instant,
    ) -> Arc<Recording> {
        let (started_us, [a, b, c, d], [e, f]) = (clock::wall_us(), node.0.to_be_bytes(), rand::random::<[u8; 2]>());
        let id = time_uuid(started_us, rand::random(), [e, f, a, b, c, d]);
        let summary = v1::Trace {
            id: id.to_string(),
            coordinator: node.0,
            role: caller.role.as_deref().unwrap_or_default().to_owned(),
            client: caller.address.map(|address| address.to_string()).unwrap_or_default(),
            request: request.to_owned(),
            started_us,
            ..v1::Trace::default()
        };
        let recording =
            Arc::new(Recording { id, trace: Trace::new(node, now, 0), began: now, life, summary: summary.into() });

        let mut by_role = self.by_role.lock();
        if by_role.values().map(VecDeque::len).sum::<usize>() >= TRACES_MAX
            && let Some(longest) =
                by_role.values_mut().max_by_key(|queue| (queue.len(), Reverse(queue.front().map(|it| it.began))))
        {
            longest.pop_front();
        }
        by_role.entry(caller.role).or_default().push_back(recording.clone());
        expire(&mut by_role, now);
        recording
    }

    /// The traces that match a query, newest first. `role` is the role that currently has the name in the query; it
    /// does not see the traces of earlier roles of that name.
    pub(crate) fn find(&self, query: &v1::TraceQuery, role: Option<&Role>, now: Instant) -> v1::TraceList {
        let ids: Vec<Uuid> = query.ids.iter().take(FOUND_MAX).filter_map(|id| id.parse().ok()).collect();

        let mut by_role = self.by_role.lock();
        expire(&mut by_role, now);
        let visible =
            by_role.iter().filter(|(role, _)| query.role.is_none() || role.as_deref() == query.role.as_deref());
        let is_own = |it: &Recording| it.life.as_ref().zip(role).is_some_and(|(life, role)| life.is_of(role));
        let all = visible.flat_map(|(_, queue)| queue).filter(|it| query.role.is_none() || is_own(it));
        let mut found: Vec<_> = all.filter(|it| query.ids.is_empty() || ids.contains(&it.id)).cloned().collect();
        drop(by_role);

        found.retain(|recording| recording.summary.lock().traceparent.contains(&query.parent_trace_id));
        found.cold_sort_by_key(|recording| Reverse(recording.began));
        found.truncate(FOUND_MAX.min(query.limit as usize));
        let show = |it: &Arc<Recording>| if query.ids.is_empty() { it.summary.lock().clone() } else { it.with_steps() };
        v1::TraceList { traces: found.iter().map(show).collect(), unreachable: Vec::new() }
    }
}

fn expire(by_role: &mut ByRole, now: Instant) {
    by_role.retain(|_, queue| {
        while queue.front().is_some_and(|oldest| now.since_us(oldest.began) > AGE_US_MAX) {
            queue.pop_front();
        }
        !queue.is_empty()
    });
}

impl Recording {
    /// Adds a step that happens now.
    pub(crate) fn add(&self, text: impl FnOnce() -> String) {
        self.trace.add(clock::now(), text);
    }

    /// Sets the statement and the consistency level of the trace. The statement must hold no literals.
    pub(crate) fn describe(&self, statement: &str, consistency: String) {
        let mut summary = self.summary.lock();
        (summary.statement, summary.consistency) = (shortened(statement), consistency);
    }

    /// Sets the caller's trace context.
    pub(crate) fn set_parent(&self, parent: Option<TraceParent>) {
        self.summary.lock().traceparent = parent.map(|parent| parent.to_string()).unwrap_or_default();
    }

    /// Ends the trace. This precedes the answer, so a client that has the ID finds a complete trace.
    #[cold]
    pub(crate) fn finish(&self, error: Option<&Error>) {
        self.end(error.map(failure));
    }

    /// Like `finish`, for an operation of the service `Data`.
    #[cold]
    pub(super) fn finish_operation(&self, error: Option<&v1::Error>) {
        self.end(error.map(operation_failure));
    }

    fn end(&self, failure: Option<String>) {
        let mut summary = self.summary.lock();
        summary.duration_us = Some(self.trace.elapsed_us(clock::now()));
        summary.error = failure.unwrap_or_default();
    }

    fn with_steps(&self) -> v1::Trace {
        let summary = self.summary.lock().clone();
        let TraceSteps { kept, omitted } = self.trace.steps();
        let mut all: Vec<v1::TraceStep> = kept.into_iter().map(step_to_proto).collect();

        let own = |at_us: u32, text: String| v1::TraceStep { node: summary.coordinator, at_us, text };
        if omitted > 0 {
            let last_us = all.iter().map(|step| step.at_us).max().unwrap_or(0);
            all.push(own(last_us, format!("The trace is full; omitted {}", steps::count(omitted.into(), "step"))));
        }
        all.extend(summary.duration_us.map(|at_us| match summary.error.as_str() {
            "" => own(at_us, "Answering the client".to_owned()),
            error => own(at_us, format!("Failed: {error}")),
        }));

        all.cold_sort_by_key(|step| step.at_us);
        v1::Trace { steps: all, ..summary }
    }
}

/// Why a request failed. The message of an error about the statement is left out: it may quote a password.
fn failure(error: &Error) -> String {
    shortened(match error.kind {
        // Only this failure has a reason code, and its message names a partition key.
        ErrorKind::ReadFailure { ref failures, .. } if failures.iter().any(|(_, reason)| *reason != 0) => {
            TOO_MANY_TOMBSTONES
        }
        ErrorKind::Unavailable { .. }
        | ErrorKind::ReadTimeout { .. }
        | ErrorKind::WriteTimeout { .. }
        | ErrorKind::CasWriteUnknown { .. }
        | ErrorKind::ReadFailure { .. }
        | ErrorKind::WriteFailure { .. }
        | ErrorKind::Overloaded
        | ErrorKind::Bootstrapping => error.message.as_str(),
        ErrorKind::Syntax => "the statement has a syntax error",
        ErrorKind::Unauthorized => "the role lacks a right",
        ErrorKind::Unprepared { .. } => "the statement must be prepared again",
        ErrorKind::Server | ErrorKind::Truncate => "the node could not complete the request",
        _ => "the request is not valid",
    })
}

/// Why an operation failed, without the keys and values that some messages quote.
fn operation_failure(error: &v1::Error) -> String {
    shortened(match (error.status_code(), error.kind()) {
        (_, Some(v1::error_detail::Kind::Limit(_))) => TOO_MANY_TOMBSTONES,
        (Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted, _) => &error.message,
        (Code::Internal, _) => "the node could not complete the request",
        _ => "the request is not valid",
    })
}

fn shortened(text: &str) -> String {
    match text.len() > TEXT_BYTES_MAX {
        true => format!("{}...", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    const NODE: NodeId = NodeId(70_000);

    static ROLE: LazyLock<Role> = LazyLock::new(Role::default);

    fn begin(store: &TraceStore, role: &str, at_us: u64) -> Arc<Recording> {
        store.begin(
            NODE,
            Caller { role: Some(role.into()), address: None },
            Some(ROLE.life()),
            "a query",
            Instant(at_us),
        )
    }

    fn find(store: &TraceStore, id: Uuid, role: Option<&str>, at_us: u64) -> Vec<v1::Trace> {
        let query =
            v1::TraceQuery { ids: vec![id.to_string()], limit: 1, role: role.map(str::to_owned), ..Default::default() };
        store.find(&query, Some(&*ROLE), Instant(at_us)).traces
    }

    #[test]
    fn a_trace_is_found_by_its_role_and_by_administrators_until_it_expires() {
        let store = TraceStore::default();
        let id = begin(&store, "ann", 5).id;
        assert_eq!((coordinator_of(id), id.get_version_num()), (NODE, 1));
        assert_eq!(
            [Some("ann"), None, Some("bob"), Some("")].map(|role| find(&store, id, role, 6).len()),
            [1, 1, 0, 0]
        );
        assert_eq!([5, 6].map(|later_us| find(&store, id, None, AGE_US_MAX + later_us).len()), [1, 0]);
        assert!(store.by_role.lock().is_empty());
    }

    #[test]
    fn a_later_role_of_the_same_name_sees_no_earlier_trace() {
        let (store, later) = (TraceStore::default(), Role::default());
        begin(&store, "ann", 0);
        let query = v1::TraceQuery { limit: 1, role: Some("ann".to_owned()), ..Default::default() };
        let roles = [Some(&*ROLE), Some(&later), None];
        assert_eq!(roles.map(|role| store.find(&query, role, Instant(0)).traces.len()), [1, 0, 0]);
    }

    #[test]
    fn a_busy_role_displaces_only_its_own_traces() {
        let store = TraceStore::default();
        let quiet = begin(&store, "quiet", 0).id;
        let busy: Vec<Uuid> = (1..3 * TRACES_MAX as u64).map(|at_us| begin(&store, "busy", at_us).id).collect();
        assert_eq!(store.by_role.lock().values().map(VecDeque::len).sum::<usize>(), TRACES_MAX);
        assert_eq!([quiet, busy[0], busy[busy.len() - 1]].map(|id| find(&store, id, None, 0).len()), [1, 0, 1]);
        let listed =
            store.find(&v1::TraceQuery { limit: u32::MAX, ..v1::TraceQuery::default() }, None, Instant(0)).traces;
        assert_eq!((listed.len(), &listed[0].id), (FOUND_MAX, &busy[busy.len() - 1].to_string()));
    }

    #[test]
    fn a_full_trace_still_shows_its_end_and_never_quotes_a_refused_statement() {
        let store = TraceStore::default();
        let recording = begin(&store, "ann", 0);
        (0..5_000).for_each(|_| recording.trace.add(Instant(0), || "step".to_owned()));
        recording.finish(Some(&Error::new(ErrorKind::Syntax, "unexpected 'hunter2'")));
        let trace = find(&store, recording.id, None, 0).remove(0);
        let [.., full, end] = &trace.steps[..] else { panic!("{trace:?}") };
        assert!(full.text.starts_with("The trace is full") && end.text.starts_with("Failed: "), "{full:?} {end:?}");
        assert!(!format!("{trace:?}").contains("hunter2"));
    }

    #[test]
    fn the_error_about_tombstones_loses_its_key() {
        let shown = |reason: u16| {
            let replies = trefoil_cql::Replies { consistency: 1, received: 0, required: 1 };
            let failures = vec![(std::net::Ipv4Addr::LOCALHOST.into(), reason)];
            failure(&Error::new(ErrorKind::ReadFailure { replies, failures, data_present: false }, "message"))
        };
        assert_eq!([0, 1].map(shown), ["message", "the read scanned too many tombstones (guardrails.tombstones_max)"]);
    }
}
